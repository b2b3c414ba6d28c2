//! A model of `collect-logs.sh`.

use base64::{Engine, engine::general_purpose::STANDARD};
use jiff::SignedDuration;
use secrecy::SecretString;

use super::{ScriptCall, ScriptExit};
use crate::{
    model::logs::LogSource,
    sim::{api, simulator::SimState},
};

/// Each component logs once a minute, and the kubelet also quotes the cluster's bootstrap tokens.
pub fn collect(world: &SimState, call: &ScriptCall) -> Result<SecretString, ScriptExit> {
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
