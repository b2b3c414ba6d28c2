//! Decides which servers need cleanup after recovery.

use super::{ClaimedHost, Recovery, evidence::Evidence, pools::Known, runs::node_elsewhere};
use crate::model::{Claim, Facts, PendingCleanup, Role, RunId, ServerName};

pub(super) const PERSON: &str =
    "needs a person: it is not taken in, nor ever selected while the claim is there";

pub(super) fn owe(
    evidence: &Evidence,
    it: &ClaimedHost<'_>,
    reason: &str,
    slot: Option<u16>,
    recovery: &mut Recovery,
) {
    let run = it.host.claim().map_or("", |claim| &claim.run);
    let run = RunId(run.parse().unwrap_or(0));
    let debt = PendingCleanup {
        pool: it.pool.clone(),
        machine: it.machine.clone(),
        run,
        since: evidence.at,
        reason: format!("{reason}: run {run} left it so when the store was lost"),
        cidr_index: slot,
    };
    recovery.cleanups.insert(it.name.clone(), debt);
}

pub(super) fn kubelet_runs(it: &ClaimedHost<'_>) -> bool {
    let facts = it.host.facts.as_ref();
    facts.is_ok_and(Facts::runs_kubelet)
}

pub(super) fn of_a_pool_that_is_gone(
    evidence: &Evidence,
    known: &Known<'_>,
    recovery: &mut Recovery,
) {
    for it in &known.claimed {
        let claim = it.host.claim();
        let is_head = claim.is_some_and(|claim| claim.role == Role::ControlPlane.as_str());
        if kubelet_runs(it) && !is_head {
            let what = format!(
                "pool {} has no control plane any more, and a kubelet of it runs here",
                known.name
            );
            recovery.add_conflict(&it.name, what, PERSON);
        } else {
            let reason = format!("pool {} has no control plane", known.name);
            owe(evidence, it, &reason, None, recovery);
        }
    }
    let members = known.copy.into_iter().flat_map(|copy| &copy.members);
    let silent = members.filter(|(name, was)| {
        let moved = node_elsewhere(evidence, name, &known.name).is_some();
        evidence.machine(&was.machine).is_none() && !moved
    });
    for (name, was) in silent {
        let debt = PendingCleanup {
            pool: known.name.clone(),
            machine: was.machine.clone(),
            run: RunId(0),
            since: evidence.at,
            reason: "its pool is gone, and it does not answer".to_owned(),
            cidr_index: None,
        };
        recovery.cleanups.insert(name.clone(), debt);
    }
}

pub(super) fn of_the_copy(evidence: &Evidence, recovery: &mut Recovery) {
    let Some(copy) = &evidence.backup else { return };
    for (name, debt) in &copy.snapshot.fleet.pending_cleanups {
        let answers = evidence.machine(&debt.machine);
        let later = |claim: &Claim| claim.is_later_than(debt.run);
        let stands = match answers.map(|it| it.claim()) {
            None => true,
            Some(Some(claim)) => {
                claim.belongs_to(&evidence.fleet)
                    && claim.pool == debt.pool.as_str()
                    && !later(claim)
            }
            Some(None) => false,
        };
        if stands && recovery.pool_of(name).is_none() {
            recovery.cleanups.insert(name.clone(), debt.clone());
        }
    }
}

pub(super) fn unseen(evidence: &Evidence, recovery: &mut Recovery) {
    let listed = |it: &ClaimedHost<'_>| it.host.server.name.clone();
    let renamed = evidence.claimed().filter(|it| it.name != listed(it));
    for it in renamed {
        let what = format!("the inventory calls it {}", listed(&it));
        recovery.add_conflict(
            &it.name,
            what,
            "it keeps its node's name; the other one is shown as the same machine",
        );
    }
    for (name, witness) in &evidence.servers {
        match &witness.facts {
            Err(reason) if !recovery.accounts_for(name) => {
                let reason = reason.lines().next().unwrap_or_default().to_owned();
                recovery.unreachable.insert(name.clone(), reason);
            }
            Err(_) => (),
            Ok(facts) => {
                let claim = facts.claim.as_ref();
                if let Some(claim) = claim.filter(|claim| !claim.belongs_to(&evidence.fleet)) {
                    recovery.foreign.insert(name.clone(), claim.describe());
                } else if let Some(claim) = claim
                    && !is_understood(evidence, name)
                {
                    let what = format!("its claim cannot be understood: pool `{}`", claim.pool);
                    recovery.add_conflict(name, what, PERSON);
                }
            }
        }
    }
}

fn is_understood(evidence: &Evidence, name: &ServerName) -> bool {
    evidence.claimed().any(|it| it.host.server.name == *name)
}
