
use serde_json::{Value, json};

use super::super::{
    CliResult, CliExit, CliContext, open,
    table::{Align, table},
    words::{age, or_empty},
};
use crate::deck::world::HistoryEntry;

pub fn history(ctx: &mut CliContext<'_>) -> CliResult {
    let opened = open::store(ctx)?;
    let status = open::read(ctx, &opened)?;
    if ctx.json() {
        let acts: Vec<Value> = status.history.iter().map(history_document).collect();
        ctx.print_json(&json!({ "history": acts }))?;
        return Ok(CliExit::Success);
    }
    let now = ctx.now();
    let row = |act: &HistoryEntry| {
        [
            age(act.at, now),
            or_empty(act.key.run()),
            or_empty(act.plan.clone()),
            act.by.clone(),
            act.description.clone(),
        ]
    };
    let heading = [
        ("AGE", Align::Right),
        ("RUN", Align::Right),
        ("PLAN", Align::Left),
        ("WHO", Align::Left),
        ("WHAT", Align::Left),
    ];
    let rows: Vec<[String; 5]> = status.history.iter().map(row).collect();
    ctx.print_all(table(heading, &rows))
}

fn history_document(act: &HistoryEntry) -> Value {
    json!({
        "at": act.at,
        "by": act.by,
        "run": act.key.run(),
        "plan": act.plan,
        "what": act.description,
    })
}
