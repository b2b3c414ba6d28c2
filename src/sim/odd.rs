
use super::fleet::SimFleet;
use crate::fleet::ServerName;

/// Servers to make unavailable for pools.
#[derive(Debug, Clone, Default)]
pub struct Anomalies {
    /// One entry per server: 0 runs a foreign service, 1 is in a foreign cluster, 2 is powered off,
    /// 3 has clock skew.
    pub kinds: Vec<usize>,
    /// Number of servers not enabled in the inventory.
    pub disabled: usize,
}

/// Applies the anomalies to the next servers in `free`.
pub fn add_anomalies(fleet: &mut SimFleet, free: &mut impl Iterator<Item = ServerName>, anomalies: &Anomalies) {
    let names: Vec<ServerName> = free.take(anomalies.kinds.len()).collect();
    for (kind, name) in anomalies.kinds.iter().zip(&names) {
        fleet.sim.machine(name, |machine| match kind {
            0 => {
                machine.foreign.listeners =
                    vec!["tcp 389 slapd".to_owned(), "tcp 636 slapd".to_owned()];
            }
            1 => {
                machine.foreign.cluster = Some("https://k8s.staging.example:6443".to_owned());
                machine.foreign.containers = 14;
            }
            2 => machine.power = false,
            _ => machine.clock_ahead = 412.0,
        });
    }
    let disabled: Vec<ServerName> = free.take(anomalies.disabled).collect();
    for name in disabled {
        if let Some(server) = fleet.inventory.get_mut(&name) {
            server.enabled = false;
        }
    }
}
