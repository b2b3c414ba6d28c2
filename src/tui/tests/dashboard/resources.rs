//! The capacity of a pool during a resize, and the totals that several screens share.

use std::sync::Arc;

use pooldeck_fixtures::{fleet, fleet::name};
use pooldeck_model::{Bytes, NodeStatus, RunId};
use pooldeck_status::{FleetStatus, review::Change};

/// Returns the cores that `batch` has in service, those that its usage refers to, and the planned ones.
fn cores_of_batch(status: &FleetStatus) -> (u64, u64, Option<u64>) {
    let row = status.pool(&"batch".parse().unwrap()).unwrap();
    (
        row.cpus.current() / 1000,
        row.usage.cpu.unwrap().total / 1000,
        row.cpus.planned.map(|millicores| millicores / 1000),
    )
}

#[test]
fn joining_server_counts_once_its_node_is_ready() {
    assert_eq!(cores_of_batch(&fleet::world()), (24, 24, Some(48)));

    for (ready, cores) in [(false, 24), (true, 36)] {
        let status = fleet::changed(|snapshot| {
            let node = NodeStatus {
                ready,
                ..NodeStatus::default()
            };
            let cluster = snapshot.observed.pools.get_mut("batch").unwrap();
            cluster.nodes.insert("s15".to_owned(), node);
        });
        assert_eq!(cores_of_batch(&status), (cores, cores, Some(48)));
    }
}

#[test]
fn leaving_server_counts_until_it_has_left() {
    let status = fleet::changed(|snapshot| {
        let run = snapshot.runs.get_mut(&RunId(12)).unwrap();
        let policy = &mut Arc::make_mut(&mut run.record.plan).policy;
        policy.joining.clear();
        policy.leaving.insert(name("s13"));
    });
    assert_eq!(cores_of_batch(&status), (48, 48, Some(36)));
}

#[test]
fn spares_with_gpus_are_counted_apart() {
    let status = fleet::changed(|snapshot| {
        let observed = snapshot.observed.servers.get_mut("s23").unwrap();
        observed.facts.as_mut().unwrap().capacity.gpus = 4;
    });
    let [general, with_gpus] = status.spares_by_kind();
    assert_eq!((general.count, general.capacity.cores), (5, 80));
    assert_eq!((with_gpus.count, with_gpus.capacity.cores), (1, 16));

    // A resize is offered the same cores.
    crate::driver::Driver::on(status, "")
        .shows("5 spares: 80 cores, 315 GiB; 1 more with 4 GPUs")
        .press("jj R +900")
        .shows("80 cores");
}

#[test]
fn moved_server_has_the_same_size_in_both_pools() {
    let tenths = |tenths: u64| Bytes((tenths << 30) / 10);
    let leaves = Change::memory(tenths(3762), tenths(2508));
    let joins = Change::memory(tenths(5644), tenths(6898));
    assert_eq!([leaves.delta, joins.delta], ["-125", "+125"]);
    assert_eq!(tenths(1254).to_string(), "125 GiB");
}
