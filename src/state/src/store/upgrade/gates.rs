//! Keeps the runs of format 21 on the `ConfigMap` that their gates have been using.
//!
//! From format 22, each run has its own. An open run would otherwise lose its record of the available
//! pods, and its next gate would open at once.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::store::snapshot::decode;

const STEPS_WITH_STATE: [&str; 3] = ["gate", "verify-workloads", "uncordon-pool"];

pub(super) fn keep_shared_state(records: &mut BTreeMap<String, String>) {
    for (key, text) in records {
        if !key.starts_with("run/") || key.contains("/event/") {
            continue;
        }
        // A damaged run is reported after the migrations, and only if it is open.
        let Ok(mut run) = decode::<Value>(key, text) else {
            continue;
        };
        let Some(Value::Array(steps)) = run.pointer_mut("/plan/steps") else {
            continue;
        };

        for step in steps {
            let has_state = STEPS_WITH_STATE.iter().any(|name| step["action"] == *name);
            if has_state && step["env"]["POOLDECK_GATE_STATE"].is_null() {
                step["env"]["POOLDECK_GATE_STATE"] = "pooldeck-gate".into();
            }
        }
        *text = run.to_string();
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn gates_keep_the_config_map_that_they_used() {
        let run = |steps: Value| {
            let run = json!({"plan": {"steps": steps}});
            BTreeMap::from([("run/00000001".to_owned(), run.to_string())])
        };
        let state = |name: &str| json!({"POOLDECK_GATE_STATE": name});
        let mut records = run(json!([
            {"action": "gate"},
            {"action": "drain"},
            {"action": "verify-workloads", "env": state("pooldeck-gate-1")},
        ]));

        keep_shared_state(&mut records);

        let expected = run(json!([
            {"action": "gate", "env": state("pooldeck-gate")},
            {"action": "drain"},
            {"action": "verify-workloads", "env": state("pooldeck-gate-1")},
        ]));
        assert_eq!(records, expected);
    }
}
