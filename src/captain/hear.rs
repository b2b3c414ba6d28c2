//! Handles the commands that clients queue in the store.
//!
//! Every command gets a result, committed atomically with its effect. A confirmed plan starts only
//! after its servers are probed again and a fresh plan is no worse than the preview.

use std::collections::BTreeSet;

use jiff::{SignedDuration, Timestamp};

use super::{ask, note, owner::Controller, state::ControllerState, steer};
use crate::{
    cluster::ClusterApi,
    fleet::{PoolName, ServerName},
    plan::{Plan, Request},
    ssh::Transport,
    store::{
        StoreError,
        record::{CommandResult, Command, CONFIRM_PROBE_TIMEOUT, CommandKind},
    },
};

/// How long a command waits for pool members to be probed before it uses their cached status.
const MEMBER_PROBE_WAIT: SignedDuration = SignedDuration::from_secs(10);

/// A live watch updates at least every 10 seconds. Re-planning against older data would only
/// compare the preview with itself.
const MAX_CLUSTER_STATUS_AGE: SignedDuration = SignedDuration::from_secs(30);

/// A command waiting for fresh probe results.
pub struct ProbeWait {
    /// Servers whose probe has not returned.
    pub unprobed: BTreeSet<ServerName>,
    pub since: Timestamp,
}

impl<T: Transport, C: ClusterApi> Controller<T, C> {
    /// Executes a command, or starts the probes it needs. Called on every tick until it has a
    /// result.
    pub fn handle_command(&mut self, key: &str, command: &Command, now: Timestamp) -> Result<(), StoreError> {
        let respond = |state: &mut ControllerState, result: CommandResult| ask::complete(state, key, command, result);
        if ask::is_expired(command, now) && !self.probe_waits.contains_key(key) {
            let result = "no captain took it within 60 s, so it is void\nhint: ask again";
            return respond(&mut self.state, CommandResult::Rejected(result.to_owned()));
        }
        match &command.kind {
            CommandKind::Confirm { .. } | CommandKind::Check(_) | CommandKind::Resume(_) => {
                self.probe_then_execute(key, command, now)
            }
            CommandKind::Pause(run) | CommandKind::Cancel(run) | CommandKind::Rollback(run) => {
                match steer::run_control_events(self.state.snapshot.runs.get(run), &command.kind, &command.by) {
                    Ok(events) => ask::complete_with_events(&mut self.state, *run, &events, key, command, now),
                    Err(reason) => respond(&mut self.state, CommandResult::Rejected(reason)),
                }
            }
            CommandKind::Decide(decision) => match steer::decision_events(&self.state, decision, &command.by) {
                Ok(events) => ask::complete_with_events(&mut self.state, decision.run, &events, key, command, now),
                Err(reason) => respond(&mut self.state, CommandResult::Rejected(reason)),
            },
            CommandKind::Trust(server) => {
                self.transport.clear_host_key_error(server);
                if let Some(server) = self.state.snapshot.fleet.servers.get(server) {
                    self.prober.probe_now(server, now);
                }
                respond(
                    &mut self.state,
                    CommandResult::Done(format!("{server} is tried again")),
                )
            }
            CommandKind::Forget(server) => {
                let (answer, mut commit) = self.state.forget(server)?;
                ask::put_result(&self.state, &mut commit, key, command, answer)?;
                self.state.commit(commit)
            }
            CommandKind::Protect { pool, on, typed } => {
                note::set_protection(&mut self.state, key, command, (pool, *on, typed.as_deref()))
            }
            CommandKind::UpdateMetadata(update) => note::apply_update(&mut self.state, key, command, update, now),
        }
    }

    fn probe_then_execute(
        &mut self,
        key: &str,
        command: &Command,
        now: Timestamp,
    ) -> Result<(), StoreError> {
        if !self.probe_waits.contains_key(key) {
            let wait = self.start_probes(command, now);
            self.probe_waits.insert(key.to_owned(), wait);
        }
        let Some(wait) = self.probe_waits.get(key) else {
            return Ok(());
        };
        if !self.probes_finished(command, wait, now) {
            return Ok(());
        }
        let unprobed = wait.unprobed.clone();
        let result = self.execute_probed(key, command, &unprobed, now);
        if !matches!(result, Err(StoreError::Conflict(_))) {
            self.probe_waits.remove(key);
        }
        self.start_ready_steps();
        result
    }

    fn start_probes(&mut self, command: &Command, now: Timestamp) -> ProbeWait {
        let listed = &self.state.snapshot.fleet.servers;
        let mut names = ask::servers_to_probe(&self.state, command);
        if names.is_empty() && matches!(command.kind, CommandKind::Check(_)) {
            names = listed.keys().cloned().collect();
            self.prober.probe_all(now);
        } else {
            for server in names.iter().filter_map(|name| listed.get(name)) {
                self.prober.probe_now(server, now);
            }
        }
        names.retain(|name| listed.contains_key(name));
        ProbeWait {
            unprobed: names.into_iter().collect(),
            since: now,
        }
    }

    /// Whether all probes and the pool's API have responded, or the wait has timed out.
    fn probes_finished(&self, command: &Command, wait: &ProbeWait, now: Timestamp) -> bool {
        let pool = match &command.kind {
            CommandKind::Confirm { plan, .. } => self.existing_pool(plan),
            _ => None,
        };
        let is_recent = |at: Timestamp| now.duration_since(at) < MAX_CLUSTER_STATUS_AGE;
        let cluster_is_fresh = pool.is_none_or(|pool| self.last_api_attempt(pool, now).is_some_and(is_recent));
        // Probes of healthy servers may be queued behind unreachable ones.
        let whole_fleet = matches!(&command.kind, CommandKind::Check(names) if names.is_empty());
        let max_wait = if whole_fleet || !cluster_is_fresh || unprobed_joiner(command, &wait.unprobed).is_some()
        {
            CONFIRM_PROBE_TIMEOUT
        } else {
            MEMBER_PROBE_WAIT
        };
        let all = wait.unprobed.is_empty() && cluster_is_fresh;
        all || max_wait <= now.duration_since(wait.since)
    }

    /// The pool that the plan changes, unless the plan creates it.
    fn existing_pool<'a>(&self, plan: &'a Plan) -> Option<&'a PoolName> {
        let pools = &self.state.snapshot.fleet.pools;
        plan.request.pool().filter(|pool| pools.contains_key(*pool))
    }

    /// When this controller last tried the pool's API, successfully or not.
    fn last_api_attempt(&self, pool: &PoolName, now: Timestamp) -> Option<Timestamp> {
        let tried = self.state.snapshot.observed.pools.get(pool)?.last_attempt;
        tried.filter(|at| self.state.is_in_epoch(*at, now))
    }

    fn execute_probed(
        &mut self,
        key: &str,
        command: &Command,
        unprobed: &BTreeSet<ServerName>,
        now: Timestamp,
    ) -> Result<(), StoreError> {
        let result = match &command.kind {
            CommandKind::Resume(_) => return ask::resume_run(&mut self.state, key, command, now),
            CommandKind::Confirm { plan, .. } => {
                let Some(reason) = self.stale_data_error(command, plan, unprobed, now) else {
                    let site = self.site();
                    return ask::confirm_plan(&mut self.state, &site, key, command, now);
                };
                CommandResult::Rejected(reason)
            }
            kind => {
                // The client reads the probe results as soon as it sees the command result.
                self.cache.flush(self.state.store.as_ref())?;
                CommandResult::Done(probe_summary(kind, unprobed))
            }
        };
        ask::complete(&mut self.state, key, command, result)
    }

    /// Returns why observations are too unreliable to start the plan.
    fn stale_data_error(
        &self,
        command: &Command,
        plan: &Plan,
        unprobed: &BTreeSet<ServerName>,
        now: Timestamp,
    ) -> Option<String> {
        if let Some(partition) = &self.partition {
            return Some(format!(
                "nothing new starts: {}\nhint: ask again when that is over",
                partition.reason
            ));
        }
        if let Some(name) = unprobed_joiner(command, unprobed) {
            return Some(format!(
                "{name} does not answer now, so nobody knows whether it is still free\nhint: `pooldeck server check {name}`, then ask again"
            ));
        }
        // Destroying a pool without a drain does not need its API.
        let needs_api = !matches!(&plan.request, Request::Destroy(request) if request.without_drain);
        let pool = self.existing_pool(plan).filter(|_| needs_api);
        pool.is_some_and(|pool| self.last_api_attempt(pool, now).is_none()).then(|| {
            "the pool's API has not answered this captain yet: what the preview says of its pods may be old\nhint: ask again in a minute".to_owned()
        })
    }
}

/// Returns a joining server whose probe has not returned.
fn unprobed_joiner<'a>(command: &'a Command, unprobed: &BTreeSet<ServerName>) -> Option<&'a ServerName> {
    let CommandKind::Confirm { plan, .. } = &command.kind else {
        return None;
    };
    let mut joining = plan.summary.incoming.iter().map(|it| &it.server);
    joining.find(|name| unprobed.contains(*name))
}

fn probe_summary(kind: &CommandKind, unprobed: &BTreeSet<ServerName>) -> String {
    let (prefix, names): (_, Vec<&str>) = match kind {
        _ if !unprobed.is_empty() => {
            let missing = unprobed.iter().map(ServerName::as_str);
            ("no answer yet from", missing.collect())
        }
        CommandKind::Check(names) if !names.is_empty() => {
            let probed = names.iter().map(ServerName::as_str);
            ("looked at", probed.collect())
        }
        _ => return "looked at all of them".to_owned(),
    };
    format!("{prefix} {}", names.join(", "))
}
