//! `server repair`: applies the remedy for a node's fault, and then tests the node.

use serde::{Deserialize, Serialize};

use super::{Draft, Operation};
use crate::{
    model::{
        Pool, PoolName, ServerName,
        health::{FaultKind, NodeRemedy, Remedy},
    },
    plan::{
        Action, PlanContext, PlanError, UndoRule, WarningKind,
        builder::StepBuilder,
        command::CommandLine,
        env::{self, Env},
    },
};

/// Repairs a pool member in place.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Repair {
    pub pool: PoolName,
    pub server: ServerName,
    /// Reboot a NotReady node, whatever remedy its fault has.
    pub reboot: bool,
}

impl Operation for Repair {
    fn plan(&self, context: &PlanContext<'_>) -> Result<Draft, PlanError> {
        let (pool, name) = (context.pool(&self.pool)?, &self.server);
        self.require_access(context, pool)?;
        let (cause, remedy) = self.diagnose(context, pool)?;

        let is_testable = !context.observed.awaits_cni(pool);
        let mut variables = env::smoke_test(context, pool, name);
        variables.extend(env::env([("LOCAL_PEER", "1".to_owned())]));
        let test = is_testable.then_some((Action::VerifyNode, variables));
        let mut builder = StepBuilder::default();
        builder.chain(
            name,
            &[],
            self.steps(context, pool, remedy).into_iter().chain(test),
        );
        for step in &mut builder.steps {
            step.policy.undo = UndoRule::Never;
        }

        let mut draft = Draft::for_pool(self.clone().into(), pool.clone(), builder.steps);
        draft.policy.must_be_enabled.insert(name.clone());
        draft.policy.awaits_cni = context.observed.awaits_cni(pool);
        draft.baseline(context, pool);
        draft.note_rollback(if is_testable {
            "the repair succeeds only if the node passes a network smoke test"
        } else {
            "the node is not tested, because the pool has no CNI yet"
        });
        let summary = &mut draft.summary;
        summary.title = format!("repair {name} in {}: {}", pool.name, remedy.label());
        summary.cautions.push(format!("{name}: {cause}"));
        match remedy {
            NodeRemedy::Restart | NodeRemedy::RenewCertificate => {
                summary.effects.push("restarts containerd and the kubelet; containers keep running".to_owned());
            }
            NodeRemedy::RestartNetwork | NodeRemedy::Register => summary.cautions.push(
                "recreates its CNI and kube-proxy pods; other pods restart only if its pod CIDR has changed".to_owned(),
            ),
            NodeRemedy::Reboot => {
                let message = format!("pods on {name} stop without a drain, because the node is NotReady");
                summary.warn(WarningKind::Disruption, name, message);
            }
            NodeRemedy::Rejoin => {
                let message = format!("any pods that still run on {name}, and their emptyDir data: it is reset without a drain");
                summary.warn(WarningKind::DataLoss, name, message);
                draft.require_name(&pool.name, format!("{name} is reset"));
            }
        }
        if remedy == NodeRemedy::Register {
            let caution =
                "restores the inventory's labels, but not labels or taints that were set by hand";
            draft.summary.cautions.push(caution.to_owned());
        }
        Ok(draft)
    }

    fn command(&self) -> CommandLine {
        CommandLine::new("server repair", &self.server).flag("reboot", self.reboot)
    }

    fn pool(&self) -> Option<&PoolName> {
        Some(&self.pool)
    }

    fn server(&self) -> Option<&ServerName> {
        Some(&self.server)
    }

    fn activity(&self) -> &'static str {
        "healing"
    }
}

impl Repair {
    fn reject(&self, reason: &str, hint: &str) -> PlanError {
        PlanError::cannot("repair", &self.server, reason, hint)
    }

    fn require_access(&self, context: &PlanContext<'_>, pool: &Pool) -> Result<(), PlanError> {
        let name = &self.server;
        let is_enabled = context.server(name)?.enabled;
        let error = context
            .observed
            .servers
            .get(name)
            .and_then(|it| it.error.as_ref());
        if !pool.members.contains_key(name) {
            let reason = format!("it is not a member of pool \"{}\"", pool.name);
            Err(self.reject(&reason, &format!("see `pooldeck pool show {}`", pool.name)))
        } else if !is_enabled {
            Err(self.reject(
                "it is not enabled in the inventory",
                "set `pooldeck_use: true` for it",
            ))
        } else if let Some(error) = error {
            Err(self.reject(
                &format!("no SSH connection ({})", error.kind.label()),
                &format!(
                    "run `pooldeck server power {name} cycle` or `pooldeck server replace {name}`"
                ),
            ))
        } else {
            Ok(())
        }
    }

    /// Returns the cause of the node's fault and the remedy to apply.
    fn diagnose(
        &self,
        context: &PlanContext<'_>,
        pool: &Pool,
    ) -> Result<(String, NodeRemedy), PlanError> {
        let name = &self.server;
        let drain_first = format!(
            "to drain and reboot it, run `pooldeck pool reboot {} --server {name}`",
            pool.name
        );
        let Some(fault) = context.health(pool).node_fault(name) else {
            context.cluster(pool)?;
            return Err(self.reject("no fault is observed on it", &drain_first));
        };
        match fault.remedy {
            _ if self.reboot && fault.kind == FaultKind::NotReady => {
                Ok((fault.cause, NodeRemedy::Reboot))
            }
            _ if self.reboot => Err(self.reject(
                &format!(
                    "a reboot without a drain is not the remedy: {}",
                    fault.cause
                ),
                &fault.hint(),
            )),
            Remedy::Node(remedy) => Ok((fault.cause, remedy)),
            _ => Err(self.reject(&fault.cause, &fault.hint())),
        }
    }

    fn steps(
        &self,
        context: &PlanContext<'_>,
        pool: &Pool,
        remedy: NodeRemedy,
    ) -> Vec<(Action, Env)> {
        let (name, member) = (&self.server, &pool.members[&self.server]);
        let is_control_plane = pool.is_control_plane(name);
        let node = |extra: Env| {
            env::node_name(name)
                .into_iter()
                .chain(extra)
                .collect::<Env>()
        };
        let flag = |key, is_set: bool| env::env([(key, if is_set { "1" } else { "" }.to_owned())]);

        let own_member = env::etcd_members(&[member.address]).filter(|_| is_control_plane);
        let restart = (
            Action::RestartKubelet,
            node(own_member.into_iter().collect()),
        );
        let mut registered = node(flag("AWAITS_NETWORK", true));
        // An adopted control plane may run workloads, so it gets no taint.
        registered.extend(flag("MARK_ROLE", is_control_plane && !pool.adopted));
        let register = (Action::RestartKubelet, registered);
        let observed = context
            .cluster(pool)
            .ok()
            .and_then(|it| it.nodes.get(name.as_str()));
        let pods = observed.map_or(0, |it| it.network_pods);
        let network = (
            Action::RestartNetwork,
            node(env::env([
                ("CNI", pool.cni.to_string()),
                ("NETWORK_PODS", pods.to_string()),
            ])),
        );
        let mut labels = env::await_ready(context, pool, name, member);
        // During an unfinished upgrade, the node's version is not the pool's.
        let version = context.facts(name).and_then(|it| it.kubelet.clone());
        labels.extend(
            version
                .into_iter()
                .flat_map(|it| env::env([("VERSION", it)])),
        );
        let label = (Action::AwaitReady, labels);

        match remedy {
            NodeRemedy::Restart => vec![restart],
            NodeRemedy::RenewCertificate => vec![(Action::RenewKubeletCert, Env::new()), restart],
            NodeRemedy::RestartNetwork => vec![network],
            NodeRemedy::Register if context.observed.awaits_cni(pool) => vec![register, label],
            NodeRemedy::Register => vec![register, network, label],
            NodeRemedy::Rejoin => {
                let mut join = env::join(
                    name,
                    member,
                    &[],
                    &pool.repos,
                    !context.observed.awaits_cni(pool),
                );
                join.extend(flag("REJOIN", true));
                vec![(Action::Rejoin, join), network, label]
            }
            NodeRemedy::Reboot => {
                let reboot = (Action::Reboot, node(flag("UNLESS_READY", true)));
                [reboot]
                    .into_iter()
                    .chain(is_control_plane.then_some(restart))
                    .collect()
            }
        }
    }
}
