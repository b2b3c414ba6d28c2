//! Renders plans as text for snapshots.

use std::fmt::Write;

use pooldeck_planner::{
    ops::Plan,
    plan::{Confirmation, MemberChange, PlanError},
};
use pooldeck_state::run::StepTimings;
use pooldeck_status::review::PlanReview;

pub fn review(plan: &Plan) -> PlanReview {
    PlanReview::new(plan, &StepTimings::default())
}

/// Renders the summary and steps, or the error.
pub fn text(plan: &Result<Plan, PlanError>) -> String {
    match plan {
        Ok(plan) => preview(plan) + &steps(plan),
        Err(error) => format!("refused: {error}\n"),
    }
}

pub fn preview(plan: &Plan) -> String {
    let summary = &plan.summary;
    let mut out = format!("{}\n", summary.title);
    let mut line = |label: &str, text: String| writeln!(out, "{label:<9} {text}").unwrap();
    let review = review(plan);
    for it in review.risks.into_iter().chain(review.checks) {
        line(&format!("{:?}", it.health), it.text);
    }
    for it in review.workloads.rows {
        line(
            "workload",
            format!("{} x{}: {}", it.name, it.pods, it.result),
        );
    }
    for it in review.changes {
        line(
            it.label,
            format!("{} -> {} ({})", it.before, it.after, it.delta),
        );
    }
    if let Some(requested) = review.requested {
        let requested = [requested.cpu, requested.memory].map(|share| (share.before, share.after));
        line("requested", format!("{requested:?}"));
    }
    let size = |it: pooldeck_model::Capacity| format!("{} cores, {}", it.cores, it.memory);
    line("desired", size(summary.desired));
    let quorum = summary.quorum;
    line(
        "quorum",
        format!("{:?} {:?} {:?}", quorum.before, quorum.lowest, quorum.after),
    );
    let moved = |it: &MemberChange| {
        format!(
            "{} {} ({}): {}",
            it.server,
            it.role,
            size(it.capacity),
            it.reason
        )
    };
    for it in &summary.incoming {
        line("IN", moved(it));
    }
    for it in &summary.outgoing {
        line("OUT", moved(it));
    }
    for note in &summary.rollback {
        line("rollback", note.clone());
    }
    for it in &summary.excluded {
        line("excluded", format!("{}: {}", it.server, it.reason));
    }
    for it in &summary.notes {
        line("note", it.clone());
    }
    if let Some(near_match) = &summary.near_match {
        line("near", near_match.text.clone());
    }
    match &summary.confirm {
        Confirmation::Yes => line("confirm", "Y".to_owned()),
        Confirmation::TypeName { name, reason } => {
            line("confirm", format!("type `{name}`: {reason}"));
        }
    }
    out
}

pub fn steps(plan: &Plan) -> String {
    plan.steps.iter().fold(String::new(), |mut out, step| {
        let needs: Vec<String> = step.needs.iter().map(|id| id.0.to_string()).collect();
        writeln!(
            out,
            "{:>3} {:<12} {:<5} after {}",
            step.id.0,
            step.action.script(),
            step.target.as_str(),
            needs.join(" ")
        )
        .unwrap();
        out
    })
}
