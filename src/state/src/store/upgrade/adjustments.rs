//! Merges a pool's `resized_by_schedule` and `automatic_size` into the `adjustment` of format 24.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::pool_records::{edit_plans, edit_pools};

pub(super) fn merge(records: &mut BTreeMap<String, String>) {
    // A plan did not record whether its pool was resized by a schedule before, so it takes its own
    // pool's flag. A needless one is cleared when the run ends.
    edit_plans(records, |plan| {
        let is_scheduled = plan["pool"]["resized_by_schedule"] == true;
        if let Some(Value::Object(policy)) = plan.get_mut("policy") {
            let automatic = policy.remove("automatic_size_before").unwrap_or_default();
            let desired = policy.get("desired_before").unwrap_or(&Value::Null);
            if let Some(before) = adjustment(is_scheduled, &automatic, desired) {
                policy.insert("adjustment_before".to_owned(), before);
            }
        }
    });

    edit_pools(records, |pool| {
        let Value::Object(fields) = pool else { return };
        let is_scheduled = fields.remove("resized_by_schedule") == Some(true.into());
        let automatic = fields.remove("automatic_size").unwrap_or_default();
        if let Some(merged) = adjustment(is_scheduled, &automatic, &pool["desired"]) {
            pool["adjustment"] = merged;
        }
    });
}

fn adjustment(is_scheduled: bool, automatic: &Value, desired: &Value) -> Option<Value> {
    let autoscaled = &automatic["autoscaled"];
    let (kind, sizes) = if is_scheduled {
        (
            "scheduled",
            vec![&automatic["before_schedule"], autoscaled, desired],
        )
    } else {
        ("autoscaled", vec![autoscaled])
    };

    let base = sizes.into_iter().find(|size| size.is_object())?;
    let added = automatic["added_by_schedule"].as_array().cloned();
    Some(json!({"kind": kind, "base": base, "added_by_schedule": added.unwrap_or_default()}))
}
