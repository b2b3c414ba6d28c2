//! Operator commands: validation, confirmation and the audit log.

use jiff::SignedDuration;
use pooldeck::store::{
    note::{ProblemId, MetadataUpdate, Severity},
    record::{CommandResult, CommandKind},
};

use crate::site::TestSite;

fn assert_rejected(answer: &CommandResult, reason: &str) {
    assert!(
        matches!(answer, CommandResult::Rejected(text) if text.contains(reason)),
        "{answer:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn unprotect_requires_typed_pool_name() {
    let site = TestSite::new(18, 3);
    let captain = site.captain();
    let protect = |pool: &str, on: bool, typed: Option<&str>| {
        site.submit(CommandKind::Protect {
            pool: pool.parse().unwrap(),
            on,
            typed: typed.map(str::to_owned),
        })
    };
    let is_protected = || site.pool("web").unwrap().protected;
    assert!(is_protected());
    assert_rejected(&protect("web", false, None).await, "has to be typed");
    assert_rejected(&protect("web", false, Some("lab")).await, "has to be typed");
    assert!(is_protected(), "a wrong name removed the protection");
    let done = protect("web", false, Some("web")).await;
    assert!(matches!(done, CommandResult::Done(_)), "{done:?}");
    assert!(!is_protected());
    assert!(matches!(protect("web", true, None).await, CommandResult::Done(_)));
    assert!(is_protected());
    assert_rejected(&protect("nowhere", true, None).await, "there is no pool");
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn acknowledgement_records_author_and_expires() {
    let site = TestSite::new(18, 3);
    let captain = site.captain();
    let problem: ProblemId = "web/pods-wait".parse().unwrap();
    let acknowledge = |minutes: i64, reason: &str| {
        site.submit(CommandKind::UpdateMetadata(MetadataUpdate::Acknowledge {
            problem: problem.clone(),
            severity: Severity::Warning,
            until: site.rack.clock.now() + SignedDuration::from_mins(minutes),
            reason: reason.to_owned(),
        }))
    };
    assert_rejected(&acknowledge(10, " ").await, "a reason is missing");
    assert_rejected(&acknowledge(-1, "known").await, "has gone");
    assert_rejected(&acknowledge(100 * 24 * 60, "known").await, "too far");
    let unacknowledge = || CommandKind::UpdateMetadata(MetadataUpdate::Unacknowledge(problem.clone()));
    assert_rejected(&site.submit(unacknowledge()).await, "is not acknowledged");
    assert!(matches!(acknowledge(10, "known").await, CommandResult::Done(_)));
    let note = site.snapshot().acknowledged[&problem].note.clone();
    assert_eq!(
        (note.by.as_str(), note.reason.as_str()),
        ("ops1@jump1", "known")
    );
    assert!(matches!(site.submit(unacknowledge()).await, CommandResult::Done(_)));
    assert!(site.snapshot().acknowledged.is_empty());
    assert!(matches!(acknowledge(10, "again").await, CommandResult::Done(_)));
    let expiry = site.snapshot().acknowledged[&problem].note.until;
    site.wait_until("expired", |snapshot| {
        snapshot.acknowledged.is_empty().then_some(())
    })
    .await;
    assert!(expiry <= site.rack.clock.now(), "forgotten too early");
    captain.abort();
}
