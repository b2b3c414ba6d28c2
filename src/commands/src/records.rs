//! The commands that change only the store. Each method adds to one commit, and returns the message
//! for the operator.

use std::{collections::BTreeSet, net::IpAddr};

use jiff::Timestamp;
use pooldeck_model::{
    Actor, ConnectErrorKind, Diagnostic, ErrorKind, Fleet, FleetSettingsUpdate, Maintenance, Note,
    PendingCleanup, Pool, PoolName, PoolUpdate, RunId, ServerName,
    addon::{AddonCatalog, AddonDefinition, AddonName, Assignment, Capability},
    auth::access::{AccessChange, GrantRecord, parse_subject},
    hint, shell, suggest,
};
use pooldeck_planner::plan::{addons, format};
use pooldeck_state::store::{
    Commit, json, metadata,
    metadata::{Acknowledged, MetadataUpdate},
    record::{EmergencyStop, ServerRecord, key},
    snapshot::Snapshot,
};
use serde::Serialize;

/// Each grant has a record until it expires, so this bounds a token's share of the store.
const MAX_GRANTS_PER_TOKEN: usize = 500;

pub(super) type Message = Result<String, Diagnostic>;

/// A commit in preparation. It conflicts if a record that it writes has changed since `snapshot`.
pub(super) struct Writer<'a> {
    pub snapshot: &'a Snapshot,
    pub by: &'a Actor,
    pub now: Timestamp,
    pub commit: Commit,
}

impl Writer<'_> {
    pub(super) fn put(&mut self, key: String, value: &impl Serialize) -> Result<(), Diagnostic> {
        self.commit.put(self.snapshot, key, Some(json(value)?));
        Ok(())
    }

    pub(super) fn delete(&mut self, key: String) {
        self.commit.put(self.snapshot, key, None);
    }

    pub fn set_pool(&mut self, update: &PoolUpdate) -> Message {
        let pool = update.applied_to(super::find_pool(self.snapshot, &update.pool)?.clone())?;
        self.put(key::pool(&pool.name), &pool)?;

        Ok(if update.schedules.is_empty() {
            format!("set {}", update.describe_result(&pool))
        } else {
            format!("{} has {}", pool.name, pool.describe_schedules())
        })
    }

    pub fn set_fleet(&mut self, update: FleetSettingsUpdate) -> Message {
        let servers = self.snapshot.fleet.servers.len();
        if update
            .reserve_spares
            .is_some_and(|count| count as usize > servers.max(1))
        {
            return Err(Diagnostic::invalid_input(
                format!("cannot reserve more spares than the fleet has servers ({servers})"),
                "to keep a pool from growing, run `pooldeck pool set POOL --autoscale off`",
            ));
        }

        if let Some(after) = update.standby_after
            && !after.0.is_zero()
            && after.0.as_mins() < 1
        {
            return Err(Diagnostic::invalid_input(
                "standby-after is out of range",
                "use at least 1m, or 0s to keep spares on",
            ));
        }

        let settings = update.applied_to(self.snapshot.fleet.settings);
        self.put(key::SETTINGS.to_owned(), &settings)?;
        Ok(format!("set {update}"))
    }

    /// Sets the emergency stop. With `all`, it also halts the runs that operators have started.
    pub fn stop(&mut self, all: bool) -> Message {
        // A plain `stop` must not resume runs that `stop --all` paused.
        let all = all || self.snapshot.stopped().is_some();
        let stop = EmergencyStop {
            by: self.by.to_string(),
            at: self.now,
            all,
        };
        self.put(key::STOP.to_owned(), &stop)?;

        let effect = if all {
            "open runs are paused"
        } else {
            "automation is halted; other open runs continue"
        };
        Ok(format!(
            "emergency stop set: new runs are blocked and {effect}"
        ))
    }

    pub fn clear_stop(&mut self) -> String {
        if self.snapshot.stop.is_none() {
            return "no emergency stop is set".to_owned();
        }
        self.delete(key::STOP.to_owned());
        "emergency stop cleared".to_owned()
    }

    /// Deletes an unreadable run, and ends its reservations. Its pool keeps the members that it has now.
    pub fn discard_run(&mut self, run: RunId) -> Message {
        let snapshot = self.snapshot;
        let prefix = key::run(run);
        for key in snapshot.revisions.keys() {
            if key.starts_with(&prefix) {
                self.delete(key.clone());
            }
        }

        for (name, record) in &snapshot.records {
            if record.busy != Some(run) {
                continue;
            }
            let released = ServerRecord {
                busy: None,
                released_at: Some(self.now),
                ..record.clone()
            };
            self.put(key::server(name), &released)?;
        }
        Ok(format!("deleted the unreadable run {run}"))
    }

    /// Forgets a retired captain or etcd member. If it still has one of the `members` addresses, its next
    /// probe reserves it again.
    pub fn forget_host(&mut self, host: &str, members: Option<&BTreeSet<IpAddr>>) -> Message {
        let mut record = self.snapshot.failover.clone();
        record.captains.retain(|captain| captain.name != host);
        record.member_hosts.retain(|name| name.as_str() != host);
        if record == self.snapshot.failover {
            let message = format!("no captain or etcd member is recorded on \"{host}\"");
            return Err(Diagnostic::new(ErrorKind::NotFound, message)
                .with_hint("list them with `pooldeck store status`"));
        }

        if let Some(members) = members {
            record.member_addresses.clone_from(members);
        }
        self.put(key::FAILOVER.to_owned(), &record)?;
        Ok(format!("forgot {host}"))
    }

    /// Records a grant or its revocation. The audit entry is the record of an admin download.
    pub fn change_access(
        &mut self,
        pool: &PoolName,
        change: &AccessChange,
    ) -> Result<(), Diagnostic> {
        let pool = super::find_pool(self.snapshot, pool)?;
        match change {
            AccessChange::DownloadAdmin => Ok(()),
            AccessChange::Revoke(subject) => {
                // The subject is the ID of one grant, or a user whose grants are all revoked.
                let subject = parse_subject(subject)?;
                self.revoke_grants(|id, grant| {
                    grant.pool == pool.name && (*id == subject || grant.user == subject)
                })?;
                Ok(())
            }
            AccessChange::Issue { id, request } => {
                request.validate()?;
                let grants = &self.snapshot.grants;
                if grants.contains_key(&parse_subject(id)?) {
                    return Err(Diagnostic::new(
                        ErrorKind::Conflict,
                        format!("the grant {id} already exists"),
                    )
                    .with_hint("retry"));
                }

                let issued = grants.values().filter(|grant| grant.by == *self.by);
                if self.by.token().is_some() && issued.count() >= MAX_GRANTS_PER_TOKEN {
                    let message = format!("the token has {MAX_GRANTS_PER_TOKEN} grants");
                    return Err(Diagnostic::new(ErrorKind::FailedPrecondition, message)
                        .with_hint("revoke some with `pooldeck pool revoke-grant`"));
                }

                let record = GrantRecord {
                    pool: pool.name.clone(),
                    user: request.user.clone(),
                    by: self.by.clone(),
                    expires: self.now + request.ttl,
                    revoked: None,
                    failure: None,
                };
                self.put(key::grant(id), &record)
            }
        }
    }

    /// Marks the selected grants as revoked, and returns their number. The records stay until the
    /// captain has deleted the grants from their clusters.
    pub(super) fn revoke_grants(
        &mut self,
        is_selected: impl Fn(&String, &GrantRecord) -> bool,
    ) -> Result<usize, Diagnostic> {
        let mut count = 0;
        for (id, grant) in &self.snapshot.grants {
            if grant.revoked.is_none() && is_selected(id, grant) {
                let revoked = GrantRecord {
                    revoked: Some(self.now),
                    ..grant.clone()
                };
                self.put(key::grant(id), &revoked)?;
                count += 1;
            }
        }
        Ok(count)
    }

    /// Changes an alert's acknowledgement, a quarantine, or a maintenance that needs no run.
    pub fn update_metadata(&mut self, update: &MetadataUpdate) -> Message {
        let snapshot = self.snapshot;
        let by = self.by.to_string();

        match update {
            MetadataUpdate::Acknowledge {
                alert,
                severity,
                until,
                reason,
            } => {
                let acknowledged = Acknowledged {
                    severity: *severity,
                    note: Note::new(&by, self.now, *until, reason)?,
                };
                self.put(metadata::acknowledged_key(alert), &acknowledged)?;

                let expiry = format_expiry(*until);
                Ok(format!("{alert} is acknowledged until {expiry}"))
            }
            MetadataUpdate::Unacknowledge(alert) => {
                if !snapshot.acknowledged.contains_key(alert) {
                    let message = format!("`{alert}` is not acknowledged");
                    let hint = "list alerts with `pooldeck alert list`";
                    return Err(Diagnostic::new(ErrorKind::NotFound, message).with_hint(hint));
                }

                self.delete(metadata::acknowledged_key(alert));
                Ok(format!("{alert} is no longer acknowledged"))
            }
            MetadataUpdate::EndQuarantine(server) => {
                if !snapshot.fleet.quarantined.contains_key(server) {
                    let message = format!("`{server}` is not quarantined");
                    let error = Diagnostic::new(ErrorKind::FailedPrecondition, message);
                    return Err(error
                        .with_hint(format!("see {}", shell!("pooldeck server show {}", server))));
                }

                self.delete(metadata::quarantine_key(server));
                Ok(format!("{server} is no longer quarantined"))
            }
            MetadataUpdate::Maintain {
                server,
                until,
                reason,
            } => {
                let run = check_start_maintenance(snapshot, server)?;
                let note = Note::new(&by, self.now, *until, reason)?;
                self.put(
                    metadata::maintenance_key(server),
                    &Maintenance { note, run },
                )?;

                let expiry = format_expiry(*until);
                Ok(format!("{server} is in maintenance until {expiry}"))
            }
            MetadataUpdate::EndMaintenance(server) => {
                check_end_maintenance(snapshot, server)?;
                self.delete(metadata::maintenance_key(server));
                Ok(format!("{server} is no longer in maintenance"))
            }
        }
    }

    /// Unpins a name, so that another machine can use it.
    pub fn forget(&mut self, server: &ServerName) -> Message {
        let record = check_forget(self.snapshot, server)?;

        // A reinstallation usually keeps the data disks.
        let mut data = record.data.clone();
        if let Some(pool) = self.snapshot.fleet.pool_of(server) {
            data.leave(&pool.name);
        }

        let fresh = ServerRecord {
            generation: record.generation + 1,
            // Root can change the machine ID without a reinstallation.
            previous_pool: record.previous_pool.clone(),
            tenancy: record.tenancy.clone(),
            data,
            ..ServerRecord::default()
        };
        self.put(key::server(server), &fresh)?;

        // The only member that can be forgotten is a reinstalled control plane that no run can remove.
        if let Some(mut pool) = self.snapshot.fleet.pool_of(server).cloned() {
            pool.members.remove(server);
            pool.generation += 1;
            if pool.members.is_empty() {
                self.delete(key::pool(&pool.name));
            } else {
                self.put(key::pool(&pool.name), &pool)?;
            }
        }

        Ok(format!(
            "forgot the machine ID of {server}; the next probe pins a new one"
        ))
    }

    /// Lets any pool use a server that has leftover data, or on which a scoped token had root. Root
    /// on one member restricts the others, so that restriction ends for its whole pool.
    pub fn release(&mut self, server: &ServerName) -> Message {
        let Snapshot { fleet, records, .. } = self.snapshot;
        let pool = fleet
            .pool_of(server)
            .filter(|_| fleet.tenancies.contains_key(server));
        let servers = match pool {
            Some(pool) => pool.members.keys().collect(),
            None => vec![server],
        };

        if let Some(obstacle) = release_obstacle(fleet, server, &servers) {
            let message = format!("cannot release {server}: {obstacle}");
            let hint = format!("see {}", shell!("pooldeck server show {}", server));
            return Err(Diagnostic::new(ErrorKind::FailedPrecondition, message).with_hint(hint));
        }

        for &name in &servers {
            let mut record = records.get(name).cloned().unwrap_or_default();
            record.tenancy = None;
            if name == server {
                record.data.leftovers.clear();
            }
            self.put(key::server(name), &record)?;
        }

        let mut parts = vec![match pool {
            Some(pool) => format!("released every server of pool {}", pool.name),
            None => format!("released {server}; any pool can use it"),
        }];
        parts.extend(self.end_released_quotas(&servers)?);
        Ok(parts.join("; "))
    }

    /// Stores the add-on catalog after `change` has modified it.
    pub fn change_addons(
        &mut self,
        change: impl FnOnce(&mut AddonCatalog, &Fleet) -> Message,
    ) -> Message {
        let mut catalog = (*self.snapshot.fleet.addons).clone();
        let message = change(&mut catalog, &self.snapshot.fleet)?;
        self.put(key::ADDONS.to_owned(), &catalog)?;
        Ok(message)
    }
}

/// Validates and replaces the add-ons that new pools get, and their settings.
pub(super) fn set_default_addons(
    catalog: &mut AddonCatalog,
    names: &[AddonName],
    set: &[Assignment],
) -> Message {
    for name in names {
        if catalog.find(name)?.provides.contains(&Capability::Cni) {
            return Err(Diagnostic::invalid_input(
                format!("{name} is a CNI, and cannot be a default add-on"),
                "choose it with `pooldeck pool create --cni`",
            ));
        }
    }

    let set = addons::qualify(set, names)?;
    for Assignment { addon, key, value } in &set {
        let spec = addon
            .as_ref()
            .filter(|name| names.contains(name))
            .and_then(|name| catalog.get(name)?.settings.get(key))
            .ok_or_else(|| {
                Diagnostic::invalid_input(
                    format!("`{key}` is not a setting of the named add-ons"),
                    "list the settings with `pooldeck addon show ADDON`",
                )
            })?;
        spec.parse(value).map_err(|error| error.context(key))?;
    }

    catalog.defaults = names.to_vec();
    catalog.default_settings = set;
    Ok(match names {
        [] => "new pools get no add-ons".to_owned(),
        _ => format!("new pools get {}", format::list(names, usize::MAX)),
    })
}

/// Adds or replaces a custom add-on. Pools keep their installed definition until they upgrade it.
pub(super) fn define_addon(
    catalog: &mut AddonCatalog,
    fleet: &Fleet,
    definition: &AddonDefinition,
) -> Message {
    let name = definition.name.clone();
    let version = &definition.version;
    if catalog.get(&name).is_some() && !catalog.custom.contains_key(&name) {
        return Err(Diagnostic::invalid_input(
            format!("{name} is a built-in add-on"),
            "give yours another `name`",
        ));
    }

    let digest = definition.digest();
    let outdated = fleet
        .pools
        .values()
        .filter_map(|pool| pool.addons.get(&name))
        .filter(|installed| installed.definition != digest);
    let upgrades = match outdated.count() {
        0 => String::new(),
        count => format!(
            "; `addon upgrade` applies it to {}",
            format::count(count, "pool")
        ),
    };

    catalog.custom.insert(name.clone(), definition.clone());
    Ok(format!("defined add-on {name} {version}{upgrades}"))
}

/// Removes the definition of a custom add-on that is neither installed nor a default.
pub(super) fn remove_addon(catalog: &mut AddonCatalog, fleet: &Fleet, name: &AddonName) -> Message {
    catalog.find(name)?;
    if catalog.custom.remove(name).is_none() {
        let hint = format!(
            "to remove it from a pool, run {}",
            shell!("pooldeck addon disable POOL {}", name)
        );
        let message = format!("cannot remove {name}: it is built in");
        return Err(Diagnostic::invalid_input(message, hint));
    }

    // `catalog` is a copy that is not stored on an error, so it is not too late for these checks.
    if let Some(pool) = fleet
        .pools
        .values()
        .find(|pool| pool.addons.contains_key(name))
    {
        let hint = hint!(
            "run {} first",
            suggest!("addon disable", "{} {name}", pool.name)
        );
        let message = format!(
            "cannot remove {name}: it is enabled in pool \"{}\"",
            pool.name
        );
        return Err(Diagnostic::invalid_input(message, hint));
    }
    if catalog.defaults.contains(name) {
        let hint = hint!(
            "change the defaults with {} first",
            suggest!("addon set-defaults")
        );
        let message = format!("cannot remove {name}: new pools get it");
        return Err(Diagnostic::invalid_input(message, hint));
    }

    Ok(format!("removed the definition of add-on {name}"))
}

/// Formats the end of a note with its date, because a time of day that has just passed means tomorrow.
fn format_expiry(at: Timestamp) -> String {
    at.strftime("%-d %b %H:%M UTC").to_string()
}

/// Returns why `server` cannot be released. `affected` has every server that the release covers.
fn release_obstacle(
    fleet: &Fleet,
    server: &ServerName,
    affected: &[&ServerName],
) -> Option<&'static str> {
    if !fleet.tenancies.contains_key(server) && fleet.leftovers(server).is_empty() {
        return Some("it is not restricted");
    }
    if let Some(pool) = fleet.pool_of(server)
        && fleet.scopes.iter().any(|scope| scope.covers(&pool.name))
    {
        return Some("a scoped token still covers its pool; revoke the token first");
    }

    let is_changing = affected
        .iter()
        .any(|name| fleet.busy.contains_key(*name) || fleet.pending_cleanups.contains_key(*name));
    is_changing.then_some("a run or its cleanup has not finished")
}

/// Checks that no pool, run or pending cleanup depends on the server's machine ID, and returns the
/// record that pins it.
fn check_forget<'a>(
    snapshot: &'a Snapshot,
    server: &ServerName,
) -> Result<&'a ServerRecord, Diagnostic> {
    if let Some(pool) = snapshot.fleet.pool_of(server)
        && !is_erased_control_plane(snapshot, pool, server)
    {
        let name = &pool.name;
        let message = format!("`{server}` is in pool `{name}`");
        let hint = hint!(
            "run {} to keep it there, or first {}",
            suggest!("server repair", "{server}"),
            suggest!("pool resize", "{name} --remove {server}")
        );
        return Err(Diagnostic::new(ErrorKind::FailedPrecondition, message).with_hint(hint));
    }

    let Some(record) = snapshot.records.get(server) else {
        let message = format!("`{server}` has no pinned machine ID");
        let hint = "list servers with `pooldeck server list`";
        return Err(Diagnostic::new(ErrorKind::NotFound, message).with_hint(hint));
    };
    if record.busy.is_some() {
        let message = format!("`{server}` is in use by a run");
        let hint = "wait for the run to finish";
        return Err(Diagnostic::new(ErrorKind::Conflict, message).with_hint(hint));
    }

    if let Some(PendingCleanup { pool, .. }) = blocking_cleanup(snapshot, server) {
        let message = format!("`{server}` needs cleanup and may still be a node of pool `{pool}`");
        let hint = "make it reachable for cleanup, or remove it from the inventory first";
        return Err(Diagnostic::new(ErrorKind::FailedPrecondition, message).with_hint(hint));
    }
    Ok(record)
}

/// Checks that the server can enter maintenance without a drain. When a drained member's
/// maintenance is extended, returns the run that drained it.
fn check_start_maintenance(
    snapshot: &Snapshot,
    server: &ServerName,
) -> Result<Option<RunId>, Diagnostic> {
    let fleet = &snapshot.fleet;
    let Some(listed) = fleet.servers.get(server) else {
        return Err(Diagnostic::not_found("server", server));
    };
    if let Some(run) = fleet.busy.get(server) {
        return Err(Diagnostic::new(
            ErrorKind::Conflict,
            format!("`{server}` is in use by run {run}"),
        )
        .with_hint(format!(
            "wait for it to finish; see {}",
            shell!("pooldeck run show {}", run)
        )));
    }

    let window = fleet.maintenance_windows.get(server);
    let drained_by = window.and_then(|window| window.run);
    match fleet.pool_of(server) {
        Some(_) if drained_by.is_some() => Ok(drained_by),
        Some(pool) => Err(Diagnostic::new(
            ErrorKind::FailedPrecondition,
            format!(
                "`{server}` is in pool `{}` and must be drained first",
                pool.name
            ),
        )
        .with_hint(hint!("run {}", suggest!("server maintain", "{server}")))),
        None if !listed.enabled => Err(Diagnostic::new(
            ErrorKind::FailedPrecondition,
            format!("`{server}` is not enabled"),
        )
        .with_hint("no maintenance is needed: pooldeck never changes a disabled server")),
        None => Ok(None),
    }
}

/// Checks that the server is in maintenance and in no pool. A member needs a run that uncordons it.
fn check_end_maintenance(snapshot: &Snapshot, server: &ServerName) -> Result<(), Diagnostic> {
    let fleet = &snapshot.fleet;
    match fleet.maintenance_windows.get(server) {
        None => Err(Diagnostic::new(
            ErrorKind::FailedPrecondition,
            format!("`{server}` is not in maintenance or quarantined"),
        )
        .with_hint(format!("see {}", shell!("pooldeck server show {}", server)))),
        Some(_) if fleet.pool_of(server).is_some() => Err(Diagnostic::new(
            ErrorKind::FailedPrecondition,
            format!("`{server}` is still cordoned"),
        )
        .with_hint(hint!("run {}", suggest!("server return", "{server}")))),
        Some(_) => Ok(()),
    }
}

/// Returns whether a control plane was reinstalled while its cluster is down. No run can remove it then,
/// and a restore may need it as a spare.
fn is_erased_control_plane(snapshot: &Snapshot, pool: &Pool, server: &ServerName) -> bool {
    let observed = &snapshot.observed;
    let error = observed
        .servers
        .get(server)
        .and_then(|status| status.error.as_ref());
    let is_reinstalled =
        error.is_some_and(|error| error.kind == ConnectErrorKind::MachineIdMismatch);

    let cluster = observed.pools.get(&pool.name);
    let is_cluster_down = cluster.is_some_and(|cluster| cluster.error.is_some());

    pool.is_control_plane(server) && is_reinstalled && is_cluster_down
}

/// Returns the server's pending cleanup, unless the machine was replaced or removed from the inventory.
fn blocking_cleanup<'a>(snapshot: &'a Snapshot, server: &ServerName) -> Option<&'a PendingCleanup> {
    let fleet = &snapshot.fleet;
    let cleanup = fleet.pending_cleanups.get(server)?;
    let status = snapshot.observed.servers.get(server);
    let machine = status.and_then(|status| status.facts.as_ref()?.machine.as_ref());
    let replaced = machine.is_some_and(|machine| *machine != cleanup.machine);
    (snapshot.is_listed(server) && !replaced).then_some(cleanup)
}
