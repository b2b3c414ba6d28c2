//! Makes the loans of earlier formats permanent. Format 24 has none.
//!
//! Up to format 20, a loan changed the desired sizes of both pools, as a move does. In formats 21 to 23,
//! it left them alone.

use std::collections::BTreeMap;

use pooldeck_model::{Bytes, Capacity, shell};
use serde_json::Value;

use super::pool_records::{edit_plans, edit_pools, open_plans, pools};

/// A worker that is on loan, or on its way to the borrower.
struct Loan {
    lender: String,
    borrower: String,
    /// With installed memory.
    capacity: Capacity,
}

/// Tells the operator of each loan that the migrations make permanent.
pub(super) fn describe(records: &BTreeMap<String, String>) -> Vec<String> {
    let describe = |(server, loan): (String, Loan)| {
        format!(
            "loans have been removed, so {server} stays in {}; to return it, run {}",
            loan.borrower,
            shell!("pooldeck server move {} --to {}", server, loan.lender)
        )
    };
    outstanding(records).into_iter().map(describe).collect()
}

/// Moves the size of each borrowed worker from the lender's sizes to the borrower's.
pub(super) fn move_sizes(records: &mut BTreeMap<String, String>) {
    let loans = outstanding(records);
    let correct = |name: &Value, size: Option<&mut Value>| {
        let Some(size) = size.filter(|size| size.is_object()) else {
            return;
        };
        for loan in loans.values() {
            if *name == loan.borrower {
                change(size, loan.capacity, u64::saturating_add);
            } else if *name == loan.lender {
                change(size, loan.capacity, u64::saturating_sub);
            }
        }
    };

    edit_pools(records, |pool| {
        let name = pool["name"].clone();
        for path in [
            "/desired",
            "/automatic_size/autoscaled",
            "/automatic_size/before_schedule",
        ] {
            correct(&name, pool.pointer_mut(path));
        }
    });
    edit_plans(records, |plan| {
        let name = plan["pool"]["name"].clone();
        correct(&name, plan.pointer_mut("/policy/desired_before"));
    });
}

/// Removes the loans from the pools, and the steps' changes that would record one.
pub(super) fn forget(records: &mut BTreeMap<String, String>) {
    edit_pools(records, |pool| {
        if let Some(fields) = pool.as_object_mut() {
            fields.remove("loans");
        }
    });
    edit_plans(records, |plan| {
        let steps = plan.get_mut("steps").and_then(Value::as_array_mut);
        for step in steps.into_iter().flatten() {
            if let Some(Value::Array(changes)) = step.pointer_mut("/policy/on_success") {
                changes.retain(|change| change.get("set-loan").is_none());
            }
        }
    });
}

/// Returns the loans by server, without those whose worker is already returning.
fn outstanding(records: &BTreeMap<String, String>) -> BTreeMap<String, Loan> {
    let mut loans = BTreeMap::new();
    let mut add = |pool: &Value, server: &str, loan: &Value| {
        let capacity = &pool["members"][server]["capacity"];
        if let Some(lender) = loan["lender"].as_str()
            && let Some(borrower) = pool["name"].as_str()
        {
            let number = |resource| capacity[resource].as_u64().unwrap_or(0);
            let count = |resource| u32::try_from(number(resource)).unwrap_or(0);
            let usable = Capacity::new(count("cores"), Bytes(number("memory")));
            let loan = Loan {
                lender: lender.to_owned(),
                borrower: borrower.to_owned(),
                capacity: usable.with_gpus(count("gpus")).installed(),
            };
            loans.insert(server.to_owned(), loan);
        }
    };

    let pending = open_plans(records);
    let is_leaving = |server: &str| {
        let mut leaving = pending
            .iter()
            .flat_map(|plan| items(&plan["policy"]["leaving"]));
        leaving.any(|listed| listed == server)
    };
    for pool in pools(records) {
        for (server, loan) in pool["loans"].as_object().into_iter().flatten() {
            if !is_leaving(server) {
                add(&pool, server, loan);
            }
        }
    }

    // A worker that is being lent gets its loan when it has joined.
    for plan in &pending {
        for change in items(&plan["steps"]).flat_map(|step| items(&step["policy"]["on_success"])) {
            let arguments = &change["set-loan"];
            add(
                &plan["pool"],
                arguments[0].as_str().unwrap_or_default(),
                &arguments[1],
            );
        }
    }
    loans
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Applies `operation` to the GPUs of `size`, and to the other resources that it names.
fn change(size: &mut Value, amount: Capacity, operation: fn(u64, u64) -> u64) {
    for (resource, amount) in [("cores", amount.cores.into()), ("memory", amount.memory.0)] {
        if let Some(named @ 1..) = size[resource].as_u64() {
            // A lender keeps a worker, so a size that the loan would use up stays as it is.
            let changed = operation(named, amount);
            size[resource] = if changed > 0 { changed } else { named }.into();
        }
    }
    size["gpus"] = operation(size["gpus"].as_u64().unwrap_or(0), amount.gpus.into()).into();
}
