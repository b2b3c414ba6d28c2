//! Finds the pools and plans among the records, as JSON.
//!
//! A damaged record is skipped here, and reported after the migrations.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

type Records = BTreeMap<String, String>;

fn decoded<'a>(records: &'a Records, prefix: &'a str) -> impl Iterator<Item = (&'a String, Value)> {
    let matching = records
        .iter()
        .filter(move |(key, _)| key.starts_with(prefix));
    matching.filter_map(|(key, text)| Some((key, serde_json::from_str(text).ok()?)))
}

pub(super) fn pools(records: &Records) -> impl Iterator<Item = Value> {
    decoded(records, "pool/").map(|(_, pool)| pool)
}

/// Returns the plans of the open runs, and those that follow them.
pub(super) fn open_plans(records: &Records) -> Vec<Value> {
    let open: BTreeSet<_> = decoded(records, "server/")
        .filter_map(|(_, server)| Some(format!("run/{:08}", server["busy"].as_u64()?)))
        .collect();

    let mut plans = Vec::new();
    for (_, run) in decoded(records, "run/").filter(|(key, _)| open.contains(*key)) {
        let chain = std::iter::successors(run.get("plan"), |plan| plan.get("next"));
        plans.extend(chain.filter(|plan| plan.is_object()).cloned());
    }
    plans
}

/// Edits each pool, and its copy in each plan.
pub(super) fn edit_pools(records: &mut Records, edit: impl Fn(&mut Value)) {
    edit_records(records, "pool/", &edit);
    edit_plans(records, |plan| {
        if let Some(pool) = plan.get_mut("pool").filter(|pool| pool.is_object()) {
            edit(pool);
        }
    });
}

/// Edits the plan of each run, and those that follow it.
pub(super) fn edit_plans(records: &mut Records, edit: impl Fn(&mut Value)) {
    edit_records(records, "run/", |run| {
        let mut next = run.get_mut("plan");
        while let Some(plan) = next.filter(|plan| plan.is_object()) {
            edit(plan);
            next = plan.get_mut("next");
        }
    });
}

fn edit_records(records: &mut Records, prefix: &str, edit: impl Fn(&mut Value)) {
    for (key, text) in records {
        if key.starts_with(prefix)
            && let Ok(original @ Value::Object(_)) = serde_json::from_str(text)
        {
            let mut record = original.clone();
            edit(&mut record);
            if record != original {
                *text = record.to_string();
            }
        }
    }
}
