//! Replays the scripts in `tests/sim/sizes`, which give the sizes of `web` after each command.
//!
//! The pool starts with three workers of 16 cores and 64 GiB, at 09:00 UTC. A line that starts with `$` is
//! a pooldeck command, in which `SPARE` stands for the first spare, or one of these:
//!
//! | Line | Effect |
//! |---|---|
//! | `wait DURATION` | Lets the captain work |
//! | `cancel` | Waits for the captain's next run, and cancels it |
//! | `accept` | Runs the command that an alert suggests for `web` |

use std::fmt::Write;

use jiff::{SignedDuration, tz::TimeZone};
use pooldeck_commands::{Intent, State};
use pooldeck_model::pool::target::Target;
use pooldeck_state::store::command::CommandKind;
use pooldeck_status::FleetStatus;

use crate::support::{automation::sleep_minutes, site::TestSite};

async fn replay(script: &str) {
    let site = TestSite::uniform(&[("web", 3)], 4);
    site.captain();
    sleep_minutes(1).await;

    let mut transcript = String::new();
    for line in script.lines().filter(|line| !line.starts_with("web: ")) {
        writeln!(transcript, "{line}").unwrap();
        if let Some(command) = line.strip_prefix("$ ") {
            let status = FleetStatus::new(site.snapshot(), site.sim.clock.now());
            let command = command.replace("SPARE", status.spares().next().unwrap().name.as_str());
            perform(&site, &shlex::split(&command).unwrap()).await;
            site.wait_until_idle().await;
            writeln!(transcript, "web: {}", sizes(&site)).unwrap();
        }
    }
    assert!(transcript == script, "the sizes differ:\n{transcript}");
}

fn sizes(site: &TestSite) -> String {
    let pool = site.pool("web").unwrap();
    let target = Target::of(&pool, site.sim.clock.now()).size;
    let capacity = pool.installed_capacity();
    format!(
        "{}, {} | desired {} | target {target}",
        capacity.cpus(),
        capacity.memory,
        pool.desired
    )
}

async fn perform(site: &TestSite, words: &[String]) {
    match words[0].as_str() {
        "wait" => {
            let duration: SignedDuration = words[1].parse().unwrap();
            site.idle_for(duration.unsigned_abs()).await;
        }
        "cancel" => {
            let run = site
                .wait_until("a run starts", |snapshot| {
                    let mut runs = snapshot.runs.values();
                    runs.find(|run| run.is_open())
                        .map(pooldeck_state::run::Run::id)
                })
                .await;
            site.submit(site.with_pool_name(CommandKind::Cancel(run)))
                .await;
        }
        "accept" => {
            let status = FleetStatus::new(site.snapshot(), site.sim.clock.now());
            let mut remedies = status.alerts.iter().flat_map(|alert| alert.hint.remedies());
            let is_by_name =
                |word: &String| word.starts_with("--add") || word.starts_with("--remove");
            let remedy = remedies.find(|remedy| remedy.arguments.iter().any(is_by_name));
            let remedy = remedy.expect("an alert proposes a resize");
            enter(site, &remedy.command, &remedy.arguments).await;
        }
        _ => enter(site, &words[..2].join(" "), &words[2..]).await,
    }
}

async fn enter(site: &TestSite, path: &str, arguments: &[String]) {
    let spec = pooldeck_commands::find(path).unwrap();
    let parser = spec.command().no_binary_name(true);
    let matches = parser.try_get_matches_from(arguments).unwrap();
    let now = site.sim.clock.now();
    let intent = spec.arguments(&matches).unwrap().resolve(&State {
        snapshot: &site.snapshot(),
        now,
        zone: &TimeZone::UTC,
    });

    match intent.unwrap() {
        Intent::Run(request) => site.expect_success(site.start(request).await).await,
        Intent::Command(kind) => {
            pooldeck_client::send(&*site.store, &"ops1".into(), kind, now).unwrap();
            sleep_minutes(5).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn total_under_a_maximum() {
    replay(include_str!("../sizes/total-under-a-maximum.txt")).await;
}

#[tokio::test(start_paused = true)]
async fn accepted_proposal() {
    replay(include_str!("../sizes/accepted-proposal.txt")).await;
}

#[tokio::test(start_paused = true)]
async fn any_memory() {
    replay(include_str!("../sizes/any-memory.txt")).await;
}
