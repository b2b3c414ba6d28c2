//! Builders for test fleets and requests.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use jiff::Timestamp;
use pooldeck_model::{
    Bytes, Capacity, Claim, ClusterStatus, Cni, ConnectError, ConnectErrorKind, Facts,
    FileLocation, Fleet, FleetId, MachineId, NodeStatus, Observed, PendingCleanup, PoolName, Repos,
    Role, RunId, Server, ServerName, ServerStatus, SshAccess,
    cluster::{
        pods::Resources,
        scheduling::{PodTemplate, Taint, Workload},
    },
    pool::labels::PoolScheduling,
};
use pooldeck_planner::{
    ops::{Create, Destroy, Maintain, Plan, Request, Resize, plan},
    plan::{IfBlocked, PlanError, Site},
};

/// A server and its probe result.
#[derive(Clone)]
pub struct TestServer {
    pub server: Server,
    pub status: ServerStatus,
    pub pending_cleanup: Option<PendingCleanup>,
}

pub fn now() -> Timestamp {
    "2026-11-21T12:00:00Z".parse().unwrap()
}

pub fn name(text: &str) -> ServerName {
    text.parse().unwrap()
}

pub fn pool(text: &str) -> PoolName {
    text.parse().unwrap()
}

/// A spare server with 8 cores and 32 GiB. Its address is derived from the digits in its name.
pub fn server(text: &str) -> TestServer {
    let number: u32 = text
        .chars()
        .filter(char::is_ascii_digit)
        .collect::<String>()
        .parse()
        .unwrap();
    let address = format!("10.77.{}.{}", number / 250, number % 250 + 1);
    TestServer {
        server: Server {
            name: name(text),
            inventory_name: None,
            access: SshAccess {
                host: address.clone(),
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
            expected: pooldeck_model::ExpectedHardware::default(),
            keeps_sudo_password: false,
            node_address: None,
            bmc: None,
            repos: Repos::default(),
            location: FileLocation::default(),
        },
        status: ServerStatus {
            last_attempt: Some(now()),
            last_seen: Some(now()),
            facts_at: Some(now()),
            facts: Some(Facts {
                hostname: text.to_owned(),
                machine: Some(MachineId(format!("{number:032x}"))),
                capacity: Capacity::new(8, Bytes::gib(32)),
                os: "debian12".to_owned(),
                arch: "x86_64".to_owned(),
                cgroup: 2,
                root: true,
                resolves_itself: true,
                ssh_address: address.parse().ok(),
                addresses: vec![format!("{address}/16")],
                routes: vec!["10.77.0.0/16".to_owned()],
                ..Facts::default()
            }),
            ..ServerStatus::default()
        },
        pending_cleanup: None,
    }
}

impl TestServer {
    fn facts(mut self, edit: impl FnOnce(&mut Facts)) -> Self {
        edit(self.status.facts.as_mut().unwrap());
        self
    }
    pub fn size(self, cores: u32, gib: u64) -> Self {
        self.facts(|facts| facts.capacity = Capacity::new(cores, Bytes::gib(gib)))
    }
    pub fn memory(self, bytes: u64) -> Self {
        self.facts(|facts| facts.capacity.memory = Bytes(bytes))
    }
    pub fn zone(mut self, zone: &str) -> Self {
        self.server.zone = Some(zone.to_owned());
        self
    }
    pub fn taint(mut self, taint: &str) -> Self {
        self.server.taints.push(taint.parse().unwrap());
        self
    }
    pub fn disabled(mut self) -> Self {
        self.server.enabled = false;
        self
    }
    pub fn unreachable(mut self) -> Self {
        self.status.error = Some(ConnectError::new(
            ConnectErrorKind::Unreachable,
            "Connection timed out",
            now(),
        ));
        self
    }
    pub fn serving(self, what: &str) -> Self {
        self.facts(|facts| facts.listeners.push(what.to_owned()))
    }
    pub fn of_cluster(self, url: &str) -> Self {
        self.facts(|facts| facts.cluster = Some(url.to_owned()))
    }
    pub fn claimed_by(self, fleet: &str) -> Self {
        self.facts(|facts| {
            facts.claim = Some(Claim {
                fleet: fleet.to_owned(),
                holder: "ops1 on jump1".to_owned(),
                pool: "old".to_owned(),
                at: "2026-11-20T12:40:00Z".to_owned(),
                ..Claim::default()
            });
        })
    }
    pub fn pending_cleanup_for(mut self, to: &str) -> Self {
        let machine = self.status.facts.as_ref().unwrap().machine.clone().unwrap();
        self.pending_cleanup = Some(PendingCleanup {
            pool: pool(to),
            machine,
            run: RunId(7),
            since: now(),
            reason: "cleanup not verified".to_owned(),
        });
        self
    }
    pub fn system(self, os: &str) -> Self {
        self.facts(|facts| os.clone_into(&mut facts.os))
    }
    pub fn arch(self, arch: &str) -> Self {
        self.facts(|facts| arch.clone_into(&mut facts.arch))
    }
    pub fn at(self, address: &str) -> Self {
        self.facts(|facts| {
            facts.addresses = vec![address.to_owned()];
            facts.ssh_address = address.split('/').next().unwrap().parse().ok();
        })
    }
    pub fn routing(self, route: &str) -> Self {
        self.facts(|facts| facts.routes.push(route.to_owned()))
    }
    pub fn ssd(self) -> Self {
        self.facts(|facts| facts.devices.has_ssd_for_etcd = true)
    }
    pub fn clock(self, ahead: f64) -> Self {
        self.facts(|facts| facts.clock_ahead = ahead)
    }
    pub fn cgroup_v1(self) -> Self {
        self.facts(|facts| facts.cgroup = 1)
    }
}

/// All inputs of the planner.
#[derive(Debug, Clone)]
pub struct TestFleet {
    pub fleet: Fleet,
    pub observed: Observed,
    pub site: Site,
}

pub fn fleet_of(all: impl IntoIterator<Item = TestServer>) -> TestFleet {
    let mut fixture = TestFleet {
        fleet: Fleet::empty(FleetId("91c2aabbccddeeff".to_owned())),
        observed: Observed::default(),
        site: Site {
            machine: Some(MachineId("captain".to_owned())),
            networks: vec!["10.77.0.1/16".to_owned()],
            ..Site::default()
        },
    };
    for it in all {
        fixture.add(it);
    }
    fixture
}

impl TestFleet {
    pub fn add(&mut self, it: TestServer) {
        let name = it.server.name.clone();
        if let Some(pending_cleanup) = it.pending_cleanup {
            self.fleet
                .pending_cleanups
                .insert(name.clone(), pending_cleanup);
        }
        self.observed.servers.insert(name.clone(), it.status);
        self.fleet.servers.insert(name, it.server);
    }

    pub fn plan(&self, request: &Request) -> Result<Plan, PlanError> {
        plan(&self.fleet, &self.observed, request, now(), &self.site)
    }

    /// Returns the state after `plan` has run successfully.
    pub fn apply(mut self, plan: &Plan) -> Self {
        if let Some(before) = &plan.pool {
            self.fleet.pools.remove(&before.name);
            self.observed.pools.remove(&before.name);
        }
        for server in plan.targets() {
            *self.fleet.generations.entry(server.clone()).or_default() += 1;
        }
        if let Some(mut after) = plan.pool_after() {
            let changes = plan.steps.iter().flat_map(|step| &step.policy.on_success);
            for change in changes.filter(|change| {
                matches!(change, pooldeck_planner::plan::StateChange::SetSecurity(_))
            }) {
                change.apply_to(&mut after);
            }
            after.generation += 1;
            let node = |(name, member): (&ServerName, &pooldeck_model::Member)| {
                let node = NodeStatus {
                    ready: true,
                    version: after.version.clone(),
                    machine: member.machine.0.clone(),
                    allocatable_millicores: u64::from(member.capacity.cores) * 1000,
                    allocatable_memory: member.capacity.memory,
                    requested_millicores: 2500,
                    requested_memory: Bytes::gib(5),
                    pods: 5,
                    evictable: Some(Arc::default()),
                    placed: vec![(0, 5)],
                    taints: Vec::from_iter(
                        (member.role == Role::ControlPlane)
                            .then(|| Taint::no_schedule(Taint::CONTROL_PLANE)),
                    ),
                    ..NodeStatus::default()
                };
                (name.to_string(), node)
            };
            let status = ClusterStatus {
                last_seen: Some(now()),
                nodes: after.members.iter().map(node).collect(),
                budgets: Some(BTreeMap::new()),
                volumes_known: true,
                broken_webhooks: Some(Vec::new()),
                inspection: Some(pooldeck_model::cluster::control_plane::Inspection::healthy(
                    &after,
                    now(),
                )),
                templates: Arc::new(vec![deployment("shop/app", resources(500, 1))]),
                ..ClusterStatus::default()
            };
            self.observed
                .pools
                .insert(after.name.clone(), status.with_passed_checks(now()));
            self.fleet.pools.insert(after.name.clone(), after);
        }
        self
    }

    /// Adds a pool with the given members.
    pub fn pool(self, text: &str, control_plane: &str, workers: &[&str]) -> Self {
        let mut only = self.clone();
        let wanted = |server: &ServerName| {
            server.as_str() == control_plane || workers.contains(&server.as_str())
        };
        only.fleet.servers.retain(|server, _| wanted(server));
        let mut request = create(text, 0, 0);
        request.servers = workers.iter().map(|it| name(it)).collect();
        let plan = only.plan(&Request::Create(request)).unwrap();
        self.apply(&plan)
    }
}

pub fn deployment(path: &str, requests: Resources) -> PodTemplate {
    PodTemplate {
        workload: Workload::new("Deployment", path),
        requests,
        ..PodTemplate::default()
    }
}

pub fn resources(millicores: u64, gib: u64) -> Resources {
    Resources {
        millicores,
        memory: Bytes::gib(gib),
    }
}

pub fn create(text: &str, cores: u32, gib: u64) -> Create {
    Create {
        only: pooldeck_model::pool::labels::LabelSelector::default(),
        fit: None,
        pool: pool(text),
        desired: Capacity::new(cores, Bytes::gib(gib)),
        control_planes: 1,
        control_plane_servers: BTreeSet::new(),
        version: None,
        servers: BTreeSet::new(),
        pod_cidr: None,
        service_cidr: None,
        cni: Cni::Flannel,
        addons: pooldeck_planner::plan::addons::AddonSelection::default(),
        endpoint: pooldeck_planner::plan::procedures::endpoint::EndpointRequest::default(),
        scheduling: PoolScheduling::default(),
        sources: None,
        security: pooldeck_model::pool::security::SecurityRequest::default(),
        accept_less: false,
    }
}

pub fn resize(text: &str, cores: &str, memory: &str) -> Resize {
    Resize {
        only: pooldeck_model::pool::labels::LabelSelector::default(),
        fit: None,
        keep_until: None,
        cause: pooldeck_model::pool::target::ResizeCause::Operator,
        pool: pool(text),
        cores: (!cores.is_empty()).then(|| cores.parse().unwrap()),
        memory: (!memory.is_empty()).then(|| memory.parse().unwrap()),
        gpus: None,
        add: BTreeSet::new(),
        remove: BTreeSet::new(),
        shrink: false,
        accept_less: false,
        if_blocked: IfBlocked::default(),
    }
}

pub fn destroy(text: &str, without_drain: bool) -> Request {
    Request::Destroy(Destroy {
        pool: pool(text),
        without_drain,
    })
}

pub fn maintain(worker: &str) -> Request {
    Request::Maintain(Maintain {
        pool: pool("web"),
        server: name(worker),
        until: now() + jiff::SignedDuration::from_hours(2),
        reason: "disk".to_owned(),
    })
}

pub fn remove(workers: &[&str]) -> Request {
    let mut request = resize("web", "", "");
    request.remove = workers.iter().map(|it| name(it)).collect();
    Request::Resize(request)
}
