//! Property tests over random fleets and requests.

use pooldeck_fixtures::planning::{
    TestFleet, TestServer, create, destroy, fleet_of, name, now, pool, resize, server,
};
use pooldeck_model::{Bytes, Capacity, ServerState, SizeChange, server_state};
use pooldeck_planner::{
    ops::{Plan, Request, Resize},
    plan::lint::lint,
};
use proptest::prelude::*;

/// Size class, zone and fault of a generated server.
type GeneratedServer = (usize, u8, u8);

const SIZES: [(u32, u64); 6] = [(2, 4), (4, 16), (8, 32), (16, 62), (24, 94), (64, 250)];

fn fleets() -> impl Strategy<Value = TestFleet> {
    proptest::collection::vec((0..SIZES.len(), 0_u8..4, 0_u8..12), 4..24).prop_map(|generated| {
        fleet_of(
            generated
                .iter()
                .enumerate()
                .map(|(at, generated)| generated_server(at + 1, *generated)),
        )
    })
}

fn generated_server(number: usize, (size, zone, fault): GeneratedServer) -> TestServer {
    let (cores, gib) = SIZES[size];
    let it = server(&format!("s{number:02}")).size(cores, gib);
    let it = match zone {
        0 => it,
        zone => it.zone(&format!("z{zone}")),
    };
    match fault {
        0 => it.unreachable(),
        1 => it.serving("tcp 389 slapd"),
        2 => it.disabled(),
        3 => it.claimed_by("0011223344556677"),
        4 => it.pending_cleanup_for("old"),
        _ => it,
    }
}

#[derive(Debug, Clone, Copy)]
struct ResizeInput {
    cores: Option<SizeChange<u32>>,
    gib: Option<SizeChange<u32>>,
    accept_less: bool,
}

fn resize_inputs() -> impl Strategy<Value = ResizeInput> {
    let change = || {
        prop_oneof![
            (0_u32..200).prop_map(SizeChange::To),
            (0_u32..60).prop_map(SizeChange::More),
            (0_u32..60).prop_map(SizeChange::Less),
        ]
    };
    let some = || proptest::option::of(change());
    (some(), some(), any::<bool>()).prop_map(|(cores, gib, accept_less)| ResizeInput {
        cores,
        gib,
        accept_less,
    })
}

fn request(input: ResizeInput) -> Resize {
    let bytes = |n: u32| Bytes::gib(u64::from(n) * 4);
    Resize {
        cores: input.cores,
        memory: input.gib.map(|change| match change {
            SizeChange::To(n) => SizeChange::To(bytes(n)),
            SizeChange::More(n) => SizeChange::More(bytes(n)),
            SizeChange::Less(n) => SizeChange::Less(bytes(n)),
        }),
        shrink: true,
        accept_less: input.accept_less,
        ..resize("web", "", "")
    }
}

/// Creates a pool if the fleet is large enough.
fn with_pool(fixture: TestFleet, cores: u32, gib: u64) -> Option<(TestFleet, Plan)> {
    let plan = fixture
        .plan(&Request::Create(create("web", cores, gib)))
        .ok()?;
    Some((fixture.apply(&plan), plan))
}

fn all_spare(fixture: &TestFleet, plan: &Plan) -> bool {
    plan.summary.incoming.iter().all(|it| {
        let status = fixture.observed.servers.get(&it.server);
        server_state(&fixture.fleet, status, &it.server, now()) == ServerState::Spare
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    #[test]
    fn create_satisfies_invariants(fixture in fleets(), cores in 1_u32..80, gib in 1_u64..300) {
        let input = Request::Create(create("web", cores, gib));
        let Ok(plan) = fixture.plan(&input) else { return Ok(()) };
        prop_assert_eq!(lint(&plan), Vec::<String>::new());
        prop_assert!(all_spare(&fixture, &plan));
        prop_assert!(plan.pool_after().unwrap().installed_capacity().covers(Capacity::new(cores, Bytes::gib(gib))));
        prop_assert_eq!(&fixture.plan(&input).unwrap(), &plan);
        let end = fixture.clone().apply(&plan).plan(&destroy("web", false)).unwrap();
        prop_assert_eq!(lint(&end), Vec::<String>::new());
        prop_assert_eq!(end.pool_after(), None);
    }

    #[test]
    fn resize_satisfies_invariants(
        fixture in fleets(),
        cores in 1_u32..60,
        gib in 1_u64..200,
        input in resize_inputs(),
    ) {
        let Some((fixture, created)) = with_pool(fixture, cores, gib) else { return Ok(()) };
        let input = request(input);
        let Ok(plan) = fixture.plan(&Request::Resize(input.clone())) else { return Ok(()) };
        prop_assert_eq!(lint(&plan), Vec::<String>::new());
        prop_assert!(all_spare(&fixture, &plan));
        let desired = plan.summary.desired;
        if !input.accept_less {
            prop_assert!(!plan.falls_short());
        }
        let is_below = |was: Capacity| {
            matches!(input.cores, Some(SizeChange::Less(1..)))
                || matches!(input.memory, Some(SizeChange::Less(Bytes(1..))))
                || input.cores.is_some() && desired.cores < was.cores
                || input.memory.is_some() && desired.memory < was.memory
        };
        if !is_below(fixture.fleet.pools["web"].installed_capacity()) {
            prop_assert!(plan.summary.outgoing.is_empty(), "removed a worker although no total was lowered");
        } else if is_below(created.summary.desired) && !input.accept_less {
            // No unnecessary worker remains.
            let after = plan.pool_after().unwrap();
            for (server, member) in after.with_role(pooldeck_model::Role::Worker) {
                let rest = after.installed_capacity().saturating_sub(member.installed_capacity());
                prop_assert!(!rest.covers(desired), "{} could go", server);
            }
        }
    }

    #[test]
    fn absolute_resize_is_idempotent(
        fixture in fleets(),
        cores in 1_u32..60,
        gib in 1_u64..200,
        to in (0_u32..200, 0_u64..800),
        named in (any::<bool>(), any::<bool>()),
        accept_less in any::<bool>(),
    ) {
        let Some((fixture, _)) = with_pool(fixture, cores, gib) else { return Ok(()) };
        let input = Request::Resize(Resize {
            cores: named.0.then_some(SizeChange::To(to.0)),
            memory: named.1.then_some(SizeChange::To(Bytes::gib(to.1))),
            shrink: true,
            accept_less,
            ..resize("web", "", "")
        });
        let Ok(plan) = fixture.plan(&input) else { return Ok(()) };
        let again = fixture.apply(&plan).plan(&input).unwrap();
        prop_assert!(again.is_empty(), "{} and then {}", plan.summary.title, again.summary.title);
    }
}

#[test]
fn plan_id_depends_on_generation_but_not_probe_age() {
    let fixture = fleet_of([server("s01"), server("s02"), server("s03"), server("s04")]).pool(
        "web",
        "s01",
        &["s02"],
    );
    let input = Request::Resize(resize("web", "+8", ""));
    let plan = fixture.plan(&input).unwrap();
    let mut later = fixture.clone();
    later.fleet.pools.get_mut("web").unwrap().generation += 1;
    assert_ne!(later.plan(&input).unwrap().id, plan.id);
    let mut older = fixture;
    older.observed.servers.get_mut("s04").unwrap().last_seen = "2026-11-21T11:00:00Z".parse().ok();
    assert_eq!(
        older.plan(&input).unwrap().id,
        plan.id,
        "probe age changed the plan ID"
    );
    assert!(plan.pool.unwrap().members.contains_key(&name("s03")));
    assert_eq!(plan.request.pool(), Some(&pool("web")));
}
