//! A model of `collect-logs.sh`.

use base64::{Engine, engine::general_purpose::STANDARD};
use pooldeck_model::cluster::logs::LogSource;
use secrecy::SecretString;

use super::{ScriptCall, ScriptExit};
use crate::{
    api,
    host::SimHost,
    logs::{self, LogEntry, SimLog},
    simulator::SimState,
};

/// The stream and tag that the container runtime writes after the time.
const CONTAINER_PREFIX: &str = "stderr F";

/// Returns the end of a log in base64, or the newest lines if `POOLDECK_LINES` is set.
pub fn collect(world: &SimState, call: &ScriptCall) -> Result<SecretString, ScriptExit> {
    let host = world.machines.get(&call.server);
    let host = host.ok_or_else(|| ScriptExit::unknown("no such server"))?;
    if call.env("POOLDECK_LINES").parse::<u32>().is_ok() {
        return tail(world, host, call);
    }

    let source: LogSource = call
        .env("POOLDECK_SOURCE")
        .parse()
        .map_err(|_| call.unsupported())?;
    let number = |key| call.env(key).parse::<u32>().unwrap_or(0);
    let lines = match source {
        LogSource::Events => event_lines(world, call)?,
        LogSource::Denials => Vec::new(),
        LogSource::Packages => package_lines(host),
        _ => component_lines(world, host, source, number("POOLDECK_SECONDS")),
    };

    let log = lines.concat().into_bytes();
    let start = log.len().saturating_sub(number("POOLDECK_BYTES") as usize);
    Ok(STANDARD.encode(&log[start..]).into())
}

/// Returns the cluster's Warning events.
fn event_lines(world: &SimState, call: &ScriptCall) -> Result<Vec<String>, ScriptExit> {
    let cluster = world
        .api_on(&call.server)
        .and_then(|id| world.clusters.get(&id))
        .ok_or_else(|| ScriptExit::unknown("connection refused"))?;

    let events = api::status(cluster, true, world.now())
        .warnings
        .unwrap_or_default();
    let lines = events.iter().map(|event| {
        format!(
            "{} Warning {} {} x{} {:?}\n",
            event.last, event.reason, event.object, event.count, event.message
        )
    });
    Ok(lines.collect())
}

/// Returns the versions of the kernel and the Kubernetes packages.
fn package_lines(host: &SimHost) -> Vec<String> {
    let mut lines = vec!["--- installed versions\nLinux 6.1.0-31-amd64 x86_64\n".to_owned()];
    if let Some(version) = &host.disk.packages {
        let version = version.trim_start_matches('v');
        lines.extend(
            ["kubeadm", "kubectl", "kubelet"].map(|name| format!("{name}\t{version}-1.1\n")),
        );
    }
    lines
}

/// Returns the lines of the last `seconds`. To test redaction, the kubelet also logs the host's
/// injected lines, and quotes the cluster's bootstrap tokens.
fn component_lines(
    world: &SimState,
    host: &SimHost,
    source: LogSource,
    seconds: u32,
) -> Vec<String> {
    let now = world.now();
    let name = &host.hardware.name;
    let period = now.as_second() - i64::from(seconds)..=now.as_second();
    let mut entries = SimLog::new(world, host, period).of_component(source);

    if source == LogSource::Kubelet {
        let clusters = world.clusters.values();
        let tokens = clusters
            .filter(|cluster| cluster.nodes.contains_key(name.as_str()))
            .flat_map(|cluster| cluster.tokens.keys())
            .map(|token| format!("bootstrap token {token}"));
        let texts = host.disk.kubelet_log.iter().cloned().chain(tokens);
        entries.extend(texts.map(|text| LogEntry { at: now, text }));
    }

    if LogSource::JOURNALS.contains(&source) {
        format_lines(&entries, &format!("{name} {}", journal_prefix(source)))
    } else {
        format_lines(&entries, CONTAINER_PREFIX)
    }
}

fn journal_prefix(source: LogSource) -> String {
    match source {
        LogSource::Kernel => "kernel:".to_owned(),
        _ => format!("{source}[{}]:", logs::pid(source)),
    }
}

fn format_lines(entries: &[LogEntry], prefix: &str) -> Vec<String> {
    entries
        .iter()
        .map(|entry| format!("{:.6} {prefix} {}\n", entry.at, entry.text))
        .collect()
}

/// Returns the lines after `POOLDECK_CURSOR`, followed by the new cursor, which is a Unix time.
fn tail(world: &SimState, host: &SimHost, call: &ScriptCall) -> Result<SecretString, ScriptExit> {
    let cursor = call.env("POOLDECK_CURSOR").rsplit([':', '=']).next();
    let last_read: i64 = cursor.and_then(|number| number.parse().ok()).unwrap_or(0);
    // The current second may still gain entries, so it is left for the next read.
    let last = world.now().as_second() - 1;
    let log = SimLog::new(world, host, last_read.saturating_add(1)..=last);

    let (lines, cursor) = if let Ok(source) = call.env("POOLDECK_SOURCE").parse() {
        (
            format_lines(&log.of_component(source), &journal_prefix(source)),
            format!("i={last}"),
        )
    } else {
        let (container, entries) = container_log(log, host, call)?;
        (
            format_lines(&entries, CONTAINER_PREFIX),
            format!("1-0.log:{last} {container} {container}"),
        )
    };
    Ok(STANDARD
        .encode(format!("{}-- cursor: {cursor}\n", lines.concat()))
        .into())
}

/// Returns the name and the entries of the container of `POOLDECK_POD`.
fn container_log(
    log: SimLog<'_>,
    host: &SimHost,
    call: &ScriptCall,
) -> Result<(String, Vec<LogEntry>), ScriptExit> {
    let pod = call.env("POOLDECK_POD").replacen('_', "/", 1);
    let component = LogSource::COMPONENTS
        .into_iter()
        .find(|source| host.disk.etcd && pod.starts_with(&format!("kube-system/{source}-")));

    // Instance 1 is the container's latest run. Only one that keeps crashing has an earlier run.
    let is_crashing = match component {
        Some(LogSource::KubeApiserver) => host.faults.stops_api_server(),
        Some(LogSource::Etcd) => host.faults.damaged_etcd,
        _ => false,
    };
    if call.env("POOLDECK_INSTANCE") != "1" && !is_crashing {
        return Err(ScriptExit::unknown(
            "the kubelet has kept no log of a previous container",
        ));
    }

    if let Some(source) = component {
        return Ok((source.to_string(), log.of_component(source)));
    }
    let entries = log.of_pod(&pod).ok_or_else(|| {
        ScriptExit::unknown("no container of this pod has started on this server")
    })?;
    let (workload, _suffix) = pod.rsplit_once('-').unwrap_or_default();
    Ok((logs::container_name(workload).to_owned(), entries))
}
