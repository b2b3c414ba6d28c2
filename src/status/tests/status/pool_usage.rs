//! Records samples in a store and reads them back as reports.

use std::collections::BTreeMap;

use jiff::Timestamp;
use pooldeck_model::{
    Bytes, PoolName,
    cluster::pool_usage::{
        Grouping, MAX_GROUPS, Metric, OTHER, PodRecord, UsageSample, metrics_not_installed,
    },
    usage::HistoryRange::{self, Day, Hour},
};
use pooldeck_state::store::{Store, memory::MemoryStore, pool_usage};
use pooldeck_status::{
    pool_usage::{UsageReport, UsageSection, amount_text},
    usage_csv,
};

/// A pod's `namespace/name`, and its requested and used millicores.
type Pod<'a> = (&'a str, u64, Option<u64>);

fn web() -> PoolName {
    "web".parse().unwrap()
}

/// Seconds after a midnight, at which a point of every range starts.
fn at(seconds: i64) -> Timestamp {
    Timestamp::from_second(20_000 * 86_400 + seconds).unwrap()
}

/// Every pod's label is its name. The metrics API exists if any pod has a used value.
fn sample(seconds: i64, pods: &[Pod]) -> UsageSample {
    let images = ["=evil(),1".to_owned()];
    let records = pods.iter().map(|&(name, requested, used)| PodRecord {
        node: "s01",
        name,
        label: name.split('/').nth(1),
        requests: (requested, Bytes(1 << 30)).into(),
        gpus: 0,
        is_running: true,
        used: used.map(|it| (it, Bytes(1 << 29)).into()),
        images: &images,
        startup_seconds: None,
    });
    let has_metrics = pods.iter().any(|(.., used)| used.is_some());
    let error = (!has_metrics).then(|| metrics_not_installed(&web()));
    let (records, nodes) = (records.collect::<Vec<_>>(), BTreeMap::new());
    UsageSample {
        at: at(seconds),
        ..UsageSample::new("team", &records, error, Ok(Vec::new()), &nodes)
    }
}

fn recorded(samples: impl IntoIterator<Item = UsageSample>) -> MemoryStore {
    let store = MemoryStore::new().unwrap();
    for sample in samples {
        let entries = pool_usage::record(&store, &web(), sample).unwrap();
        store.write_cache(&entries).unwrap();
    }
    store
}

fn report(store: &MemoryStore, range: HistoryRange, now: i64) -> UsageReport {
    let usage = pool_usage::read(store, &web(), range).unwrap();
    UsageReport::new(&usage, Grouping::Namespace, "team", at(now))
}

/// Formats a series from its first known point, with `-` for a gap.
fn chart(report: &UsageReport, group: &str, metric: Metric) -> String {
    let row = report.rows().find(|it| it.name == group).unwrap();
    let points = row.series(metric).into_iter().skip_while(Option::is_none);
    let points = points.map(|it| it.map_or("-".to_owned(), |it| it.to_string()));
    points.collect::<Vec<_>>().join(" ")
}

#[test]
fn absent_group_is_zero_but_missing_metrics_and_samples_are_gaps() {
    let store = recorded([
        sample(0, &[("a/x", 100, Some(10))]),
        sample(30, &[("a/x", 300, None)]),
        sample(60, &[("a/x", 100, None)]),
        sample(90, &[("a/x", 100, None), ("b/y", 800, None)]),
        sample(180, &[("b/y", 800, Some(50))]),
    ]);
    let hour = report(&store, Hour, 200);
    assert_eq!(chart(&hour, "a", Metric::CpuRequested), "200 100 - 0");
    assert_eq!(chart(&hour, "b", Metric::CpuRequested), "0 400 - 800");
    assert_eq!(chart(&hour, "a", Metric::CpuUsed), "10 - - 0");
    assert_eq!(chart(&hour, "b", Metric::CpuUsed), "0 - - 50");
    assert_eq!(chart(&hour, "(total)", Metric::CpuUsed), "10 - - 50");
    assert_eq!(hour.total.average(Metric::CpuUsed), Some(30));
    let day = report(&store, Day, 200);
    assert_eq!(chart(&day, "a", Metric::CpuRequested), "120");
}

#[test]
fn old_sample_is_not_current_and_old_points_expire() {
    let store = recorded([sample(0, &[("a/x", 100, Some(10))])]);
    let stale = report(&store, Hour, 180);
    assert_eq!(stale.total.current_text(Metric::CpuRequested), "-");
    assert_eq!(stale.problems().len(), 1);
    assert_eq!(chart(&stale, "a", Metric::CpuRequested), "100 - - -");
    assert!(report(&store, Hour, 3600).groups.is_empty());
}

#[test]
fn pods_without_metrics_make_usage_a_lower_bound_or_unknown() {
    let pods = [("a/x", 1, Some(2000)), ("a/y", 1, None), ("b/z", 1, None)];
    let report = report(&recorded([sample(0, &pods)]), Hour, 0);
    let used = report.rows().map(|it| it.current_text(Metric::CpuUsed));
    assert_eq!(used.collect::<Vec<_>>(), ["≥2", "≥2", "-"]);
}

#[test]
fn only_the_largest_pods_are_listed() {
    for (name_length, listed) in [(10, 2000), (247, 404)] {
        let names: Vec<_> = (0..3000)
            .map(|n| format!("a/{n:00$}", name_length - 2))
            .collect();
        let pods = names.iter().zip(1000..).map(|(it, n)| (&**it, n, None));
        let pods = sample(0, &pods.collect::<Vec<_>>()).pods;
        assert_eq!((pods.len(), &pods[0].name), (listed, &names[2999]));
    }
}

#[test]
fn small_groups_are_summed_and_the_store_stays_bounded() {
    // Each sample has 50 namespaces of its own.
    let store = recorded((0..200).map(|step| {
        let names: Vec<_> = (1..=50).map(|n| format!("n{step}-{n}/p{n}")).collect();
        let pods = names.iter().zip(1..).map(|(it, n)| (&**it, n * n, Some(n)));
        sample(step * 13 * 3600 + step * 60, &pods.collect::<Vec<_>>())
    }));
    let entries = store.read_cache("").unwrap();
    let keys = pool_usage::keys(&web()).collect::<Vec<_>>();
    assert!(entries.keys().all(|key| keys.contains(key)));
    assert!(entries.values().map(String::len).sum::<usize>() < 800_000);

    let report = report(&store, Hour, 199 * (13 * 3600 + 60));
    assert_eq!(report.groups[0].name, "n199-50");
    let other = &report.groups[MAX_GROUPS];
    assert_eq!((&*other.name, other.current.unwrap().pods), (OTHER, 30));
    assert_eq!(report.total.series(Metric::CpuUsed)[59], Some(1275));
}

#[test]
fn group_that_may_be_part_of_other_is_unknown() {
    let names: Vec<_> = (0..MAX_GROUPS).map(|n| format!("n{n}/p")).collect();
    let with_newcomer = |seconds, millicores| {
        let others = names.iter().map(|it| (&**it, 100, None));
        let pods = others.chain([("new/p", millicores, None)]);
        sample(seconds, &pods.collect::<Vec<_>>())
    };
    let samples = [(0, 1), (30, 999), (60, 999)].map(|(at, size)| with_newcomer(at, size));
    let report = report(&recorded(samples), Hour, 60);
    assert_eq!(chart(&report, "new", Metric::CpuRequested), "999");
    assert_eq!(chart(&report, OTHER, Metric::CpuRequested), "500 100");
}

#[test]
fn history_of_another_label_is_hidden() {
    let relabelled = UsageSample {
        label: "owner".to_owned(),
        ..sample(90, &[("a/x", 700, None)])
    };
    let before = [0, 60].map(|at| sample(at, &[("a/x", 100, None)]));
    let store = recorded(before.into_iter().chain([relabelled]));
    let usage = pool_usage::read(&store, &web(), Hour).unwrap();
    let requested = |by, group| {
        let report = UsageReport::new(&usage, by, "owner", at(90));
        chart(&report, group, Metric::CpuRequested)
    };
    assert_eq!(requested(Grouping::Label, "x"), "700");
    assert_eq!(requested(Grouping::Namespace, "a"), "100 400");
}

#[test]
fn csv_leaves_unknown_values_empty_and_defuses_formulas() {
    let report = report(&recorded([sample(0, &[("a/x", 100, None)])]), Hour, 0);
    let records = |section| {
        let csv = usage_csv::export(&report, section).unwrap();
        csv.split_once('\n').unwrap().1.to_owned()
    };
    assert_eq!(
        records(UsageSection::Resources),
        "2024-10-04T00:00:00Z,a,,100,,1073741824,0,0,0\n"
    );
    assert_eq!(records(UsageSection::Images), "\"'=evil(),1\",1,1\n");
}

#[test]
fn small_amounts_are_not_shown_as_zero() {
    let values = [Some(0), Some(1), Some(250), Some(999), Some(1500), None];
    assert_eq!(
        values.map(|it| amount_text(Metric::CpuUsed, it)),
        ["0", "0.01", "0.25", "1", "1.5", "-"]
    );
}
