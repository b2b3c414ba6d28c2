//! Waits until a node advertises at least as many GPUs as the variable `GPUS`.

use std::time::Duration;

use super::startup::{self, Wait};
use crate::{
    Check, StepError,
    api::{ApiResult, ClusterRead, PodQuery},
    context::Context,
    variables::Variables,
};

/// How long the wait lasts while no pod on the node is starting.
const STALL_LIMIT: Duration = Duration::from_secs(90);

pub async fn check(api: &dyn ClusterRead, variables: Variables<'_>) -> Result<Check, StepError> {
    Ok(Check::unless(shortage(api, variables).await?))
}

pub async fn apply(context: &Context<'_>) -> Result<(), StepError> {
    let Context { api, variables, .. } = *context;
    let on_node = PodQuery::on_node(variables.node());
    context.log(format!(
        "waiting until node {} advertises its GPUs",
        variables.node()
    ));

    let mut wait = Wait::new(context, STALL_LIMIT);
    while let Some(message) = shortage(api, variables).await? {
        if !wait.has_stalled(startup::progress_in(api, on_node)).await? {
            continue;
        }

        startup::responsive_node(context).await?;
        let pods = api.pods(on_node).await?;
        let hint = startup::pod_hint(api, &pods).await?.unwrap_or_else(|| {
            "check the GPU driver, and that the device plugin has a pod on the node".to_owned()
        });
        return Err(StepError::timed_out(message, hint)
            .with_cause(startup::pod_warnings(api, &pods).await?));
    }
    Ok(())
}

/// Describes the GPUs that are missing, if any are.
async fn shortage(api: &dyn ClusterRead, variables: Variables<'_>) -> ApiResult<Option<String>> {
    let name = variables.node();
    let expected = variables.number("GPUS");
    let advertised = api.node(name).await?.map_or(0, |node| node.gpus);
    Ok((advertised < expected)
        .then(|| format!("node `{name}` advertises {advertised} of its {expected} GPUs")))
}
