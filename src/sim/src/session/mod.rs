//! The simulated API server, as the steps of `pooldeck-cluster` reach it through a control plane.
//!
//! This module is the connection, with its latency and faults. `read.rs` and `write.rs` answer the
//! requests. They know Kubernetes, but nothing about the steps.

mod objects;
mod read;
mod write;

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use futures::FutureExt;
use jiff::Timestamp;
use pooldeck_cluster::{
    Check,
    api::{ApiError, ApiResult, ClusterWrite},
};
use pooldeck_external::{
    k8s::SessionError,
    ssh::{self, ScriptOutput},
};
use pooldeck_model::{
    BootId, ConnectErrorKind, Role, Script, ScriptVerb, Server, ServerName, script::exit,
};
use pooldeck_planner::steps::ClusterStep;

pub use self::write::PodRemoval;
use crate::{
    fault::{LinkFault, ScriptFault},
    simulator::{SimState, Simulator},
    steps::{self, ScriptCall, ScriptExit},
    transport::SshSession,
};

/// The name of the session in which an inspection reads gates and workloads.
const INSPECTION: &str = "inspect-objects";

/// The time that `api-session.sh` and the TLS handshake take.
const OPEN_TIME: Duration = Duration::from_millis(40);

/// The limit for the speedup of a step's waits. Pods start and stop in real time, so a step that
/// waited even less would time out.
const MAX_SPEEDUP: u32 = 20;

/// Lets a test suspend or kill a captain between the requests of a step.
#[async_trait]
pub trait RequestHook: Send + Sync {
    /// Is called before a request is sent.
    async fn before(&self, is_write: bool);

    /// Is called before the step receives the response to a write. Reads take no time.
    async fn after_write(&self);
}

/// One step's connection to an API server.
struct ApiSession {
    sim: Simulator,
    call: ScriptCall,
    /// The boot of the control plane that relays the connection.
    boot: BootId,
    opened_at: Timestamp,
    /// `None` for a session that no fault of SSH affects.
    ssh: Option<SshSession>,
    hook: Option<Arc<dyn RequestHook>>,
    /// The fault that was scheduled for the step.
    fault: Option<ScriptFault>,
    has_written: AtomicBool,
}

impl Simulator {
    /// Like `ClusterApi::open_session`, with a hook that sees every request.
    pub async fn open_hooked_session(
        &self,
        server: &Server,
        script: &Script,
        hook: Option<Arc<dyn RequestHook>>,
    ) -> Result<Box<dyn ClusterWrite>, SessionError> {
        let call = ScriptCall::new(&server.name, script);
        let lost = |kind| SessionError::Transport(ssh::transport_error(server, kind, "simulated"));

        // Like the script of an inspection, this follows a successful probe and has no faults of its own.
        if is_inspection(script) {
            if !self.with(|world| is_reachable(world, &server.name)) {
                return Err(lost(ConnectErrorKind::Unreachable));
            }
            return Ok(Box::new(ApiSession::admit(self, call).map_err(refused)?));
        }

        let ssh = self
            .open_ssh(server)
            .await
            .map_err(SessionError::Transport)?;
        let boot = self.boot_id(&server.name);
        self.clock.sleep(OPEN_TIME).await;
        steps::api_delay(self, &call).await;
        if self.boot_id(&server.name) != boot {
            return Err(lost(ConnectErrorKind::Disconnected));
        }

        let mut session = ApiSession::admit(self, call).map_err(refused)?;
        if ssh.is_cut() {
            return Err(lost(ConnectErrorKind::Disconnected));
        }
        session.ssh = Some(ssh);
        session.hook = hook;
        session.inject_fault().await.map_err(refused)?;
        Ok(Box::new(session))
    }

    /// Runs the real check of a step on the Kubernetes API, without faults or latency.
    pub(crate) fn passes_check(
        &self,
        step: ClusterStep,
        server: &ServerName,
        check: &Script,
    ) -> bool {
        match ApiSession::admit(self, ScriptCall::new(server, check)) {
            Ok(session) => {
                let result = pooldeck_cluster::check(step, &session, &check.env).now_or_never();
                matches!(result, Some(Ok(Check::Satisfied { .. })))
            }
            Err(refusal) if refusal.code == exit::CLUSTER_GONE => {
                let result = pooldeck_cluster::check_without_cluster(step, &check.env);
                matches!(result, Check::Satisfied { .. })
            }
            Err(_) => false,
        }
    }
}

/// Returns whether a session belongs to an inspection, which tests do not count as a command.
pub fn is_inspection(script: &Script) -> bool {
    script.name == INSPECTION
}

fn refused(exit: ScriptExit) -> SessionError {
    SessionError::Refused(ScriptOutput {
        code: exit.code,
        output: exit.text,
    })
}

fn is_reachable(world: &SimState, server: &ServerName) -> bool {
    let host = world.machines.get(server);
    host.is_some_and(|host| host.is_up(world.now()) && host.faults.connect_error.is_none())
}

/// Returns the cluster that the endpoint in the server's `admin.conf` leads to, if any of its API
/// servers answers.
fn endpoint_cluster(world: &SimState, server: &ServerName) -> Option<u64> {
    if let Some(id) = world.api_on(server) {
        return Some(id);
    }

    let kubeadm = world.machines.get(server)?.disk.kubernetes.as_ref()?;
    if kubeadm.role != Role::ControlPlane || !kubeadm.finished {
        return None;
    }
    let mut members = world.clusters.get(&kubeadm.cluster)?.etcd.keys();
    members.find_map(|member| world.api_on(member).filter(|id| *id == kubeadm.cluster))
}

impl ApiSession {
    /// Makes the checks of `api-session.sh`.
    fn admit(sim: &Simulator, call: ScriptCall) -> Result<Self, ScriptExit> {
        let boot = sim.with(|world| {
            let boot = steps::begin_session(world, &call)?;
            endpoint_cluster(world, &call.server)
                .map(|_| boot)
                .ok_or_else(|| ScriptExit::unknown("the API server does not accept connections"))
        })?;

        Ok(Self {
            sim: sim.clone(),
            call,
            boot,
            opened_at: sim.clock.now(),
            ssh: None,
            hook: None,
            fault: None,
            has_written: AtomicBool::new(false),
        })
    }

    /// Takes the next fault that is scheduled for the step. Those that concern writes take effect later.
    async fn inject_fault(&mut self) -> Result<(), ScriptExit> {
        let ScriptCall {
            server,
            script,
            verb,
            ..
        } = &self.call;
        self.fault = self
            .sim
            .with(|world| world.take_fault(server, script, *verb));

        let fail = |code| ScriptExit {
            code,
            text: "injected failure".to_owned(),
        };
        match (self.fault, verb) {
            (Some(ScriptFault::Fails(code)), _)
            | (Some(ScriptFault::FalseFailure(code)), ScriptVerb::Check) => return Err(fail(code)),
            (Some(ScriptFault::Hangs), ScriptVerb::Check) => {
                self.sim.clock.sleep(steps::CHECK_TIMEOUT).await;
                return Err(fail(steps::TIMED_OUT));
            }
            (Some(ScriptFault::Slow(seconds)), _) => {
                self.sim.clock.sleep(Duration::from_secs(seconds)).await;
                self.opened_at = self.sim.clock.now();
            }
            _ => (),
        }
        Ok(())
    }

    fn speedup(&self) -> u32 {
        self.sim.clock.speedup().min(MAX_SPEEDUP)
    }

    /// Returns the ID of the cluster, advanced to the current time, if the connection still works.
    fn reach(&self, world: &mut SimState) -> ApiResult<u64> {
        let now = world.now();
        if let Some(ScriptFault::Reboots(millis)) = self.fault
            && self.opened_at + self.sim.clock.scaled(Duration::from_millis(millis)) <= now
        {
            self.reboot_relay(world);
        }

        let relay = world.machines.get(&self.call.server).filter(|host| {
            let hangs = self.ssh.is_some() && host.faults.link == Some(LinkFault::Hangs);
            host.boot.id == self.boot && host.is_up(now) && !hangs
        });
        let Some(relay) = relay else {
            return Err(connection_lost());
        };
        if self.call.verb != ScriptVerb::Check && steps::is_superseded(relay, &self.call) {
            return Err(connection_lost());
        }

        let id = endpoint_cluster(world, &self.call.server)
            .ok_or_else(|| ApiError::Unavailable("connection refused".to_owned()))?;
        if let Some(cluster) = world.clusters.get_mut(&id) {
            cluster.advance(id, &world.machines, now);
        }
        Ok(id)
    }

    fn reboot_relay(&self, world: &mut SimState) {
        let relay = world.machines.get(&self.call.server);
        if relay.is_some_and(|host| host.boot.id == self.boot) {
            world.reboot(&self.call.server, crate::simulator::BOOT_SECONDS);
        }
    }

    /// Answers a request that changes nothing. It takes no time, which keeps simulations fast.
    async fn read<R: Send>(
        &self,
        answer: impl FnOnce(&objects::View<'_>) -> R + Send,
    ) -> ApiResult<R> {
        if let Some(hook) = &self.hook {
            hook.before(false).await;
        }

        // The step's deadline ends this. The opening of a real session has a timeout of its own.
        if matches!(self.fault, Some(ScriptFault::Hangs)) {
            std::future::pending::<()>().await;
        }

        self.sim.with(|world| {
            let id = self.reach(world)?;
            Ok(answer(&objects::View::new(world, id, self.speedup())))
        })
    }

    /// Returns whether this is the session's first write, and records that there was one.
    fn is_first_write(&self) -> bool {
        !self.has_written.swap(true, Ordering::Relaxed)
    }
}

fn connection_lost() -> ApiError {
    ApiError::Unavailable("the connection was lost".to_owned())
}

impl Drop for ApiSession {
    /// Reboots the control plane before the step is verified, even if the step has ended early.
    fn drop(&mut self) {
        if matches!(self.fault, Some(ScriptFault::Reboots(_))) {
            self.sim.with(|world| self.reboot_relay(world));
        }
    }
}
