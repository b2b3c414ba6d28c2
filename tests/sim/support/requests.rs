//! Constructors for common requests.

use std::collections::BTreeSet;

use pooldeck_model::{Bytes, Capacity, Cni, SizeChange, pool::labels::PoolScheduling};
use pooldeck_planner::{
    ops::{Create, Destroy, Reboot, Request, Resize},
    plan::addons::AddonSelection,
};

pub fn create(pool: &str, cores: u32, gib: u64) -> Request {
    Request::Create(Create {
        only: pooldeck_model::pool::labels::LabelSelector::default(),
        pool: pool.parse().unwrap(),
        desired: Capacity::new(cores, Bytes::gib(gib)),
        fit: None,
        control_planes: 1,
        control_plane_servers: BTreeSet::new(),
        version: None,
        servers: BTreeSet::new(),
        pod_cidr: None,
        service_cidr: None,
        cni: Cni::Flannel,
        addons: pooldeck_planner::plan::addons::AddonSelection::default(),
        endpoint: pooldeck_planner::plan::procedures::endpoint::EndpointRequest::default(),
        scheduling: PoolScheduling::default(),
        sources: None,
        security: pooldeck_model::pool::security::SecurityRequest::default(),
        accept_less: false,
    })
}

/// Resizes a pool by a number of cores, such as `+16` or `-8`.
pub fn resize(pool: &str, cores: &str) -> Request {
    let cores: SizeChange<u32> = cores.parse().unwrap();
    Request::Resize(Resize {
        cores: Some(cores),
        shrink: true,
        ..Resize::unchanged(pool.parse().unwrap())
    })
}

pub fn destroy(pool: &str) -> Request {
    Request::Destroy(Destroy {
        pool: pool.parse().unwrap(),
        without_drain: false,
    })
}

/// Reboots every server of a pool, `max_unavailable` workers at a time.
pub fn reboot(pool: &str, max_unavailable: usize, update_os: bool) -> Request {
    Request::Reboot(Reboot {
        pool: pool.parse().unwrap(),
        max_unavailable: max_unavailable.try_into().unwrap(),
        update_os,
        if_needed: false,
        in_window: false,
        servers: Vec::new(),
    })
}

/// `words` are names and `ADDON.KEY=VALUE` settings.
pub fn enable_addons(pool: &str, words: &str) -> Request {
    let selection = addon_selection(words);
    Request::EnableAddons(pooldeck_planner::ops::EnableAddons {
        pool: pool.parse().unwrap(),
        addons: selection.addons,
        set: selection.set,
        reinstall: false,
    })
}

/// Parses add-on names and settings, separated by spaces. `none` omits the fleet's defaults.
pub fn addon_selection(words: &str) -> AddonSelection {
    let mut selection = AddonSelection::default();
    for word in words.split_whitespace() {
        match word {
            "none" => selection.no_default_addons = true,
            _ if word.contains('=') => selection.set.push(word.parse().unwrap()),
            _ => selection.addons.push(word.parse().unwrap()),
        }
    }
    selection
}
