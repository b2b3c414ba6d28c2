//! Operator commands: validation, confirmation and the audit log.

use std::time::Duration;

use jiff::SignedDuration;
use pooldeck_model::{AutomationMode, PoolUpdate, Role, RunId};
use pooldeck_planner::{ops::Request, plan::Confirmation};
use pooldeck_sim::ApiFault;
use pooldeck_state::store::{
    audit::AuditEntry,
    command::{CommandKind, CommandResult},
    metadata::{AlertId, MetadataUpdate, Severity},
};
use pooldeck_status::FleetStatus;
use tokio::time::sleep;

use crate::{
    crash::remove_worker,
    support::site::{TestSite, create},
};

fn assert_rejected(answer: &CommandResult, reason: &str) {
    assert!(
        matches!(answer, CommandResult::Rejected(text) if text.to_string().contains(reason)),
        "{answer:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn unprotect_requires_typed_pool_name() {
    let site = TestSite::with_pools(&["web", "lab"], 0);
    let captain = site.captain();
    let protect = |pool: &str, on: bool, typed: Option<&str>| {
        site.submit(
            CommandKind::SetPool(Box::new(PoolUpdate::protect(pool.parse().unwrap(), on)))
                .typed(typed.map(str::to_owned)),
        )
    };
    let is_protected = || site.pool("web").unwrap().settings.protected;
    assert!(is_protected());
    assert_rejected(
        &protect("web", false, None).await,
        "typed confirmation required",
    );
    assert_rejected(
        &protect("web", false, Some("lab")).await,
        "typed confirmation required",
    );
    assert!(is_protected(), "a wrong name removed the protection");
    let done = protect("web", false, Some("web")).await;
    assert!(matches!(done, CommandResult::Done(_)), "{done:?}");
    assert!(!is_protected());
    assert!(matches!(
        protect("web", true, None).await,
        CommandResult::Done(_)
    ));
    assert!(is_protected());
    assert_rejected(&protect("nowhere", true, None).await, "not found");
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn alert_cannot_be_acknowledged_as_critical_in_advance() {
    let site = TestSite::small();
    site.captain();
    let update = MetadataUpdate::Acknowledge {
        alert: "web/quorum".parse().unwrap(),
        severity: Severity::Critical,
        until: site.sim.clock.now() + SignedDuration::from_hours(1),
        reason: "known".to_owned(),
    };

    let result = site.submit(CommandKind::UpdateMetadata(update)).await;
    assert_rejected(&result, "is not critical now");
}

#[tokio::test(start_paused = true)]
async fn acknowledgement_records_author_and_expires() {
    let site = TestSite::small();
    let captain = site.captain();
    let alert: AlertId = "web/pods-pending".parse().unwrap();
    let acknowledge = |minutes: i64, reason: &str| {
        site.submit(CommandKind::UpdateMetadata(MetadataUpdate::Acknowledge {
            alert: alert.clone(),
            severity: Severity::Warning,
            until: site.sim.clock.now() + SignedDuration::from_mins(minutes),
            reason: reason.to_owned(),
        }))
    };
    assert_rejected(&acknowledge(10, " ").await, "a reason is required");
    assert_rejected(&acknowledge(-1, "known").await, "in the past");
    assert_rejected(
        &acknowledge(100 * 24 * 60, "known").await,
        "more than 90 days",
    );
    let unacknowledge =
        || CommandKind::UpdateMetadata(MetadataUpdate::Unacknowledge(alert.clone()));
    assert_rejected(&site.submit(unacknowledge()).await, "is not acknowledged");
    assert!(matches!(
        acknowledge(10, "known").await,
        CommandResult::Done(_)
    ));
    let note = site.snapshot().acknowledged[&alert].note.clone();
    assert_eq!(
        (note.by.as_str(), note.reason.as_str()),
        ("ops1@jump1", "known")
    );
    assert!(matches!(
        site.submit(unacknowledge()).await,
        CommandResult::Done(_)
    ));
    assert!(site.snapshot().acknowledged.is_empty());
    assert!(matches!(
        acknowledge(10, "again").await,
        CommandResult::Done(_)
    ));
    let expiry = site.snapshot().acknowledged[&alert].note.until;
    site.wait_until("expired", |snapshot| {
        snapshot.acknowledged.is_empty().then_some(())
    })
    .await;
    assert!(expiry <= site.sim.clock.now(), "forgotten too early");
    captain.abort();
}

fn audit_log(site: &TestSite) -> Vec<String> {
    let mut snapshot = site.snapshot();
    // Commands are pruned after an hour; the audit log must not depend on them.
    snapshot.commands.clear();
    let world = FleetStatus::new(snapshot, site.sim.clock.now());
    let entries = world.timeline.iter().rev();
    entries
        .filter_map(|entry| Some(format!("{} {}", entry.by.as_ref()?, entry.description)))
        .collect()
}

#[tokio::test(start_paused = true)]
async fn audit_log_outlives_commands() {
    let site = TestSite::with_pools(&["web", "lab"], 3);
    let captain = site.captain();
    let member = site.pool("web").unwrap().members.into_keys().next();
    let member = member.unwrap();
    let until = site.sim.clock.now() + SignedDuration::from_hours(2);
    let reason = "fans".to_owned();
    let spare = site.wait_until("a spare one", |snapshot| {
        let world = FleetStatus::new(snapshot.clone(), site.sim.clock.now());
        world.spares().next().map(|row| row.name.clone())
    });
    let spare = spare.await;
    let pool = "lab".parse().unwrap();
    let commands = [
        CommandKind::SetPool(Box::new(PoolUpdate::protect(pool, true))),
        CommandKind::UpdateMetadata(MetadataUpdate::Maintain {
            server: spare.clone(),
            until,
            reason,
        }),
        CommandKind::Check(vec![spare.clone()]),
        CommandKind::UpdateMetadata(MetadataUpdate::EndMaintenance(spare.clone())),
        CommandKind::Forget(member.clone()),
        CommandKind::Pause(RunId(99)),
    ];
    for command in commands {
        site.submit(command).await;
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    let run = site.start(create("fast", 4, 4)).await;
    site.wait_for_outcome(run).await;
    let lines = audit_log(&site);
    let prefixes = [
        "ops1@jump1 done: set lab: no tag, protected".to_owned(),
        format!("ops1@jump1 done: put {spare} into maintenance until 5 Jan "),
        format!("ops1@jump1 done: end the maintenance of {spare}"),
        format!("ops1@jump1 rejected: forget the machine ID of {member} (`{member}` is in pool"),
        "ops1@jump1 rejected: pause run 99 (".to_owned(),
        "ops1@jump1 confirmed: ".to_owned(),
        "captain succeeded: ".to_owned(),
    ];
    assert_eq!(lines.len(), prefixes.len(), "{lines:#?}");
    for (line, prefix) in lines.iter().zip(&prefixes) {
        assert!(line.starts_with(prefix), "{prefix}: {line}");
    }
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn confirm_rejects_preview_that_went_stale_without_a_captain() {
    let site = TestSite::small();
    let captain = site.captain();
    sleep(Duration::from_secs(40)).await;
    let request = remove_worker(&site, "web");
    let plan = site.plan(&request).await.unwrap();
    captain.abort();
    let Request::Resize(params) = &request else {
        unreachable!()
    };
    let pool = site.pool("web").unwrap();
    let workers = pool.with_role(Role::Worker).map(|(name, _)| name);
    for other in workers.filter(|name| !params.remove.contains(*name)) {
        // SSH keeps working, so only the API server reveals the failure.
        site.sim
            .machine(other, |machine| machine.boot.kubelet = false);
    }
    site.idle_for(Duration::from_mins(2)).await;
    // Make the API server respond later than the probes.
    site.sim.set_api_fault("web", Some(ApiFault::Slow));
    let typed = match &plan.summary.confirm {
        Confirmation::Yes => None,
        Confirmation::TypeName { name, .. } => Some(name.clone()),
    };
    let next = site.captain();
    let plan = Box::new(plan);
    let answer = site.submit(CommandKind::Confirm(plan).typed(typed)).await;
    let CommandResult::Rejected(reason) = answer else {
        panic!("{answer:?}");
    };
    assert!(
        reason.message.contains("changed since the preview"),
        "{reason}"
    );
    next.abort();
}

#[tokio::test(start_paused = true)]
async fn cancel_needs_the_pool_name_once_a_node_has_joined() {
    let site = TestSite::new(18, 3).at_production_rates();
    site.captain();
    let request = crate::support::requests::resize("web", "+1");
    // Keep the run open after the join.
    for server in &site.plan(&request).await.unwrap().control_planes {
        site.sim
            .set_link_fault(server, Some(pooldeck_sim::LinkFault::Slow(3_000)));
    }
    let run = site.start(request).await;
    let has_joined = |it: &pooldeck_state::store::snapshot::Snapshot| {
        (!it.runs[&run].nodes_lost_on_rollback().is_empty()).then_some(())
    };
    site.wait_until("a node has joined", has_joined).await;
    assert_rejected(
        &site.submit(CommandKind::Cancel(run)).await,
        "typed confirmation required",
    );
    assert!(site.run(run).rollback.is_none());
    let typed = CommandKind::Cancel(run).typed(Some("web".to_owned()));
    assert_eq!(site.submit(typed).await, CommandResult::Run(run));
}

#[tokio::test(start_paused = true)]
async fn delayed_settings_command_keeps_a_later_change() {
    let site = TestSite::small();
    let (mut renewal, now) = (
        PoolUpdate::new("web".parse().unwrap()),
        site.sim.clock.now(),
    );
    let mut heal = renewal.clone();
    renewal.automation.renew_certs = Some(AutomationMode::Auto);
    heal.automation.auto_heal = Some(AutomationMode::Off);
    pooldeck_client::send(
        &*site.store,
        &"ops2".into(),
        CommandKind::SetPool(Box::new(heal)),
        now,
    )
    .unwrap();
    site.captain();
    site.submit(CommandKind::SetPool(Box::new(renewal))).await;
    let settings = site.pool("web").unwrap().settings.automation;
    assert_eq!(
        (settings.auto_heal, settings.renew_certs),
        (AutomationMode::Off, AutomationMode::Auto)
    );
}

#[tokio::test(start_paused = true)]
async fn scoped_token_does_not_see_the_destination_of_a_move() {
    use pooldeck_state::store::{Store, record::key, replica::Entry};
    let site = TestSite::with_pools(&["web", "lab"], 0);
    site.captain();
    let (from, to) = (site.pool("web").unwrap(), site.pool("lab").unwrap());
    let server = from.with_role(Role::Worker).next().unwrap().0.clone();
    let request = pooldeck_planner::ops::Move::one(server, from.name, to.name.clone());
    let key = key::run(site.start(request.into()).await);
    let stored = site.store.get(&key).unwrap().unwrap();
    let entry = Entry {
        key,
        revision: Some(stored.revision),
        value: stored.value.into(),
    };
    let token = serde_json::from_value(serde_json::json!({
        "name": "web", "role": "operator", "pools": ["web"], "quota": {"cores": 0, "memory": 0},
        "expires": "2100-01-01T00:00:00Z", "sha256": "",
    }));
    let (token, snapshot) = (token.unwrap(), site.snapshot());
    let visible = pooldeck_commands::Visibility::new(&token, &snapshot)
        .redact(&entry)
        .unwrap();
    let secret = to.pod_cidr.to_string();
    assert!(entry.value.contains(&secret) && !visible.unwrap().value.contains(&secret));
}

#[tokio::test(start_paused = true)]
async fn forget_of_a_member_is_rejected_with_remedies() {
    let site = TestSite::new(18, 3);
    let _captain = site.captain();
    let member = site.workers("web").remove(0);
    let CommandResult::Rejected(error) = site.submit(CommandKind::Forget(member)).await else {
        panic!("the command was accepted");
    };
    assert_eq!(error.hint.unwrap().remedies().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn pause_after_server_is_audited_under_the_pool_of_its_run() {
    let site = TestSite::new(18, 3);
    let _captain = site.captain();
    let run = site.start(create("fast", 4, 4)).await;
    let entry = AuditEntry::new(&"ops1".into(), site.sim.clock.now(), String::new(), None)
        .about_command(&CommandKind::PauseAfterServer(run), &site.snapshot());
    assert_eq!(entry.pool, Some("fast".parse().unwrap()));
}

#[tokio::test(start_paused = true)]
async fn every_selector_accepts_the_short_key_for_a_zone() {
    let site = TestSite::small();
    let mut server = site.fleet.inventory.values().next().unwrap().clone();
    server.zone = Some("r1".to_owned());

    for (text, expected) in [("zone=r1", true), ("zone!=r1", false)] {
        let selector: pooldeck_model::pool::labels::LabelSelector = text.parse().unwrap();
        assert_eq!(selector.matches(&server, None), expected, "{text}");
    }
}
