//! A model of `collect-logs.sh`.

use base64::{Engine, engine::general_purpose::STANDARD};
use jiff::SignedDuration;
use pooldeck_model::cluster::logs::LogSource;
use secrecy::SecretString;

use super::{ScriptCall, ScriptExit};
use crate::{api, simulator::SimState};

/// Each component logs once a minute, and the kubelet also quotes the cluster's bootstrap tokens.
pub fn collect(world: &SimState, call: &ScriptCall) -> Result<SecretString, ScriptExit> {
    if call.env("POOLDECK_LINES").parse::<u32>().is_ok() {
        return tail(world, call);
    }
    let source = call.env("POOLDECK_SOURCE").parse();
    let source: LogSource = source.map_err(|_| call.unsupported())?;
    let number = |key| call.env(key).parse::<u32>().unwrap_or(0);
    let (now, seconds) = (world.now(), number("POOLDECK_SECONDS"));
    let mut lines = Vec::new();
    if source == LogSource::Events {
        let id = world.api_on(&call.server);
        let cluster = id.and_then(|id| world.clusters.get(&id));
        let cluster = cluster.ok_or_else(|| ScriptExit::unknown("connection refused"))?;
        let events = api::status(cluster, now).warnings.unwrap_or_default();
        lines.extend(events.iter().map(|it| {
            let (time, reason, object) = (it.last, &it.reason, &it.object);
            format!(
                "{time} Warning {reason} {object} x{} {:?}\n",
                it.count, it.message
            )
        }));
    } else if source != LogSource::Denials {
        let line = |age: u32, text: &str| {
            let time = now - SignedDuration::from_secs(age.into());
            format!("{time:.0} {} {source}: {text}\n", call.server)
        };
        let ages = (0..seconds).step_by(60).rev();
        lines.extend(ages.map(|age| line(age, "simulated log entry")));
        if source == LogSource::Kubelet {
            let host = world.machines.get(&call.server);
            let extra = host.into_iter().flat_map(|host| &host.disk.kubelet_log);
            lines.extend(extra.map(|text| line(0, text)));
            let mut clusters = world.clusters.values();
            let cluster = clusters.find(|it| it.nodes.contains_key(call.server.as_str()));
            let tokens = cluster.into_iter().flat_map(|it| it.tokens.keys());
            lines.extend(tokens.map(|token| line(0, &format!("bootstrap token {token}"))));
        }
    }
    let log = lines.concat().into_bytes();
    let start = log.len().saturating_sub(number("POOLDECK_BYTES") as usize);
    Ok(STANDARD.encode(&log[start..]).into())
}

/// Each log gains a line every five seconds. An API server that cannot start ends with its error instead.
fn tail(world: &SimState, call: &ScriptCall) -> Result<SecretString, ScriptExit> {
    const INTERVAL: i64 = 5;
    let (source, pod) = (call.env("POOLDECK_SOURCE"), call.env("POOLDECK_POD"));
    let faults = world.machines.get(&call.server).map(|host| &host.faults);
    let is_api_server = pod.starts_with("kube-system_kube-apiserver-") && source == "container";
    let error = faults
        .filter(|_| is_api_server)
        .and_then(crate::fault::HostFaults::api_server_error);
    if call.env("POOLDECK_INSTANCE") != "1" && error.is_none() {
        return Err(ScriptExit::unknown(
            "the kubelet has kept no log of a previous container",
        ));
    }
    let (last, cursor) = (
        world.now().as_second() / INTERVAL,
        call.env("POOLDECK_CURSOR"),
    );
    let read = cursor
        .rsplit([':', '='])
        .next()
        .and_then(|number| number.parse().ok());
    let line = |number: i64, text: &str| {
        let time =
            world.now() - SignedDuration::from_secs(world.now().as_second() - number * INTERVAL);
        match source {
            "container" => format!("{time:.0} stderr F {text}\n"),
            _ => format!("{time:.0} {source}[812]: {text}\n"),
        }
    };
    let mut lines: Vec<_> = match (error, read) {
        (Some(error), None) => vec![
            line(last, "simulated log entry"),
            line(last, &format!("Error: {error}")),
        ],
        (Some(_), Some(_)) => Vec::new(),
        (None, _) => (read.unwrap_or(0).max(last - 50) + 1..=last)
            .map(|number| line(number, &format!("simulated log entry {}", number % 1000)))
            .collect(),
    };
    lines.push(match source {
        "container" => format!("-- cursor: 1-0.log:{last} main main\n"),
        _ => format!("-- cursor: i={last}\n"),
    });
    Ok(STANDARD.encode(lines.concat()).into())
}
