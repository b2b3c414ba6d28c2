//! Pools and their members. A pool is one kubeadm cluster with a desired size.
//!
//! [`Pool`] is the stored record, with a [`Member`] for each of its servers. The submodules define
//! its settings, with their syntax and validation:
//!
//! - How the cluster is built: [`release`], [`repos`], [`overrides`], [`cni`], [`endpoint`] and
//!   [`security`].
//! - Which servers it gets, and when: [`labels`], [`fit`], [`size`], [`schedule`] and [`automation`].
//!   [`target`] derives one size from them.
//! - When its nodes may be disrupted: [`patching`], [`gate`] and [`window`].
//!
//! [`settings`] has those that need no run, [`pool_update`] changes them, and [`drill`] has the result of a drill.

pub mod automation;
pub mod cni;
pub mod drill;
pub mod endpoint;
pub mod fit;
pub mod gate;
pub mod labels;
pub mod overrides;
pub mod patching;
pub mod pool_update;
pub mod release;
pub mod repos;
pub mod schedule;
pub mod security;
pub mod settings;
pub mod size;
pub mod target;
pub mod window;

use std::{collections::BTreeMap, fmt, net::IpAddr};

use ipnet::Ipv4Net;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    AutomationMode, Diagnostic, ErrorKind,
    addon::{Addons, NodeRequirements},
    cluster::{pool_usage::DEFAULT_LABEL, scheduling::is_default},
    id::MachineId,
    name::{PoolName, ScheduleName, ServerName},
    pool::{
        cni::{Cni, FlannelRelease},
        endpoint::{API_PORT, Endpoint, HostPort, VIP_PORT},
        labels::PoolScheduling,
        repos::Repos,
        schedule::Schedule,
        security::PoolSecurity,
        settings::PoolSettings,
        size::Size,
        target::Adjustment,
    },
    units::capacity::{Bytes, Capacity},
};

/// A member's Kubernetes node role.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    ControlPlane,
    Worker,
}

/// What a control plane that runs workloads keeps for etcd, the API server and the controllers.
pub const CONTROL_PLANE_RESERVE: Capacity = Capacity::new(1, Bytes::gib(2));

impl Role {
    /// Returns the part of a server's hardware that workloads could use in this role.
    pub fn usable(self, hardware: Capacity) -> Capacity {
        match self {
            Self::ControlPlane => hardware.saturating_sub(CONTROL_PLANE_RESERVE),
            Self::Worker => hardware,
        }
    }

    /// Returns the name used in scripts, claims and JSON.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::ControlPlane => "control-plane",
            Self::Worker => "worker",
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::ControlPlane => "control",
            Self::Worker => "worker",
        })
    }
}

/// A pool's desired state. Kept in the store; each member's part is also in its claim.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pool {
    pub name: PoolName,
    /// The [`Pool::installed_capacity`] that an operator has asked for. Autoscaling and schedules never
    /// change it; see [`target::Target`].
    pub desired: Size,
    /// Desired number of control planes. The members can differ after a failed run.
    pub control_planes: u8,
    #[serde(default, skip_serializing_if = "is_default")]
    pub scheduling: PoolScheduling,
    pub endpoint: Endpoint,
    /// Whether the cluster was created outside pooldeck.
    pub adopted: bool,
    /// Whether an adopted cluster uses an etcd that its control planes do not run as static pods.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub external_etcd: bool,
    /// Kubernetes version, such as `v1.37.3`.
    pub version: String,
    pub pod_cidr: Ipv4Net,
    pub service_cidr: Ipv4Net,
    pub cni: Cni,
    /// Has no effect with another CNI.
    #[serde(default)]
    pub flannel: FlannelRelease,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub addons: Addons,
    pub repos: Repos,
    #[serde(default, skip_serializing_if = "is_default")]
    pub security: PoolSecurity,
    #[serde(flatten)]
    pub settings: PoolSettings,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub schedules: BTreeMap<ScheduleName, Schedule>,
    /// What autoscaling or a schedule has done to the pool's size.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub adjustment: Option<Adjustment>,
    /// Incremented by every accepted run that affects the pool.
    pub generation: u64,
    pub members: BTreeMap<ServerName, Member>,
}

/// A server's membership in a pool.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Member {
    pub role: Role,
    pub machine: MachineId,
    /// Node IP.
    pub address: IpAddr,
    /// Hardware capacity, as last probed while the pool had no open run.
    pub capacity: Capacity,
}

impl Member {
    /// Returns what the member adds to [`Pool::installed_capacity`], if it runs workloads.
    pub fn installed_capacity(&self) -> Capacity {
        self.role.usable(self.capacity.installed())
    }
}

impl Pool {
    /// Validates an environment tag.
    pub fn parse_env(tag: &str) -> Result<String, &'static str> {
        let is_allowed = |c: char| c.is_alphanumeric() || "-_.".contains(c);
        if tag.chars().count() <= 16 && tag.chars().all(is_allowed) {
            Ok(tag.to_owned())
        } else {
            Err("use at most 16 letters, digits, `-`, `_` and `.`")
        }
    }

    /// Returns whether the environment tag starts with `prod`, in any case.
    pub fn is_production(&self) -> bool {
        let prefix = self.settings.env.as_ref().and_then(|tag| tag.get(..4));
        prefix.is_some_and(|prefix| prefix.eq_ignore_ascii_case("prod"))
    }

    /// Returns the host name of [`Endpoint::Hosts`]: `web.pooldeck.internal`.
    pub fn internal_name(&self) -> String {
        format!("{}.pooldeck.internal", self.name)
    }

    /// Returns the host and port at which the nodes reach the API.
    pub fn api(&self) -> HostPort {
        let (host, port) = match &self.endpoint {
            Endpoint::Hosts => (self.internal_name(), API_PORT),
            Endpoint::Vip { address, .. } => (address.to_string(), VIP_PORT),
            Endpoint::External(endpoint) => return endpoint.clone(),
            Endpoint::Direct(address) => (address.to_string(), API_PORT),
        };
        HostPort { host, port }
    }

    /// Checks that pooldeck can back up and restore the pool.
    ///
    /// # Errors
    /// Fails if the pool uses external etcd.
    pub fn require_stacked_etcd(&self) -> Result<(), Diagnostic> {
        if self.external_etcd {
            let message = format!("pool \"{}\" uses external etcd", self.name);
            return Err(Diagnostic::new(ErrorKind::FailedPrecondition, message)
                .with_hint("back it up and restore it with etcd's own tools"));
        }
        Ok(())
    }

    /// Returns the member whose own address is the endpoint. Only an adopted cluster can have one.
    pub fn endpoint_owner(&self) -> Option<&ServerName> {
        let address: IpAddr = self.api().host.parse().ok()?;
        self.members
            .iter()
            .find(|(_, member)| member.address == address)
            .map(|(name, _)| name)
    }

    /// Returns a name that is in the certificate of each API server, whatever the endpoint.
    pub fn tls_name(&self) -> String {
        if self.adopted {
            // kubeadm adds this name to every API server certificate.
            "kubernetes".to_owned()
        } else {
            self.internal_name()
        }
    }

    /// Returns the odd number of control planes that the pool should have: the desired one, unless
    /// an unfinished run has added more.
    pub fn intended_control_planes(&self) -> u8 {
        let present = u8::try_from(self.with_role(Role::ControlPlane).count()).unwrap_or(u8::MAX);
        let rounded_down_to_odd = present.saturating_sub(1) / 2 * 2 + 1;
        self.control_planes.max(rounded_down_to_odd)
    }

    /// Returns whether automation, a schedule or the renewal of the kubelets' serving
    /// certificates needs a captain that keeps running.
    pub fn needs_captain(&self) -> bool {
        self.settings.automation.needs_captain()
            || self.settings.patching.auto_patch != AutomationMode::Off
            || self.settings.backups.is_some()
            || !self.schedules.is_empty()
            || self.is_resized_by_schedule()
            || self
                .addons
                .values()
                .any(|addon| addon.nodes.serving_certificates)
    }

    /// Returns what the pool's add-ons together need on every node.
    pub fn node_requirements(&self) -> NodeRequirements {
        self.addons.values().map(|addon| &addon.nodes).collect()
    }

    /// Returns the key of the label by which `pool usage` groups pods and volume claims.
    pub fn usage_label(&self) -> &str {
        self.settings
            .usage_label
            .as_deref()
            .unwrap_or(DEFAULT_LABEL)
    }

    pub fn is_control_plane(&self, name: &ServerName) -> bool {
        self.members
            .get(name)
            .is_some_and(|member| member.role == Role::ControlPlane)
    }

    /// Returns the control-plane addresses in the order `member` tries them. A control plane starts
    /// with itself; workers are spread by address.
    pub fn api_addresses(&self, member: &Member) -> Vec<IpAddr> {
        let control_planes = self.with_role(Role::ControlPlane);
        let mut addresses: Vec<IpAddr> = control_planes
            .map(|(_, control_plane)| control_plane.address)
            .collect();

        let own_index = addresses
            .iter()
            .position(|address| *address == member.address);
        let last_octet = match member.address {
            IpAddr::V4(address) => address.octets()[3],
            IpAddr::V6(address) => address.octets()[15],
        };
        let first = own_index.unwrap_or_else(|| usize::from(last_octet) % addresses.len().max(1));

        addresses.rotate_left(first);
        addresses
    }

    /// Returns the members that have `role`, ordered by name.
    pub fn with_role(&self, role: Role) -> impl Iterator<Item = (&ServerName, &Member)> {
        self.members
            .iter()
            .filter(move |(_, member)| member.role == role)
    }

    /// Returns whether members with this role run workloads.
    pub fn runs_workloads(&self, role: Role) -> bool {
        role == Role::Worker || self.scheduling.schedule_on_control_planes
    }

    /// Returns the members that run workloads, with the capacity that each contributes.
    pub fn workload_nodes(&self) -> impl Iterator<Item = (&ServerName, Capacity)> {
        self.members
            .iter()
            .filter(|(_, member)| self.runs_workloads(member.role))
            .map(|(name, member)| (name, member.role.usable(member.capacity)))
    }

    /// Returns the total capacity for workloads.
    pub fn capacity(&self) -> Capacity {
        self.workload_nodes().map(|(_, capacity)| capacity).sum()
    }

    /// Returns the total capacity for workloads with [installed](Capacity::installed) memory, which
    /// is what a requested size is compared with.
    pub fn installed_capacity(&self) -> Capacity {
        self.members
            .values()
            .filter(|member| self.runs_workloads(member.role))
            .map(Member::installed_capacity)
            .sum()
    }
}
