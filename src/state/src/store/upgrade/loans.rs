//! Migrates to format 21, in which a loan leaves the desired sizes of both pools alone.
//!
//! In format 20, each of the runs of a move wrote its pool's desired size when it started. This takes
//! those writes back, in the pools and in the plans of the open runs.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::store::{StoreError, snapshot::decode};

const RESOURCES: [&str; 3] = ["cores", "memory", "gpus"];

/// An amount of each of [`RESOURCES`], or a change of it.
type Size = [i64; 3];

/// The lender and the size of each worker that is on loan, or on its way into or out of one.
type Loans = BTreeMap<String, (String, Size)>;

pub(super) fn restore_desired_sizes(
    records: &mut BTreeMap<String, String>,
) -> Result<(), StoreError> {
    let mut pools = BTreeMap::new();
    let mut runs = BTreeMap::new();
    let mut open = BTreeSet::new();
    for (key, record) in records.iter() {
        if key.starts_with("pool/") {
            pools.insert(key.clone(), decode::<Value>(key, record)?);
        } else if key.starts_with("server/") {
            let busy = decode::<Value>(key, record)?["busy"].as_u64();
            open.extend(busy.map(|id| format!("run/{id:08}")));
        } else if key.starts_with("run/")
            // A damaged run is reported after the migrations, and only if it is open.
            && let Ok(run) = decode::<Value>(key, record)
        {
            runs.insert(key.clone(), run);
        }
    }

    let (mut open_runs, finished): (BTreeMap<_, _>, BTreeMap<_, _>) =
        runs.into_iter().partition(|(key, _)| open.contains(key));
    let pending: Vec<_> = open_runs.values().flat_map(plans).collect();
    let finished: Vec<_> = finished.values().collect();

    let loans = find_loans(&pools, &pending, &finished);
    if loans.is_empty() {
        return Ok(());
    }
    let corrections: BTreeMap<_, _> = pools
        .values()
        .map(|pool| {
            (
                text(&pool["name"]).to_owned(),
                correction(pool, &loans, &pending, &finished),
            )
        })
        .collect();

    for pool in pools.values_mut() {
        if let Some(plan) = pending_move(pool, &loans, &pending) {
            pool["desired"] = plan["policy"]["desired_before"].clone();
        }
        let correction = corrections[text(&pool["name"])];
        correct(pool.get_mut("desired"), correction);
    }
    for run in open_runs.values_mut() {
        let mut next = run.get_mut("plan");
        while let Some(plan) = next {
            if let Some(correction) = corrections.get(text(&plan["pool"]["name"])) {
                if moves_loan(plan, &loans) {
                    plan["pool"]["desired"] = plan["policy"]["desired_before"].clone();
                }
                correct(plan.pointer_mut("/pool/desired"), *correction);
                correct(plan.pointer_mut("/policy/desired_before"), *correction);
            }
            next = plan.get_mut("next");
        }
    }

    for (key, record) in pools.into_iter().chain(open_runs) {
        records.insert(key, record.to_string());
    }
    Ok(())
}

/// Finds the loans in the pools' records, and those of the workers that are between two pools.
fn find_loans(pools: &BTreeMap<String, Value>, pending: &[&Value], finished: &[&Value]) -> Loans {
    let mut loans = Loans::new();
    let mut add = |pool: &Value, server: &str, loan: &Value| {
        if let Some(lender) = loan["lender"].as_str() {
            let capacity = size(&pool["members"][server]["capacity"]);
            loans.insert(server.to_owned(), (lender.to_owned(), capacity));
        }
    };

    for pool in pools.values() {
        for (server, loan) in pool["loans"].as_object().into_iter().flatten() {
            add(pool, server, loan);
        }
    }

    // A worker that is being lent gets its loan when it has joined.
    for plan in pending {
        for change in items(&plan["steps"]).flat_map(|step| items(&step["policy"]["on_success"])) {
            let arguments = &change["set-loan"];
            add(&plan["pool"], text(&arguments[0]), &arguments[1]);
        }
    }

    // A worker that is returning has lost its loan in an earlier run of the same move.
    let continued = finished
        .iter()
        .filter(|run| plans(run).any(|plan| pending.iter().any(|open| open["id"] == plan["id"])));
    for plan in continued
        .map(|run| &run["plan"])
        .chain(pending.iter().copied())
    {
        for server in items(&plan["policy"]["leaving"]).map(text) {
            add(&plan["pool"], server, &plan["pool"]["loans"][server]);
        }
    }
    loans
}

/// Returns what to add to the pool's desired size to undo the finished runs of `loans`.
fn correction(pool: &Value, loans: &Loans, pending: &[&Value], finished: &[&Value]) -> Size {
    let pending = pending_move(pool, loans, pending);
    let was_member = |server: &str| match pending {
        Some(plan) => {
            plan["pool"]["members"][server].is_object() && !lists(plan, "joining", server)
        }
        None => pool["members"][server].is_object(),
    };

    let mut total = Size::default();
    let mut unrestored = BTreeMap::new();
    for (server, (lender, capacity)) in loans {
        let is_lender = pool["name"] == *lender;
        if !is_lender && was_member(server) {
            total = combine(total, *capacity, i64::saturating_sub);
        }
        if !is_lender || was_member(server) {
            continue;
        }

        // Lending subtracted less than the worker's size if the pool had a surplus, as during a
        // schedule. The run says how much, unless it has been pruned.
        let removal = finished
            .iter()
            .map(|run| &run["plan"])
            .rfind(|plan| plan["pool"]["name"] == *lender && lists(plan, "leaving", server));
        let mut restored = *capacity;
        if let Some(plan) = removal {
            let left = unrestored.entry(text(&plan["id"])).or_insert_with(|| {
                let before = size(&plan["policy"]["desired_before"]);
                combine(before, size(&plan["pool"]["desired"]), i64::saturating_sub)
            });
            restored = combine(restored, *left, i64::min);
            *left = combine(*left, restored, i64::saturating_sub);
        } else {
            // An unconstrained resource stays so.
            let is_constrained = size(&pool["desired"]).map(i64::signum);
            restored = combine(restored, is_constrained, i64::saturating_mul);
        }
        total = combine(total, restored, i64::saturating_add);
    }
    total
}

/// Returns the unfinished plan that moves a worker of `loans` into or out of `pool`.
fn pending_move<'a>(pool: &Value, loans: &Loans, pending: &[&'a Value]) -> Option<&'a Value> {
    pending
        .iter()
        .copied()
        .find(|plan| plan["pool"]["name"] == pool["name"] && moves_loan(plan, loans))
}

fn moves_loan(plan: &Value, loans: &Loans) -> bool {
    loans
        .keys()
        .any(|server| lists(plan, "joining", server) || lists(plan, "leaving", server))
}

/// Returns whether `server` is in the list `field` of the plan's policy.
fn lists(plan: &Value, field: &str, server: &str) -> bool {
    items(&plan["policy"][field]).any(|listed| listed == server)
}

/// Returns the plan of a run, and those that follow it.
fn plans(run: &Value) -> impl Iterator<Item = &Value> {
    std::iter::successors(run.get("plan"), |plan| plan.get("next")).filter(|plan| plan.is_object())
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn size(capacity: &Value) -> Size {
    RESOURCES.map(|resource| capacity[resource].as_i64().unwrap_or(0))
}

fn combine(first: Size, second: Size, operation: fn(i64, i64) -> i64) -> Size {
    std::array::from_fn(|index| operation(first[index], second[index]))
}

fn correct(desired: Option<&mut Value>, correction: Size) {
    if let Some(desired) = desired {
        let amounts = combine(size(desired), correction, i64::saturating_add);
        *desired = RESOURCES
            .into_iter()
            .zip(amounts.map(|amount| amount.max(0)))
            .collect();
    }
}
