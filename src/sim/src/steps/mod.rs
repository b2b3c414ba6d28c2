//! Models of the scripts in `assets/steps`, one function per script and verb.
//!
//! A model must reject everything that the real script rejects. A step needs a model only if it
//! affects other steps; `generic.rs` handles the rest.
//!
//! [`evaluate`] selects the model of a `check`: a synchronous function, named like `is_joined`, that
//! returns `Ok` if the step is satisfied. [`step`] selects the model of an `apply` or `undo`, which
//! runs in a unit. It sleeps between its changes, so a reboot can leave it half done. Both read the
//! same `POOLDECK_*` variables as the scripts.

mod access;
mod addons;
mod adopt;
pub mod backup;
mod certificates;
mod containers;
mod drill;
mod endpoint;
mod etcd;
mod generic;
mod host;
mod kubeadm;
mod logs;
mod network;
mod node;
pub mod packages;
mod power;
pub mod preflight;
mod recovery;
mod repair;
mod restore;
mod rollout;
mod shell;

use std::{collections::BTreeMap, time::Duration};

use pooldeck_external::ssh::ScriptOutput;
use pooldeck_model::{BootId, Claim, Script, ScriptVerb, ServerName, script::exit};
use pooldeck_planner::steps::{Action, RunsOn};
use secrecy::{ExposeSecret, SecretString};

use self::shell::Shell;
pub use self::shell::{ScriptExit, unit};
use crate::{
    fault::{ApiFault, ScriptFault},
    host::SimHost,
    simulator::{SimState, Simulator},
};

pub const CHECK_TIMEOUT: Duration = Duration::from_secs(30);
/// Exit code of timeout(1).
pub const TIMED_OUT: i32 = 124;

/// What a script name refers to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ScriptKind {
    Step(Action),
    Access,
    ApproveCertificates,
    CheckPackages,
    CollectLogs,
    DescribePool,
    DiscoverCluster,
    Fence,
    FetchBackup,
    FetchState,
    HostHistory,
    Kubeconfig,
    Token,
    UploadManual,
    UploadState,
    Unsupported,
}

impl ScriptKind {
    fn from_name(name: &str) -> Self {
        match name {
            "access" => Self::Access,
            "approve-certificates" => Self::ApproveCertificates,
            "check-packages" => Self::CheckPackages,
            "collect-logs" => Self::CollectLogs,
            "describe-pool" => Self::DescribePool,
            "discover-cluster" => Self::DiscoverCluster,
            "fence" => Self::Fence,
            "fetch-backup" => Self::FetchBackup,
            "fetch-state" => Self::FetchState,
            "host-history" => Self::HostHistory,
            "kubeconfig" => Self::Kubeconfig,
            "token" => Self::Token,
            "upload-manual" => Self::UploadManual,
            "upload-state" => Self::UploadState,
            _ => Action::from_script(name).map_or(Self::Unsupported, Self::Step),
        }
    }
}

/// One invocation of a script on a host.
#[derive(Debug, Clone)]
pub struct ScriptCall {
    pub server: ServerName,
    pub script: &'static str,
    pub verb: ScriptVerb,
    kind: ScriptKind,
    env: BTreeMap<String, String>,
    secret: Option<SecretString>,
}

impl ScriptCall {
    pub fn new(server: &ServerName, script: &Script) -> Self {
        Self {
            server: server.clone(),
            script: script.name,
            verb: script.verb,
            kind: ScriptKind::from_name(script.name),
            env: script.env.clone(),
            secret: script.secret.clone(),
        }
    }

    /// Returns a variable, or an empty string if it is unset.
    pub fn env(&self, key: &str) -> &str {
        self.env.get(key).map_or("", String::as_str)
    }

    /// Returns whether a variable is set and not empty.
    fn is_set(&self, key: &str) -> bool {
        !self.env(key).is_empty()
    }

    /// Returns whether this check verifies an undo. It must then be satisfied for as long as any of
    /// the step's changes remain.
    fn verifies_undo(&self) -> bool {
        self.env("POOLDECK_UNDONE") == "1"
    }

    /// Returns whether the script changes the host that it runs on, instead of using kubectl there.
    pub fn runs_on_target(&self) -> bool {
        self.env("POOLDECK_ON") == "target"
    }

    /// Returns the step's key in [`SimState::completed_steps`].
    fn step_key(&self) -> [String; 3] {
        ["POOLDECK_FLEET", "POOLDECK_RUN", "POOLDECK_STEP"].map(|name| self.env(name).to_owned())
    }

    pub fn epoch(&self) -> u64 {
        self.env("POOLDECK_EPOCH").parse().unwrap_or_default()
    }

    /// Returns a field of the JSON on stdin, or an empty string.
    fn secret(&self, field: &str) -> String {
        let text = self
            .secret
            .as_ref()
            .map_or("", |secret| secret.expose_secret());
        let json: serde_json::Value = serde_json::from_str(text).unwrap_or_default();
        json[field].as_str().unwrap_or_default().to_owned()
    }

    fn may_run_unclaimed(&self) -> bool {
        if self.env.contains_key("POOLDECK_OUTSIDE_POOL") {
            return true;
        }

        match self.kind {
            ScriptKind::Step(
                Action::Claim
                | Action::Adopt
                | Action::Release
                | Action::PowerOff
                | Action::PowerOn,
            )
            | ScriptKind::Fence
            | ScriptKind::DiscoverCluster => true,
            ScriptKind::Step(Action::Preflight) => self.verb == ScriptVerb::Fetch,
            _ => false,
        }
    }

    fn unsupported(&self) -> ScriptExit {
        ScriptExit::unknown(&format!(
            "`{} {}` is not simulated",
            self.script,
            self.verb.as_str()
        ))
    }
}

/// Runs a check, with latency and injected faults.
pub async fn check(sim: &Simulator, call: &ScriptCall) -> ScriptOutput {
    let millis = if call.kind == ScriptKind::Step(Action::Preflight) {
        250
    } else {
        40
    };
    sim.clock.sleep(Duration::from_millis(millis)).await;
    api_delay(sim, call).await;

    let fault = sim.with(|world| world.take_fault(&call.server, call.script, ScriptVerb::Check));
    let found = sim.with(|world| {
        world.advance();
        evaluate(world, call)
    });
    let (code, output) = match found {
        Ok(()) => (exit::OK, check_output(sim, call)),
        Err(error) => (error.code, error.text),
    };

    // The check has been evaluated by now, so a slow one returns a result that may be outdated.
    match fault {
        Some(ScriptFault::Fails(code) | ScriptFault::FalseFailure(code)) => {
            ScriptOutput { code, output }
        }
        Some(ScriptFault::FalseSuccess) => ScriptOutput {
            code: exit::OK,
            output,
        },
        Some(ScriptFault::Slow(seconds)) => {
            sim.clock.sleep(Duration::from_secs(seconds)).await;
            ScriptOutput { code, output }
        }
        Some(ScriptFault::Hangs) => {
            sim.clock.sleep(CHECK_TIMEOUT).await;
            ScriptOutput {
                code: TIMED_OUT,
                output: String::new(),
            }
        }
        Some(ScriptFault::Reboots(_)) => std::future::pending().await,
        None => ScriptOutput { code, output },
    }
}

/// Delays scripts that use a slow API.
pub async fn api_delay(sim: &Simulator, call: &ScriptCall) {
    let uses_api =
        matches!(call.kind, ScriptKind::Step(action) if action.runs_on() == RunsOn::ControlPlane);
    let pool = call.env("POOLDECK_POOL");
    if uses_api && sim.with(|world| world.api_faults.get(pool) == Some(&ApiFault::Slow)) {
        sim.clock.sleep(ApiFault::DELAY).await;
    }
}

/// Returns the output of a satisfied check.
fn check_output(sim: &Simulator, call: &ScriptCall) -> String {
    match call.kind {
        ScriptKind::Step(Action::MeasureDrill) => sim
            .with(|world| drill::report_record(world, call))
            .unwrap_or_default(),
        ScriptKind::Step(Action::StopPods) => sim
            .with(|world| containers::result_record(world, call))
            .unwrap_or_default(),
        ScriptKind::HostHistory => sim
            .machine(&call.server, |machine| recovery::host_evidence(machine))
            .unwrap_or_default(),
        _ => String::new(),
    }
}

/// Evaluates a check without latency or faults.
pub fn is_satisfied(world: &mut SimState, call: &ScriptCall) -> bool {
    world.advance();
    evaluate(world, call).is_ok()
}

/// Runs a script whose output is secret.
///
/// # Errors
/// The script's stderr.
pub async fn fetch(sim: &Simulator, call: &ScriptCall) -> Result<SecretString, String> {
    sim.clock.sleep(Duration::from_millis(120)).await;
    sim.with(|world| {
        begin_fetch(world, call)?;
        match call.kind {
            ScriptKind::Access => access::delete(world, call),
            // The simulated clusters have no keys, so this needs only a working API server.
            ScriptKind::Step(Action::CopyEncryptionKeys) => {
                node::cluster(world, call).map(|_| SecretString::from(String::new()))
            }
            ScriptKind::ApproveCertificates => addons::approve(world, call),
            ScriptKind::CollectLogs => logs::collect(world, call),
            ScriptKind::Token => kubeadm::token(world, call),
            ScriptKind::Kubeconfig => kubeadm::kubeconfig(world, call),
            ScriptKind::FetchState => recovery::fetch_backup(world, call),
            ScriptKind::DiscoverCluster => adopt::discover(world, call),
            ScriptKind::DescribePool => recovery::describe_pool(world, call),
            _ => Err(call.unsupported()),
        }
    })
    .map_err(|error| error.text)
}

/// Runs a script that sends or receives a backup. Returns what it sends.
///
/// # Errors
/// The script's exit code and stderr.
pub async fn transfer(
    sim: &Simulator,
    call: &ScriptCall,
    received: Vec<u8>,
) -> Result<Vec<u8>, ScriptOutput> {
    sim.clock.sleep(Duration::from_millis(900)).await;
    sim.with(|world| {
        begin_fetch(world, call)?;
        match call.kind {
            ScriptKind::Step(Action::Backup) => backup::create_archive(world, call),
            ScriptKind::Step(Action::LoadBackup) => {
                restore::receive(world, call, received);
                Ok(Vec::new())
            }
            ScriptKind::Step(Action::InstallAddon | Action::RemoveAddon) => Ok(Vec::new()),
            ScriptKind::Step(Action::Preflight) => Ok(preflight::source_report(
                &world.machines[&call.server],
                call,
            )),
            ScriptKind::CheckPackages => packages::report(world, call),
            ScriptKind::FetchBackup => backup::kept_archive(world, call),
            _ => Err(call.unsupported()),
        }
    })
    .map_err(|error| ScriptOutput {
        code: error.code,
        output: error.text,
    })
}

/// Fails if a fault is injected or the server rejects the caller.
fn begin_fetch(world: &mut SimState, call: &ScriptCall) -> Result<(), ScriptExit> {
    world.advance();
    let fault = world.take_fault(&call.server, call.script, ScriptVerb::Fetch);
    if fault.is_some() {
        return Err(ScriptExit::unknown("injected failure"));
    }

    let Some(machine) = world.machines.get(&call.server) else {
        return Err(ScriptExit::unknown("no such server"));
    };
    shell::guard(machine, call)
}

/// Models the checks with which `api-session.sh` begins. Returns the host's boot ID.
pub fn begin_session(world: &mut SimState, call: &ScriptCall) -> Result<BootId, ScriptExit> {
    let Some(machine) = world.machines.get(&call.server) else {
        return Err(ScriptExit::unknown("no such server"));
    };
    let boot = machine.boot.id.clone();
    shell::check_machine_id(machine, call)?;

    if call.verb == ScriptVerb::Apply {
        power::check_boot(machine, call)?;
    }
    if call.verb != ScriptVerb::Check {
        shell::begin(world, call)?;
    }

    if node::pool_is_destroyed(world, call) {
        return Err(ScriptExit {
            code: exit::CLUSTER_GONE,
            text: "the cluster no longer exists".to_owned(),
        });
    }
    Ok(boot)
}

/// Returns whether a newer captain has fenced the host, which closes the caller's API sessions.
pub fn is_superseded(machine: &SimHost, call: &ScriptCall) -> bool {
    shell::guard(machine, call).is_err_and(|exit| exit.code == exit::FENCED)
}

/// Returns the host's claim if it belongs to the caller's fleet.
fn own_claim<'a>(machine: &'a SimHost, call: &ScriptCall) -> Option<&'a Claim> {
    machine
        .disk
        .claim
        .as_ref()
        .filter(|claim| claim.fleet == call.env("POOLDECK_FLEET"))
}

/// Runs the model of a script's `check`. Returns `Ok` if it is satisfied.
fn evaluate(world: &mut SimState, call: &ScriptCall) -> Result<(), ScriptExit> {
    let Some(machine) = world.machines.get(&call.server) else {
        return Err(ScriptExit::unknown("no such server"));
    };
    shell::check_machine_id(machine, call)?;

    let action = match call.kind {
        ScriptKind::Step(action) => action,
        ScriptKind::Fence => return host::is_fenced(machine, call),
        ScriptKind::HostHistory => return Ok(()),
        _ => return Err(call.unsupported()),
    };

    match action {
        Action::Claim => host::is_claimed(machine, call),
        Action::Release => host::is_released(machine),
        Action::Backup => backup::is_taken(machine, call),
        Action::LoadBackup => restore::is_loaded(machine, call),
        Action::ConfirmStopped => restore::none_answers(world, call),
        Action::StopControlPlane => restore::is_stopped(machine),
        Action::RestoreControlPlane => restore::is_restored(world, call),
        Action::ReconcileCluster | Action::ReconnectNode => restore::is_done(world, call),
        Action::FinishRestore => restore::is_finished(machine, call),
        Action::Adopt => adopt::is_adopted(machine, call),
        Action::RenewCerts => certificates::is_renewed(machine, call),
        Action::VerifyCerts => certificates::is_served(world, call),
        Action::RenewKubeletCert => certificates::kubelet_is_current(machine),
        Action::Preflight => preflight::check(machine, call),
        Action::Prepare => host::is_prepared(machine, call),
        Action::Prewarm => host::is_prewarmed(machine, call),
        Action::InstallAddon => addons::is_installed(world, call),
        Action::AwaitAddon => addons::is_ready(world, call),
        Action::RemoveAddon => addons::is_removed(world, call),
        Action::Network => network::is_installed(world, call),
        Action::Init => {
            kubeadm::is_initialized(machine, call, world.api_on(&call.server).is_some())
        }
        Action::Join => kubeadm::is_joined(machine, call),
        Action::RestartKubelet => repair::is_up(world, call),
        Action::StopKubelet => kubeadm::is_stopped(machine),
        Action::Reset => kubeadm::is_reset(machine),
        Action::Clean => kubeadm::is_cleaned(machine),
        Action::ClearKernelState => kubeadm::is_kernel_clear(machine),
        Action::VerifyClean => kubeadm::is_verified_clean(machine),
        Action::UpgradeContainerd => packages::has_containerd(machine, call),
        Action::StopPods => ScriptExit::require(!machine.boot.kubelet, "the kubelet is running"),
        // A host that answers is not off. The captain verifies this step through the BMC and SSH.
        Action::PowerOff => Err(ScriptExit::unsatisfied("the server is running")),
        Action::PowerOn => power::has_booted(world, call),
        Action::StartDrill => drill::is_started(world, call),
        Action::CutPower => drill::has_rebooted(world, call),
        Action::MeasureDrill => drill::is_measured(world, call),
        Action::RemoveDrill => drill::is_removed(world, call),
        Action::CheckEtcd => etcd::is_healthy(world, call),
        Action::RemoveEtcdMember => etcd::is_removed(world, call),
        Action::LoadBalancer => endpoint::is_balancing(machine, call),
        Action::ApiCertificate => endpoint::has_certificate(world, call),
        Action::ConfigureEndpoint => endpoint::is_configured(world, call),
        Action::PublishEndpoint => endpoint::is_published(world, call),
        Action::UpgradeControlPlane => rollout::is_control_plane_upgraded(machine, call),
        Action::UpgradeKubelet => rollout::is_kubelet_upgraded(world, call),
        Action::ReconfigureControlPlane => rollout::is_reconfigured(machine),
        Action::VerifyRollout => rollout::is_rolled_out(world, call),
        _ => generic::check(world, call, action.spec()),
    }
}

/// Runs the model of a script's `apply` or `undo`.
async fn step(shell: &Shell) -> Result<(), ScriptExit> {
    use ScriptVerb::{Apply, Undo};

    let verb = shell.call.verb;
    let action = match (shell.call.kind, verb) {
        (ScriptKind::Step(action), Apply) => action,
        (ScriptKind::Step(action), Undo)
            if action.undo() == pooldeck_planner::steps::Undo::Reversible =>
        {
            action
        }
        (ScriptKind::Fence, Apply) => return host::fence(shell).await,
        (ScriptKind::UploadManual, Apply) => return host::store_manual(shell).await,
        (ScriptKind::UploadManual, Undo) => return host::remove_manual(shell).await,
        (ScriptKind::UploadState, Apply) => return host::store_backup(shell).await,
        _ => return Err(shell.call.unsupported()),
    };

    // These steps use kubectl, whose writes fail during an etcd alarm.
    if action.runs_on() == RunsOn::ControlPlane {
        shell.world(|world| etcd::accepts_writes(world, &shell.call))?;
    }

    match (action, verb) {
        (Action::Claim, Apply) => host::claim(shell).await,
        (Action::Claim, Undo) => host::unclaim(shell).await,
        (Action::Release, Apply) => host::release(shell).await,
        (Action::Backup, Apply) => backup::apply(shell).await,
        (Action::LoadBackup, _) => restore::load(shell).await,
        (Action::ConfirmStopped, Apply) => restore::confirm_stopped(shell),
        (Action::StopControlPlane, Apply) => restore::stop(shell).await,
        (Action::RestoreControlPlane, Apply) => restore::restore(shell).await,
        (Action::ReconcileCluster, Apply) => restore::reconcile(shell).await,
        (Action::ReconnectNode, Apply) => restore::reconnect(shell).await,
        (Action::FinishRestore, Apply) => restore::finish(shell).await,
        (Action::Adopt, Apply) => adopt::apply(shell).await,
        (Action::Adopt, Undo) => adopt::undo(shell).await,
        (Action::RenewCerts, Apply) => certificates::renew(shell).await,
        (Action::VerifyCerts, Apply) => certificates::verify(shell).await,
        (Action::RenewKubeletCert, Apply) => certificates::renew_kubelet(shell).await,
        (Action::Preflight, Apply) => preflight::apply(shell).await,
        (Action::Prepare, Apply) => host::prepare(shell).await,
        (Action::Prewarm, Apply) => host::prewarm(shell).await,
        (Action::Prepare | Action::Prewarm, Undo) => host::undo_prepare(shell).await,
        (Action::PrepareAddons, Apply) => addons::prepare(shell).await,
        (Action::InstallAddon, Apply) => addons::install(shell).await,
        (Action::AwaitAddon, Apply) => addons::await_ready(shell).await,
        (Action::RemoveAddon, Apply) => addons::remove(shell).await,
        (Action::Network, Apply) => network::install(shell).await,
        (Action::Init, Apply) => kubeadm::init(shell).await,
        (Action::Join, Apply) => kubeadm::join(shell).await,
        (Action::Init | Action::Join, Undo) | (Action::Reset, Apply) => kubeadm::reset(shell).await,
        (Action::RestartKubelet, Apply) => repair::restart_kubelet(shell).await,
        (
            Action::RestartNetwork
            | Action::RemoveStaleMember
            | Action::DefragmentEtcd
            | Action::ClearEtcdAlarms,
            Apply,
        ) => repair::apply(shell, action).await,
        (Action::RestoreConfiguration | Action::RebuildEtcdMember, Apply) => {
            repair::restore(shell, action).await
        }
        (Action::StopKubelet, Apply) => kubeadm::stop_kubelet(shell).await,
        (Action::Clean, Apply) => kubeadm::clean(shell).await,
        (Action::ClearKernelState, Apply) => kubeadm::clear_kernel_state(shell),
        (Action::VerifyClean, Apply) => kubeadm::verify_clean(shell).await,
        (Action::UpdateOs, Apply) => packages::update_os(shell).await,
        (Action::PrepareUpgrade, Apply) => packages::prepare_upgrade(shell).await,
        (Action::UpgradeContainerd, Apply) => packages::upgrade_containerd(shell).await,
        (Action::StopPods, Apply) => power::stop_pods(shell).await,
        (Action::StopPods, Undo) | (Action::PowerOn, Apply) => power::start_kubelet(shell).await,
        (Action::PowerOff, Apply) => power::power_off(shell).await,
        (Action::StartDrill, Apply) => drill::start(shell).await,
        (Action::CutPower, Apply) => drill::await_boot(shell).await,
        (Action::MeasureDrill, Apply) => drill::measure(shell).await,
        (Action::StartDrill, Undo) | (Action::RemoveDrill, Apply) => drill::remove(shell).await,
        (Action::CheckEtcd, Apply) => etcd::check(shell).await,
        (Action::RemoveEtcdMember, Apply) => etcd::remove_member(shell).await,
        (Action::LoadBalancer, _) => endpoint::load_balancer(shell).await,
        (Action::ApiCertificate, Apply) => endpoint::issue_certificate(shell).await,
        (Action::ConfigureEndpoint, Apply) => endpoint::configure(shell).await,
        (Action::PublishEndpoint, Apply) => endpoint::publish(shell).await,
        (Action::CheckControlPlane, Apply) => rollout::check_control_plane(shell).await,
        (Action::UpgradeControlPlane, Apply) => rollout::upgrade_control_plane(shell).await,
        (Action::UpgradeKubelet, Apply) => rollout::upgrade_kubelet(shell).await,
        (Action::ReconfigureControlPlane, Apply) => rollout::reconfigure_control_plane(shell).await,
        (Action::VerifyRollout, Apply) => rollout::verify(shell).await,
        _ => generic::run(shell, action.spec()).await,
    }
}
