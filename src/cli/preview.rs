//! Renders a plan preview as plain text, with data loss first.

use super::{GlobalFlags, table::gib};
use crate::{
    model::{Bytes, Capacity},
    plan::{MemberChange, Plan, PlanSummary, command::with_program},
    run::StepTimings,
};

/// Width of the label column.
const LABEL_WIDTH: usize = 10;

/// Renders the preview. `times` holds the step durations of earlier runs.
pub fn lines(plan: &Plan, times: &StepTimings, global: &GlobalFlags) -> Vec<String> {
    let summary = &plan.summary;
    let mut lines = vec![format!("{}    plan {}", summary.title, plan.id.short())];
    section(&mut lines, "LOST", &summary.all_lost(usize::MAX));
    section(&mut lines, "WARNING", &summary.disruptions());
    section(&mut lines, "BLOCKED", &summary.all_blocked(usize::MAX));
    section(&mut lines, "PODS", summary.pods.moves().as_slice());
    if plan.request.pool().is_some() {
        capacity(&mut lines, summary, plan.request.capacity_label());
        let (requested, largest) = (summary.pods.requested(), summary.pods.failover_headroom());
        for (label, cells) in [("REQUESTED", requested), ("N-1 HEADROOM", largest)] {
            let line = |[before, after, note]: [String; 3]| {
                format!("{label:18}{before:>10}{after:>10}{:18}{note}", "")
            };
            lines.extend(cells.map(line).map(|line| line.trim_end().to_owned()));
        }
        lines.push(quorum(summary));
    }
    member_changes(&mut lines, "REMOVE", &summary.outgoing);
    member_changes(&mut lines, "ADD", &summary.incoming);
    if let Some(near_match) = &summary.near_match {
        let text = format!("{}; select it with `--accept-less`", near_match.text);
        section(&mut lines, "OPTION", &[text]);
    }
    let excluded: Vec<String> = summary
        .excluded
        .iter()
        .map(|entry| format!("{}  {}", entry.server, entry.reason))
        .collect();
    section(&mut lines, "EXCLUDED", &excluded);
    section(&mut lines, "UNKNOWN", &summary.unknown);
    section(&mut lines, "ESTIMATE", times.describe(plan).as_slice());
    section(&mut lines, "NOTE", &summary.notes);
    section(&mut lines, "ROLLBACK", &summary.rollback);
    let reason = summary.cannot_shrink.as_ref().map(ToString::to_string);
    section(&mut lines, "REASON", reason.as_slice());
    if !plan.is_empty() {
        lines.push(String::new());
        lines.push(with_program(&global.program(), &plan.command_line()));
    }
    lines
}

/// Appends `texts`, labelling only the first line.
fn section(lines: &mut Vec<String>, label: &str, texts: &[String]) {
    let mut label = label;
    for text in texts.iter().flat_map(|text| text.lines()) {
        lines.push(format!("{label:LABEL_WIDTH$}{text}"));
        label = "";
    }
}

fn member_changes(lines: &mut Vec<String>, label: &str, changes: &[MemberChange]) {
    let names = changes.iter().map(|it| it.server.as_str().len()).max();
    let width = names.unwrap_or(0);
    let mut label = label;
    for it in changes {
        let Capacity { cores, memory } = it.capacity;
        let unit = if cores == 1 { "CPU" } else { "CPUs" };
        lines.push(format!(
            "{label:LABEL_WIDTH$}{:width$}  {:7}  {cores:>4} {unit:4}  {:>6} GiB  {}",
            it.server,
            it.role,
            gib(memory),
            it.reason
        ));
        label = "";
    }
}

fn capacity(lines: &mut Vec<String>, summary: &PlanSummary, measure: &str) {
    lines.push(format!(
        "{:18}{:>10}{:>10}{:>12}",
        "", "before", "after", "desired"
    ));
    let (before, after, desired) = (summary.before, summary.after, summary.desired);
    let cores = |capacity: Capacity| capacity.cores.to_string();
    let memory = |capacity: Capacity| gib(capacity.memory);
    // Destroying a pool has no desired size. Otherwise a missing value means no minimum.
    let unset = if desired == Capacity::default() {
        "-"
    } else {
        "any"
    };
    let minimum =
        |part: Option<String>| part.map_or_else(|| unset.to_owned(), |it| format!("≥ {it}"));
    let (desired_cores, desired_memory) = desired.constraints();
    let difference = difference(after.cores.cast_signed() - desired.cores.cast_signed());
    lines.push(row(
        &format!("CPUs {measure}"),
        [
            cores(before),
            cores(after),
            minimum(desired_cores.map(|it| it.to_string())),
        ],
        &difference,
    ));
    let difference = memory_difference(after.memory, desired.memory);
    lines.push(row(
        &format!("GiB {measure}"),
        [
            memory(before),
            memory(after),
            minimum(desired_memory.map(gib)),
        ],
        &difference,
    ));
}

fn row(label: &str, [before, after, desired]: [String; 3], difference: &str) -> String {
    let difference = if desired.starts_with('≥') {
        difference
    } else {
        ""
    };
    format!("{label:18}{before:>10}{after:>10}{desired:>12}      {difference}")
        .trim_end()
        .to_owned()
}

fn difference(excess: i32) -> String {
    match excess {
        0 => "exact".to_owned(),
        1.. => format!("{excess} over"),
        _ => format!("{} short", -excess),
    }
}

fn memory_difference(after: Bytes, desired: Bytes) -> String {
    let excess = gib(Bytes(after.0.abs_diff(desired.0)));
    match after.cmp(&desired) {
        _ if excess == "0" => "exact".to_owned(),
        std::cmp::Ordering::Less => format!("{excess} short"),
        _ => format!("{excess} over"),
    }
}

fn quorum(summary: &PlanSummary) -> String {
    let quorum = summary.quorum;
    let ratio = |(healthy, total): (u8, u8)| format!("{healthy} of {total}");
    let line = format!(
        "{:18}{:>10}{:>10}",
        "ETCD QUORUM",
        ratio(quorum.before),
        ratio(quorum.after)
    );
    // There is no quorum to preserve while a pool is created or destroyed.
    if quorum.before.1 == 0 || quorum.after.1 == 0 {
        return line;
    }
    let needs = quorum.lowest.1 / 2 + 1;
    format!(
        "{line}{:18}lowest {}, quorum needs {needs}",
        "", quorum.lowest.0
    )
}
