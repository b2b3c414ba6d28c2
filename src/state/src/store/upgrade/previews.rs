//! Removes the cautions about other pools' leftover data from the stored plans of format 21.
//!
//! They name volume claims that a scoped token must not be able to read.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::store::snapshot::decode;

/// Only its wording identifies that caution in format 21.
const LEFTOVER_CAUTION: &str = " still has data of ";

pub(super) fn remove_leftover_cautions(records: &mut BTreeMap<String, String>) {
    for (key, text) in records {
        if !key.starts_with("run/") || !text.contains(LEFTOVER_CAUTION) {
            continue;
        }
        // A damaged run is reported after the migrations, and only if it is open.
        let Ok(mut run) = decode::<Value>(key, text) else {
            continue;
        };

        let mut next = run.get_mut("plan");
        while let Some(plan) = next {
            if let Some(Value::Array(cautions)) = plan.pointer_mut("/summary/cautions") {
                cautions.retain(|caution| !caution.to_string().contains(LEFTOVER_CAUTION));
            }
            next = plan.get_mut("next");
        }
        *text = run.to_string();
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_leftovers_are_removed_from_each_plan_of_a_chain() {
        let run = |cautions: &[&str]| {
            let summary = json!({"cautions": cautions});
            let run = json!({"plan": {"summary": summary, "next": {"summary": summary}}});
            BTreeMap::from([("run/00000001".to_owned(), run.to_string())])
        };
        let leftover = "s02 still has data of pool web, which batch can read: db/orders";
        let mut records = run(&[leftover, "s02 is slow"]);

        remove_leftover_cautions(&mut records);

        assert_eq!(records, run(&["s02 is slow"]));
    }
}
