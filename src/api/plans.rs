//! Previews an operation and applies it by its plan ID.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    net::Ipv4Addr,
    num::NonZeroUsize,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use jiff::Timestamp;
use schemars::JsonSchema;
use serde::Deserialize;

use super::{
    error::{ApiError, ApiResult},
    service::Call,
    view::lock,
};
use crate::{
    cli::json::{OperationJson, PlanJson},
    client,
    model::{
        Bytes, Capacity, Cni, Diagnostic, ErrorKind, Note, PoolName, ServerName, SizeChange,
        addon::{AddonName, Assignment},
        name::TokenName,
    },
    ops::{
        Backup, Create, Destroy, DisableAddons, EnableAddons, IfBlocked, Reboot, Repair,
        RepairPool, Resize, ResizeControlPlanes, Upgrade,
    },
    plan::{Plan, Request, addons::AddonSelection, endpoint::EndpointRequest},
    store::{change::Change, command::CommandKind, snapshot::Snapshot},
};

/// How long a previewed plan can be applied by its ID.
const PLAN_TTL: Duration = Duration::from_mins(30);
const MAX_PLANS_PER_TOKEN: usize = 16;

/// Each token's latest plans, in memory only. They are lost when the process exits.
#[derive(Default)]
pub struct PlanCache(Mutex<BTreeMap<TokenName, VecDeque<CachedPlan>>>);

struct CachedPlan {
    created: Instant,
    plan: Arc<Plan>,
}

impl PlanCache {
    fn insert(&self, token: &TokenName, plan: Plan) {
        let mut all = lock(&self.0);
        for plans in all.values_mut() {
            plans.retain(|it| it.created.elapsed() < PLAN_TTL);
        }
        let plans = all.entry(token.clone()).or_default();
        plans.retain(|it| it.plan.id != plan.id);
        plans.truncate(MAX_PLANS_PER_TOKEN - 1);
        plans.push_front(CachedPlan {
            created: Instant::now(),
            plan: Arc::new(plan),
        });
    }

    fn get(&self, token: &TokenName, id: &str) -> Option<Arc<Plan>> {
        let all = lock(&self.0);
        let found = all.get(token)?.iter().find(|it| it.plan.id.0 == id)?;
        (found.created.elapsed() < PLAN_TTL).then(|| Arc::clone(&found.plan))
    }
}

/// Plans a request that the token may make, and warns if its quota would refuse the plan.
pub fn preview(call: &Call, snapshot: &Snapshot, request: &Request) -> ApiResult<Plan> {
    call.authorize().request(request)?;
    // The CLI and the dashboard check this when they read their input.
    if let Request::Maintain(it) = request {
        Note::new("", Timestamp::now(), it.until, &it.reason)?;
    }
    if snapshot.inventory.blocking_error().is_some() {
        let error = Diagnostic::new(ErrorKind::FailedPrecondition, "the inventory is invalid");
        let hint = "an administrator must run `pooldeck inventory check` on the captain's host";
        return Err(error.with_hint(hint).into());
    }
    let planned = client::preview(snapshot, request, Timestamp::now());
    let mut plan = planned.map_err(ApiError::refused)?;
    if let Err(error) = call.token.check_quota(&snapshot.fleet, plan.pools()) {
        plan.summary.cautions.insert(0, error.summary());
    }
    Ok(plan)
}

/// Handles `POST /v1/plans`: previews the operation and caches the plan for [`apply`].
pub fn create(call: &Call, body: PlanRequest) -> ApiResult<PlanJson> {
    let request = body.into_request()?;
    call.authorize().request(&request)?;
    // Servers that a run has just released cannot be selected before their next probe.
    let mut reader = client::await_observations(call.store(), None, |_| ())?;
    let mut plan = preview(call, reader.snapshot(), &request);
    let stale = client::stale_for_preview(
        reader.snapshot(),
        Some(&request),
        plan.as_ref().ok(),
        client::MAX_FACTS_AGE,
        Timestamp::now(),
    );
    if !stale.is_empty() && check_servers(call, stale).is_ok() {
        reader.refresh(call.store())?;
        plan = preview(call, reader.snapshot(), &request);
    }
    let plan = plan?;
    let document = PlanJson::from(&plan);
    call.service.plans.insert(&call.token.name, plan);
    Ok(document)
}

/// Waits for the captain to probe `servers`. Fails if the token may not queue commands.
fn check_servers(call: &Call, servers: BTreeSet<ServerName>) -> ApiResult<()> {
    let check = CommandKind::Check(servers.into_iter().collect());
    call.authorize().change(&Change::Enqueue(check.clone()))?;
    client::submit(call.store(), &call.token.actor(), check, || Ok(())).map(drop)
}

/// Confirms a plan or a cancellation.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ConfirmRequest {
    /// Required if data is lost or the pool is protected: the name in the plan's `confirm` field.
    pub confirm: Option<String>,
}

/// Handles `POST /v1/plans/{plan}/apply`: submits one of the token's cached plans, and returns the
/// run that the captain has started.
pub fn apply(call: &Call, body: ConfirmRequest) -> ApiResult<OperationJson> {
    let id: String = call.parameter(0, "plan")?;
    let plan = call.service.plans.get(&call.token.name, &id).ok_or_else(|| {
        Diagnostic::new(ErrorKind::NotFound, "plan not found")
            .with_cause("a plan belongs to one token, and lasts 30 minutes or until the captain restarts")
            .with_hint("create it again with POST /v1/plans")
    })?;
    if let crate::plan::Confirmation::TypeName { name, reason } = &plan.summary.confirm {
        body.require(name, reason)?;
    }
    let run = call.submit(CommandKind::Confirm {
        plan: Box::new((*plan).clone()),
        typed: body.confirm,
    })?;
    Ok(OperationJson {
        plan: Some(run.plan().into()),
        run: (&run).into(),
    })
}

impl ConfirmRequest {
    /// Fails unless the request confirms with `name`.
    pub fn require(&self, name: &str, reason: &str) -> Result<(), Diagnostic> {
        if self.confirm.as_deref() == Some(name) {
            return Ok(());
        }
        let message = "confirmation required; nothing was changed";
        Err(Diagnostic::new(ErrorKind::FailedPrecondition, message)
            .with_cause(reason)
            .with_hint(format!(r#"send {{"confirm": "{name}"}}"#)))
    }
}

/// An operation to preview. The fields mean the same as the flags of the matching command.
#[derive(Deserialize, JsonSchema)]
#[serde(tag = "operation", rename_all = "kebab-case", deny_unknown_fields)]
pub enum PlanRequest {
    Create {
        pool: PoolName,
        /// Minimum total cores of the workers.
        cores: Option<u32>,
        /// Minimum total memory of the workers, such as `192GiB`.
        memory: Option<String>,
        /// 1 (the default), 3 or 5.
        control_planes: Option<u8>,
        /// Kubernetes version, such as `1.37`.
        version: Option<String>,
        /// An unused address on which to serve the Kubernetes API.
        vip: Option<Ipv4Addr>,
        /// Add-ons to install besides the fleet's defaults.
        #[serde(default)]
        addons: Vec<AddonName>,
        /// Add-on settings, each as `ADDON.KEY=VALUE`.
        #[serde(default)]
        #[schemars(with = "Vec<String>")]
        set: Vec<Assignment>,
    },
    Resize {
        pool: PoolName,
        /// Total cores of the workers.
        cores: Option<u32>,
        /// Total memory of the workers, such as `192GiB`.
        memory: Option<String>,
        /// Spares to add as workers.
        #[serde(default)]
        add: BTreeSet<ServerName>,
        /// Workers to remove.
        #[serde(default)]
        remove: BTreeSet<ServerName>,
        /// Allow a total below the current size.
        #[serde(default)]
        shrink: bool,
    },
    ResizeControlPlanes {
        pool: PoolName,
        /// 1, 3 or 5.
        count: u8,
    },
    Upgrade {
        pool: PoolName,
        /// Kubernetes version, such as `1.37.3`.
        version: String,
        /// Borrow spares, so that capacity never drops. They count against the quota.
        #[serde(default)]
        surge: bool,
    },
    Reboot {
        pool: PoolName,
        /// Upgrade OS packages before each reboot.
        #[serde(default)]
        update_os: bool,
    },
    /// Repair etcd, the virtual IP or Flannel.
    RepairPool {
        pool: PoolName,
        /// Do not remove stale etcd members.
        #[serde(default)]
        keep_members: bool,
    },
    /// Repair a member with the remedy that fits its fault.
    RepairServer {
        pool: PoolName,
        server: ServerName,
        /// Reboot a NotReady node without a drain.
        #[serde(default)]
        reboot: bool,
    },
    /// Back up to the pool's configured destination.
    Backup { pool: PoolName },
    EnableAddons {
        pool: PoolName,
        addons: Vec<AddonName>,
        /// Add-on settings, each as `ADDON.KEY=VALUE`.
        #[serde(default)]
        #[schemars(with = "Vec<String>")]
        set: Vec<Assignment>,
    },
    DisableAddons {
        pool: PoolName,
        addons: Vec<AddonName>,
    },
    Destroy {
        pool: PoolName,
        /// Do not evict pods first. Required if the pool's API server is unreachable.
        #[serde(default)]
        without_drain: bool,
    },
}

impl PlanRequest {
    fn into_request(self) -> Result<Request, Diagnostic> {
        let bytes = |memory: Option<String>| memory.map(|it| it.parse::<Bytes>()).transpose();
        Ok(match self {
            Self::Create {
                pool,
                cores,
                memory,
                control_planes,
                version,
                vip,
                addons,
                set,
            } => Request::Create(Create {
                pool,
                desired: Capacity::new(cores.unwrap_or(0), bytes(memory)?.unwrap_or_default()),
                control_planes: control_planes.unwrap_or(1),
                control_plane_servers: BTreeSet::new(),
                version,
                servers: BTreeSet::new(),
                pod_cidr: None,
                service_cidr: None,
                cni: Cni::default(),
                endpoint: EndpointRequest {
                    vip,
                    ..EndpointRequest::default()
                },
                addons: AddonSelection {
                    addons,
                    set,
                    no_default_addons: false,
                },
                sources: None,
                accept_less: false,
            }),
            Self::Resize {
                cores: None,
                memory: None,
                add,
                remove,
                ..
            } if add.is_empty() && remove.is_empty() => {
                let hint = "set `cores`, `memory`, `add` or `remove`";
                return Err(Diagnostic::invalid_input("no change requested", hint));
            }
            Self::Resize {
                pool,
                cores,
                memory,
                add,
                remove,
                shrink,
            } => Request::Resize(Resize {
                pool,
                cores: cores.map(SizeChange::To),
                memory: bytes(memory)?.map(SizeChange::To),
                add,
                remove,
                shrink,
                accept_less: false,
                if_blocked: IfBlocked::default(),
            }),
            Self::ResizeControlPlanes { pool, count } => Request::from(ResizeControlPlanes {
                pool,
                count,
                add: BTreeSet::new(),
                remove: BTreeSet::new(),
            }),
            Self::Upgrade {
                pool,
                version,
                surge,
            } => Request::Upgrade(Upgrade {
                pool,
                version,
                max_unavailable: NonZeroUsize::MIN,
                surge,
                allow_removed_apis: false,
            }),
            Self::Reboot { pool, update_os } => Request::Reboot(Reboot {
                pool,
                max_unavailable: NonZeroUsize::MIN,
                update_os,
                servers: Vec::new(),
            }),
            Self::RepairPool { pool, keep_members } => RepairPool { pool, keep_members }.into(),
            Self::RepairServer {
                pool,
                server,
                reboot,
            } => Repair {
                pool,
                server,
                reboot,
            }
            .into(),
            Self::Backup { pool } => Request::Backup(Backup {
                pool,
                to: None,
                recipients: Vec::new(),
            }),
            Self::EnableAddons { addons, .. } | Self::DisableAddons { addons, .. }
                if addons.is_empty() =>
            {
                return Err(Diagnostic::invalid_input("no add-on named", "set `addons`"));
            }
            Self::EnableAddons { pool, addons, set } => Request::EnableAddons(EnableAddons {
                pool,
                addons,
                set,
                reinstall: false,
            }),
            Self::DisableAddons { pool, addons } => DisableAddons { pool, addons }.into(),
            Self::Destroy {
                pool,
                without_drain,
            } => Request::Destroy(Destroy {
                pool,
                without_drain,
            }),
        })
    }
}
