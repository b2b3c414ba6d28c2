//! Finds the highest epoch, run number and revision that the lost store used.

use super::{Evidence, Recovery};
use crate::{
    model::{Epoch, RunId},
    store::Revision,
};

const APART: u64 = 1000;

pub(super) const fn apart(number: u64) -> u64 {
    (number / APART + 1) * APART
}

const MOST: u64 = i64::MAX as u64 / 2;

const fn can_be(number: u64) -> bool {
    number < MOST
}

pub fn highest_epoch(evidence: &Evidence) -> Epoch {
    let ours = |said: &Option<(String, u64)>| {
        let (fleet, number) = said.as_ref()?;
        (*fleet == evidence.fleet.0).then_some(*number)
    };
    let heard = evidence
        .servers
        .values()
        .filter_map(|it| ours(&it.history.epoch));
    let claims = evidence
        .claimed()
        .filter_map(|it| Some(it.host.claim()?.epoch));
    let copy = evidence.backup.as_ref();
    let copy = copy.and_then(|copy| Some(copy.snapshot.lease.as_ref()?.epoch.0));
    let all = heard.chain(claims).chain(copy).filter(|it| can_be(*it));
    Epoch(all.max().unwrap_or(0))
}

pub(super) fn highest_revision(evidence: &Evidence) -> Revision {
    let copies = evidence.servers.values();
    let copies = copies.filter_map(|it| it.history.backup.as_ref());
    let ours = copies.filter(|(fleet, number)| *fleet == evidence.fleet.0 && can_be(*number));
    ours.map(|(_, number)| *number).max().unwrap_or(0)
}

pub(super) fn highest_run(evidence: &Evidence) -> u64 {
    let counted = evidence.servers.values().map(|it| it.history.last_run);
    let claims = evidence
        .claimed()
        .filter_map(|it| it.host.claim()?.run.parse().ok());
    let copy = evidence.backup.iter();
    let copy = copy.filter_map(|copy| Some(copy.snapshot.runs.keys().last()?.0));
    let all = counted.chain(claims).chain(copy).filter(|it| can_be(*it));
    all.max().unwrap_or(0)
}

pub(super) fn doubt_the_copy(evidence: &Evidence, recovery: &mut Recovery) {
    let Some(copy) = &evidence.backup else { return };
    let last = copy.snapshot.runs.keys().last();
    let recovered = copy.snapshot.recovered.as_ref().map(|it| it.run);
    let last = last.copied().max(recovered).unwrap_or(RunId(0));
    let applied = evidence
        .servers
        .values()
        .flat_map(|it| it.applied(&evidence.fleet));
    let claims = evidence
        .claimed()
        .filter_map(|it| it.host.claim()?.run.parse().ok());
    let newest = applied
        .map(|it| it.run.0)
        .chain(claims)
        .filter(|it| can_be(*it));
    let newest = newest.max().unwrap_or(0);
    if last.0 + 1 < newest {
        let what = format!("it ends with run {last}, and servers know of run {newest}");
        let so = "what was asked for since is not known: look at the size of each pool";
        recovery.add_conflict(&format!("the copy on {}", copy.server), what, so);
    }
}
