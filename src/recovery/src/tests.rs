//! Invariants of recovery over arbitrary evidence.

use std::collections::{BTreeMap, BTreeSet};

use ipnet::Ipv4Net;
use jiff::Timestamp;
use pooldeck_model::{
    Bytes, Capacity, Claim, Cni, Endpoint, ExpectedHardware, Facts, FileLocation, FlannelRelease,
    FleetId, MachineId, Member, PoolName, Repos, Role, Server, ServerName, SshAccess,
    pool::labels::PoolScheduling,
};
use proptest::prelude::*;

use super::{
    evidence::{HostEvidence, NodeDescription, select_fleet},
    saved_pool::{BackupPool, SavedPool},
    *,
};

const FLEET: &str = "91c2aabbccddeeff";

/// A randomly generated host.
#[derive(Debug, Clone)]
#[expect(clippy::struct_excessive_bools, reason = "independent random inputs")]
struct HostSpec {
    reachable: bool,
    /// 0: unclaimed; 1: pool web; 2: pool lab; 3: another fleet.
    claim: u8,
    control_plane: bool,
    kubelet: bool,
    files: bool,
    /// The cluster that lists it as a node. 0: none; 1: web; 2: lab.
    node: u8,
    joined: bool,
    epoch: u64,
}

fn host_spec() -> impl Strategy<Value = HostSpec> {
    let flags = (any::<bool>(), any::<bool>(), any::<bool>(), any::<bool>());
    (
        prop::bool::weighted(0.8),
        0_u8..4,
        0_u8..3,
        1_u64..3000,
        flags,
    )
        .prop_map(
            |(reachable, claim, node, epoch, (control_plane, kubelet, files, joined))| HostSpec {
                reachable,
                claim,
                control_plane,
                kubelet,
                files,
                node,
                joined,
                epoch,
            },
        )
}

fn pool_name(number: u8) -> &'static str {
    ["", "web", "lab"][usize::from(number % 3)]
}

fn name(n: usize) -> ServerName {
    format!("s{n:02}").parse().unwrap()
}

fn server(n: usize) -> Server {
    Server {
        name: name(n),
        inventory_name: None,
        access: SshAccess {
            host: format!("s{n:02}"),
            port: None,
            user: None,
            key_file: None,
            sudo: false,
            sudo_password: false,
            options: Vec::new(),
            host_key: None,
        },
        enabled: true,
        zone: None,
        labels: BTreeMap::new(),
        taints: Vec::new(),
        ignores_gpus: false,
        allowed_services: Vec::new(),
        expected: ExpectedHardware::default(),
        keeps_sudo_password: false,
        node_address: None,
        bmc: None,
        repos: Repos::default(),
        location: FileLocation::default(),
    }
}

fn host_evidence(n: usize, item: &HostSpec) -> HostEvidence {
    let marks = [
        (item.kubelet, "kubelet-running"),
        (item.files, "admin.conf"),
    ];
    let claim = Claim {
        fleet: if item.claim == 3 { "07d1" } else { FLEET }.to_owned(),
        pool: pool_name(item.claim).to_owned(),
        role: if item.control_plane {
            Role::ControlPlane
        } else {
            Role::Worker
        }
        .as_str()
        .to_owned(),
        server: name(n).to_string(),
        run: "12".to_owned(),
        epoch: item.epoch,
        ..Claim::default()
    };
    let facts = Facts {
        addresses: vec![format!("10.20.0.{n}/24")],
        machine: Some(MachineId(format!("m{n}"))),
        capacity: Capacity::new(4, Bytes(8 << 30)),
        kubernetes: marks
            .iter()
            .filter(|(is, _)| *is)
            .map(|(_, mark)| (*mark).to_owned())
            .collect(),
        claim: (item.claim != 0).then_some(claim),
        ..Facts::default()
    };
    HostEvidence {
        server: server(n),
        facts: if item.reachable {
            Ok(facts)
        } else {
            Err("no ssh".to_owned())
        },
        history: HostHistory::default(),
    }
}

fn settings(version: &str, pod_cidr: Ipv4Net) -> ClusterSettings {
    ClusterSettings {
        version: version.to_owned(),
        pod_cidr,
        service_cidr: "10.200.0.0/16".parse().unwrap(),
        cni: Cni::Flannel,
        flannel: FlannelRelease::LATEST,
        addons: std::collections::BTreeMap::new(),
        endpoint: Endpoint::Hosts,
        adopted: false,
        external_etcd: false,
    }
}

fn describe_cluster(hosts: &[HostSpec], pool: u8) -> ClusterDescription {
    let pods: Ipv4Net = format!("10.{pool}.0.0/16").parse().unwrap();
    let nodes = hosts
        .iter()
        .enumerate()
        .filter(|(_, item)| item.node == pool);
    let nodes = nodes.map(|(n, item)| NodeDescription {
        name: name(n),
        machine: MachineId(format!("m{n}")),
        joined: item.joined,
        address: format!("10.20.0.{n}").parse().unwrap(),
        role: if item.control_plane {
            Role::ControlPlane
        } else {
            Role::Worker
        },
        capacity: Capacity::new(4, Bytes(8 << 30)),
    });
    ClusterDescription {
        uid: format!("uid-{pool}"),
        settings: settings("v1.37.3", pods),
        nodes: nodes.collect(),
    }
}

fn evidence(hosts: &[HostSpec], apis: [bool; 2]) -> Evidence {
    let control_planes = hosts.iter().enumerate().filter(|(_, item)| {
        item.reachable && item.control_plane && (item.claim == 1 || item.claim == 2)
    });
    let cluster = control_planes.map(|(n, item)| {
        let reachable = item.files && apis[usize::from(item.claim - 1)];
        let unreachable = || "the API does not answer".to_owned();
        (
            name(n),
            reachable
                .then(|| describe_cluster(hosts, item.claim))
                .ok_or_else(unreachable),
        )
    });
    Evidence {
        at: Timestamp::from_second(1_800_000_000).unwrap(),
        fleet: FleetId(FLEET.to_owned()),
        servers: hosts
            .iter()
            .enumerate()
            .map(|(n, item)| (name(n), host_evidence(n, item)))
            .collect(),
        backups: BTreeMap::new(),
        rejected_backups: Vec::new(),
        clusters: cluster.collect(),
    }
}

/// A member of a forged backup: pool, name, machine, address and whether it is a control plane.
type ForgedMember = (u8, usize, usize, usize, bool);

fn forged_backup(members: &[ForgedMember]) -> BTreeMap<PoolName, FetchedBackup> {
    let mut pools = BTreeMap::new();
    for &(pool, server, machine, address, control_plane) in members {
        let pool = pools
            .entry(pool_name(pool).parse().unwrap())
            .or_insert_with(|| BackupPool {
                scheduling: PoolScheduling::default(),
                desired: pooldeck_model::Size::default(),
                env: None,
                control_planes: 1,
                settings: settings("v1.0.0", "10.66.0.0/16".parse().unwrap()),
                members: BTreeMap::new(),
                changing: BTreeSet::new(),
            });
        let member = Member {
            role: if control_plane {
                Role::ControlPlane
            } else {
                Role::Worker
            },
            machine: MachineId(format!("m{machine}")),
            address: format!("10.20.0.{address}").parse().unwrap(),
            capacity: Capacity::default(),
        };
        pool.members.insert(name(server), member);
    }
    let backup = |(pool_name, pool): (PoolName, BackupPool)| {
        let file = BackupFile {
            fleet: FleetId(FLEET.to_owned()),
            epoch: u64::MAX,
            last_run: u64::MAX,
            last_event_at: None,
            configuration: None,
            undecrypted: None,
            state: SavedPool {
                name: pool_name.clone(),
                generation: 0,
                pool,
                open_runs: BTreeMap::new(),
                maintenance: BTreeMap::new(),
                quarantined: BTreeMap::new(),
                stop: None,
                described_settings: String::new(),
            },
        };
        let backup = FetchedBackup {
            server: name(0),
            revision: u64::MAX,
            file,
        };
        (pool_name, backup)
    };
    pools.into_iter().map(backup).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(4000))]

    #[test]
    fn forged_backup_cannot_clean_move_or_promote_a_server(
        hosts in prop::collection::vec(host_spec(), 3),
        apis in any::<[bool; 2]>(),
        forged in prop::collection::vec((1_u8..3, 0_usize..3, 0_usize..4, 0_usize..3, any::<bool>()), 1..7),
    ) {
        let mut evidence = evidence(&hosts, apis);
        let honest = rebuild(&evidence);
        evidence.backups = forged_backup(&forged);
        let attacked = rebuild(&evidence);
        for name in attacked.cleanups.keys() {
            prop_assert!(honest.cleanups.contains_key(name), "{name} would be cleaned");
        }
        for (n, host) in hosts.iter().enumerate() {
            let name = name(n);
            let pools = attacked.pools.values().map(|recovered| &recovered.pool);
            prop_assert!(pools.filter(|pool| pool.members.contains_key(&name)).count() <= 1);
            let pool = attacked.pool_of(&name);
            if let Some(expected) = honest.pool_of(&name) {
                let actual = pool.map(|pool| (&pool.name, &pool.version, pool.pod_cidr));
                prop_assert_eq!(actual, Some((&expected.name, &expected.version, expected.pod_cidr)));
            }
            if let Some(pool) = pool && host.reachable {
                let member = &pool.members[&name];
                prop_assert_eq!(member.role == Role::ControlPlane, host.control_plane);
                prop_assert_eq!(member.address.to_string(), format!("10.20.0.{n}"));
            }
        }
    }

    #[test]
    fn never_loses_duplicates_or_wrongly_cleans_a_server(
        hosts in prop::collection::vec(host_spec(), 1..7),
        apis in any::<[bool; 2]>(),
    ) {
        let evidence = evidence(&hosts, apis);
        let recovery = rebuild(&evidence);
        prop_assert_eq!(format!("{recovery:?}"), format!("{:?}", rebuild(&evidence)));
        let members: Vec<&ServerName> = recovery.pools.values().flat_map(|item| item.pool.members.keys()).collect();
        let unique: BTreeSet<&ServerName> = members.iter().copied().collect();
        prop_assert_eq!(members.len(), unique.len(), "in two pools");
        let conflicting: BTreeSet<&str> = recovery.conflicts.iter().map(|item| item.subject.as_str()).collect();
        let api_responded = |pool: u8| evidence.clusters.values().flatten().any(|cluster| cluster.uid == format!("uid-{pool}"));
        let unreachable = hosts.iter().any(|item| !item.reachable);
        for (n, item) in hosts.iter().enumerate() {
            let name = name(n);
            let (is_member, needs_cleanup) = (unique.contains(&name), recovery.cleanups.contains_key(&name));
            prop_assert!(!(is_member && needs_cleanup), "{name} is a member and needs cleanup");
            let ours = item.reachable && (item.claim == 1 || item.claim == 2);
            let known = is_member || needs_cleanup || conflicting.contains(name.as_str());
            prop_assert!(!ours || known, "{name} is claimed but unaccounted for");
            prop_assert!(!needs_cleanup || ours, "{name} needs cleanup without our claim");
            prop_assert!(!(is_member && item.claim == 3 && item.reachable), "{name} belongs to another fleet");
            if ours && !api_responded(item.claim) {
                prop_assert!(!is_member, "{name} is in a pool whose API did not respond");
                let control_plane = hosts.iter().any(|other| other.reachable && other.control_plane && other.claim == item.claim);
                let installed = hosts.iter().any(|other| other.reachable && other.control_plane && other.claim == item.claim && other.files);
                let may_be_running = installed || (!control_plane && unreachable) || (item.kubelet && !item.control_plane);
                prop_assert!(!(needs_cleanup && may_be_running), "{name} would be cleaned while its pool may be running");
            }
            if !item.reachable {
                let named = recovery.unreachable.contains_key(&name);
                prop_assert!(is_member || named, "{name} is unreachable and unreported");
                prop_assert!(!is_member || api_responded(item.node), "{name} is a member without evidence");
            }
            prop_assert!(!ours || item.epoch < recovery.epoch.0);
        }
        for recovered in recovery.pools.values() {
            prop_assert!(recovered.pool.with_role(Role::ControlPlane).next().is_some());
            prop_assert!(recovered.pool.settings.protected && recovered.size_inferred);
            prop_assert_eq!(recovered.pool.desired.minimum(), recovered.pool.installed_capacity());
        }
    }
}

#[test]
fn unreachable_node_of_two_clusters_is_a_conflict() {
    let control_plane = |pool| HostSpec {
        reachable: true,
        claim: pool,
        control_plane: true,
        kubelet: true,
        files: true,
        node: pool,
        joined: true,
        epoch: 7,
    };
    let unreachable = HostSpec {
        reachable: false,
        control_plane: false,
        ..control_plane(1)
    };
    let mut evidence = evidence(
        &[control_plane(1), control_plane(2), unreachable],
        [true, true],
    );
    assert!(rebuild(&evidence).pool_of(&name(2)).is_some());
    let web = evidence.clusters[&name(0)].clone().unwrap();
    let node = web.nodes.iter().find(|node| node.name == name(2));
    let lab = evidence
        .clusters
        .get_mut(&name(1))
        .unwrap()
        .as_mut()
        .unwrap();
    lab.nodes.push(node.unwrap().clone());
    let recovery = rebuild(&evidence);
    assert_eq!(recovery.pool_of(&name(2)).map(|pool| &pool.name), None);
    assert!(recovery.conflicts.iter().any(|item| item.subject == "s02"));
}

#[test]
fn select_fleet_requires_a_unique_match() {
    let hosts = |fleets: &[&str]| -> BTreeMap<ServerName, HostEvidence> {
        let each = fleets.iter().enumerate().map(|(n, fleet)| {
            let claim = Claim {
                fleet: (*fleet).to_owned(),
                ..Claim::default()
            };
            let facts = Facts {
                claim: Some(claim),
                ..Facts::default()
            };
            let history = HostHistory::default();
            (
                name(n),
                HostEvidence {
                    server: server(n),
                    facts: Ok(facts),
                    history,
                },
            )
        });
        each.collect()
    };
    let chosen = |fleets: &[&str], named| {
        select_fleet(&hosts(fleets), named)
            .map(|fleet| fleet.0)
            .map_err(|error| error.to_string())
    };
    assert_eq!(chosen(&["91c2", "91c2", ""], None), Ok("91c2".to_owned()));
    assert_eq!(
        chosen(&["91c2", "07d1"], Some("07d1")),
        Ok("07d1".to_owned())
    );
    let two = chosen(&["91c2", "91c2", "07d1"], None).unwrap_err();
    assert!(
        two.contains("07d1 (1 server), 91c2 (2 servers)") && two.contains("--fleet"),
        "{two}"
    );
    assert!(
        chosen(&["", ""], None)
            .unwrap_err()
            .contains("nothing to recover")
    );
    assert!(
        chosen(&["91c2"], Some("ffff"))
            .unwrap_err()
            .contains("91c2 (1 server)")
    );
}

#[test]
fn disagreeing_control_planes_make_the_pool_unrecoverable() {
    let host = HostSpec {
        reachable: true,
        claim: 1,
        control_plane: true,
        kubelet: true,
        files: true,
        node: 1,
        joined: true,
        epoch: 7,
    };
    let mut evidence = evidence(&[host.clone(), host], [true, true]);
    assert_eq!(rebuild(&evidence).pools.len(), 1);
    let impostor = evidence.clusters.get_mut(&name(0)).unwrap();
    impostor.as_mut().unwrap().nodes.pop();
    let recovery = rebuild(&evidence);
    assert!(recovery.pools.is_empty() && recovery.cleanups.is_empty());
    assert_eq!(recovery.unrecoverable.len(), 1);
}

const CONTROL_PLANE: HostSpec = HostSpec {
    reachable: true,
    claim: 1,
    control_plane: true,
    kubelet: true,
    files: true,
    node: 1,
    joined: true,
    epoch: 7,
};
const WORKER: HostSpec = HostSpec {
    control_plane: false,
    files: false,
    ..CONTROL_PLANE
};
/// Pool `lab` sorts before `web`, so it is rebuilt first.
const LAB_CONTROL_PLANE: HostSpec = HostSpec {
    claim: 2,
    node: 2,
    ..CONTROL_PLANE
};

fn nodes_mut(evidence: &mut Evidence, n: usize) -> &mut Vec<NodeDescription> {
    let cluster = evidence.clusters.get_mut(&name(n)).unwrap();
    &mut cluster.as_mut().unwrap().nodes
}

/// Makes s00 report the name and machine ID of other hosts.
fn impersonate(evidence: &mut Evidence, server: usize, machine: usize) {
    let host = evidence.servers.get_mut(&name(0)).unwrap();
    let facts = host.facts.as_mut().unwrap();
    facts.claim.as_mut().unwrap().server = name(server).to_string();
    facts.machine = Some(MachineId(format!("m{machine}")));
}

#[test]
fn impostor_control_plane_cannot_get_a_pool_cleaned() {
    let stopped = HostSpec {
        kubelet: false,
        ..WORKER
    };
    let hosts = [CONTROL_PLANE, CONTROL_PLANE, WORKER, stopped];
    for listed in 0..=hosts.len() {
        for joined in 0..=listed {
            let mut evidence = evidence(&hosts, [true, true]);
            evidence.clusters.insert(name(1), Err("timeout".to_owned()));
            let nodes = nodes_mut(&mut evidence, 0);
            nodes.truncate(listed);
            for node in &mut nodes[joined..] {
                node.joined = false;
            }
            let recovery = rebuild(&evidence);
            assert!(recovery.cleanups.is_empty(), "{recovery:?}");
            let blocked = !recovery.unrecoverable.is_empty();
            assert_eq!(blocked, listed < 2 || joined == 0, "{recovery:?}");
        }
    }
}

#[test]
fn control_plane_that_reports_an_unfinished_create_is_cleaned() {
    let mut evidence = evidence(&[CONTROL_PLANE], [true, true]);
    nodes_mut(&mut evidence, 0)[0].joined = false;
    assert!(rebuild(&evidence).cleanups.contains_key(&name(0)));
}

#[test]
fn forged_claim_cannot_redirect_a_cleanup() {
    let attacker = HostSpec {
        kubelet: false,
        ..WORKER
    };
    let victim = HostSpec {
        claim: 0,
        ..CONTROL_PLANE
    };
    for (server, machine) in [(1, 0), (0, 1), (1, 1)] {
        let mut evidence = evidence(&[attacker.clone(), victim.clone()], [false, false]);
        assert_eq!(rebuild(&evidence).cleanups.len(), 1);
        impersonate(&mut evidence, server, machine);
        assert!(rebuild(&evidence).cleanups.is_empty());
    }
}

#[test]
fn node_cannot_take_the_name_of_another_pools_member() {
    for machine in ["m0", "unknown"] {
        let mut evidence = evidence(&[LAB_CONTROL_PLANE, CONTROL_PLANE, WORKER], [true, true]);
        let node = &mut nodes_mut(&mut evidence, 0)[0];
        (node.name, node.machine) = (name(2), MachineId(machine.to_owned()));
        let recovery = rebuild(&evidence);
        let pool = recovery.pool_of(&name(2)).unwrap();
        assert_eq!(pool.name.as_str(), "web");
        assert_eq!(pool.members[&name(2)].machine.0, "m2");
        assert_eq!(recovery.unrecoverable.len(), 1);
    }
}

#[test]
fn node_cannot_take_the_name_of_an_unreachable_member() {
    for claimed_as in [0, 2] {
        let offline = HostSpec {
            reachable: false,
            ..WORKER
        };
        let mut evidence = evidence(&[LAB_CONTROL_PLANE, CONTROL_PLANE, offline], [true, true]);
        impersonate(&mut evidence, claimed_as, 0);
        nodes_mut(&mut evidence, 0)[0].name = name(2);
        let recovery = rebuild(&evidence);
        assert_eq!(recovery.unrecoverable.len(), 1);
        assert!(recovery.unreachable.contains_key(&name(2)));
    }
}

#[test]
fn conflicting_claims_block_both_pools() {
    for (server, machine) in [(2, 0), (0, 2), (2, 2)] {
        let mut evidence = evidence(&[LAB_CONTROL_PLANE, CONTROL_PLANE, WORKER], [true, true]);
        impersonate(&mut evidence, server, machine);
        let recovery = rebuild(&evidence);
        assert_eq!(recovery.unrecoverable.len(), 2);
        assert!(recovery.pools.is_empty() && recovery.cleanups.is_empty());
    }
}

#[test]
fn duplicate_node_name_blocks_the_pool() {
    let mut evidence = evidence(&[CONTROL_PLANE, WORKER], [true, true]);
    nodes_mut(&mut evidence, 0)[1].name = name(0);
    assert_eq!(rebuild(&evidence).unrecoverable.len(), 1);
}

#[test]
fn backup_endpoint_needs_a_member_that_uses_it() {
    let mut evidence = evidence(&[CONTROL_PLANE], [false, false]);
    let vip = Endpoint::Vip {
        address: [10, 20, 0, 99].into(),
        router_id: 7,
    };
    let mut backup = forged_backup(&[(1, 0, 0, 0, true)]);
    let pool = &mut backup.get_mut("web").unwrap().file.state.pool;
    (pool.settings.endpoint, pool.control_planes) = (vip.clone(), 3);
    evidence.backups = backup;
    assert_eq!(rebuild(&evidence).unrecoverable.len(), 1);
    let facts = evidence.servers.get_mut(&name(0)).unwrap().facts.as_mut();
    facts.unwrap().cluster = Some("https://10.20.0.99:8443".to_owned());
    let pool = rebuild(&evidence).pools.remove("web").unwrap().pool;
    assert_eq!((pool.endpoint, pool.control_planes), (vip, 3));
}
