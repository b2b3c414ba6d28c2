//! The serialized size of a plan, which is stored with every run and in every state backup.

use pooldeck_fixtures::planning::{TestServer, fleet_of, name, resize, server};
use pooldeck_planner::ops::{Plan, Request};

/// The size budget: a fixed part plus a part per worker.
const BASE_BYTES: usize = 8_000;
const BYTES_PER_WORKER: usize = 400;

/// Plans the replacement of one worker in a pool of the given size.
fn change(workers: usize) -> Plan {
    let names: Vec<String> = (0..=workers + 1).map(|n| format!("s{n:03}")).collect();
    let fixtures: Vec<TestServer> = names.iter().map(|it| server(it)).collect();
    let members: Vec<&str> = names[1..=workers].iter().map(String::as_str).collect();
    let fixture = fleet_of(fixtures).pool("web", &names[0], &members);
    let mut request = resize("web", "", "");
    (request.add, request.remove) = ([name(&names[workers + 1])].into(), [name("s001")].into());
    fixture.plan(&Request::Resize(request)).unwrap()
}

#[test]
fn plan_size_is_linear_in_pool_size() {
    for workers in [25, 100, 200] {
        let bytes = serde_json::to_string(&change(workers)).unwrap().len();
        println!("{workers} workers: {bytes} bytes");
        assert!(
            bytes < BASE_BYTES + BYTES_PER_WORKER * workers,
            "{workers}: {bytes} bytes"
        );
    }
}
