//! Fuzzes the probe output parser.

use pooldeck_external::ssh::probe::{ProbeError, parse};
use pooldeck_model::{Facts, Usage, host::preflight};

use super::{now, text};

/// 256 values of 512 four-byte characters, doubled for JSON escaping.
const MAX_FACT_BYTES: usize = 256 * 512 * 4 * 2;

/// Checks that the result is bounded, has no control characters and ignores text outside the
/// markers.
pub fn probe(data: &[u8]) {
    let text = text(data);
    let parsed = parse(&text, now());
    let framed = format!("pooldeck-probe-1\n{text}\npooldeck-probe-end\n");
    let (facts, usage) = parse(&framed, now()).expect("both markers are present");
    assert_sane(&facts, usage);
    assert_eq!(
        parse(&format!("login\n{framed}bye\n"), now()),
        Ok((facts, usage))
    );
    match parsed {
        Ok((facts, usage)) => assert_sane(&facts, usage),
        Err(ProbeError::NoOutput | ProbeError::Truncated | ProbeError::TooLarge) => (),
    }
}

fn assert_sane(facts: &Facts, usage: Usage) {
    assert!(facts.clock_ahead.is_finite() && usage.load.is_finite() && 0.0 <= usage.load);
    for list in [
        &facts.addresses,
        &facts.routes,
        &facts.listeners,
        &facts.kubernetes,
        &facts.marks,
    ] {
        assert!(list.len() <= 256);
    }
    let printed = serde_json::to_string(facts).expect("serialize facts");
    assert!(printed.len() <= MAX_FACT_BYTES * 8);
    assert!(
        !printed.contains("\\u00") && !printed.contains("\\u001b"),
        "{printed}"
    );
    let reparsed: Facts = serde_json::from_str(&printed).expect("deserialize facts");
    // Floats may lose their last digit in a JSON round trip.
    let clock_ahead = facts.clock_ahead;
    assert_eq!(
        Facts {
            clock_ahead,
            ..reparsed
        },
        *facts
    );
    drop(preflight::check_facts(facts));
}
