//! The crash scenarios that back up and restore a pool.

use pooldeck_model::ServerName;
use pooldeck_planner::ops::Request;

use super::scenario::{build_site, start_with_retry};
use crate::support::{
    backups::{BackupDir, POOL},
    control_planes::{VIP, create_with},
    site::TestSite,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Recovery {
    Backup,
    VerifyOnly,
    /// Three running control planes.
    InPlace,
    /// Of five control planes with a virtual IP, one is running, two are off and two are erased.
    FiveOntoSpares,
}

impl Recovery {
    pub const ALL: [Self; 4] = [
        Self::Backup,
        Self::VerifyOnly,
        Self::InPlace,
        Self::FiveOntoSpares,
    ];

    const fn control_planes(self) -> u8 {
        match self {
            Self::Backup | Self::VerifyOnly => 1,
            Self::InPlace => 3,
            Self::FiveOntoSpares => 5,
        }
    }

    pub async fn setup(self) -> TestSite {
        let (count, is_lost) = (self.control_planes(), self == Self::FiveOntoSpares);
        let mut site = build_site(
            21,
            usize::from(count) + if is_lost { 2 } else { 0 },
            1,
            false,
        );
        let (captain, dir) = (site.captain(), BackupDir::new());
        let run = start_with_retry(&site, &create_with(POOL, count, is_lost.then_some(VIP))).await;
        site.expect_success(run).await;
        let request = if self == Self::Backup {
            dir.request(POOL)
        } else {
            site.expect_success(site.start(dir.request(POOL)).await)
                .await;
            let mut request = site.inspect(dir.restore(POOL)).await.unwrap();
            request.verify_only = self == Self::VerifyOnly;
            request.into()
        };
        if is_lost {
            let names = site.control_planes(POOL);
            site.lose(&names[..2], &names[2..4]).await;
        }
        captain.abort();
        site.prepared = Some((request, dir));
        site
    }

    pub fn request(site: &TestSite) -> Request {
        site.prepared.as_ref().unwrap().0.clone()
    }

    pub fn verify(self, site: &TestSite) {
        site.assert_control_planes(POOL, self.control_planes().into());
        assert!(!site.prepared.as_ref().unwrap().1.files().is_empty());
        assert_eq!(
            site.sim.with(|world| world.split_brains.clone()),
            Vec::<ServerName>::new()
        );
        let is_restored = site.sim.cluster(POOL, |it| !it.restored_by.is_empty());
        assert_eq!(is_restored, Some(self.control_planes() > 1));
    }
}
