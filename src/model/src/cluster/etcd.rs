//! A stacked etcd cluster as etcd itself reports it, and the quorum check of all operations.

use std::{collections::BTreeSet, fmt};

use semver::Version;
use serde::{Deserialize, Serialize};

use crate::{Bytes, Hint, Pool, Role, ServerName};

/// The smallest etcd cluster that keeps quorum without one member.
pub const REDUNDANT_CONTROL_PLANES: usize = 3;

/// etcd's members and alarms at one moment.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EtcdStatus {
    /// etcd's own member list, which can differ from the pool's control planes.
    pub members: Vec<EtcdMember>,
    /// `None` if they could not be read, which needs quorum.
    pub alarms: Option<BTreeSet<EtcdAlarm>>,
}

/// An entry of etcd's member list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EtcdMember {
    pub id: u64,
    /// Empty if the member has never started.
    pub name: String,
    /// The host of its first peer URL.
    pub host: String,
    pub is_learner: bool,
    /// The member's own status, or why it gave none.
    pub status: Result<MemberStatus, String>,
}

/// A member's response to etcd's `Status` call.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberStatus {
    /// ID of the leader that it follows, or `None` if it is not in contact with a quorum.
    pub leader: Option<u64>,
    /// Size of the database file, including free pages. The quota applies to this figure.
    pub size: Bytes,
    pub quota: Bytes,
    /// The version of its binary, which the tag of its image need not match.
    #[serde(default)]
    pub version: Option<Version>,
}

/// A cluster-wide alarm. See "Maintenance" in the etcd documentation.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, strum::Display,
)]
#[serde(rename_all = "UPPERCASE")]
#[strum(serialize_all = "UPPERCASE")]
pub enum EtcdAlarm {
    /// A database reached its quota. etcd accepts only reads and deletions.
    NoSpace,
    /// The members' data differs. etcd rejects reads and writes.
    Corrupt,
}

/// How many of etcd's voting members work. `Display` gives `2 of 3 etcd voters`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Voters {
    pub healthy: usize,
    pub total: usize,
}

impl Voters {
    /// Returns how many more voters can fail, or `None` if the healthy ones are no majority.
    pub const fn tolerance(self) -> Option<usize> {
        self.healthy.checked_sub(self.total / 2 + 1)
    }

    pub const fn has_quorum(self) -> bool {
        self.tolerance().is_some()
    }
}

impl fmt::Display for Voters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {} etcd voters", self.healthy, self.total)
    }
}

impl EtcdMember {
    /// Returns whether the member responds and follows a leader.
    pub fn is_healthy(&self) -> bool {
        self.status
            .as_ref()
            .is_ok_and(|status| status.leader.is_some())
    }

    pub fn is_leader(&self) -> bool {
        self.status
            .as_ref()
            .is_ok_and(|status| status.leader == Some(self.id))
    }

    /// Returns the control plane of `pool` that runs this member.
    ///
    /// kubeadm names a member after its node. The name identifies a member whose peer URL has another
    /// address than its node, as in some adopted clusters.
    pub fn server<'a>(&self, pool: &'a Pool) -> Option<&'a ServerName> {
        let host = self.host.parse().ok();
        for (name, member) in pool.with_role(Role::ControlPlane) {
            if Some(member.address) == host {
                return Some(name);
            }
        }

        pool.with_role(Role::ControlPlane)
            .map(|(name, _)| name)
            .find(|name| name.as_str() == self.name)
    }
}

/// Formats the member as its hexadecimal ID and peer host: `8e9e05c52164694d at 10.0.0.9`.
impl fmt::Display for EtcdMember {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x} at {}", self.id, self.host)
    }
}

impl EtcdStatus {
    /// Counts the voting members, and those of them that are healthy now.
    pub fn voters(&self) -> Voters {
        self.count(|_| true)
    }

    /// Counts the voters that remain healthy while the control planes in `stopped` are down.
    ///
    /// This is the quorum check of every preview, step and power command that stops a control plane.
    pub fn voters_without(&self, pool: &Pool, stopped: &[&ServerName]) -> Voters {
        self.count(|member| {
            member
                .server(pool)
                .is_none_or(|name| !stopped.contains(&name))
        })
    }

    /// Counts the voters. One that fails `is_running` is unhealthy, but still part of the total.
    fn count(&self, is_running: impl Fn(&EtcdMember) -> bool) -> Voters {
        let voters = self.members.iter().filter(|member| !member.is_learner);
        Voters {
            total: voters.clone().count(),
            healthy: voters
                .filter(|member| member.is_healthy() && is_running(member))
                .count(),
        }
    }

    /// Returns the member that a control plane runs. If several have its address or name, the
    /// others are stale.
    pub fn member_on(&self, pool: &Pool, server: &ServerName) -> Option<&EtcdMember> {
        let address = pool.members.get(server).map(|member| member.address);

        // Prefer a member that responds, then one with the server's address, then one with its name.
        self.members
            .iter()
            .filter(|member| member.server(pool) == Some(server))
            .min_by_key(|member| {
                (
                    member.status.is_err(),
                    member.host.parse().ok() != address,
                    member.name != server.as_str(),
                )
            })
    }

    /// Returns the members that are not those of the pool's control planes.
    pub fn extra_members<'a>(&'a self, pool: &'a Pool) -> impl Iterator<Item = &'a EtcdMember> {
        self.members.iter().filter(|member| {
            let own = member
                .server(pool)
                .and_then(|server| self.member_on(pool, server));
            own.is_none_or(|own| own.id != member.id)
        })
    }

    /// Returns the status of the member whose database is closest to its quota.
    pub fn fullest(&self) -> Option<MemberStatus> {
        let statuses = self
            .members
            .iter()
            .filter_map(|member| member.status.clone().ok());
        statuses.max_by_key(MemberStatus::percent_of_quota)
    }

    /// Returns the version of the oldest member that has reported one.
    pub fn oldest_version(&self) -> Option<&Version> {
        let statuses = self
            .members
            .iter()
            .filter_map(|member| member.status.as_ref().ok());
        statuses.filter_map(|status| status.version.as_ref()).min()
    }

    pub fn has_alarm(&self, alarm: EtcdAlarm) -> bool {
        self.alarms
            .as_ref()
            .is_some_and(|alarms| alarms.contains(&alarm))
    }

    /// Names the voters that are not healthy, for an error message.
    pub fn describe_unhealthy(&self, pool: &Pool) -> String {
        let unhealthy = self
            .members
            .iter()
            .filter(|member| !member.is_learner && !member.is_healthy());
        let descriptions: Vec<_> = unhealthy
            .map(|member| self.describe_unhealthy_member(pool, member))
            .collect();
        descriptions.join("; ")
    }

    fn describe_unhealthy_member(&self, pool: &Pool, member: &EtcdMember) -> String {
        // A stale member can have the name or address of a control plane whose own member works.
        let is_extra = self.extra_members(pool).any(|extra| extra.id == member.id);
        let server = if is_extra { None } else { member.server(pool) };

        match (server, &member.status) {
            (None, _) => format!("member {member} is not a control plane of the pool and is down"),
            (Some(server), Ok(_)) => format!("etcd on {server} has no leader"),
            (Some(server), Err(_)) => format!("etcd on {server} is down"),
        }
    }

    /// Returns what makes the unhealthy voters healthy, or removes them.
    pub fn quorum_hint(&self, pool: &Pool) -> Hint {
        let name = &pool.name;

        // Removing a member is a write, so quorum has to come back first.
        if !self.voters().has_quorum() {
            hint!(
                "start the members that are down, or run {}",
                suggest!("pool restore", "{name} --from BACKUP")
            )
        } else if self
            .extra_members(pool)
            .any(|member| member.status.is_err())
        {
            hint!(
                "remove the stale member with {}",
                suggest!("pool repair", "{name}")
            )
        } else {
            format!(
                "repair or replace that control plane; see {}",
                shell!("pooldeck pool show {}", name)
            )
            .into()
        }
    }
}

impl MemberStatus {
    pub fn percent_of_quota(&self) -> u64 {
        self.size.0.saturating_mul(100) / self.quota.0.max(1)
    }
}
