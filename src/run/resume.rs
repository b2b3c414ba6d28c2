//! The preview shown before resuming a run: remaining steps, and servers that changed since
//! confirmation.

use std::collections::BTreeMap;

use jiff::Timestamp;

use super::{Direction, Run, StepState};
use crate::model::{Fleet, Observed, ServerName, ServerState, server_state};

/// `MemTotal` varies slightly between boots and kernels. A missing DIMM exceeds this tolerance.
const MIN_MEMORY_PERCENT: u64 = 98;

/// The remaining work of a run, checked against the current state of the fleet.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ResumePreview {
    /// Each server with a description of its remaining steps.
    pub remaining: Vec<(ServerName, String)>,
    /// Servers whose state cannot be checked now.
    pub unknown: Vec<String>,
    /// Changes since confirmation that prevent resuming.
    pub blockers: Vec<String>,
}

impl Run {
    /// Checks the remaining work against the fleet. `enabled` tells whether the inventory enables a
    /// server.
    pub fn resume_preview(
        &self,
        fleet: &Fleet,
        observed: &Observed,
        enabled: &dyn Fn(&ServerName) -> bool,
        now: Timestamp,
    ) -> ResumePreview {
        let mut preview = ResumePreview {
            remaining: self.remaining_steps(),
            ..ResumePreview::default()
        };
        let remaining: Vec<ServerName> = preview
            .remaining
            .iter()
            .map(|(name, _)| name.clone())
            .collect();
        let forward = remaining
            .iter()
            .filter(|name| self.direction(name) == Direction::Forward);
        for name in forward {
            let status = observed.servers.get(name);
            let joining = self.is_joining(name);
            let must_be_enabled = self.plan().must_be_enabled().any(|it| it == name);
            if must_be_enabled && !self.has_joined(name) && !enabled(name) {
                preview
                    .blockers
                    .push(format!("{name} is no longer enabled"));
                continue;
            }
            match status.and_then(|status| status.error.as_ref()) {
                // The confirmed plan already assumed that it is unreachable.
                Some(_) if self.is_force_removed(name) => (),
                None if self.is_force_removed(name) => preview.blockers.push(format!(
                    "{name} was to be force-removed but is reachable again"
                )),
                Some(error) => {
                    let text = format!("{name}: {}", error.kind.label());
                    // An unreachable member does not block resuming; its steps wait for it.
                    if joining && !self.has_started_on(name) {
                        preview.blockers.push(text);
                    } else {
                        preview.unknown.push(text);
                    }
                }
                None => self.check_server(fleet, observed, name, now, &mut preview),
            }
        }
        preview
    }

    /// Returns each server with a description of its remaining steps.
    pub fn remaining_steps(&self) -> Vec<(ServerName, String)> {
        let mut found: BTreeMap<&ServerName, Vec<&str>> = BTreeMap::new();
        for (step, progress) in self.progress() {
            let remains = match self.direction(&step.target) {
                Direction::Forward => match progress.state {
                    StepState::Verified => false,
                    StepState::Failed { .. } => {
                        self.paused_failures().any(|(it, _)| it.id == step.id)
                    }
                    _ => true,
                },
                Direction::Back => progress.attempt > 0 && progress.state != StepState::Undone,
                Direction::Halted => false,
            };
            if remains {
                let steps = found.entry(&step.target).or_default();
                steps.push(step.action.name());
            }
        }
        let line = |(server, steps): (&ServerName, Vec<&str>)| {
            let back = self.direction(server) == Direction::Back;
            let prefix = if back { "undo " } else { "" };
            (server.clone(), format!("{prefix}{}", steps.join(", ")))
        };
        found.into_iter().map(line).collect()
    }

    /// Compares a server's identity, capacity and state with the confirmed plan.
    fn check_server(
        &self,
        fleet: &Fleet,
        observed: &Observed,
        name: &ServerName,
        now: Timestamp,
        preview: &mut ResumePreview,
    ) {
        let status = observed.servers.get(name);
        let facts = status.and_then(|status| status.facts.as_ref());
        let planned = self.plan().pool.as_ref();
        let planned = planned.and_then(|pool| pool.members.get(name));
        let machine = facts.and_then(|facts| facts.machine.as_ref());
        if let (Some(expected), Some(actual)) = (planned.map(|member| &member.machine), machine)
            && expected != actual
        {
            preview
                .blockers
                .push(format!("{name} has a different machine ID"));
        }
        let Some(joining) = planned.filter(|_| self.is_joining(name)) else {
            return;
        };
        if let Some(facts) = facts
            && (facts.capacity.cores < joining.capacity.cores
                || facts.capacity.memory.0 < joining.capacity.memory.0 / 100 * MIN_MEMORY_PERCENT)
        {
            preview.blockers.push(format!(
                "{name} has {} and {}, expected {} and {}",
                facts.capacity.cpus(),
                facts.capacity.memory,
                joining.capacity.cores,
                joining.capacity.memory
            ));
        }
        if self.has_started_on(name) {
            return;
        }
        let mut free = fleet.clone();
        free.busy.remove(name);
        for pool in free.pools.values_mut() {
            pool.members.remove(name);
        }
        match server_state(&free, status, name, now) {
            ServerState::Spare => (),
            other => preview
                .blockers
                .push(format!("{name} is no longer spare: {other}")),
        }
    }

    fn has_started_on(&self, server: &ServerName) -> bool {
        let mut steps = self.progress();
        steps.any(|(step, progress)| step.target == *server && progress.attempt > 0)
    }
}
