//! Names the `local-path` volumes that a plan deletes, from what the servers report.
//!
//! Kubernetes does not know all of them: a restore forgets newer volumes, and a destroyed control
//! plane knows none. `assets/steps/teardown/clean.sh` keeps the volumes of a server that has more than were
//! confirmed, so automatic cleanups delete none.

use crate::plan::{Action, Confirmation, Plan, PlanContext, WarningKind, draft::Draft, format};

/// How many volumes a `clean` step may delete.
const CONFIRMED: &str = "POOLDECK_VOLUMES";

/// How many PersistentVolumeClaims the warning names.
const LISTED_CLAIMS: usize = 3;

/// Warns of the volumes on the servers that the plan cleans, and requires typed confirmation.
pub(crate) fn confirm_deletion<R>(draft: &mut Draft<R>, context: &PlanContext<'_>) {
    let mut total = 0;
    let mut servers = Vec::new();
    let mut claims = Vec::new();
    for step in draft
        .steps
        .iter_mut()
        .filter(|step| step.action == Action::Clean)
    {
        let facts = context.facts(&step.target);
        let Some(volumes) = facts.and_then(|facts| facts.devices.local_volumes.as_ref()) else {
            continue;
        };
        step.env
            .insert(CONFIRMED.to_owned(), volumes.count.to_string());
        total += volumes.count as usize;
        servers.push(step.target.clone());
        claims.extend(&volumes.claims);
    }
    let Some(first) = servers.first() else { return };

    claims.truncate(LISTED_CLAIMS);
    let message = format!(
        "the data in {} on {}{} {}; the cleanup deletes it",
        format::count(total, "local-path volume"),
        format::list(&servers, 5),
        if claims.len() < total {
            ", such as"
        } else {
            ":"
        },
        format::list(claims, usize::MAX)
    );
    let subject = format!("{total} volumes");
    draft.summary.warn(WarningKind::DataLoss, &subject, message);

    // The operator types only one name, so keep any that the plan already asks for.
    let name = match (&draft.summary.confirm, &draft.pool) {
        (Confirmation::TypeName { name, .. }, _) => name.clone(),
        (_, Some(pool)) => pool.name.to_string(),
        (_, None) => first.to_string(),
    };
    draft.require_name(&name, "local volumes are deleted".to_owned());
}

impl<R> Plan<R> {
    /// Returns whether the run may delete `local-path` volumes.
    pub fn deletes_local_volumes(&self) -> bool {
        self.steps
            .iter()
            .any(|step| step.env.contains_key(CONFIRMED))
    }
}
