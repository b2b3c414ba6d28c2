//! The crash scenarios that change a pool's control planes or its endpoint.

use pooldeck_model::RunId;
use pooldeck_planner::ops::{Replace, Request};
use pooldeck_state::store::command::CommandKind;

use super::scenario::{build_site, start_with_retry};
use crate::support::{
    control_planes::{VIP, create_with, resize_to, set_vip},
    site::TestSite,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    CreateFive,
    SetVip,
    OneToThree,
    ThreeToFive,
    FiveToThree,
    ThreeToOne,
    ReplaceOnlyOne,
    /// Two of five are powered off.
    ReplaceFailed,
    /// While three shrink to one, the second to leave loses power for a while.
    QuorumAtRisk,
}

impl Change {
    pub const ALL: [Self; 9] = [
        Self::CreateFive,
        Self::SetVip,
        Self::OneToThree,
        Self::ThreeToFive,
        Self::FiveToThree,
        Self::ThreeToOne,
        Self::ReplaceOnlyOne,
        Self::ReplaceFailed,
        Self::QuorumAtRisk,
    ];

    /// Returns the number of control planes before and after, and whether the pool has a virtual IP.
    const fn shape(self) -> (u8, u8, bool) {
        match self {
            Self::CreateFive => (0, 5, true),
            Self::SetVip => (3, 3, false),
            Self::OneToThree => (1, 3, false),
            Self::ThreeToFive => (3, 5, true),
            Self::FiveToThree => (5, 3, true),
            Self::ThreeToOne => (3, 1, false),
            Self::ReplaceOnlyOne => (1, 1, false),
            Self::ReplaceFailed => (5, 5, true),
            Self::QuorumAtRisk => (3, 1, true),
        }
    }

    pub async fn setup(self) -> TestSite {
        let (before, after, has_vip) = self.shape();
        let replacements = match self {
            Self::ReplaceOnlyOne => 1,
            Self::ReplaceFailed => 2,
            _ => 0,
        };
        let site = build_site(21, usize::from(before.max(after)) + replacements, 1, false);
        if before == 0 {
            return site;
        }
        let captain = site.captain();
        let run = start_with_retry(&site, &create_with("ha", before, has_vip.then_some(VIP))).await;
        site.expect_success(run).await;
        let failed = if self == Self::ReplaceFailed { 2 } else { 0 };
        for name in &site.control_planes("ha")[..failed] {
            site.sim.power_off(name);
        }
        site.wait_for_ready_control_planes("ha", usize::from(before) - failed)
            .await;
        captain.abort();
        if self == Self::QuorumAtRisk {
            site.delay_next_cordon("ha");
        }
        site
    }

    pub fn request(self, site: &TestSite) -> Request {
        match self {
            Self::CreateFive => create_with("ha", 5, Some(VIP)),
            Self::SetVip => set_vip("ha", VIP),
            Self::ReplaceOnlyOne | Self::ReplaceFailed => {
                Replace::new("ha".parse().unwrap(), site.control_planes("ha").remove(0)).into()
            }
            _ => resize_to("ha", self.shape().1),
        }
    }

    pub async fn intervene(self, site: &TestSite, run: RunId) {
        if self != Self::QuorumAtRisk {
            return;
        }
        let second = site.run(run).plan().summary.outgoing[1].server.clone();
        site.sim.power_off(&second);
        site.wait_until("the removal is refused", |it| {
            assert!(
                site.sim.with(|world| world.cluster_of("ha")).is_some(),
                "etcd lost quorum"
            );
            it.runs[&run].paused.is_some().then_some(())
        })
        .await;
        site.sim.power_on(&second);
        site.wait_for_ready_control_planes("ha", 3).await;
        site.submit(CommandKind::Resume(run)).await;
    }

    pub fn verify(self, site: &TestSite) {
        site.assert_control_planes("ha", self.shape().1.into());
    }
}
