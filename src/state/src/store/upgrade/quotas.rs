//! Gives each scope a quota of its own, for format 22. In format 21, a quota was part of its token.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use serde::Deserialize;
use serde_json::json;

use crate::store::{StoreError, snapshot::decode};

/// The fields of a token of format 21 that decide its quota.
#[derive(Deserialize)]
struct OldToken {
    pools: BTreeSet<String>,
    quota: BTreeMap<String, u64>,
    #[serde(default)]
    created: Timestamp,
}

/// Writes a record for each scope whose tokens have a quota. Of several, that of the newest token applies.
pub(super) fn record_for_scopes(records: &mut BTreeMap<String, String>) -> Result<(), StoreError> {
    let mut tokens = Vec::new();
    for (key, text) in records.iter() {
        if key.starts_with("token/") {
            tokens.push(decode::<OldToken>(key, text)?);
        }
    }
    tokens.retain(|token| token.quota.values().any(|limit| *limit > 0));
    tokens.sort_by_key(|token| token.created);

    for token in tokens {
        let patterns = Vec::from_iter(token.pools);
        let quota = json!({"scope": patterns, "limit": token.quota});
        records.insert(format!("quota/{}", patterns.join(",")), quota.to_string());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newest_quota_of_each_scope_is_recorded() {
        let token = |name: &str, pools: &[&str], cores: u32, year: u32| {
            let token = json!({
                "pools": pools,
                "quota": {"cores": cores, "memory": 0},
                "created": format!("{year}-01-01T00:00:00Z"),
            });
            (format!("token/{name}"), token.to_string())
        };
        let mut records = BTreeMap::from([
            token("a-newer", &["web", "db-*"], 32, 2026),
            token("b-older", &["db-*", "web"], 64, 2025),
            token("c-unlimited", &["db-*", "web"], 0, 2027),
            token("d-unlimited", &["lab"], 0, 2027),
        ]);

        record_for_scopes(&mut records).unwrap();

        records.retain(|key, _| key.starts_with("quota/"));
        let quota = json!({"scope": ["db-*", "web"], "limit": {"cores": 32, "memory": 0}});
        let expected = [("quota/db-*,web".to_owned(), quota.to_string())];
        assert_eq!(records, expected.into());
    }
}
