//! Generates a simulated fleet from a seed: hardware, inventory and servers with typical errors.

use std::{collections::BTreeMap, net::Ipv4Addr};

use jiff::SignedDuration;
use pooldeck_model::{
    BootId, Bytes, Capacity, Diagnostic, ExpectedHardware, FileLocation, MachineId, Repos, Server,
    ServerName, SshAccess,
};

use crate::{
    clock::Clock,
    host::{SimHardware, SimHost},
    prng::Prng,
    simulator::Simulator,
};

/// Limited by the simulated address range.
pub const MAX_SERVERS: usize = 10_000;

/// Cores, nominal memory in GiB, sockets, disk in GB.
const MODELS: [(u32, u64, u32, u64); 4] = [
    (4, 16, 1, 240),
    (16, 64, 1, 960),
    (32, 128, 2, 1_920),
    (24, 256, 2, 960),
];

/// Simulated servers and their inventory.
#[derive(Debug, Clone)]
pub struct SimFleet {
    pub sim: Simulator,
    pub inventory: BTreeMap<ServerName, Server>,
    /// Control-plane candidates, in order.
    pub small: Vec<ServerName>,
    /// Worker candidates, shuffled.
    pub large: Vec<ServerName>,
}

/// Generates a fleet of up to [`MAX_SERVERS`].
pub fn generate(servers: usize, seed: u64, clock: Clock) -> Result<SimFleet, Diagnostic> {
    generate_racks(servers, rack_size(servers), seed, clock)
}

pub(crate) const fn rack_size(servers: usize) -> usize {
    if servers > 48 { 24 } else { 12 }
}

/// Like [`generate`], with `per_rack` servers in each zone.
pub(crate) fn generate_racks(
    servers: usize,
    per_rack: usize,
    seed: u64,
    clock: Clock,
) -> Result<SimFleet, Diagnostic> {
    let mut prng = Prng::new(seed);
    let mut fleet = SimFleet {
        sim: Simulator::new(clock, prng.draw()),
        inventory: BTreeMap::new(),
        small: Vec::new(),
        large: Vec::new(),
    };
    let mut kind = 1;
    for number in 0..servers {
        let (rack, unit) = (number / per_rack + 1, number % per_rack + 1);
        let name: ServerName = format!("r{rack}-{unit:02}").parse()?;
        // Small servers are spread evenly; the others come in batches of four identical models.
        let small = number % if servers < 24 { 3 } else { 6 } == 0;
        if number % 4 == 0 {
            kind = 1 + usize::try_from(prng.below(3)).unwrap_or(0);
        }
        let machine = machine(
            &name,
            if small { 0 } else { kind },
            (rack, unit),
            clock,
            &mut prng,
        );
        let address = machine.hardware.address;
        fleet.sim.add(machine);
        if small {
            fleet.small.push(name.clone());
        } else {
            fleet.large.push(name.clone());
        }
        fleet
            .inventory
            .insert(name.clone(), inventory_entry(name, address, rack));
    }
    shuffle(&mut fleet.large, &mut prng);
    Ok(fleet)
}

fn machine(
    name: &ServerName,
    kind: usize,
    (rack, unit): (usize, usize),
    clock: Clock,
    prng: &mut Prng,
) -> SimHost {
    let (cores, memory, sockets, disk) = MODELS[kind];
    let byte = |number: usize| u8::try_from(number % 256).unwrap_or(0);
    let hardware = SimHardware {
        name: name.clone(),
        // Firmware and kernel reserve about 2%.
        capacity: Capacity::new(cores, Bytes((memory << 30) / 100 * 98)),
        sockets,
        disk: Bytes(disk * 1_000_000_000),
        // RFC 2544 reserves this range for tests, so it cannot reach a real host.
        address: Ipv4Addr::new(198, 18 + byte(rack / 250), byte(rack % 250), byte(unit)),
        machine: MachineId(prng.hex(32)),
        host_key: format!("SHA256:{}", prng.hex(43)),
        seed: prng.draw(),
    };
    let hours = i64::try_from(prng.between(30, 9_000)).unwrap_or(30);
    let since = clock.now().checked_sub(SignedDuration::from_hours(hours));
    let mut machine = SimHost::new(hardware, BootId(prng.uuid()), since.unwrap_or(clock.now()));
    machine.clock_ahead = f64::from(u8::try_from(prng.below(80)).unwrap_or(0)) / 1000.0;
    machine
}

fn inventory_entry(name: ServerName, address: Ipv4Addr, rack: usize) -> Server {
    Server {
        bmc: Some(crate::bmc::settings(&name).into()),
        inventory_name: None,
        access: SshAccess {
            host: address.to_string(),
            port: None,
            user: None,
            key_file: None,
            sudo: false,
            sudo_password: false,
            options: Vec::new(),
            host_key: None,
        },
        name,
        enabled: true,
        zone: Some(format!("r{rack}")),
        labels: BTreeMap::new(),
        taints: Vec::new(),
        ignores_gpus: false,
        allowed_services: Vec::new(),
        expected: ExpectedHardware::default(),
        node_address: None,
        repos: Repos::default(),
        location: FileLocation::default(),
    }
}

fn shuffle(names: &mut [ServerName], prng: &mut Prng) {
    for last in (1..names.len()).rev() {
        let other = prng.below(last as u64 + 1);
        names.swap(last, usize::try_from(other).unwrap_or(last));
    }
}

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
pub fn add_anomalies(
    fleet: &mut SimFleet,
    free: &mut impl Iterator<Item = ServerName>,
    anomalies: &Anomalies,
) {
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
