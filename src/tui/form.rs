//! State of the create and resize dialog, and the request that it produces.

use std::collections::BTreeSet;

use super::keymap::KeyContext;
use crate::{
    model::{Bytes, Capacity, Diagnostic, Pool, PoolName, Role, RunId, ServerName, SizeChange},
    plan::{Create, IfBlocked, Plan, Request, Resize},
    status::FleetStatus,
};

/// The dialog.
#[derive(Debug, Clone)]
pub struct Form {
    /// The pool that gets another size; none for a new one.
    pub pool: Option<PoolName>,
    /// The new pool's name, as it is typed.
    pub name: String,
    /// How many control planes the new pool gets.
    pub control_planes: u8,
    /// CPUs asked for, as typed; empty: as now.
    pub cores: String,
    /// GiB asked for, as typed; empty: as now.
    pub memory: String,
    /// What the keys act on.
    pub cursor: FormFocus,
    /// Workers as the dialog opened.
    pub workers: BTreeSet<ServerName>,
    /// Servers to choose from; changes its order only when the person asks for something else.
    pub rows: Vec<ServerName>,
    /// Workers as they would be.
    pub ticked: BTreeSet<ServerName>,
    /// They were ticked by a person, not by the suggestion.
    pub by_hand: bool,
    /// The set that is up to 5 % short is taken.
    pub less: bool,
    /// The question to the planner that counts; none while nothing is asked.
    pub ticket: Option<u64>,
    /// Its answer.
    pub thought: PlanAttempt,
}

/// What the planner says to the numbers.
#[derive(Debug, Clone, Default)]
pub enum PlanAttempt {
    /// Nothing was asked.
    #[default]
    None,
    /// It is thinking.
    Asked,
    /// So it would go.
    Plan(Box<Plan>),
    /// It cannot be; why.
    Refused(String),
}

/// A field or a server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FormFocus {
    /// The new pool's name.
    Name,
    /// Its control planes.
    ControlPlanes,
    /// CPUs.
    Cores,
    /// Memory.
    Memory,
    /// A server of the list.
    Server(ServerName),
}

impl Form {
    /// Another size for a pool.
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

    /// A new pool.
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
            by_hand: false,
            less: false,
            ticket: None,
            thought: PlanAttempt::None,
        }
    }

    /// The same with these servers chosen by hand: spare ones come, workers go.
    pub fn with(mut self, chosen: &BTreeSet<ServerName>, status: &FleetStatus) -> Self {
        for server in chosen {
            if !self.ticked.remove(server) {
                self.ticked.insert(server.clone());
            }
        }
        self.by_hand = !chosen.is_empty();
        self.order(status);
        self
    }

    /// Where keys go.
    pub fn place(&self) -> KeyContext {
        match (&self.cursor, &self.pool) {
            (FormFocus::Name, _) => KeyContext::Text,
            (_, Some(_)) => KeyContext::Resize,
            (_, None) => KeyContext::Create,
        }
    }

    /// The open run of the pool: as long as it is at work there is no other size.
    pub fn in_the_way(&self, status: &FleetStatus) -> Option<RunId> {
        Some(status.open_run_of(self.pool.as_ref()?)?.id())
    }

    /// Everything that the cursor can stand on, from top to bottom.
    pub fn spots(&self) -> Vec<FormFocus> {
        let servers = self.rows.iter().cloned().map(FormFocus::Server);
        self.fields().into_iter().chain(servers).collect()
    }

    /// The spots that are no servers.
    pub fn fields(&self) -> Vec<FormFocus> {
        let new = [FormFocus::Name, FormFocus::ControlPlanes];
        let new = new.into_iter().filter(|_| self.pool.is_none());
        new.chain([FormFocus::Cores, FormFocus::Memory]).collect()
    }

    /// What the person asked for: the typed totals. A total that was not typed stays as it is now; when the other
    /// one shrinks it shrinks alike, else no server could ever go.
    pub fn asked(&self, status: &FleetStatus) -> Capacity {
        let now = self.now(status);
        let cores = self.cores.parse().ok();
        // Whoever types what is shown asks for what is there, which is seldom whole GiB. Below ten a decimal is shown, and none is typed.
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
        // What nobody asked for keeps nobody: it need not be lowered.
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
                // To the nearest: one server of two is half of the CPUs, also where its memory is a little less than whole GiB.
                cores: u32::try_from((all * (memory.0 >> 30).min(gib) + gib / 2) / gib)
                    .unwrap_or(now.cores),
                memory,
            },
            (None, None) => now,
        }
    }

    /// True when the total that was not typed keeps a worker that the typed one alone would let go.
    pub fn is_held(&self, status: &FleetStatus) -> bool {
        let typed: fn(Capacity) -> u64 = match (self.cores.is_empty(), self.memory.is_empty()) {
            (false, true) => |it| it.cores.into(),
            (true, false) => |it| it.memory.0,
            _ => return false,
        };
        let spare = typed(self.would_be(status)).saturating_sub(typed(self.asked(status)));
        let stays = self.workers.intersection(&self.ticked);
        let mut sizes = stays.filter_map(|name| self.size(status, name));
        typed(self.asked(status)) < typed(self.now(status)) && sizes.any(|it| typed(it) <= spare)
    }

    /// Servers that can be ticked first, those that cannot last; when less is asked, workers before spares.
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

    /// Takes the planner's set of workers.
    pub fn suggest(&mut self) {
        let PlanAttempt::Plan(plan) = &self.thought else {
            return;
        };
        self.by_hand = false;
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

    /// The request that the dialog stands for; an error says what is missing.
    ///
    /// # Errors
    /// A sentence for the person.
    pub fn request(&self, status: &FleetStatus) -> Result<Request, String> {
        match &self.pool {
            Some(pool) => self.resize_request(status, pool),
            None => self.create_request(status, &self.name),
        }
    }

    /// The same for the planner's suggestion, which needs no name.
    ///
    /// # Errors
    /// A sentence for the person.
    pub fn question(&self, status: &FleetStatus) -> Result<Request, String> {
        if let Some(pool) = &self.pool {
            return self.resize_request(status, pool);
        }
        let named = self.name.parse::<PoolName>().is_ok();
        let name = if named { &self.name } else { "new-pool" };
        self.create_request(status, name)
    }

    fn resize_request(&self, status: &FleetStatus, pool: &PoolName) -> Result<Request, String> {
        let mut wish = Resize {
            pool: pool.clone(),
            cores: None,
            memory: None,
            add: BTreeSet::new(),
            remove: BTreeSet::new(),
            shrink: false,
            accept_less: self.less,
            if_blocked: IfBlocked::Revert,
        };
        if self.by_hand {
            wish.add = self.ticked.difference(&self.workers).cloned().collect();
            wish.remove = self.workers.difference(&self.ticked).cloned().collect();
            if wish.add.is_empty() && wish.remove.is_empty() {
                return Err("no servers would be added or removed".to_owned());
            }
        } else {
            if self.cores.is_empty() && self.memory.is_empty() {
                return Err("type how many CPUs or GiB, or tick servers with Space".to_owned());
            }
            let (asked, now) = (self.asked(status), self.now(status));
            wish.cores = (asked.cores != now.cores).then_some(SizeChange::To(asked.cores));
            wish.memory = (asked.memory != now.memory).then_some(SizeChange::To(asked.memory));
            // The dialog shows both totals, so a smaller number is meant.
            wish.shrink = asked.cores < now.cores || asked.memory < now.memory;
            if wish.cores.is_none() && wish.memory.is_none() {
                return Err("the pool already has this size".to_owned());
            }
        }
        Ok(Request::Resize(wish))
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
        let asked = if self.by_hand { chosen } else { typed };
        if asked.cores == 0 && asked.memory.0 == 0 {
            return Err("type how many CPUs or GiB, or tick servers with Space".to_owned());
        }
        Ok(Request::Create(Create {
            pool,
            desired: asked,
            control_planes: self.control_planes,
            version: None,
            servers: if self.by_hand {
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

    /// True for CPUs and for memory, where the pool may have any, for nobody ever asked for them.
    pub fn any(&self, status: &FleetStatus) -> (bool, bool) {
        self.its_pool(status).map_or((false, false), |pool| {
            let (cores, memory) = pool.desired.constraints();
            (cores.is_none(), memory.is_none())
        })
    }

    /// The workers' hardware now.
    pub fn now(&self, status: &FleetStatus) -> Capacity {
        self.its_pool(status)
            .map(Pool::capacity)
            .unwrap_or_default()
    }

    /// Hardware with the ticked servers: a member counts as it was taken into the pool, everybody else as it was found.
    pub fn would_be(&self, status: &FleetStatus) -> Capacity {
        let one = |name: &ServerName| self.size(status, name);
        self.ticked.iter().filter_map(one).sum()
    }

    /// A server's hardware, as it counts here.
    pub fn size(&self, status: &FleetStatus, name: &ServerName) -> Option<Capacity> {
        let member = self.its_pool(status);
        let member = member.and_then(|pool| Some(pool.members.get(name)?.capacity));
        member.or_else(|| status.server(name)?.capacity)
    }

    /// A step that is felt: the smallest of the pool's workers, or of the spare servers where one more is to come.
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

    fn its_pool<'w>(&self, status: &'w FleetStatus) -> Option<&'w Pool> {
        status.snapshot.fleet.pools.get(self.pool.as_ref()?)
    }
}
