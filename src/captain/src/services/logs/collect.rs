//! Reads the logs of a pool's members, or of servers outside pools, with `collect-logs.sh`.

use std::{io, time::Duration};

use base64::{Engine, engine::general_purpose::STANDARD};
use futures::{StreamExt, stream};
use jiff::Timestamp;
use pooldeck_external::ssh::{Transport, fence_env};
use pooldeck_model::{
    ConnectErrorKind, Diagnostic, Epoch, ErrorKind, Fleet, Pool, Role, Script, ScriptVerb, Server,
    ServerName,
    cluster::logs::{LogManifest, LogRequest, LogSource},
    shell,
};
use secrecy::ExposeSecret;
use tokio::time::{Instant, timeout_at};

use super::{KnownSecrets, archive::ArchiveBuilder};

/// Limit on the sum of all logs, which pass through the captain's memory and the store.
const MAX_TOTAL_BYTES: usize = 64 << 20;

const CONCURRENT_SERVERS: usize = 16;

/// What has not been read by then is reported as missing.
const DEADLINE: Duration = Duration::from_mins(4);

/// The logs of every server.
const NODE_SOURCES: [LogSource; 5] = [
    LogSource::Kubelet,
    LogSource::Containerd,
    LogSource::Kernel,
    LogSource::Denials,
    LogSource::Packages,
];

/// A collection that no longer depends on the fleet's state.
pub struct Collection {
    manifest: LogManifest,
    /// The selected members, control planes first, with their logs.
    targets: Vec<(Target, Vec<LogSource>)>,
    /// Tried in turn for the events.
    control_planes: Vec<Target>,
    /// Only those that the servers have anyway. Masking any other would let them test guesses of it.
    secrets: KnownSecrets,
}

/// A server to read logs from.
struct Target {
    name: ServerName,
    /// `None` if the inventory has never listed the member.
    server: Option<Server>,
    script: Script,
}

/// Why one log could not be read.
struct Failure {
    error: Diagnostic,
    /// The server's other logs would fail in the same way.
    affects_server: bool,
}

impl Failure {
    /// Creates a failure that applies to all logs of the server.
    fn of_server(error: Diagnostic) -> Self {
        Self {
            error,
            affects_server: true,
        }
    }

    /// Creates a failure of only this log.
    fn of_log(cause: String) -> Self {
        let error = Diagnostic::new(ErrorKind::StepFailed, "failed to read the log")
            .with_cause(cause)
            .with_hint("read it on the server, or retry with a shorter `--since`");
        Self {
            error,
            affects_server: false,
        }
    }
}

impl Collection {
    /// Selects the servers and logs that `request` asks for. `epoch` is that of the latest captain.
    ///
    /// # Errors
    /// If the request is out of bounds, or names a pool or server that does not exist.
    pub fn new(
        fleet: &Fleet,
        epoch: Epoch,
        request: &LogRequest,
        now: Timestamp,
    ) -> Result<Self, Diagnostic> {
        request.validate()?;
        let pool = match &request.pool {
            Some(name) => Some(
                fleet
                    .pools
                    .get(name)
                    .ok_or_else(|| Diagnostic::not_found("pool", name))?,
            ),
            None => None,
        };

        let mut secrets = KnownSecrets::default();
        let mut selected = Vec::new();
        if let Some(pool) = pool {
            secrets.add_sources(&pool.repos);
            selected = select_members(pool, &request.servers)?;
        } else {
            for name in &request.servers {
                secrets.add_sources(&enabled_server(fleet, name)?.repos);
                selected.push((name, NODE_SOURCES.to_vec()));
            }
        }

        // The servers' logs and the one file of events share the total equally.
        let files = 1 + selected.iter().map(|(_, logs)| logs.len()).sum::<usize>();
        let limit_bytes = request.limit_bytes.min(MAX_TOTAL_BYTES / files);

        let mut script = Script::new("collect-logs", ScriptVerb::Fetch)
            .with("POOLDECK_SECONDS", &request.since.as_secs())
            // The extra byte reveals that there was more.
            .with("POOLDECK_BYTES", &(limit_bytes + 1));
        script.env.extend(fence_env(&fleet.id, epoch));
        if pool.is_none() {
            script = script.with("POOLDECK_OUTSIDE_POOL", &1);
        }

        let target = |name| Target::new(fleet, name, &script);
        let control_planes = pool
            .into_iter()
            .flat_map(|pool| pool.with_role(Role::ControlPlane));
        Ok(Self {
            secrets,
            manifest: LogManifest {
                pool: request.pool.clone(),
                collected_at: now,
                since_seconds: request.since.as_secs(),
                limit_bytes,
                files: Vec::new(),
                missing: Vec::new(),
            },
            control_planes: control_planes.map(|(name, _)| target(name)).collect(),
            targets: selected
                .into_iter()
                .map(|(name, sources)| (target(name), sources))
                .collect(),
        })
    }

    /// Returns the manifest and the archive. A log that cannot be read is not an error.
    pub async fn run(
        self,
        transport: &dyn Transport,
    ) -> Result<(LogManifest, Vec<u8>), Diagnostic> {
        self.build_archive(transport).await.map_err(|error| {
            Diagnostic::new(ErrorKind::Internal, "failed to build the archive").with_cause(error)
        })
    }

    async fn build_archive(self, transport: &dyn Transport) -> io::Result<(LogManifest, Vec<u8>)> {
        let deadline = Instant::now() + DEADLINE;
        let has_events = self.manifest.pool.is_some();
        let mut archive = ArchiveBuilder::new(self.manifest, self.secrets)?;

        let mut servers = stream::iter(self.targets)
            .map(|(target, sources)| target.read_all(transport, sources, deadline))
            .buffer_unordered(CONCURRENT_SERVERS);
        let add_servers = async {
            while let Some((name, logs)) = servers.next().await {
                for (source, log) in logs {
                    archive.add(Some(&name), source, log)?;
                }
            }
            io::Result::Ok(())
        };
        let events = read_events(transport, &self.control_planes, deadline);
        let (added, events) = tokio::join!(add_servers, events);
        added?;

        if has_events {
            archive.add(None, LogSource::Events, events)?;
        }
        archive.finish()
    }
}

/// Returns the `named` members, or else all, with their logs. Control planes come first.
fn select_members<'a>(
    pool: &'a Pool,
    named: &[ServerName],
) -> Result<Vec<(&'a ServerName, Vec<LogSource>)>, Diagnostic> {
    if let Some(server) = named.iter().find(|name| !pool.members.contains_key(*name)) {
        let name = &pool.name;
        let message = format!("{server} is not a member of pool \"{name}\"");
        return Err(
            Diagnostic::new(ErrorKind::NotFound, message).with_hint(format!(
                "list its members with {}",
                shell!("pooldeck pool show {}", name)
            )),
        );
    }

    let mut selected: Vec<_> = pool
        .members
        .keys()
        .filter(|name| named.is_empty() || named.contains(name))
        .map(|name| (name, sources(pool, name)))
        .collect();
    selected.sort_by_key(|(name, _)| !pool.is_control_plane(name));
    Ok(selected)
}

/// Returns the server, or an error unless the inventory enables it for pooldeck.
pub(super) fn enabled_server<'a>(
    fleet: &'a Fleet,
    name: &ServerName,
) -> Result<&'a Server, Diagnostic> {
    let server = fleet.servers.get(name).filter(|server| server.enabled);
    server.ok_or_else(|| {
        Diagnostic::new(
            ErrorKind::NotFound,
            format!("{name} is not enabled for pooldeck"),
        )
        .with_hint("read its logs on the server")
    })
}

/// Returns the logs that a member has in its role.
fn sources(pool: &Pool, member: &ServerName) -> Vec<LogSource> {
    let mut sources = NODE_SOURCES.to_vec();
    if pool.is_control_plane(member) {
        sources.extend([
            LogSource::KubeApiserver,
            LogSource::KubeControllerManager,
            LogSource::KubeScheduler,
        ]);
        if !pool.external_etcd {
            sources.push(LogSource::Etcd);
        }
    }
    sources
}

/// Reads the cluster's events through the first control plane that can list them.
async fn read_events(
    transport: &dyn Transport,
    control_planes: &[Target],
    deadline: Instant,
) -> Result<Vec<u8>, Diagnostic> {
    let mut causes = Vec::new();
    for target in control_planes {
        match target.read(transport, LogSource::Events, deadline).await {
            Ok(events) => return Ok(events),
            Err(failure) => causes.push(format!("{}: {}", target.name, failure.error.summary())),
        }
    }

    Err(
        Diagnostic::new(ErrorKind::Unavailable, "no API server listed the events")
            .with_cause(causes.join("; "))
            .with_hint("see the kube-apiserver and etcd logs, and run `pooldeck doctor`"),
    )
}

impl Target {
    fn new(fleet: &Fleet, name: &ServerName, script: &Script) -> Self {
        Self {
            name: name.clone(),
            server: fleet.servers.get(name).cloned(),
            script: fleet.bind_to_machine(script.clone(), name),
        }
    }

    /// Reads `sources` in turn. After a failure of the whole server, the rest get the same error
    /// without another attempt.
    async fn read_all(
        self,
        transport: &dyn Transport,
        sources: Vec<LogSource>,
        deadline: Instant,
    ) -> (ServerName, Vec<(LogSource, Result<Vec<u8>, Diagnostic>)>) {
        let mut logs = Vec::new();
        let mut server_error: Option<Diagnostic> = None;

        for source in sources {
            if let Some(error) = &server_error {
                logs.push((source, Err(error.clone())));
                continue;
            }

            let log = self.read(transport, source, deadline).await;
            if let Err(failure) = &log
                && failure.affects_server
            {
                server_error = Some(failure.error.clone());
            }
            logs.push((source, log.map_err(|failure| failure.error)));
        }

        (self.name, logs)
    }

    async fn read(
        &self,
        transport: &dyn Transport,
        source: LogSource,
        deadline: Instant,
    ) -> Result<Vec<u8>, Failure> {
        let Some(server) = &self.server else {
            let error = Diagnostic::new(ErrorKind::NotFound, "not in the inventory")
                .with_hint("add the server to the inventory");
            return Err(Failure::of_server(error));
        };

        let script = self.script.clone().with("POOLDECK_SOURCE", &source);
        let Ok(fetched) = timeout_at(deadline, transport.fetch(server, &script)).await else {
            let error = Diagnostic::new(ErrorKind::Timeout, "the collection timed out")
                .with_hint("select fewer servers with `--server`");
            return Err(Failure::of_server(error));
        };

        match fetched {
            Ok(text) => STANDARD
                .decode(text.expose_secret().trim())
                .map_err(|error| Failure::of_log(error.to_string())),
            // The connection worked, so the server's other logs may be readable.
            Err(error) if error.kind == ConnectErrorKind::InvalidResponse => {
                Err(Failure::of_log(error.cause.unwrap_or(error.message)))
            }
            Err(error) => Err(Failure::of_server(error.into())),
        }
    }
}
