//! Schedules, moves and sizing by pods. Every worker has 16 cores, and the clock starts on a Monday at 09:00 UTC.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use pooldeck_commands::Intent;
use pooldeck_model::{
    Automation::{Autoscale, Schedule},
    AutomationMode, Bytes, Capacity, Diagnostic,
    auth::token::{Token, TokenRole},
};
use pooldeck_sim::cluster::PodController;
use pooldeck_state::store::{
    command::CommandKind,
    decision::DecisionState::{Blocked, Idle},
};
use pooldeck_status::{FleetStatus, capacity::CapacityWeek, details};

use crate::support::{
    automation::sleep_minutes,
    site::{TestSite, resize},
};

fn two_pools(web: usize, batch: usize) -> TestSite {
    let site = TestSite::uniform(&[("web", web), ("batch", batch)], 0);
    site.configure_fleet(|settings| settings.reserve_spares = 0);
    site
}

/// Runs `pool schedule`, and returns the warnings of its preview.
fn schedule(
    site: &TestSite,
    pool: &str,
    name: &str,
    fields: &[(&str, &str)],
) -> Result<Vec<String>, Diagnostic> {
    let Intent::Command(kind) = site.resolve(
        "pool schedule",
        &[&[("pool", pool), ("name", name)], fields].concat(),
    )?
    else {
        unreachable!()
    };
    let mut warnings =
        pooldeck_commands::preview(&site.snapshot(), &kind, site.sim.clock.now())?.warnings;
    warnings.retain(|warning| !warning.contains("permanent captain"));
    pooldeck_client::send(&*site.store, &"ops1".into(), kind, site.sim.clock.now())
        .map(|_| warnings)
}

fn sizes(site: &TestSite) -> [usize; 2] {
    ["web", "batch"].map(|pool| site.workers(pool).len())
}

async fn await_sizes(site: &TestSite, expected: [usize; 2]) {
    site.wait_until("the pools have their sizes", |snapshot| {
        (sizes(site) == expected && snapshot.fleet.busy.is_empty()).then_some(())
    })
    .await;
}

async fn sleep_until(site: &TestSite, time: Timestamp) {
    site.idle_for(Duration::try_from(time.duration_since(site.sim.clock.now())).unwrap())
        .await;
}

fn pending(site: &TestSite, pool: &str) -> usize {
    site.sim.with(pooldeck_sim::simulator::SimState::advance);
    site.sim
        .cluster(pool, |cluster| {
            cluster.pods.iter().filter(|pod| pod.node.is_none()).count()
        })
        .unwrap()
}

fn create_token(site: &TestSite, pool: &str, cores: u32) {
    let now = site.sim.clock.now();
    let token = Token {
        name: "team".parse().unwrap(),
        role: TokenRole::Operator,
        pools: vec![pool.parse().unwrap()],
        quota: Capacity::new(cores, Bytes(0)),
        networks: Vec::new(),
        created: now,
        expires: now + SignedDuration::from_hours(24),
        sha256: String::new(),
    };
    pooldeck_client::send(
        &*site.store,
        &"ops1".into(),
        CommandKind::CreateToken(token),
        now,
    )
    .unwrap();
}

/// The captain runs only around each boundary, and is killed after every eleventh commit.
#[tokio::test(start_paused = true)]
async fn two_workers_change_pool_once_per_boundary_across_daylight_saving_and_crashes() {
    let site = two_pools(1, 3);
    site.sim
        .deploy("batch", "ml/train", 3, None, (10_000, Bytes::gib(1)));
    schedule(
        &site,
        "batch",
        "day",
        &[
            ("during", "Mon-Fri 07:30-18:00 Europe/Berlin"),
            ("max_cores", "16"),
            ("from", "2026-03-27"),
        ],
    )
    .unwrap();
    schedule(
        &site,
        "web",
        "class",
        &[
            ("during", "Mon-Fri 08:00-18:00 Europe/Berlin"),
            ("fit", "40x1,2GiB"),
            ("from", "2026-03-27"),
        ],
    )
    .unwrap();
    let mut runs = 0;
    // Berlin changes to summer time on Sunday, 29 March.
    for (time, before, after) in [
        ("2026-03-27T06:30:00Z", [1, 3], [3, 1]),
        ("2026-03-27T17:00:00Z", [3, 1], [1, 3]),
        ("2026-03-28T06:30:00Z", [1, 3], [1, 3]),
        ("2026-03-30T05:30:00Z", [1, 3], [3, 1]),
        ("2026-03-30T16:00:00Z", [3, 1], [1, 3]),
    ] {
        let boundary: Timestamp = time.parse().unwrap();
        sleep_until(&site, boundary - SignedDuration::from_mins(2)).await;
        let (captain, crashes) = (site.restarting_captain(), site.crash_every(11));
        sleep_until(&site, boundary - SignedDuration::from_secs(1)).await;
        assert_eq!(sizes(&site), before, "{time}");
        if before == [3, 1] {
            site.sim.cluster("web", |cluster| {
                cluster.pods.retain(|pod| pod.workload != "hub/user");
            });
        }
        // This waits for no longer than the lead time.
        await_sizes(&site, after).await;
        if after == [3, 1] {
            site.sim
                .deploy("web", "hub/user", 40, None, (1000, Bytes::gib(2)));
        }
        site.idle_for(Duration::from_mins(3)).await;
        assert_eq!(
            (sizes(&site), pending(&site, "web"), pending(&site, "batch")),
            (after, 0, 3 - after[1]),
            "{time}"
        );
        let snapshot = site.snapshot();
        let joins: usize = snapshot
            .runs
            .values()
            .skip(runs)
            .map(|run| run.plan().policy.joining.len())
            .sum();
        assert_eq!(joins, before[0].abs_diff(after[0]), "{time}");
        runs = snapshot.runs.len();
        crashes.abort();
        captain.abort();
    }
    assert!(
        site.snapshot()
            .fleet
            .pools
            .values()
            .all(|pool| !pool.is_resized_by_schedule()
                && pool.desired.cores == Some(pool.capacity().cores))
    );
    site.assert_consistent();
}

#[tokio::test(start_paused = true)]
async fn blocked_shrink_raises_an_alert_and_is_never_forced() {
    let site = two_pools(1, 2);
    site.sim
        .deploy("batch", "db/main", 2, Some(1), (10_000, Bytes::gib(1)));
    site.captain();
    schedule(
        &site,
        "batch",
        "day",
        &[("until", "2h"), ("max_cores", "-16")],
    )
    .unwrap();
    site.expect_decision(Schedule, Blocked, "db/main would not reschedule")
        .await;
    assert!(site.has_alert("batch/scale-blocked"));

    site.sim.cluster("batch", |cluster| {
        cluster.budgets.clear();
        cluster
            .pods
            .iter_mut()
            .filter(|pod| pod.workload == "db/main")
            .for_each(|pod| pod.owner = PodController::None);
    });
    site.expect_decision(Schedule, Blocked, "has no controller")
        .await;
    assert_eq!(site.automatic_runs(), [""; 0]);

    site.sim.cluster("batch", |cluster| {
        cluster.pods.retain(|pod| pod.workload != "db/main");
    });
    await_sizes(&site, [1, 1]).await;
    site.expect_decision(Schedule, Idle, "the size of schedule day")
        .await;
    assert_eq!(site.alerts(), [""; 0]);
    schedule(&site, "batch", "day", &[("remove", "")]).unwrap();
    await_sizes(&site, [1, 2]).await;
}

#[tokio::test(start_paused = true)]
async fn overbooking_is_previewed_and_alerted_in_advance() {
    let site = two_pools(1, 3);
    site.captain();
    sleep_minutes(1).await;
    let class = [("during", "Tue 08:00-12:00 UTC"), ("min_cores", "+32")];
    let warnings = schedule(&site, "web", "class", &class).unwrap();
    assert!(
        warnings.concat().contains("web is 32 cores short"),
        "{warnings:?}"
    );
    site.expect_decision(
        Schedule,
        Blocked,
        "starts on Tue 08:00 UTC, the pool is 32 cores short",
    )
    .await;

    let late = schedule(
        &site,
        "batch",
        "day",
        &[("during", "Tue 08:00-12:00 UTC"), ("max_cores", "16")],
    )
    .unwrap();
    assert!(late.concat().contains("web is 32 cores short"), "{late:?}");
    assert_eq!(
        schedule(
            &site,
            "batch",
            "day",
            &[("during", "Tue 07:00-12:00 UTC"), ("max_cores", "16")]
        ),
        Ok(Vec::new())
    );
    site.expect_decision(Schedule, Idle, "schedule class starts")
        .await;
    let week = CapacityWeek::new(&site.snapshot(), site.sim.clock.now());
    let cores: Vec<_> = week
        .periods
        .iter()
        .map(|period| {
            (
                period.pools["web"].capacity.cores,
                period.pools["batch"].capacity.cores,
                period.free.cores,
            )
        })
        .collect();
    assert_eq!(cores, [(16, 48, 0), (16, 16, 32), (48, 16, 0), (16, 48, 0)]);

    let conflict = schedule(
        &site,
        "web",
        "small",
        &[("during", "Mon-Tue 11:00-13:00 UTC"), ("max_cores", "32")],
    )
    .unwrap_err();
    assert_eq!(
        conflict.message,
        "the minimum of schedule class is above the maximum of schedule small"
    );
    schedule(
        &site,
        "web",
        "small",
        &[("during", "Mon-Tue 12:00-13:00 UTC"), ("max_cores", "32")],
    )
    .unwrap();
}

#[tokio::test(start_paused = true)]
async fn schedule_respects_the_reserve_and_the_quota_and_continues_when_that_ends() {
    let site = TestSite::uniform(&[("web", 1)], 4);
    create_token(&site, "web", 48);
    site.captain();
    sleep_minutes(1).await;
    let warnings = schedule(&site, "web", "all", &[("until", "1d"), ("min_cores", "80")])
        .unwrap()
        .concat();
    assert!(
        warnings.contains("48 cores short") && warnings.contains("restricts 1 more server"),
        "{warnings}"
    );
    site.expect_decision(Schedule, Blocked, "quota of 48 cores")
        .await;
    assert_eq!(site.workers("web").len(), 2);
    pooldeck_client::send(
        &*site.store,
        &"ops1".into(),
        CommandKind::RevokeToken("team".parse().unwrap()),
        site.sim.clock.now(),
    )
    .unwrap();
    sleep_minutes(2).await;
    assert_eq!(site.workers("web").len(), 2);

    create_token(&site, "web", 0);
    site.expect_runs(&["scale up", "scale up"]).await;
    site.expect_decision(Schedule, Blocked, "reserved for auto-heal")
        .await;
}

#[tokio::test(start_paused = true)]
async fn manual_resize_is_kept_from_autoscale_until_its_time() {
    let site = TestSite::uniform(&[("web", 1)], 2);
    site.configure("web", |settings| {
        settings.autoscale = AutomationMode::Auto;
        (
            settings.scale_down_unneeded_time,
            settings.scale_down_delay_after_add,
        ) = (SignedDuration::from_secs(30), SignedDuration::from_secs(30));
    });
    site.captain();
    site.expect_success(
        site.start(site.request(
            "pool resize",
            &[("pool", "web"), ("cores", "+16"), ("keep_until", "09:10")],
        ))
        .await,
    )
    .await;
    sleep_until(&site, "2026-01-05T09:09:50Z".parse().unwrap()).await;
    site.expect_decision(Autoscale, Idle, "schedule kept-resize needs it")
        .await;
    assert_eq!(site.workers("web").len(), 2);
    site.expect_runs(&["scale down"]).await;
}

#[tokio::test(start_paused = true)]
async fn promised_pods_run_after_the_failure_that_they_must_survive() {
    let site = TestSite::uniform(&[("web", 1)], 8);
    site.captain();
    for (verb, pool) in [("resize", "web"), ("create", "hub")] {
        let run = site
            .start(site.request(
                &format!("pool {verb}"),
                &[("pool", pool), ("fit", "28x1,4GiB"), ("survive", "1")],
            ))
            .await;
        site.expect_success(run).await;
        let promised = site
            .run(run)
            .plan()
            .summary
            .allocatable
            .unwrap()
            .fit
            .unwrap()
            .after_failure;
        assert_eq!((site.workers(pool).len(), promised), (3, 28));
        site.sim.power_off(&site.workers(pool)[0]);
        site.idle_for(Duration::from_mins(2)).await;
        site.sim
            .deploy(pool, "hub/user", 28, None, (1000, Bytes::gib(4)));
        assert_eq!(pending(&site, pool), 0);
    }
    let error = site
        .try_start(&site.request("pool resize", &[("pool", "web"), ("fit", "500x1,4GiB")]))
        .await
        .unwrap_err();
    assert!(
        error
            .message
            .contains("requested 500 pods of 1 core, 4 GiB, room for 58"),
        "{error}"
    );
}

#[tokio::test(start_paused = true)]
async fn workers_of_two_pools_are_offered_and_moved_while_the_captain_crashes() {
    let site = TestSite::uniform(&[("web", 1), ("batch", 2), ("lab", 2), ("busy", 2)], 0);
    site.sim
        .deploy("busy", "ml/train", 2, None, (10_000, Bytes::gib(1)));
    site.restarting_captain();
    sleep_minutes(1).await;
    let (snapshot, now, request) = (site.snapshot(), site.sim.clock.now(), resize("web", "+48"));
    let cause = pooldeck_client::preview(&snapshot, &request, now)
        .unwrap_err()
        .cause
        .unwrap();
    assert!(
        cause.contains("batch can spare")
            && cause.contains("lab can spare")
            && !cause.contains("busy"),
        "{cause}"
    );
    let scoped =
        pooldeck_client::preview_within(&snapshot, &request, now, &|pool| pool.as_str() == "web")
            .unwrap_err();
    assert_eq!(scoped.cause, None);

    // The other pools can spare only two of the three workers.
    assert_eq!(
        pooldeck_client::suggest_move(&snapshot, &request, now),
        None
    );
    let offer = pooldeck_client::suggest_move(&snapshot, &resize("web", "+32"), now).unwrap();
    site.crash_every(13);
    site.start(offer.into()).await;
    await_sizes(&site, [3, 1]).await;
    for (name, cores) in [("web", 48), ("batch", 16), ("lab", 16)] {
        assert_eq!(
            site.pool(name).unwrap().desired.cores,
            Some(cores),
            "{name}"
        );
    }
    site.assert_consistent();
}

#[tokio::test(start_paused = true)]
async fn move_to_a_tenant_warns_that_it_is_permanent() {
    let site = two_pools(1, 2);
    create_token(&site, "web", 0);
    site.captain();
    let fields = [
        ("servers", site.workers("batch")[0].to_string()),
        ("to", "web".to_owned()),
    ];
    let fields = fields.each_ref().map(|(id, text)| (*id, text.as_str()));
    let plan = site
        .plan(&site.request("server move", &fields))
        .await
        .unwrap();
    assert!(
        plan.next
            .unwrap()
            .summary
            .cautions
            .concat()
            .contains("moved permanently")
    );
}

#[tokio::test(start_paused = true)]
async fn manual_change_under_a_maximum_keeps_the_size_to_return_to() {
    let site = two_pools(1, 4);
    site.captain();
    let day = [("until", "2h"), ("max_cores", "32")];
    schedule(&site, "batch", "day", &day).unwrap();
    await_sizes(&site, [1, 2]).await;
    let worker = site.workers("batch")[0].to_string();
    let removal = site.request("pool resize", &[("pool", "batch"), ("remove", &worker)]);
    site.expect_success(site.start(removal).await).await;
    assert_eq!(site.pool("batch").unwrap().desired.cores, Some(48));
}

#[tokio::test(start_paused = true)]
async fn maximum_does_not_count_a_dead_worker() {
    let site = two_pools(3, 4);
    site.sim.power_off(&site.workers("batch")[0]);
    site.captain();
    site.idle_for(Duration::from_mins(2)).await;
    let day = [("until", "2h"), ("max_cores", "32")];
    schedule(&site, "batch", "day", &day).unwrap();
    await_sizes(&site, [3, 3]).await;
    site.idle_for(Duration::from_mins(3)).await;
    assert_eq!(site.automatic_runs(), ["scale down"]);
}

#[tokio::test(start_paused = true)]
async fn preview_warns_of_other_workloads_and_refuses_a_distant_date() {
    let site = two_pools(2, 1);
    site.sim
        .deploy("web", "ml/train", 2, None, (10_000, Bytes::gib(1)));
    site.captain();
    sleep_minutes(1).await;
    let class = [("until", "2h"), ("fit", "25x1,1GiB")];
    let warnings = schedule(&site, "web", "class", &class).unwrap().concat();
    assert!(warnings.contains("other workloads"), "{warnings}");
    let distant = [("from", "9999-12-25"), ("until", "9999-12-26"), class[1]];
    assert!(schedule(&site, "web", "class", &distant).is_err());
}

#[tokio::test(start_paused = true)]
async fn second_kept_resize_keeps_the_first_unless_it_contradicts_it() {
    let site = TestSite::uniform(&[("web", 1)], 3);
    site.captain();
    let resize = |cores, until| {
        site.request(
            "pool resize",
            &[("pool", "web"), ("cores", cores), ("keep_until", until)],
        )
    };
    let minimums = || {
        site.pool("web")
            .unwrap()
            .schedules
            .values()
            .map(|schedule| schedule.min.cores)
            .collect::<Vec<_>>()
    };
    for until in ["3d", "1h"] {
        site.expect_success(site.start(resize("+16", until)).await)
            .await;
    }
    assert_eq!(minimums(), [32, 48]);
    let unchanged = site.plan(&resize("48", "6d")).await.unwrap_err();
    assert!(
        unchanged
            .to_string()
            .contains("pool schedule web keep --min-cores 48"),
        "{unchanged}"
    );
    site.expect_success(site.start(resize("-16", "2h")).await)
        .await;
    assert_eq!(minimums(), [32, 0]);
    site.expect_success(site.start(resize("+16", "1h")).await)
        .await;
    site.expect_success(site.start(resize("-32", "1h")).await)
        .await;
    assert_eq!(minimums(), [0]);
    assert!(
        site.resolve(
            "pool resize",
            &[("pool", "web"), ("cores", "+8"), ("survive", "1")]
        )
        .is_err()
    );
}

#[tokio::test(start_paused = true)]
async fn kept_size_below_the_autoscaling_minimum_suggests_a_lower_one() {
    let site = TestSite::uniform(&[("web", 2)], 0);
    site.configure("web", |settings| {
        (settings.autoscale, settings.min.cores) = (AutomationMode::Auto, 32);
    });
    site.captain();
    let worker = site.workers("web")[0].to_string();
    let fields = [("pool", "web"), ("remove", &worker), ("keep_until", "1d")];
    let error = site
        .plan(&site.request("pool resize", &fields))
        .await
        .unwrap_err()
        .to_string();
    assert!(error.contains("pool set web --min-cores 16`"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn selector_that_excludes_no_server_is_a_risk() {
    let site = TestSite::uniform(&[("web", 1)], 1);
    site.captain();
    let fields = [("pool", "web"), ("cores", "+16"), ("only", "rakc!=r1")];
    let cautions = site
        .plan(&site.request("pool resize", &fields))
        .await
        .unwrap()
        .summary
        .cautions;
    assert!(
        cautions.concat().contains("excludes no server"),
        "{cautions:?}"
    );
}

/// Returns the fields of `pool show` as text.
fn shown(site: &TestSite, pool: &str) -> String {
    let now = site.sim.clock.now();
    let status = FleetStatus::new(site.snapshot(), now);
    let pool = site.pool(pool).unwrap();
    let fields = details::pool_state(
        &status,
        &pool,
        status.pool(&pool.name).unwrap(),
        None,
        false,
        now,
    );
    let lines: Vec<_> = fields
        .iter()
        .map(|(label, text)| format!("{label} {text}"))
        .collect();
    lines.join("\n")
}

fn forecast_cores(site: &TestSite) -> Vec<[u32; 2]> {
    let week = CapacityWeek::new(&site.snapshot(), site.sim.clock.now());
    week.periods
        .iter()
        .map(|period| ["web", "batch"].map(|pool| period.pools[pool].capacity.cores))
        .collect()
}

#[tokio::test(start_paused = true)]
async fn pool_keeps_the_servers_that_it_got_first_as_forecast() {
    let site = TestSite::uniform(&[("web", 1), ("batch", 1)], 3);
    site.captain();
    sleep_minutes(1).await;

    let later = [
        ("from", "09:07"),
        ("until", "09:22"),
        ("lead", "0s"),
        ("min_cores", "48"),
    ];
    assert_eq!(schedule(&site, "batch", "job", &later), Ok(Vec::new()));
    let class = [("until", "09:10"), ("min_cores", "64")];
    let warnings = schedule(&site, "web", "class", &class).unwrap();
    assert!(
        warnings[0].contains("web is 16 cores short (1 spare reserved for auto-heal)")
            && warnings[1].contains("because of this change, batch is 32 cores short"),
        "{warnings:?}"
    );
    assert_eq!(
        forecast_cores(&site),
        [[48, 16], [48, 16], [16, 48], [16, 16]]
    );

    site.expect_decision(
        Schedule,
        Blocked,
        "for schedule job, the pool is 32 cores short",
    )
    .await;
    assert_eq!(sizes(&site), [3, 1]);
    await_sizes(&site, [1, 3]).await;
    await_sizes(&site, [1, 1]).await;
}

#[tokio::test(start_paused = true)]
async fn move_during_a_schedule_first_takes_what_the_schedule_added() {
    let site = TestSite::uniform(&[("web", 2), ("batch", 1)], 3);
    site.captain();
    let moved = site.workers("web")[0].to_string();
    schedule(
        &site,
        "web",
        "class",
        &[("until", "09:20"), ("min_cores", "48")],
    )
    .unwrap();
    await_sizes(&site, [3, 1]).await;

    let fields = [("servers", &*moved), ("to", "batch")];
    site.start(site.request("server move", &fields)).await;
    await_sizes(&site, [3, 2]).await;
    let text = shown(&site, "web");
    for line in [
        "Desired 32 cores",
        "Target 48 cores",
        "because schedule class keeps at least 48 cores",
    ] {
        assert!(text.contains(line), "{text}");
    }
    assert_eq!(forecast_cores(&site), [[48, 32], [32, 32]]);

    await_sizes(&site, [2, 2]).await;
    assert!(!shown(&site, "web").contains("Target"));
}

#[tokio::test(start_paused = true)]
async fn preview_for_a_tenant_does_not_name_the_pool_that_it_harms() {
    let site = TestSite::uniform(&[("web", 1), ("batch", 1)], 2);
    create_token(&site, "web", 0);
    site.captain();
    sleep_minutes(1).await;
    let weekly = [("during", "Wed 08:00-12:00 UTC"), ("min_cores", "32")];
    assert_eq!(schedule(&site, "batch", "job", &weekly), Ok(Vec::new()));

    // The spare is free again by Wednesday, but then restricted to the tenant.
    let class = [("until", "2h"), ("min_cores", "32")];
    let warnings = schedule(&site, "web", "class", &class).unwrap().concat();
    assert!(
        warnings.contains("another pool is 16 cores short") && !warnings.contains("batch"),
        "{warnings}"
    );
}
