//! Pool capacity before and after a plan.

use ratatui::text::{Line, Span};

use super::Appearance;
use crate::{
    model::Capacity,
    plan::{Plan, PlanSummary, Quorum},
    status::format,
};

/// Compares capacity, pod requests and failover headroom before and after the plan.
pub fn rows(plan: &Plan, look: Appearance) -> Vec<Line<'static>> {
    let effects = &plan.summary;
    let mut rows = capacity(effects, plan.request.capacity_label(), look);
    let pods = &effects.pods;
    for (label, cells) in [
        ("REQUESTED", pods.requested()),
        ("LOSS OF LARGEST", pods.failover_headroom()),
    ] {
        rows.extend(cells.map(|[before, after, note]| {
            Line::from(vec![
                Span::styled(format!("{label:<16}"), look.dim()),
                Span::raw(format!("{before:>10}")),
                Span::styled(format!("{after:>10}"), look.bold()),
                Span::styled(format!("{:10}   {note}", ""), look.dim()),
            ])
        }));
    }
    rows
}

fn capacity(effects: &PlanSummary, of: &str, look: Appearance) -> Vec<Line<'static>> {
    let PlanSummary {
        before,
        after,
        desired: asked,
        ..
    } = effects;
    if before == after {
        return Vec::new();
    }
    // Destroying a pool has no desired size. Otherwise zero means unconstrained.
    let open = if *asked == Capacity::default() {
        "-"
    } else {
        "any"
    };
    let line = |label: &str, before: u64, after: u64, asked: u64, unit: u64| {
        let gap = match after.cmp(&asked) {
            _ if asked == 0 => String::new(),
            std::cmp::Ordering::Greater => format!("{} over", format::amount(after - asked, unit)),
            std::cmp::Ordering::Less => format!("{} short", format::amount(asked - after, unit)),
            std::cmp::Ordering::Equal => "as desired".to_owned(),
        };
        let amount = |value| format::amount(value, unit);
        Line::from(vec![
            Span::styled(format!("{label:<16}"), look.dim()),
            Span::raw(format!("{:>10}", amount(before))),
            Span::styled(format!("{:>10}", amount(after)), look.bold()),
            Span::raw(format!(
                "{:>10}",
                if asked == 0 {
                    open.to_owned()
                } else {
                    amount(asked)
                }
            )),
            Span::styled(format!("   {gap}"), look.dim()),
        ])
    };
    vec![
        Line::styled(
            format!("{:16}{:>10}{:>10}{:>10}", "", "before", "after", "desired"),
            look.dim(),
        ),
        line(
            &format!("CPUs {of}"),
            before.cores.into(),
            after.cores.into(),
            asked.cores.into(),
            1,
        ),
        line(
            &format!("GiB {of}"),
            before.memory.0,
            after.memory.0,
            asked.memory.0,
            1 << 30,
        ),
    ]
}

/// Describes control-plane availability during the change.
pub fn quorum(quorum: Quorum) -> Option<String> {
    let Quorum {
        before,
        lowest,
        after,
    } = quorum;
    if before == after && lowest == after {
        return (after.1 > 0)
            .then(|| format!("{} of {} control planes throughout", after.0, after.1));
    }
    match (before.1, after.1) {
        (0, 1) => return Some("1 control plane: no redundancy".to_owned()),
        (0, n) => return Some(format!("{n} control planes: {} may fail", (n - 1) / 2)),
        (_, 0) => return None,
        _ => (),
    }
    Some(format!(
        "{} of {} now, {} of {} at the lowest, {} of {} after",
        before.0, before.1, lowest.0, lowest.1, after.0, after.1
    ))
}
