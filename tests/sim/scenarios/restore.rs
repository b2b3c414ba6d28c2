//! Restoring a pool from a backup.

use std::{fs, sync::atomic::Ordering, time::Duration};

use pooldeck_captain::ExitReason;
use pooldeck_model::{
    AutomationMode, BackupLocation, Bytes, ConnectErrorKind, Role, RunId, ScriptVerb, ServerName,
    host::power::{Fencing, PowerAction, fencing},
};
use pooldeck_planner::{
    ops::{Backup, Request, Restore, SetScheduling},
    plan::{Action, Confirmation},
};
use pooldeck_sim::ScriptFault;
use pooldeck_state::{
    run::{AnswerRequest, Outcome, Reply, StepState},
    store::{
        StoreError,
        command::{CommandKind, CommandResult},
    },
};
use pooldeck_status::{FleetStatus, power::PowerPreview};
use tokio::task::JoinHandle;

use super::{recovery::recover_store, shutdown::switch_fleet};
use crate::{
    crash::{
        remove_worker,
        scenario::{build_site, start_with_retry},
    },
    support::{
        backups::{BackupDir, POOL},
        control_planes::{VIP, create_with},
        site::{TestSite, create, destroy, resize, step_state},
    },
};

/// A pool that has been backed up with the workload `shop/old`, and has since gained `shop/new`.
struct Fixture {
    site: TestSite,
    dir: BackupDir,
    captain: JoinHandle<Result<ExitReason, StoreError>>,
    old: Vec<ServerName>,
}

impl Fixture {
    async fn new(control_planes: u8, spares: usize) -> Self {
        let site =
            build_site(21, usize::from(control_planes) + spares, 3, false).at_default_rates();
        let (captain, dir) = (site.captain(), BackupDir::new());
        let request = create_with(POOL, control_planes, (control_planes > 1).then_some(VIP));
        site.expect_success(start_with_retry(&site, &request).await)
            .await;
        site.sim.deploy(POOL, "shop/old", 1, None, (10, Bytes(1)));
        site.expect_success(site.start(dir.request(POOL)).await)
            .await;
        site.sim.deploy(POOL, "shop/new", 1, None, (10, Bytes(1)));
        let old = site.control_planes(POOL);
        Self {
            site,
            dir,
            captain,
            old,
        }
    }

    async fn request(&self) -> Request {
        self.site
            .inspect(self.dir.restore(POOL))
            .await
            .unwrap()
            .into()
    }

    async fn start(&self) -> RunId {
        self.site.start(self.request().await).await
    }

    fn workloads(&self) -> Option<[bool; 2]> {
        self.site.sim.cluster(POOL, |cluster| {
            ["shop/old", "shop/new"].map(|name| cluster.pods.iter().any(|it| it.workload == name))
        })
    }

    fn has_old_data(&self, name: &ServerName) -> bool {
        self.site
            .sim
            .machine(name, |it| it.disk.backup.old_etcd_data)
            .unwrap()
    }

    async fn wait_for_pause(&self, run: RunId) -> String {
        let paused = self
            .site
            .idle_until("paused", |it| it.runs[&run].paused.clone());
        format!("{:?}", paused.await)
    }

    fn assert_restored(&self, control_planes: usize) {
        assert_eq!(self.workloads(), Some([true, false]));
        assert!(self.site.sim.with(|world| world.split_brains.is_empty()));
        self.site.assert_control_planes(POOL, control_planes);
        self.site.assert_consistent();
        assert!(
            !self
                .site
                .control_planes(POOL)
                .iter()
                .any(|it| self.has_old_data(it))
        );
        self.captain.abort();
    }
}

fn is_risky_to_start(site: &TestSite, name: &ServerName) -> bool {
    let now = site.sim.clock.now();
    let status = FleetStatus::new(site.snapshot(), now);
    let preview = PowerPreview::new(&status.snapshot, name, PowerAction::On, now).unwrap();
    preview.risk.is_some()
}

#[tokio::test(start_paused = true)]
async fn power_state_of_lost_control_planes_stays_current_without_an_api() {
    let it = Fixture::new(3, 1).await;
    let site = &it.site;
    for name in &it.old[..2] {
        site.sim.power_off(name);
    }
    site.idle_for(Duration::from_mins(3)).await;
    let (snapshot, now) = (site.snapshot(), site.sim.clock.now());
    for name in &it.old[..2] {
        assert_eq!(
            fencing(&snapshot.fleet, &snapshot.observed, name, now),
            Fencing::Off
        );
    }
}

#[tokio::test(start_paused = true)]
async fn restore_onto_a_spare_reconciles_the_workers_and_cleans_the_old_control_plane() {
    let it = Fixture::new(1, 1).await;
    let site = &it.site;
    let shrink = remove_worker(site, POOL);
    site.expect_success(site.start(resize(POOL, "+16")).await)
        .await;
    site.expect_success(site.start(shrink).await).await;
    site.lose(&it.old, &[]).await;

    site.expect_success(it.start().await).await;
    assert_ne!(site.control_planes(POOL), it.old);
    let tainted = site.sim.cluster(POOL, |cluster| {
        cluster.nodes.values().any(|it| it.startup_taint)
    });
    assert_eq!(tainted, Some(false));
    assert!(is_risky_to_start(site, &it.old[0]));
    site.sim.power_on(&it.old[0]);
    site.wait_for_cleanup(&it.old[0]).await;
    assert!(!is_risky_to_start(site, &it.old[0]));
    it.assert_restored(1);
}

#[tokio::test(start_paused = true)]
async fn replaced_control_plane_that_cannot_be_cleaned_is_powered_off() {
    let fixture = Fixture::new(1, 1).await;
    let (site, old) = (&fixture.site, &fixture.old[0]);
    site.lose(&fixture.old, &[]).await;
    site.expect_success(fixture.start().await).await;
    site.configure(POOL, |settings| settings.auto_heal = AutomationMode::Auto);
    site.sim
        .set_connect_error(old, Some(ConnectErrorKind::Refused));
    site.sim.power_on(old);
    site.wait_until("powered off", |_| {
        site.sim
            .machine(old, |host| host.power)
            .filter(|is_on| !is_on)
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn backup_on_a_control_plane_restores_onto_fewer_of_them() {
    let it = Fixture::new(3, 0).await;
    let site = &it.site;
    site.sim.cluster(POOL, |cluster| {
        cluster.pods.retain(|it| it.workload != "shop/new");
    });
    let backup = Backup {
        pool: POOL.parse().unwrap(),
        to: None,
        recipients: Vec::new(),
    };
    site.expect_success(site.start(backup.into()).await).await;
    site.sim.deploy(POOL, "shop/new", 1, None, (10, Bytes(1)));
    let request = Restore {
        from: BackupLocation::Server(it.old[0].clone()),
        identity: None,
        control_planes: Some(1),
        ..it.dir.restore(POOL)
    };
    let request = site.inspect(request).await.unwrap();
    site.expect_success(site.start(request.into()).await).await;
    it.assert_restored(1);
}

#[tokio::test(start_paused = true)]
async fn bad_backups_are_rejected_before_a_run_starts() {
    let it = Fixture::new(1, 0).await;
    let (site, other) = (&it.site, BackupDir::new());
    let bytes = fs::read(&it.dir.files()[0]).unwrap();
    let mut flipped = bytes.clone();
    flipped[bytes.len() - 100] ^= 1;
    for damaged in [&bytes[..bytes.len() - 1], &bytes[..100], &flipped] {
        let file = other.path().join("damaged");
        fs::write(&file, damaged).unwrap();
        let from = BackupLocation::Path(file);
        let error = site
            .inspect(Restore {
                from,
                ..it.dir.restore(POOL)
            })
            .await;
        assert_eq!(
            error.unwrap_err().message,
            "the backup is truncated or corrupt"
        );
    }
    let identity = Some(other.identity());
    let error = site
        .inspect(Restore {
            identity,
            ..it.dir.restore(POOL)
        })
        .await;
    assert_eq!(
        error.unwrap_err().message,
        "the backup is not encrypted to this key"
    );

    // The new pool has the same name, servers and CIDRs.
    let request = it.request().await;
    site.sim.cluster(POOL, |cluster| cluster.budgets.clear());
    site.expect_success(site.start(destroy(POOL)).await).await;
    site.expect_success(start_with_retry(site, &create(POOL, 4, 4)).await)
        .await;
    site.submit(CommandKind::Check(Vec::new())).await;
    let error = site.try_start(&request).await.unwrap_err();
    assert!(error.message.contains("its CA differs"), "{error}");
    it.captain.abort();
}

#[tokio::test(start_paused = true)]
async fn failure_before_the_old_cluster_stops_changes_nothing() {
    let it = Fixture::new(3, 0).await;
    let site = &it.site;
    site.sim.inject_fault(
        &it.old[2],
        "load-backup",
        ScriptVerb::Apply,
        ScriptFault::Fails(1),
        1,
    );
    let outcome = site.wait_for_outcome(it.start().await).await;
    assert!(matches!(outcome, Outcome::Failed(_)), "{outcome:?}");
    assert_eq!(it.workloads(), Some([true, true]));
    for name in &it.old {
        assert_eq!(
            site.sim.machine(name, |it| it.disk.backup.loaded.clone()),
            Some(None)
        );
    }
    site.assert_control_planes(POOL, 3);
    site.assert_consistent();
    it.captain.abort();
}

#[tokio::test(start_paused = true)]
async fn control_plane_that_only_lost_ssh_pauses_the_restore() {
    let it = Fixture::new(1, 1).await;
    let (site, old) = (&it.site, &it.old[0]);
    site.sim
        .set_connect_error(old, Some(ConnectErrorKind::Refused));
    site.submit(CommandKind::Check(it.old.clone())).await;
    let plan = site.plan(&it.request().await).await.unwrap();
    assert!(
        matches!(&plan.summary.confirm, Confirmation::TypeName { name, .. } if name == old.as_str())
    );

    let run = it.start().await;
    assert!(it.wait_for_pause(run).await.contains("still answers"));
    site.sim.power_off(old);
    site.submit(CommandKind::Resume(run)).await;
    site.expect_success(run).await;
    it.assert_restored(1);
}

#[tokio::test(start_paused = true)]
async fn cancelling_a_failed_restore_keeps_all_data_and_a_second_restore_finishes() {
    let it = Fixture::new(3, 1).await;
    let site = &it.site;
    site.lose(&it.old[..1], &[]).await;
    site.sim.inject_fault(
        &it.old[1],
        "restore-control-plane",
        ScriptVerb::Apply,
        ScriptFault::Fails(1),
        1,
    );
    let run = it.start().await;
    it.wait_for_pause(run).await;
    let members = site.pool(POOL).unwrap().members;
    site.submit(site.with_pool_name(CommandKind::Cancel(run)))
        .await;
    assert_eq!(site.wait_for_outcome(run).await, Outcome::Cancelled);

    assert!(
        site.run(run)
            .progress()
            .all(|(_, it)| it.undo_started_at.is_none())
    );
    assert_eq!(site.pool(POOL).unwrap().members, members);
    assert!(site.snapshot().fleet.pending_cleanups.is_empty());
    assert!(it.old[1..].iter().all(|name| it.has_old_data(name)));
    assert!(is_risky_to_start(site, &it.old[0]) && !is_risky_to_start(site, &it.old[1]));
    let alert = format!("run-{run}/incomplete");
    assert!(site.has_alert(&alert));
    site.expect_success(it.start().await).await;
    assert!(!site.has_alert(&alert));
    it.assert_restored(3);
}

#[tokio::test(start_paused = true)]
async fn cancelled_restore_onto_a_named_spare_is_finished_by_the_same_command() {
    let fixture = Fixture::new(1, 1).await;
    let site = &fixture.site;
    let members = site.pool(POOL).unwrap().members;
    let mut servers = site.fleet.inventory.keys();
    let spare = servers.find(|name| !members.contains_key(*name)).unwrap();
    let request = Restore {
        control_plane_servers: vec![spare.clone()],
        ..fixture.dir.restore(POOL)
    };
    let request: Request = site.inspect(request).await.unwrap().into();

    let fault = ScriptFault::Fails(1);
    site.sim
        .inject_fault(spare, "restore-control-plane", ScriptVerb::Apply, fault, 1);
    let run = site.start(request.clone()).await;
    fixture.wait_for_pause(run).await;
    site.submit(site.with_pool_name(CommandKind::Cancel(run)))
        .await;
    assert_eq!(site.wait_for_outcome(run).await, Outcome::Cancelled);

    site.expect_success(site.start(request).await).await;
    assert_eq!(site.control_planes(POOL), std::slice::from_ref(spare));
    fixture.assert_restored(1);
}

#[tokio::test(start_paused = true)]
async fn restore_does_not_continue_without_its_new_control_plane() {
    let fixture = Fixture::new(1, 1).await;
    let site = &fixture.site;
    site.lose(&fixture.old, &[]).await;
    let run = fixture.start().await;
    let server = site.run(run).plan().control_planes[0].clone();

    let reply = Reply::Skip;
    let skip = CommandKind::Decide(AnswerRequest { run, server, reply });
    let result = site.submit(skip).await;
    assert!(matches!(result, CommandResult::Rejected(_)), "{result:?}");
    site.expect_success(run).await;
}

#[tokio::test(start_paused = true)]
async fn worker_that_does_not_reconnect_stays_a_member() {
    let it = Fixture::new(1, 0).await;
    let site = &it.site;
    let pool = site.pool(POOL).unwrap();
    let (worker, _) = pool.with_role(Role::Worker).next().unwrap();
    site.sim.inject_fault(
        worker,
        "reconnect-node",
        ScriptVerb::Apply,
        ScriptFault::Fails(1),
        1,
    );
    let run = it.start().await;
    let outcome = site.wait_for_outcome(run).await;
    assert_eq!(outcome, Outcome::SucceededWithout([worker.clone()].into()));
    assert_eq!(
        step_state(&site.run(run), Action::FinishRestore, &it.old[0]),
        StepState::Verified
    );
    it.assert_restored(1);
}

#[tokio::test(start_paused = true)]
async fn archive_key_and_inventory_are_enough() {
    let mut it = Fixture::new(3, 0).await;
    it.site.lose(&[], &it.old).await;
    it.captain.abort();
    it.site.sim.with(|world| {
        world
            .machines
            .values_mut()
            .for_each(|it| it.disk.copy = None);
    });
    it.site.lose_store();
    it.site.store.backups.store(false, Ordering::SeqCst);
    let (_, recovered) = recover_store(&it.site).await;
    assert!(
        recovered.pools.is_empty() && recovered.cleanups.is_empty(),
        "the workers must not be cleaned"
    );

    it.captain = it.site.captain();
    let request = it.request().await;
    it.site
        .expect_success(start_with_retry(&it.site, &request).await)
        .await;
    assert_eq!(
        it.site.pool(POOL).unwrap().with_role(Role::Worker).count(),
        1
    );
    it.assert_restored(3);
}

#[tokio::test(start_paused = true)]
async fn reinstalled_control_plane_can_be_forgotten_and_reused() {
    let it = Fixture::new(1, 0).await;
    let (site, old) = (&it.site, &it.old[0]);
    site.sim
        .machine(old, |host| host.hardware.machine.0 = "f".repeat(32));
    site.lose(&[], &it.old).await;
    site.submit(CommandKind::Forget(old.clone())).await;
    site.submit(CommandKind::Check(it.old.clone())).await;
    let request = Restore {
        control_plane_servers: it.old.clone(),
        ..it.dir.restore(POOL)
    };
    let request = site.inspect(request).await.unwrap();
    site.expect_success(site.start(request.into()).await).await;
    assert_eq!(site.control_planes(POOL), it.old);
    it.assert_restored(1);
}

#[tokio::test(start_paused = true)]
async fn control_planes_that_run_workloads_are_restored_onto_fewer() {
    let it = Fixture::new(3, 1).await;
    let site = &it.site;
    let schedule = SetScheduling {
        pool: POOL.parse().unwrap(),
        schedule_on_control_planes: Some(true),
    };
    site.expect_success(site.start(schedule.into()).await).await;
    site.lose(&it.old, &[]).await;
    let request = Restore {
        control_planes: Some(1),
        ..it.dir.restore(POOL)
    };
    let request = site.inspect(request).await.unwrap().into();
    site.expect_success(site.start(request).await).await;
    assert_eq!(site.pool(POOL).unwrap().workload_nodes().count(), 2);
}

#[tokio::test(start_paused = true)]
async fn returning_control_plane_with_a_volume_is_stopped_but_not_wiped() {
    let it = Fixture::new(1, 1).await;
    let (site, old) = (&it.site, &it.old[0]);
    site.lose(&it.old, &[]).await;
    site.expect_success(it.start().await).await;
    site.sim.machine(old, |it| it.faults.orphaned_volume = true);
    site.sim.power_on(old);
    let reset = site.wait_until("the reset starts", |it| {
        let mut runs = it.runs.values();
        let reset = runs.find(|it| matches!(it.plan().request, Request::Clean(_)));
        reset.map(pooldeck_state::run::Run::id)
    });
    site.expect_success(reset.await).await;
    site.idle_for(Duration::from_mins(10)).await;
    let snapshot = site.snapshot();
    let is_cleanup =
        |it: &&pooldeck_state::run::Run| matches!(it.plan().request, Request::Clean(_));
    assert_eq!(snapshot.runs.values().filter(is_cleanup).count(), 1);
    let facts = snapshot.observed.servers[old].facts.as_ref().unwrap();
    assert!(!facts.runs_kubelet() && snapshot.fleet.pending_cleanups.contains_key(old));
    assert!(
        !snapshot
            .runs
            .values()
            .any(|it| it.plan().deletes_local_volumes())
    );
}

#[tokio::test(start_paused = true)]
async fn preview_warns_that_grants_are_revoked() {
    let fixture = Fixture::new(1, 0).await;
    let plan = fixture.site.plan(&fixture.request().await).await.unwrap();
    assert!(plan.summary.cautions.concat().contains("grant is revoked"));
}

#[tokio::test(start_paused = true)]
async fn restore_mounts_the_file_of_the_admission_flag_that_it_sets() {
    let fixture = Fixture::new(1, 0).await;
    let plan = fixture.site.plan(&fixture.request().await).await.unwrap();
    let mut steps = plan.steps.iter();
    let edits = steps
        .find_map(|step| step.env.get("POOLDECK_LIST_EDITS"))
        .unwrap();
    assert!(edits.contains("/etc/kubernetes/apiserver/admission.yaml"));
    assert!(edits.contains(r#""mountPath":"/etc/kubernetes/apiserver""#));
}

#[tokio::test(start_paused = true)]
async fn restore_survives_a_shutdown_and_start_that_leave_the_old_control_plane_off() {
    let fixture = Fixture::new(1, 1).await;
    let (site, old) = (&fixture.site, &fixture.old[0]);
    site.lose(&fixture.old, &[]).await;
    let restore = fixture.start().await;
    site.wait_until("the control plane is restored", |snapshot| {
        let mut steps = snapshot.runs[&restore].progress();
        steps
            .any(|(step, progress)| {
                step.action == Action::RestoreControlPlane && progress.attempt > 0
            })
            .then_some(())
    })
    .await;
    site.submit(CommandKind::Pause(restore)).await;
    site.idle_for(Duration::from_mins(2)).await;

    for verb in ["start", "shutdown", "start"] {
        let request = site.request(&format!("pool {verb}"), &[("pool", POOL)]);
        // An ordinary plan would wait for the API, which the workers cannot reach yet.
        let now = site.sim.clock.now();
        let plan = pooldeck_client::preview(&site.snapshot(), &request, now).unwrap();
        let changes_cluster = plan.steps.iter().any(|step| {
            !matches!(
                step.action,
                Action::StopPods | Action::PowerOff | Action::PowerOn
            )
        });
        assert!(!changes_cluster && !plan.targets().contains(old), "{verb}");

        let confirm = CommandKind::Confirm(Box::new(plan)).typed(Some(POOL.to_owned()));
        let CommandResult::Run(run) = site.submit(confirm).await else {
            panic!("the {verb} was rejected")
        };
        site.expect_success(run).await;
        assert!(site.sim.powered_off().contains(old), "{verb}");
    }

    site.submit(CommandKind::Resume(restore)).await;
    site.expect_success(restore).await;
    switch_fleet(site, "start", &[]).await;
    assert_eq!(site.sim.powered_off(), fixture.old);
    fixture.assert_restored(1);
}

#[tokio::test(start_paused = true)]
async fn start_omits_the_old_control_plane_after_a_cancelled_restore() {
    let fixture = Fixture::new(3, 1).await;
    let (site, old) = (&fixture.site, &fixture.old);
    site.lose(&old[..1], &[]).await;
    let fault = ScriptFault::Fails(1);
    site.sim.inject_fault(
        &old[1],
        "restore-control-plane",
        ScriptVerb::Apply,
        fault,
        1,
    );
    let restore = fixture.start().await;
    fixture.wait_for_pause(restore).await;
    site.submit(site.with_pool_name(CommandKind::Cancel(restore)))
        .await;
    site.wait_for_outcome(restore).await;

    let start = site.request("pool start", &[("pool", POOL)]);
    let plan = site.plan(&start).await.unwrap();
    assert!(!plan.targets().contains(&old[0]));
    let cautions = plan.summary.cautions.concat();
    assert!(cautions.contains("old cluster's data"), "{cautions}");
}
