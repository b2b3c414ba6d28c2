//! Fuzzes the claim file parser.

use pooldeck_model::{Claim, FleetId};

use super::text;

/// Checks that a parsed claim round-trips through the format that `claim.sh` writes.
pub fn claims(data: &[u8]) {
    let text = text(data);
    let claim = Claim::parse(text.lines());
    let mut lines = vec![
        format!("fleet={}", claim.fleet),
        format!("epoch={}", claim.epoch),
        format!("store={}", claim.store),
        format!("holder={}", claim.holder),
        format!("pool={}", claim.pool),
        format!("role={}", claim.role),
        format!("run={}", claim.run),
        format!("server={}", claim.server),
        format!("at={}", claim.at),
    ];
    lines.extend(
        claim
            .extra
            .iter()
            .map(|(key, value)| format!("{key}={value}")),
    );
    let reparsed = Claim::parse(lines.iter().map(String::as_str));
    assert_eq!(reparsed, claim);
    assert!(claim.belongs_to(&FleetId(claim.fleet.clone())));
    assert!(claim.describe().starts_with("claimed by fleet "));
}
