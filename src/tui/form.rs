//! State of the create and resize dialog, and the request that it produces.

use std::collections::BTreeSet;

use super::keymap::KeyContext;
use crate::{
    model::{Bytes, Capacity, Diagnostic, Pool, PoolName, Role, RunId, ServerName, SizeChange},
    plan::{Create, IfBlocked, Plan, Request, Resize},
    status::FleetStatus,
};

#[derive(Debug, Clone)]
pub struct Form {
    /// The pool to resize, or `None` when creating one.
    pub pool: Option<PoolName>,
    pub name: String,
    pub control_planes: u8,
    /// Desired CPUs as typed. Empty if unspecified.
    pub cores: String,
    /// Desired GiB as typed. Empty if unspecified.
    pub memory: String,
    pub cursor: FormFocus,
    /// The pool's workers when the dialog opened.
    pub workers: BTreeSet<ServerName>,
    /// Candidate servers in display order.
    pub rows: Vec<ServerName>,
    /// The workers after the change.
    pub ticked: BTreeSet<ServerName>,
    /// Whether the selection is manual rather than suggested by the planner.
    pub manual: bool,
    /// Accepts a placement up to 5% below the desired size.
    pub less: bool,
    /// Identifies the latest planner request.
    pub ticket: Option<u64>,
    pub plan_attempt: PlanAttempt,
}

/// State of the planner request for the entered sizes.
#[derive(Debug, Clone, Default)]
pub enum PlanAttempt {
    #[default]
    None,
    Asked,
    Plan(Box<Plan>),
    Refused(String),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FormFocus {
    Name,
    ControlPlanes,
    Cores,
    Memory,
    Server(ServerName),
}

impl Form {
    pub fn resize(status: &FleetStatus, pool: &PoolName) -> Self {
        let workers: BTreeSet<ServerName> = status
            .snapshot
            .fleet
            .pools
            .get(pool)
            .map(|pool| {
                pool.with_role(Role::Worker)
                    .map(|(name, _)| name.clone())
                    .collect()
            })
            .unwrap_or_default();
        let mut form = Self::blank(Some(pool.clone()), workers);
        form.order(status);
        form
    }

    pub fn create(status: &FleetStatus) -> Self {
        let mut form = Self::blank(None, BTreeSet::new());
        form.order(status);
        form
    }

    fn blank(pool: Option<PoolName>, workers: BTreeSet<ServerName>) -> Self {
        Self {
            cursor: if pool.is_some() {
                FormFocus::Cores
            } else {
                FormFocus::Name
            },
            pool,
            name: String::new(),
            control_planes: 1,
            cores: String::new(),
            memory: String::new(),
            ticked: workers.clone(),
            workers,
            rows: Vec::new(),
            manual: false,
            less: false,
            ticket: None,
            plan_attempt: PlanAttempt::None,
        }
    }

    /// Toggles `chosen`, adding spares and removing workers.
    pub fn with(mut self, chosen: &BTreeSet<ServerName>, status: &FleetStatus) -> Self {
        for server in chosen {
            if !self.ticked.remove(server) {
                self.ticked.insert(server.clone());
            }
        }
        self.manual = !chosen.is_empty();
        self.order(status);
        self
    }

    pub fn place(&self) -> KeyContext {
        match (&self.cursor, &self.pool) {
            (FormFocus::Name, _) => KeyContext::Text,
            (_, Some(_)) => KeyContext::Resize,
            (_, None) => KeyContext::Create,
        }
    }

    /// Returns the open run that blocks resizing the pool.
    pub fn blocking_run(&self, status: &FleetStatus) -> Option<RunId> {
        Some(status.open_run_of(self.pool.as_ref()?)?.id())
    }

    /// Returns all focus targets from top to bottom.
    pub fn focus_targets(&self) -> Vec<FormFocus> {
        let servers = self.rows.iter().cloned().map(FormFocus::Server);
        self.fields().into_iter().chain(servers).collect()
    }

    pub fn fields(&self) -> Vec<FormFocus> {
        let new = [FormFocus::Name, FormFocus::ControlPlanes];
        let new = new.into_iter().filter(|_| self.pool.is_none());
        new.chain([FormFocus::Cores, FormFocus::Memory]).collect()
    }

    /// Returns the desired capacity.
    ///
    /// An empty field keeps its current value unless the other field shrinks. It then shrinks
    /// proportionally, because otherwise no server could be removed.
    pub fn asked(&self, status: &FleetStatus) -> Capacity {
        let now = self.now(status);
        let cores = self.cores.parse().ok();
        // Typing the displayed, rounded value means "unchanged". Values below 10 GiB are displayed
        // with a decimal, which cannot be typed.
        let shown = |gib: &u64| *gib >= 10 && *gib == (now.memory.0 + (1 << 29)) >> 30;
        let typed = self.memory.parse().ok();
        let memory = typed.map(|gib| {
            if shown(&gib) {
                now.memory
            } else {
                Bytes::gib(gib)
            }
        });
        let (all, gib) = (u64::from(now.cores).max(1), (now.memory.0 >> 30).max(1));
        let alike = |whole: u64, part: u64, of: u64| whole * part.min(of) / of;
        // An unconstrained resource never prevents a removal, so it need not shrink.
        let (any_cores, any_memory) = self.any(status);
        match (cores, memory) {
            (Some(cores), Some(memory)) => Capacity { cores, memory },
            (Some(cores), None) => Capacity {
                cores,
                memory: if u64::from(cores) < all && !any_memory {
                    Bytes::gib(alike(gib, cores.into(), all))
                } else {
                    now.memory
                },
            },
            (None, Some(memory)) if any_cores => Capacity {
                cores: now.cores,
                memory,
            },
            (None, Some(memory)) => Capacity {
                // Round to nearest: usable memory is slightly below a whole number of GiB.
                cores: u32::try_from((all * (memory.0 >> 30).min(gib) + gib / 2) / gib)
                    .unwrap_or(now.cores),
                memory,
            },
            (None, None) => now,
        }
    }

    /// Returns whether the unspecified resource prevents removing another worker.
    pub fn is_held(&self, status: &FleetStatus) -> bool {
        let typed: fn(Capacity) -> u64 = match (self.cores.is_empty(), self.memory.is_empty()) {
            (false, true) => |it| it.cores.into(),
            (true, false) => |it| it.memory.0,
            _ => return false,
        };
        let spare = typed(self.selected_capacity(status)).saturating_sub(typed(self.asked(status)));
        let stays = self.workers.intersection(&self.ticked);
        let mut sizes = stays.filter_map(|name| self.size(status, name));
        typed(self.asked(status)) < typed(self.now(status)) && sizes.any(|it| typed(it) <= spare)
    }

    /// Orders spares before workers (the reverse when shrinking), with unavailable servers last.
    pub fn order(&mut self, status: &FleetStatus) {
        let (asked, now) = (self.asked(status), self.now(status));
        let shrinks = asked.cores < now.cores || asked.memory < now.memory;
        let spares = status.spares().map(|row| row.name.clone());
        let workers = self.workers.iter().cloned();
        let out = status
            .servers
            .iter()
            .filter(|row| row.is_free() && !row.is_spare() && row.active_run().is_none());
        let out = out.map(|row| row.name.clone());
        self.rows = if shrinks {
            workers.chain(spares).chain(out).collect()
        } else {
            spares.chain(workers).chain(out).collect()
        };
    }

    /// Selects the workers that the planner suggested.
    pub fn suggest(&mut self) {
        let PlanAttempt::Plan(plan) = &self.plan_attempt else {
            return;
        };
        self.manual = false;
        let workers = |moves: &[crate::plan::MemberChange]| -> BTreeSet<ServerName> {
            let workers = moves.iter().filter(|it| it.role == Role::Worker);
            workers.map(|it| it.server.clone()).collect()
        };
        let (come, go) = (
            workers(&plan.summary.incoming),
            workers(&plan.summary.outgoing),
        );
        self.ticked = self.workers.difference(&go).cloned().chain(come).collect();
    }

    /// Builds the request.
    ///
    /// # Errors
    /// Returns a user-facing message if the input is incomplete, invalid or changes nothing.
    pub fn request(&self, status: &FleetStatus) -> Result<Request, String> {
        match &self.pool {
            Some(pool) => self.resize_request(status, pool),
            None => self.create_request(status, &self.name),
        }
    }

    /// Builds the request for a suggestion, using a placeholder if the name is not valid yet.
    ///
    /// # Errors
    /// See [`Self::request`].
    pub fn question(&self, status: &FleetStatus) -> Result<Request, String> {
        if let Some(pool) = &self.pool {
            return self.resize_request(status, pool);
        }
        let named = self.name.parse::<PoolName>().is_ok();
        let name = if named { &self.name } else { "new-pool" };
        self.create_request(status, name)
    }

    fn resize_request(&self, status: &FleetStatus, pool: &PoolName) -> Result<Request, String> {
        let mut request = Resize {
            pool: pool.clone(),
            cores: None,
            memory: None,
            add: BTreeSet::new(),
            remove: BTreeSet::new(),
            shrink: false,
            accept_less: self.less,
            if_blocked: IfBlocked::Revert,
        };
        if self.manual {
            request.add = self.ticked.difference(&self.workers).cloned().collect();
            request.remove = self.workers.difference(&self.ticked).cloned().collect();
            if request.add.is_empty() && request.remove.is_empty() {
                return Err("no servers would be added or removed".to_owned());
            }
        } else {
            if self.cores.is_empty() && self.memory.is_empty() {
                return Err("type how many CPUs or GiB, or tick servers with Space".to_owned());
            }
            let (asked, now) = (self.asked(status), self.now(status));
            request.cores = (asked.cores != now.cores).then_some(SizeChange::To(asked.cores));
            request.memory = (asked.memory != now.memory).then_some(SizeChange::To(asked.memory));
            // The dialog shows the current size, so a smaller value is deliberate.
            request.shrink = asked.cores < now.cores || asked.memory < now.memory;
            if request.cores.is_none() && request.memory.is_none() {
                return Err("the pool already has this size".to_owned());
            }
        }
        Ok(Request::Resize(request))
    }

    fn create_request(&self, status: &FleetStatus, name: &str) -> Result<Request, String> {
        if name.is_empty() {
            return Err("type a name for the pool".to_owned());
        }
        let pool: PoolName = name
            .parse()
            .map_err(|error: Diagnostic| error.to_string().replace('\n', "  "))?;
        let chosen = status.capacity(&self.ticked);
        let typed = Capacity {
            cores: self.cores.parse().unwrap_or(0),
            memory: self.memory.parse().map_or(Bytes(0), Bytes::gib),
        };
        let asked = if self.manual { chosen } else { typed };
        if asked.cores == 0 && asked.memory.0 == 0 {
            return Err("type how many CPUs or GiB, or tick servers with Space".to_owned());
        }
        Ok(Request::Create(Create {
            pool,
            desired: asked,
            control_planes: self.control_planes,
            control_plane_servers: BTreeSet::new(),
            version: None,
            servers: if self.manual {
                self.ticked.clone()
            } else {
                BTreeSet::new()
            },
            pod_cidr: None,
            service_cidr: None,
            sources: None,
            accept_less: self.less,
        }))
    }

    /// Returns whether CPUs and memory, respectively, are unconstrained.
    pub fn any(&self, status: &FleetStatus) -> (bool, bool) {
        self.target_pool(status).map_or((false, false), |pool| {
            let (cores, memory) = pool.desired.constraints();
            (cores.is_none(), memory.is_none())
        })
    }

    /// Returns the current worker capacity.
    pub fn now(&self, status: &FleetStatus) -> Capacity {
        self.target_pool(status)
            .map(Pool::capacity)
            .unwrap_or_default()
    }

    /// Returns the total capacity of the selected servers.
    pub fn selected_capacity(&self, status: &FleetStatus) -> Capacity {
        let one = |name: &ServerName| self.size(status, name);
        self.ticked.iter().filter_map(one).sum()
    }

    /// Returns the recorded capacity of a member, or the probed capacity of any other server.
    pub fn size(&self, status: &FleetStatus, name: &ServerName) -> Option<Capacity> {
        let member = self.target_pool(status);
        let member = member.and_then(|pool| Some(pool.members.get(name)?.capacity));
        member.or_else(|| status.server(name)?.capacity)
    }

    /// Returns the increment for `+` and `-`: the smallest spare or worker, respectively.
    pub fn one_server(&self, status: &FleetStatus, more: bool) -> Capacity {
        let workers = self.workers.iter().filter(|_| !more);
        let workers = workers.filter_map(|name| self.size(status, name));
        let spares = status
            .spares()
            .filter(|row| !self.ticked.contains(&row.name));
        let spares = spares.filter_map(|row| row.capacity);
        let smallest = |all: &mut dyn Iterator<Item = Capacity>| {
            all.reduce(|a, b| Capacity::new(a.cores.min(b.cores), a.memory.min(b.memory)))
        };
        smallest(&mut workers.into_iter())
            .or_else(|| smallest(&mut spares.into_iter()))
            .unwrap_or_default()
    }

    fn target_pool<'w>(&self, status: &'w FleetStatus) -> Option<&'w Pool> {
        status.snapshot.fleet.pools.get(self.pool.as_ref()?)
    }
}
