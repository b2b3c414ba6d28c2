//! Preflight outside a run: the script's invocation, and its findings in a preview.

use std::collections::BTreeMap;

use pooldeck_model::{
    PreflightFinding, Repos, Script, ScriptVerb, ServerName, ServerState,
    host::preflight::{SIGNING_KEY, check_facts, expiring_keys, pool_keys},
    server_state,
};

use crate::{
    plan::{
        PlanContext, RunsOn, Step, draft::Draft, format, procedures::warm::NodeSoftware,
        script::RunEnv,
    },
    steps::Action,
};

/// Returns the read-only check for a server with these inventory settings. It needs no secret.
///
/// With `checks_keys`, the server also downloads the repositories' signing keys and checks their expiry.
pub fn script(repos: &Repos, checks_keys: bool) -> Script {
    let mut script = Script::new(Action::Preflight.script(), ScriptVerb::Check)
        .with("POOLDECK_ALLOW_CGROUP_V1", &u8::from(repos.allow_cgroup_v1));

    if checks_keys {
        script = script.with("POOLDECK_CHECK_KEYS", &1);
    }
    // Planning reports invalid sources. The other checks do not need them.
    if let Ok(software) = NodeSoftware::of_inventory(repos) {
        script.env.extend(software.env());
    }
    script
}

/// Returns the script that verifies the repositories and images of these inventory settings, or `None`
/// if they are invalid. It needs their passwords, and prints a [`SourceReport`](pooldeck_model::SourceReport).
pub fn source_check(run: &RunEnv, server: &ServerName, repos: &Repos) -> Option<Script> {
    let name = Action::Preflight.script();
    let mut script = run.script(name, ScriptVerb::Fetch, server, RunsOn::Target);
    script
        .env
        .extend(NodeSoftware::of_inventory(repos).ok()?.env());
    Some(script.with("POOLDECK_STEP", &name))
}

/// Adds expiring signing keys, the warnings of joining servers, and the servers that only the script's findings exclude.
pub(crate) fn add_cautions<R>(draft: &mut Draft<R>, context: &PlanContext<'_>) {
    let summary = &mut draft.summary;
    let installs = |it: &Step| matches!(it.action, Action::Prepare | Action::PrepareUpgrade);
    if draft.steps.iter().any(installs) {
        let mut keys = expiring_keys(context.fleet, context.observed);
        keys.extend(
            draft
                .pool
                .iter()
                .flat_map(|pool| pool_keys(pool, context.observed)),
        );
        let describe = |key: &PreflightFinding| format!("{}; {}", key.message, key.remedy);
        summary.cautions.extend(keys.into_iter().map(describe));
    }
    if draft.policy.joining.is_empty() {
        return;
    }
    let statuses = &context.observed.servers;
    let mut warnings: BTreeMap<PreflightFinding, Vec<&ServerName>> = BTreeMap::new();
    for (name, status) in summary
        .incoming
        .iter()
        .filter_map(|it| statuses.get_key_value(&it.server))
    {
        let findings = status.findings().into_iter();
        for finding in findings.filter(|it| it.id != SIGNING_KEY) {
            warnings.entry(finding).or_default().push(name);
        }
    }
    for (
        PreflightFinding {
            message, remedy, ..
        },
        names,
    ) in warnings
    {
        summary
            .cautions
            .push(format!("{}: {message}; {remedy}", format::list(&names, 3)));
    }
    let failed = summary.excluded.iter().filter_map(|it| {
        let status = statuses.get(&it.server)?;
        let error = status.preflight.as_ref()?.first_error()?;
        let state = server_state(context.fleet, Some(status), &it.server, context.now);
        let facts_pass = !check_facts(status.facts.as_ref()?)
            .iter()
            .any(PreflightFinding::is_error);
        (facts_pass && matches!(state, ServerState::Ineligible(_)))
            .then(|| format!("{} ({})", it.server, error.message))
    });
    let failed: Vec<String> = failed.collect();
    if !failed.is_empty() {
        summary.cautions.push(format!(
            "preflight excludes {}; see `pooldeck server check`",
            format::list(&failed, 2)
        ));
    }
}
