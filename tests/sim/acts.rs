
use std::time::Duration;

use jiff::SignedDuration;
use pooldeck::{
    deck::FleetStatus,
    fleet::RunId,
    store::{note::MetadataUpdate, record::CommandKind},
};

use crate::site::{TestSite, create};

fn audit_log(site: &TestSite) -> Vec<String> {
    let mut snapshot = site.snapshot();
    // Commands are pruned after an hour; the audit log must not depend on them.
    snapshot.commands.clear();
    let world = FleetStatus::new(snapshot, site.rack.clock.now());
    let entries = world.history.iter().rev();
    entries.map(|entry| format!("{} {}", entry.by, entry.description)).collect()
}

#[tokio::test(start_paused = true)]
async fn audit_log_outlives_commands() {
    let site = TestSite::new(18, 3);
    let captain = site.captain();
    let member = site.pool("web").unwrap().members.into_keys().next();
    let member = member.unwrap();
    let until = site.rack.clock.now() + SignedDuration::from_hours(2);
    let reason = "fans".to_owned();
    let spare = site.wait_until("a spare one", |snapshot| {
        let world = FleetStatus::new(snapshot.clone(), site.rack.clock.now());
        world.spares().next().map(|row| row.name.clone())
    });
    let spare = spare.await;
    let pool = "lab".parse().unwrap();
    let (on, typed) = (true, None);
    let commands = [
        CommandKind::Protect { pool, on, typed },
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
        "ops1@jump1 done: protect lab".to_owned(),
        format!("ops1@jump1 done: put {spare} into maintenance until 5 Jan "),
        format!("ops1@jump1 done: end the maintenance of {spare}"),
        format!("ops1@jump1 refused: forget the machine behind {member} (`{member}` is in pool"),
        "ops1@jump1 refused: pause run 99 (".to_owned(),
        "ops1@jump1 confirmed: ".to_owned(),
        "captain succeeded: ".to_owned(),
    ];
    assert_eq!(lines.len(), prefixes.len(), "{lines:#?}");
    for (line, prefix) in lines.iter().zip(&prefixes) {
        assert!(line.starts_with(prefix), "{prefix}: {line}");
    }
    captain.abort();
}
