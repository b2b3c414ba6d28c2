//! Reads the end of one log of a server, with `collect-logs.sh`.
//!
//! Each read is a short script that continues at a cursor, so nothing stays running on the server. Container
//! logs come from the kubelet's files, so they need no API server.

use std::sync::{Arc, LazyLock};

use base64::{Engine, engine::general_purpose::STANDARD};
use pooldeck_client::LogReader;
use pooldeck_external::ssh::{Transport, fence_env};
use pooldeck_model::{
    ConnectErrorKind, Diagnostic, ErrorKind, Script, ScriptVerb, ServerName,
    cluster::logs::{LogGap, LogLine, LogQuery, LogTail},
    error::truncate,
    fleet::note::is_unprintable,
    hint, suggest,
};
use pooldeck_state::store::snapshot::Snapshot;
use regex::Regex;
use secrecy::ExposeSecret;
use tokio::runtime::Handle;

use super::{KnownSecrets, Redactor, collect::enabled_server, last_lines};

/// Size limit of one read, before the lines are counted.
const MAX_BYTES: usize = 256 << 10;
const MAX_LINE_BYTES: usize = 2000;
const MAX_CONTAINERS: usize = 50;

/// Matches the CSI and OSC sequences of ECMA-48, with which programs colour their output.
static ESCAPE_SEQUENCE: LazyLock<Result<Regex, regex::Error>> =
    LazyLock::new(|| Regex::new(r"\x1b(?:\[[0-?]*[ -/]*[@-~]|\][^\x07\x1b\n]*(?:\x07|\x1b\\))"));

/// Reads logs through a transport, whose tasks run on `runtime`.
pub struct SshLogReader {
    pub transport: Arc<dyn Transport>,
    pub runtime: Handle,
}

impl LogReader for SshLogReader {
    fn read(
        &self,
        snapshot: &Snapshot,
        server: &ServerName,
        query: &LogQuery,
    ) -> Result<LogTail, Diagnostic> {
        self.runtime
            .block_on(tail(&*self.transport, snapshot, server, query))
    }
}

/// Reads the log that `query` selects on a pool member or an enabled server.
///
/// # Errors
/// If the query is invalid, the server is unreachable, or it has no such log.
pub async fn tail(
    transport: &dyn Transport,
    snapshot: &Snapshot,
    name: &ServerName,
    query: &LogQuery,
) -> Result<LogTail, Diagnostic> {
    query.validate()?;

    let fleet = &snapshot.fleet;
    let pool = fleet.pool_of(name);
    let server = match fleet.servers.get(name) {
        None => return Err(Diagnostic::not_found("server", name)),
        Some(server) if pool.is_some() => server,
        Some(_) => enabled_server(fleet, name)?,
    };

    let context = format!("failed to read the log on {name}");
    let is_control_plane_log = query.pod.is_none() && query.is_container_log();
    if is_control_plane_log && pool.is_some_and(|pool| !pool.is_control_plane(name)) {
        return Err(Diagnostic::new(ErrorKind::FailedPrecondition, context)
            .with_cause(format!(
                "{name} is a worker, so it does not run {}",
                query.source
            ))
            .with_hint("name a control plane"));
    }

    // Another attempt could lock the account.
    if snapshot.is_sudo_password_refused(name) {
        return Err(Diagnostic::new(ErrorKind::PermissionDenied, context)
            .with_cause("the sudo password was rejected")
            .with_hint(hint!(
                "correct it, then run {}",
                suggest!("server check", "{name}")
            )));
    }

    let mut script = script(name, query);
    let epoch = snapshot.lease.as_ref().map(|lease| lease.epoch);
    script
        .env
        .extend(fence_env(&fleet.id, epoch.unwrap_or_default()));
    if pool.is_none() {
        script = script.with("POOLDECK_OUTSIDE_POOL", &1);
    }

    let failed = |cause: String| Diagnostic::new(ErrorKind::StepFailed, &context).with_cause(cause);
    let output = match transport
        .fetch(server, &fleet.bind_to_machine(script, name))
        .await
    {
        Ok(output) => output,
        // The connection worked, so report the script's failure instead of an SSH error.
        Err(error) if error.kind == ConnectErrorKind::InvalidResponse => {
            return Err(failed(error.cause.unwrap_or(error.message)));
        }
        Err(error) => return Err(error.into()),
    };
    let log = STANDARD
        .decode(output.expose_secret().trim())
        .map_err(|error| failed(error.to_string()))?;

    // Mask only the secrets that the server has anyway. Masking others would let it test guesses.
    let mut secrets = KnownSecrets::default();
    secrets.add_sources(pool.map_or(&server.repos, |pool| &pool.repos));
    parse(&log, query, secrets).map_err(|error| failed(error.to_string()))
}

/// Builds the call of `collect-logs.sh` for `query`, without the fence variables.
fn script(server: &ServerName, query: &LogQuery) -> Script {
    // The kubelet names a static pod after its node.
    let pod = match &query.pod {
        Some(pod) => pod.replace('/', "_"),
        None => format!("kube-system_{}-{server}", query.source),
    };
    let source = if query.is_container_log() {
        "container".to_owned()
    } else {
        query.source.to_string()
    };
    // The script numbers a container's runs from the latest, which is 1.
    let instance = if query.previous { 2 } else { 1 };

    Script::new("collect-logs", ScriptVerb::Fetch)
        .with("POOLDECK_SOURCE", &source)
        .with("POOLDECK_POD", &pod)
        .with(
            "POOLDECK_CONTAINER",
            &query.container.as_deref().unwrap_or_default(),
        )
        .with("POOLDECK_INSTANCE", &instance)
        .with(
            "POOLDECK_CURSOR",
            &query.cursor.as_deref().unwrap_or_default(),
        )
        .with("POOLDECK_LINES", &query.tail)
        // The extra byte reveals that there was more.
        .with("POOLDECK_BYTES", &(MAX_BYTES + 1))
}

/// Parses the output of `collect-logs.sh` into log lines and a cursor. Pods write this text, so it is untrusted:
/// secrets are redacted and control sequences removed.
fn parse(log: &[u8], query: &LogQuery, secrets: KnownSecrets) -> Result<LogTail, regex::Error> {
    let text = String::from_utf8_lossy(last_lines(log, MAX_BYTES));
    let (body, trailer) = split_trailer(&text);

    // Colours are removed first, because they could split a secret.
    let escape_sequence = ESCAPE_SEQUENCE.as_ref().map_err(Clone::clone)?;
    let body = escape_sequence.replace_all(body, "");
    let body = Redactor::new(secrets)?.redact(&body);
    let lines: Vec<_> = body.lines().filter(|line| !line.is_empty()).collect();
    let skipped = lines.len().saturating_sub(query.tail);

    // The trailer has the next cursor and, for a pod, the container that was read and then all of
    // its containers.
    let mut words = trailer.split_whitespace().map(printable);
    let cursor = words.next().or_else(|| query.cursor.clone());
    let container = words.next();
    let mut containers: Vec<_> = words.take(MAX_CONTAINERS).collect();
    containers.sort();

    // Only a read that continues an earlier one can leave a gap.
    let gap = if query.cursor.is_none() {
        None
    } else if file_of(query.cursor.as_deref()) != file_of(cursor.as_deref()) {
        Some(LogGap::NewFile)
    } else if skipped > 0 || log.len() > MAX_BYTES {
        Some(LogGap::Skipped)
    } else {
        None
    };

    Ok(LogTail {
        lines: lines[skipped..]
            .iter()
            .map(|line| parse_line(line, query.is_container_log()))
            .collect(),
        gap,
        cursor,
        container,
        containers,
    })
}

/// Splits the output into the log and the rest of a last line that starts with `-- cursor: `.
fn split_trailer(output: &str) -> (&str, &str) {
    let output = output.trim_end_matches('\n');
    let (body, last_line) = output.rsplit_once('\n').unwrap_or(("", output));
    match last_line.strip_prefix("-- cursor: ") {
        Some(trailer) => (body, trailer),
        None => (output, ""),
    }
}

/// Returns the part of a container's cursor that identifies its file.
fn file_of(cursor: Option<&str>) -> Option<&str> {
    Some(cursor?.rsplit_once(':')?.0)
}

/// Parses `TIME MESSAGE` from the journal, or `TIME STREAM TAG MESSAGE` in the log format of the CRI.
fn parse_line(line: &str, is_container_log: bool) -> LogLine {
    if let Some((time, rest)) = line.split_once(' ')
        && let Ok(at) = time.parse()
    {
        let message = if is_container_log {
            rest.splitn(3, ' ').nth(2).unwrap_or_default()
        } else {
            rest
        };
        return LogLine {
            at: Some(at),
            text: printable(message),
        };
    }

    LogLine {
        at: None,
        text: printable(line),
    }
}

/// Makes untrusted text safe for a terminal, and cuts it to [`MAX_LINE_BYTES`].
fn printable(text: &str) -> String {
    let mut text = text
        .trim_end()
        .replace('\t', "  ")
        .replace(is_unprintable, "\u{fffd}");
    truncate(&mut text, MAX_LINE_BYTES);
    text
}

#[cfg(test)]
mod tests {
    use pooldeck_model::cluster::logs::LogSource;

    use super::*;

    fn read(log: &str, source: LogSource, cursor: Option<&str>) -> LogTail {
        let query = LogQuery {
            source,
            tail: 3,
            cursor: cursor.map(str::to_owned),
            ..LogQuery::default()
        };
        parse(log.as_bytes(), &query, KnownSecrets::default()).unwrap()
    }

    fn texts(tail: &LogTail) -> Vec<&str> {
        tail.lines.iter().map(|line| line.text.as_str()).collect()
    }

    #[test]
    fn lines_lose_credentials_and_control_sequences() {
        let long = "x".repeat(9000);
        let log = [
            "\x1b[31mpass\x1b[0mword=hunter22 \x1b]52;c;cm0=\x07done",
            "a\rb\x1bc\u{9b}\u{202e}",
            &long,
        ]
        .map(|text| format!("2026-01-05T09:00:00.1+01:00 stderr F {text}\n"));
        let tail = read(
            &(log.concat() + "\n-- cursor: 7-0.log:90 etcd sidecar etcd \n"),
            LogSource::Etcd,
            None,
        );
        assert_eq!(
            texts(&tail)[..2],
            [
                "password=(redacted) done",
                "a\u{fffd}b\u{fffd}c\u{fffd}\u{fffd}"
            ]
        );
        assert_eq!(tail.lines[2].text.len(), MAX_LINE_BYTES);
        assert_eq!(tail.lines[0].at, "2026-01-05T08:00:00.1Z".parse().ok());
        assert_eq!(
            (tail.cursor.as_deref(), tail.container.as_deref()),
            (Some("7-0.log:90"), Some("etcd"))
        );
        assert_eq!(tail.containers, ["etcd", "sidecar"]);
    }

    #[test]
    fn gaps_are_reported_only_while_following() {
        let log = "2026-01-05T09:00:00+0000 kubelet[7]: one\n two\n three\n four\n-- cursor: s=2\n";
        assert_eq!(read(log, LogSource::Kubelet, None).gap, None);
        let flood = read(log, LogSource::Kubelet, Some("s=1"));
        assert_eq!(
            (texts(&flood), flood.gap),
            (vec![" two", " three", " four"], Some(LogGap::Skipped))
        );
        let idle = read("", LogSource::Kubelet, Some("s=2"));
        assert_eq!((idle.cursor.as_deref(), idle.gap), (Some("s=2"), None));
        let gap = |cursor| {
            read(
                "\n-- cursor: 7-1.log:0 etcd etcd\n",
                LogSource::Etcd,
                Some(cursor),
            )
            .gap
        };
        assert_eq!(
            (gap("7-1.log:0"), gap("7-0.log:50")),
            (None, Some(LogGap::NewFile))
        );
    }

    #[test]
    fn queries_cannot_leave_the_log_directory_or_run_code() {
        let pod = |pod: &str| LogQuery {
            pod: Some(pod.to_owned()),
            ..LogQuery::default()
        };
        let valid = pod("shop/front-1.x");
        valid.validate().unwrap();
        let cursor = |cursor: &str| LogQuery {
            cursor: Some(cursor.to_owned()),
            ..valid.clone()
        };
        cursor("7-0.log:90").validate().unwrap();
        let container = LogQuery {
            container: Some("../x".to_owned()),
            ..valid.clone()
        };
        for query in [
            pod("../etc"),
            pod("shop/*"),
            pod("a/b/c"),
            container,
            cursor("7-0.log:a[$(id)]"),
            cursor("7-0.log:09"),
            cursor("x=1"),
        ] {
            assert!(query.validate().is_err(), "{query:?}");
        }
    }
}
