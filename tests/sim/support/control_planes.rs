//! Requests and assertions for pools whose control planes change.

use std::net::Ipv4Addr;

use pooldeck_model::{Role, RunId, ScriptVerb, ServerName};
use pooldeck_planner::{
    ops::{Create, Request, ResizeControlPlanes, SetEndpoint},
    plan::procedures::endpoint::EndpointRequest,
};
use pooldeck_sim::ScriptFault;
use pooldeck_state::run::Outcome;

use super::site::{TestSite, create, describe_run};

pub const VIP: Ipv4Addr = Ipv4Addr::new(198, 19, 255, 7);

fn vip(address: Option<Ipv4Addr>) -> EndpointRequest {
    EndpointRequest {
        vip: address,
        ..EndpointRequest::default()
    }
}

/// Creates a pool with one worker.
pub fn create_with(pool: &str, control_planes: u8, address: Option<Ipv4Addr>) -> Request {
    let Request::Create(base) = create(pool, 4, 4) else {
        unreachable!()
    };
    Create {
        control_planes,
        endpoint: vip(address),
        ..base
    }
    .into()
}

pub fn resize_to(pool: &str, count: u8) -> Request {
    ResizeControlPlanes::new(pool.parse().unwrap(), count).into()
}

pub fn set_vip(pool: &str, address: Ipv4Addr) -> Request {
    SetEndpoint {
        pool: pool.parse().unwrap(),
        to: vip(Some(address)),
    }
    .into()
}

impl TestSite {
    pub fn control_planes(&self, pool: &str) -> Vec<ServerName> {
        let pool = self.pool(pool).unwrap();
        pool.with_role(Role::ControlPlane)
            .map(|(name, _)| name.clone())
            .collect()
    }

    /// Leaves a test time to interfere before the next removal of a control plane.
    pub fn delay_next_cordon(&self, pool: &str) {
        for name in self.control_planes(pool) {
            self.sim
                .inject_fault(&name, "cordon", ScriptVerb::Apply, ScriptFault::Slow(30), 1);
        }
    }

    pub async fn expect_success(&self, run: RunId) {
        let outcome = self.wait_for_outcome(run).await;
        assert_eq!(
            outcome,
            Outcome::Succeeded,
            "{}",
            describe_run(&self.run(run))
        );
    }

    /// Waits until exactly `count` control planes are observed Ready.
    pub async fn wait_for_ready_control_planes(&self, pool: &str, count: usize) {
        let names = self.control_planes(pool);
        self.wait_until("control planes observed", |it| {
            let cluster = it
                .observed
                .pools
                .get(pool)
                .filter(|it| it.error.is_none())?;
            let ready = names
                .iter()
                .filter(|name| cluster.nodes.get(name.as_str()).is_some_and(|it| it.ready));
            (ready.count() == count).then_some(())
        })
        .await;
    }

    /// Asserts that the record, etcd, the load balancers and every node agree on `count` control planes.
    pub fn assert_control_planes(&self, pool: &str, count: usize) {
        let (record, names) = (self.pool(pool).unwrap(), self.control_planes(pool));
        assert_eq!(
            (names.len(), usize::from(record.control_planes)),
            (count, count)
        );
        let (etcd, endpoint) = self
            .sim
            .cluster(pool, |it| (it.etcd.clone(), it.endpoint.clone()))
            .unwrap();
        assert_eq!(etcd, names.iter().map(|it| (it.clone(), true)).collect());
        assert_eq!(endpoint, record.api().to_string());
        for (name, member) in &record.members {
            let (disk, url) = self
                .sim
                .machine(name, |it| (it.disk.clone(), it.api_url()))
                .unwrap();
            let backends: Vec<_> = record
                .api_addresses(member)
                .iter()
                .map(ToString::to_string)
                .collect();
            assert_eq!(url, Some(format!("https://{endpoint}")), "{name}");
            let vip = record.endpoint.vip();
            let expected = vip
                .filter(|_| names.contains(name))
                .map(|vip| (vec![vip.to_string()], backends.clone()));
            assert_eq!(
                disk.load_balancer.map(|it| (it.addresses, it.backends)),
                expected,
                "{name}"
            );
            if vip.is_none() {
                assert_eq!(
                    disk.prepared.unwrap().endpoint,
                    format!("{} {}", backends.join(" "), record.api().host),
                    "{name}"
                );
            }
        }
    }
}
