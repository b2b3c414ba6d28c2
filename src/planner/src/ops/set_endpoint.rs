//! `pool set-endpoint`: moves a pool to a virtual IP or a load balancer, or repairs its endpoint.
//!
//! The old endpoint works until every node has left it. The pool's record changes once a control
//! plane has reached the new one, so repeating the command completes a cancelled run.

use pooldeck_model::{Endpoint, Pool, PoolName, Role, hint, shell, suggest};
use serde::{Deserialize, Serialize};

use super::{Draft, Operation};
use crate::plan::{
    Action, OnFailure, PlanContext, PlanError, StateChange, Step, WarningKind,
    builder::StepBuilder,
    command::CommandLine,
    procedures::{
        control_planes,
        endpoint::{self, EndpointRequest},
    },
    script::env,
};

/// Changes a pool's API endpoint. Without a new one, applies the current one to every node again.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, clap::Args)]
pub struct SetEndpoint {
    /// Pool name
    #[arg(value_name = "NAME")]
    pub pool: PoolName,
    #[command(flatten)]
    pub to: EndpointRequest,
}

impl Operation for SetEndpoint {
    fn plan(&self, context: &PlanContext<'_>) -> Result<Draft, PlanError> {
        let old = context.pool(&self.pool)?;
        context.cluster(old)?;
        let new = Pool {
            endpoint: self.to.resolve(context, &old.name, &old.endpoint)?,
            ..old.clone()
        };
        if matches!(new.endpoint, Endpoint::Direct(_)) {
            return Err(PlanError::invalid(
                format!("pool \"{}\" has no controlPlaneEndpoint to apply", old.name),
                "pass `--vip` or `--endpoint`",
            ));
        }

        for (name, subnet) in endpoint::control_plane_subnets(context, old) {
            if !context.can_change(name) || context.is_down(old, name)? {
                return Err(PlanError::cannot(
                    "change",
                    name,
                    "this control plane is disabled, unreachable or NotReady",
                    hint!("repair it, or run {}", suggest!("server replace", "{name}")),
                ));
            }
            if let Some(vip) = new.endpoint.vip()
                && !endpoint::can_hold(subnet, vip)
            {
                return Err(endpoint::outside_subnet(vip, name, subnet));
            }
        }

        let mut draft =
            Draft::for_pool(self.clone().into(), old.clone(), steps(context, old, &new));
        draft.baseline(context, old);
        endpoint::describe(&mut draft, context, &new);
        control_planes::note_fault_tolerance(&mut draft, context, &new);
        draft.note_rollback("each node tests the endpoint before it switches, and the run pauses at the first failure");
        draft.note_rollback("cancelling reverts nothing; repeat this command to finish");
        if new.endpoint.vip().is_some() {
            draft.allow_node_networks(context);
        }

        let summary = &mut draft.summary;
        let name = &old.name;
        if old.api() == new.api() {
            summary.title = format!("apply the endpoint of {name}: {}", new.api());
            return Ok(draft);
        }

        summary.title = format!("move the endpoint of {name} to {}", new.api());
        summary.cautions.push(format!(
            "reissues the API server certificates and restarts the workers' kubelets; afterwards, run {} again",
            shell!("pooldeck pool kubeconfig {}", name)
        ));

        if let Some(vip) = old.endpoint.vip() {
            let message = format!("{vip} is released, so existing kubeconfigs stop working");
            summary.warn(WarningKind::Disruption, &vip, message);

            let skipped = endpoint::skipped_workers(context, old);
            if let Some(worker) = skipped.first() {
                return Err(PlanError::cannot(
                    "change",
                    worker,
                    format!(
                        "it is disabled, unreachable or in maintenance, and would be left with {vip}"
                    ),
                    "return it to service or remove it from the pool first",
                ));
            }
        }
        Ok(draft)
    }

    fn command(&self) -> CommandLine {
        self.to
            .add_options(CommandLine::new("pool set-endpoint", &self.pool))
    }

    fn pool(&self) -> Option<&PoolName> {
        Some(&self.pool)
    }
}

/// Returns the steps that bring up the new endpoint, switch the nodes to it and release the old
/// one.
fn steps(context: &PlanContext<'_>, old: &Pool, new: &Pool) -> Vec<Step> {
    let mut builder = StepBuilder::new(OnFailure::Pause);
    let mut needs = Vec::new();
    if let Some(vip) = new.endpoint.vip() {
        needs = endpoint::update_load_balancers(&mut builder, new, &needs);
        if old.endpoint.vip() != Some(vip) {
            let first = builder.steps[0].id;
            endpoint::require_unused(&mut builder, first, vip);
            // No node uses the address yet, so a failure can roll back instead of pausing.
            builder.policy(first).on_failure = OnFailure::RollBack;
        }
    }

    // The certificates keep the old name, so that both endpoints work during the switch.
    for (name, _) in new.with_role(Role::ControlPlane) {
        let mut variables = endpoint::node_env(new, name);
        variables.extend(env::env([("SANS", old.api().host)]));
        needs = builder.chain(name, &needs, [(Action::ApiCertificate, variables)]);
    }

    // The record changes as soon as the first node has reached the new endpoint.
    let first_client = builder.steps.len();
    needs = endpoint::update_clients(&mut builder, context, new, &needs);
    let on_success = &mut builder.steps[first_client].policy.on_success;
    on_success.push(StateChange::SetEndpoint(new.endpoint.clone()));

    // Also releases the addresses that a cancelled run has left, once no worker can need them.
    if endpoint::skipped_workers(context, new).is_empty() {
        let first = builder.steps.len();
        endpoint::update_load_balancers(&mut builder, new, &needs);
        for step in &mut builder.steps[first..] {
            step.env.extend(env::env([("RELEASE", "1".to_owned())]));
        }
    }
    builder.steps
}
