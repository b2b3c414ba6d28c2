//! A model of `collect-logs.sh`.

use base64::{Engine, engine::general_purpose::STANDARD};
use jiff::{SignedDuration, Timestamp};
use pooldeck_model::cluster::logs::LogSource;
use secrecy::SecretString;

use super::{ScriptCall, ScriptExit};
use crate::{api, simulator::SimState};

/// A followed log gains a line at this interval. A line's number is its Unix time divided by it.
const TAIL_INTERVAL_SECONDS: i64 = 5;
const MAX_TAIL_LINES: i64 = 50;

/// Returns the end of a log in base64, or the newest lines if `POOLDECK_LINES` is set.
pub fn collect(world: &SimState, call: &ScriptCall) -> Result<SecretString, ScriptExit> {
    if call.env("POOLDECK_LINES").parse::<u32>().is_ok() {
        return tail(world, call);
    }

    let source: LogSource = call
        .env("POOLDECK_SOURCE")
        .parse()
        .map_err(|_| call.unsupported())?;
    let number = |key| call.env(key).parse::<u32>().unwrap_or(0);
    let lines = match source {
        LogSource::Events => event_lines(world, call)?,
        LogSource::Denials => Vec::new(),
        _ => component_lines(world, call, source, number("POOLDECK_SECONDS")),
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

    let events = api::status(cluster, world.now())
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

/// Returns one line for each minute of the last `seconds`. The kubelet also logs the host's injected
/// lines, and quotes the cluster's bootstrap tokens.
fn component_lines(
    world: &SimState,
    call: &ScriptCall,
    source: LogSource,
    seconds: u32,
) -> Vec<String> {
    let now = world.now();
    let line =
        |time: Timestamp, text: &str| format!("{time:.0} {} {source}: {text}\n", call.server);

    let mut lines = Vec::new();
    for age in (0..seconds).step_by(60).rev() {
        let time = now - SignedDuration::from_secs(age.into());
        lines.push(line(time, "simulated log entry"));
    }
    if source != LogSource::Kubelet {
        return lines;
    }

    if let Some(host) = world.machines.get(&call.server) {
        lines.extend(host.disk.kubelet_log.iter().map(|text| line(now, text)));
    }
    let cluster = world
        .clusters
        .values()
        .find(|cluster| cluster.nodes.contains_key(call.server.as_str()));
    if let Some(cluster) = cluster {
        for token in cluster.tokens.keys() {
            lines.push(line(now, &format!("bootstrap token {token}")));
        }
    }
    lines
}

/// Formats the line with this `number` as a container runtime or the journal would.
fn tail_line(now: Timestamp, source: &str, number: i64, text: &str) -> String {
    let time = now - SignedDuration::from_secs(now.as_second() - number * TAIL_INTERVAL_SECONDS);
    match source {
        "container" => format!("{time:.0} stderr F {text}\n"),
        _ => format!("{time:.0} {source}[812]: {text}\n"),
    }
}

/// Returns the lines after `POOLDECK_CURSOR`, followed by the new cursor. The log of an API server
/// that cannot start ends with its error, and gains no more lines.
fn tail(world: &SimState, call: &ScriptCall) -> Result<SecretString, ScriptExit> {
    let source = call.env("POOLDECK_SOURCE");
    let pod = call.env("POOLDECK_POD");
    let is_api_server = pod.starts_with("kube-system_kube-apiserver-") && source == "container";
    let error = match world.machines.get(&call.server) {
        Some(host) if is_api_server => host.faults.api_server_error(),
        _ => None,
    };

    // Instance 1 is the container's latest run. Only one that keeps crashing has an earlier run.
    if call.env("POOLDECK_INSTANCE") != "1" && error.is_none() {
        return Err(ScriptExit::unknown(
            "the kubelet has kept no log of a previous container",
        ));
    }

    let last = world.now().as_second() / TAIL_INTERVAL_SECONDS;
    let last_read = call
        .env("POOLDECK_CURSOR")
        .rsplit([':', '='])
        .next()
        .and_then(|number| number.parse().ok());

    let line = |number, text: &str| tail_line(world.now(), source, number, text);
    let mut lines: Vec<_> = match (error, last_read) {
        (Some(error), None) => vec![
            line(last, "simulated log entry"),
            line(last, &format!("Error: {error}")),
        ],
        (Some(_), Some(_)) => Vec::new(),
        (None, _) => (last_read.unwrap_or(0).max(last - MAX_TAIL_LINES) + 1..=last)
            .map(|number| line(number, &format!("simulated log entry {}", number % 1000)))
            .collect(),
    };

    lines.push(match source {
        "container" => format!("-- cursor: 1-0.log:{last} main main\n"),
        _ => format!("-- cursor: i={last}\n"),
    });
    Ok(STANDARD.encode(lines.concat()).into())
}
