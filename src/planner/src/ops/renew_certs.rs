//! `pool renew-certs`: renews the certificates of a pool's control planes, one at a time.
//!
//! A control plane that is already down, as it is after an expiry, cannot become healthy until a
//! majority is renewed. Those are therefore all renewed before the first is verified.

use pooldeck_model::{
    Member, Pool, PoolName, Role, ServerName, fleet::open_run::NewRun, observed::NodeStatus, shell,
};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{Draft, Operation};
use crate::plan::{
    Action, OnFailure, PlanContext, PlanError, Step, WarningKind,
    builder::StepBuilder,
    command::CommandLine,
    format,
    script::env::{Env, env, node_name},
};

/// How many servers a message names before it abbreviates.
const LISTED_SERVERS: usize = 5;

/// Renews every control-plane certificate that kubeadm issued, except the CAs.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, clap::Args)]
pub struct RenewCerts {
    /// Pool name
    #[arg(value_name = "NAME")]
    pub pool: PoolName,
}

/// The members of a pool, by how the run treats them.
#[derive(Default)]
struct Targets<'a> {
    /// Control planes that have expired certificates or are not Ready.
    down: Vec<(&'a ServerName, &'a Member)>,
    healthy: Vec<(&'a ServerName, &'a Member)>,
    /// Workers whose kubelet certificate may have expired.
    workers: Vec<&'a ServerName>,
    /// Servers that would be in one of those lists if they could be changed.
    skipped: Vec<&'a ServerName>,
}

impl Operation for RenewCerts {
    fn plan(&self, context: &PlanContext<'_>) -> Result<Draft, PlanError> {
        let pool = context.pool_for(&self.pool, NewRun::Repair)?;
        require_usable_cas(context, pool)?;

        let targets = Targets::of(context, pool);
        let control_planes = targets.control_planes();
        let total = pool.with_role(Role::ControlPlane).count();
        if control_planes.len() <= total / 2 {
            return Err(PlanError::precondition(
                format!(
                    "cannot renew a majority of the control planes; disabled or unreachable: {}",
                    format::list(&targets.skipped, LISTED_SERVERS)
                ),
                format!(
                    "restore SSH access first; see {}",
                    shell!("pooldeck pool show {}", pool.name)
                ),
            ));
        }

        let mut draft = Draft::for_pool(self.clone().into(), pool.clone(), targets.steps(pool));
        draft.control_planes = control_planes
            .iter()
            .map(|(name, _)| (*name).clone())
            .collect();
        draft.policy.must_be_enabled = draft.steps.iter().map(|step| step.target.clone()).collect();
        draft.policy.works_without_api = true;
        draft.baseline(context, pool);

        draft.note_rollback("the run pauses at the first failure, or ends if it is automatic");
        draft.note_rollback("cancelling keeps the certificates that are already renewed");
        draft.summary.title = format!(
            "renew certificates of {}: {}",
            pool.name,
            format::count(control_planes.len(), "control plane")
        );
        targets.describe(context, pool, &mut draft);
        Ok(draft)
    }

    fn command(&self) -> CommandLine {
        CommandLine::new("pool renew-certs", &self.pool)
    }

    fn pool(&self) -> Option<&PoolName> {
        Some(&self.pool)
    }

    fn activity(&self) -> &'static str {
        "renewing"
    }
}

/// Fails if a CA cannot sign new certificates, because its key is missing or it has expired.
fn require_usable_cas(context: &PlanContext<'_>, pool: &Pool) -> Result<(), PlanError> {
    const VERB: &str = "renew the certificates of";
    if let Some(name) = context.observed.external_ca(pool) {
        let reason = "it lacks the key of a CA (kubeadm's external CA mode)";
        let hint = "create requests with `kubeadm certs generate-csr`, and have your CA sign them";
        return Err(PlanError::cannot(VERB, name, reason, hint));
    }

    for (name, _) in pool.with_role(Role::ControlPlane) {
        let mut certificates = context.observed.certificates(name).iter();
        if let Some(ca) = certificates
            .find(|certificate| certificate.is_ca() && certificate.expires <= context.now)
        {
            let reason = format!("the CA certificate {} has expired", ca.file);
            let hint = "see \"Manual Rotation of CA Certificates\" in the Kubernetes documentation";
            return Err(PlanError::cannot(VERB, name, reason, hint));
        }
    }
    Ok(())
}

fn has_expired(context: &PlanContext<'_>, pool: &Pool, name: &ServerName) -> bool {
    let expires = context.observed.renewal_deadline(pool, name);
    expires.is_some_and(|at| at <= context.now)
}

impl<'a> Targets<'a> {
    fn of(context: &PlanContext<'_>, pool: &'a Pool) -> Self {
        let has_expiry = pool
            .members
            .keys()
            .any(|name| has_expired(context, pool, name));
        let cluster = context.cluster(pool).ok();

        let mut targets = Self::default();
        for (name, member) in &pool.members {
            let node = cluster.and_then(|cluster| cluster.nodes.get(name.as_str()));
            let is_up = node.is_some_and(NodeStatus::is_kubelet_up);
            // Node conditions are not updated once the controller manager's certificate has expired.
            if member.role == Role::Worker && is_up && !has_expiry {
                continue;
            }

            if !context.can_change(name) {
                targets.skipped.push(name);
            } else if member.role == Role::Worker {
                targets.workers.push(name);
            } else if is_up && !has_expired(context, pool, name) {
                targets.healthy.push((name, member));
            } else {
                targets.down.push((name, member));
            }
        }
        targets
    }

    /// Returns the control planes in the order of their renewal.
    fn control_planes(&self) -> Vec<(&'a ServerName, &'a Member)> {
        [&self.down[..], &self.healthy[..]].concat()
    }

    fn steps(&self, pool: &Pool) -> Vec<Step> {
        let mut builder = StepBuilder::new(OnFailure::Pause);
        let verify = |member: &Member| {
            (
                Action::VerifyCerts,
                env([("NODE_IP", member.address.to_string())]),
            )
        };

        // A control plane that is down may need a renewed majority, so verify none until all are
        // renewed.
        let mut previous = Vec::new();
        for (name, _) in &self.down {
            previous = builder.chain(name, &previous, [renew(pool, name, &[])]);
        }
        for (name, member) in &self.down {
            previous = builder.chain(name, &previous, [verify(member)]);
        }

        // A healthy one restarts only while its peers are ready, and is verified before the next.
        for (name, member) in &self.healthy {
            let mut peers = self.control_planes();
            peers.retain(|(other, _)| other != name);
            previous = builder.chain(name, &previous, [renew(pool, name, &peers), verify(member)]);
        }

        for name in &self.workers {
            builder.add(Action::RenewKubeletCert, name, &previous, Env::new());
        }
        builder.steps
    }

    /// Adds the expected quorum, the restarts and any API downtime to the preview.
    fn describe(&self, context: &PlanContext<'_>, pool: &Pool, draft: &mut Draft) {
        let names = |all: &[(&ServerName, &Member)]| {
            format::list(all.iter().map(|(name, _)| name), LISTED_SERVERS)
        };
        let control_planes = self.control_planes();

        let summary = &mut draft.summary;
        let (_, total) = summary.quorum.before;
        let serving = u8::try_from(self.healthy.len()).unwrap_or(total);
        let renewed = u8::try_from(control_planes.len()).unwrap_or(total);
        summary.quorum.before = (serving, total);
        summary.quorum.lowest = (serving.min(renewed.saturating_sub(1)), total);
        summary.quorum.after = (renewed, total);

        let (expired, other): (Vec<_>, Vec<_>) = self
            .down
            .iter()
            .partition(|(name, _)| has_expired(context, pool, name));
        for (servers, state) in [
            (expired, "certificates have expired"),
            (other, "the control plane is not known to be healthy"),
        ] {
            if !servers.is_empty() {
                let servers = names(&servers);
                let message =
                    format!("{state} on {servers}; restarted without checking the others first");
                summary.warn(WarningKind::Disruption, &servers, message);
            }
        }

        if !self.skipped.is_empty() {
            let skipped = format::list(&self.skipped, LISTED_SERVERS);
            let message = format!(
                "skips {skipped} (disabled, unreachable or in maintenance); repeat this command later"
            );
            summary.warn(WarningKind::Disruption, &skipped, message);
        }
        if !self.workers.is_empty() {
            summary.cautions.push(format!(
                "restarts the kubelet on {} if its client certificate has expired",
                format::list(&self.workers, LISTED_SERVERS)
            ));
        }
        summary.cautions.push(format!(
            "copies of admin.conf keep their old expiry; fetch a new one with {}",
            shell!("pooldeck pool kubeconfig {} --admin", pool.name)
        ));
        if pool.external_etcd {
            summary
                .cautions
                .push("not renewed: the certificates of external etcd, including the API server's client certificate".to_owned());
        }

        summary.notes = vec![
            format!("control planes, 1 at a time: {}", names(&control_planes)),
            "restarts the API server, controller manager and scheduler; etcd reloads its certificates".to_owned(),
            "not renewed: the CAs, the service account key and the kubelets' serving certificates".to_owned(),
        ];

        let downtime = if self.healthy.is_empty() {
            "API downtime until a majority of the control planes is renewed".to_owned()
        } else if total == 1 {
            format!(
                "API downtime of about a minute while {} restarts its API server",
                names(&control_planes)
            )
        } else {
            return;
        };
        let message = format!("{downtime}; pods on workers keep running");
        summary.warn(WarningKind::Disruption, &pool.name, message);
        draft.require_name(&pool.name, "the Kubernetes API will be down".to_owned());
    }
}

/// Returns the step that renews `name` once the API servers of `peers` are ready.
fn renew(pool: &Pool, name: &ServerName, peers: &[(&ServerName, &Member)]) -> (Action, Env) {
    // With a version, kubeadm does not look one up on the internet.
    let mut fallback = json!({
        "apiVersion": "kubeadm.k8s.io/v1beta4",
        "kind": "ClusterConfiguration",
        "kubernetesVersion": pool.version,
        "controlPlaneEndpoint": pool.api(),
    });
    for key in ["certificateValidityPeriod", "encryptionAlgorithm"] {
        if let Some(value) = pool.repos.cluster_configuration.0.get(key) {
            fallback[key] = value.clone();
        }
    }

    let peers: Vec<_> = peers
        .iter()
        .map(|(_, peer)| peer.address.to_string())
        .collect();
    let mut variables = node_name(name);
    variables.extend(env([
        ("KUBEADM", fallback.to_string()),
        ("PEERS", peers.join(" ")),
    ]));
    (Action::RenewCerts, variables)
}
