//! Turns hosts into servers. A fault is an error if its host is enabled, and otherwise a warning.
//!
//! Each host first becomes a [`Draft`], whose variables are evaluated without Ansible where
//! possible. Validating the values makes it a [`Candidate`]. Finally the candidates are compared,
//! so that no machine is managed under two names.

use std::collections::BTreeMap;

use super::{
    InventoryError, Report, ansible, connection,
    groups::{Host, Hosts},
    project::Project,
    sudo_password,
    template::{self, Unresolved},
    value::{self, Errors},
    vars::{Settings, Vars},
    yaml::Position,
};
use crate::{Diagnostic, FileLocation, Server, ServerName, SshOption, SudoPassword};

pub(super) const DEFAULT_SSH_PORT: u16 = 22;

/// A host whose variables are being evaluated.
struct Draft<'h> {
    name: &'h str,
    host: &'h Host,
    settings: Settings,
    /// Variables that only Ansible can evaluate.
    deferred: Vec<(&'static str, Position)>,
    /// Variables that could not be evaluated.
    failed: Vec<(&'static str, InventoryError)>,
}

/// A server that has not been compared with the others yet.
struct Candidate {
    server: Server,
    sudo_password: Option<SudoPassword>,
    /// `pooldeck_use` is false, not merely unset.
    opted_out: bool,
    /// Its connection settings have no faults. Otherwise only its opt-out counts.
    is_usable: bool,
    /// The SSH address and explicit node IP.
    addresses: Vec<Address>,
}

/// An address that identifies a machine, and the place that sets it.
struct Address {
    /// `HOST:PORT` for SSH, or a node IP.
    text: String,
    location: FileLocation,
}

/// Evaluates and validates all hosts, and returns the usable ones.
pub(super) fn resolve(
    hosts: &Hosts,
    project: &Project<'_>,
    report: &mut Report,
) -> BTreeMap<ServerName, Server> {
    let defaults = project.config.defaults();
    let mut drafts: Vec<_> = hosts
        .iter()
        .map(|(name, host)| Draft::new(name, host, hosts, &defaults, project))
        .collect();

    // One run of Ansible evaluates the remaining variables of all hosts.
    let wanted: BTreeMap<_, Vec<_>> = drafts
        .iter()
        .filter(|draft| !draft.deferred.is_empty())
        .map(|draft| {
            (
                draft.name,
                draft.deferred.iter().map(|(key, _)| *key).collect(),
            )
        })
        .collect();
    if !wanted.is_empty() {
        report.needs_ansible = true;
        let results = ansible::evaluate(project, &wanted);
        for draft in drafts.iter_mut().filter(|draft| !draft.deferred.is_empty()) {
            let name = draft.name;
            draft.complete(results.as_ref().and_then(|all| all[name].as_deref()));
        }
    }

    let candidates = drafts
        .into_iter()
        .map(|draft| draft.finish(&defaults, project, report));
    reject_duplicates(candidates.collect(), report)
}

impl<'h> Draft<'h> {
    /// Evaluates the host's settings as far as is possible without Ansible.
    fn new(
        name: &'h str,
        host: &'h Host,
        hosts: &Hosts,
        defaults: &Vars,
        project: &Project<'_>,
    ) -> Self {
        let mut settings = Settings::default();
        let mut deferred = Vec::new();
        let mut failed = Vec::new();

        for aliases in Settings::keys() {
            // The password is the last key, so the settings that can make it unnecessary are known.
            // Skipping it avoids decrypting a vault for nothing.
            let is_literal_password = aliases == sudo_password::LITERAL;
            if is_literal_password {
                let is_become_known = deferred.iter().all(|(key, _)| *key != "ansible_become");
                if sudo_password::ignores_literal(&settings, is_become_known) {
                    continue;
                }
            }

            // The first definition that is not null wins. Any alias in the inventory takes
            // precedence over the `defaults` from `ansible.cfg`.
            let definitions = [&host.vars, defaults].into_iter().flat_map(|vars| {
                aliases
                    .iter()
                    .filter_map(|key| Some((*key, vars.get(key)?)))
            });
            for (key, node) in definitions {
                match template::render(node, name, hosts, project) {
                    Ok(value) if value.is_null() => continue,
                    Ok(value) => settings.insert(key, value),
                    Err(Unresolved::NeedsAnsible) => deferred.push((key, node.at.clone())),
                    // The variable's name may be part of a password that contains `{{`.
                    Err(Unresolved::Undefined(_)) if is_literal_password => {
                        let message = format!("`{key}` uses an undefined variable");
                        let error = InventoryError::new(&node.at, message, sudo_password::HINT);
                        failed.push((key, error));
                    }
                    Err(Unresolved::Undefined(variable)) => {
                        let message = format!("`{key}` uses `{variable}`, which is undefined");
                        let hint = "define it in the inventory; facts, play variables and `--extra-vars` are not available";
                        failed.push((key, InventoryError::new(&node.at, message, hint)));
                    }
                }
                break;
            }
        }

        Self {
            name,
            host,
            settings,
            deferred,
            failed,
        }
    }

    /// Applies Ansible's values for the deferred variables.
    fn complete(&mut self, values: Result<&[serde_json::Value], &Diagnostic>) {
        let missing = Diagnostic::invalid_input("Ansible returned no value", "use a literal value");
        for (index, (key, at)) in self.deferred.drain(..).enumerate() {
            match values.and_then(|values| values.get(index).ok_or(&missing)) {
                // This is how ansible-core 2.14 represents `omit`.
                Ok(serde_json::Value::String(text))
                    if text.starts_with("__omit_place_holder__") => {}
                Ok(value) => self.settings.insert(key, ansible::to_node(value, &at)),
                Err(error) => {
                    let subject = format!("the template or vault in `{key}`");
                    self.failed
                        .push((key, InventoryError::from_ansible(&at, &subject, error)));
                }
            }
        }
    }

    /// Validates the settings, reports the host's faults and builds its server.
    fn finish(self, defaults: &Vars, project: &Project<'_>, report: &mut Report) -> Candidate {
        let Self {
            name,
            host,
            settings,
            failed,
            ..
        } = self;

        // An unreadable `pooldeck_use` is always an error, since the host may be enabled.
        let enabled = settings.get("pooldeck_use", &mut report.errors, value::boolean);
        report.errors.extend(host.vars.use_typos().cloned());

        // Connection faults are kept apart, because they also leave a disabled host out.
        let mut faults = host.vars.faults();
        let mut connection_faults = Errors::new();
        for (key, error) in failed {
            match key {
                "pooldeck_use" => report.errors.push(error),
                _ if key.starts_with("ansible_") => connection_faults.push(error),
                _ => faults.push(error),
            }
        }
        report
            .warnings
            .extend(host.vars.warnings().chain(defaults.warnings()).cloned());

        let mut access = connection::access(
            name,
            &host.at,
            &settings,
            project,
            &mut connection_faults,
            &mut report.warnings,
        );
        let sudo_password = if access.needs_sudo() {
            sudo_password::parse(&settings, &mut connection_faults)
        } else {
            None
        };
        access.sudo_password = sudo_password.is_some();

        let mut server = settings.to_server(
            ServerName::derive(name),
            access,
            host.at.location(),
            &mut faults,
        );
        if server.name.as_str() != name {
            server.inventory_name = Some(name.to_owned());
        }

        let is_usable = connection_faults.is_empty();
        faults.extend(connection_faults);
        if server.enabled {
            report.errors.extend(faults);
        } else {
            report.warnings.extend(faults);
        }
        if !is_usable {
            report.skipped.push(name.to_owned());
        }

        let addresses = addresses_of(&server, &settings, &host.at);
        Candidate {
            server,
            sudo_password,
            opted_out: enabled == Some(false),
            is_usable,
            addresses,
        }
    }
}

/// Returns a server's SSH address and explicit node IP. `at` is where its host is defined.
fn addresses_of(server: &Server, settings: &Settings, at: &Position) -> Vec<Address> {
    let host = server.access.host.to_lowercase();
    let port = server.access.port.unwrap_or(DEFAULT_SSH_PORT);
    let host_at = connection::HOST
        .iter()
        .find_map(|key| settings.position(key));
    let mut addresses = vec![Address {
        text: format!("{host}:{port}"),
        location: host_at.unwrap_or(at).location(),
    }];

    if let Some(ip) = server.node_address {
        addresses.push(Address {
            text: ip.to_string(),
            location: settings
                .position("pooldeck_address")
                .unwrap_or(at)
                .location(),
        });
    }
    addresses
}

/// Reports servers that share a node name or an address. An enabled server displaces the others.
fn reject_duplicates(
    mut candidates: Vec<Candidate>,
    report: &mut Report,
) -> BTreeMap<ServerName, Server> {
    // The first candidate keeps a contested name or address. Enabled servers go first, and then
    // those whose inventory name is already a valid node name.
    candidates.sort_by_cached_key(|Candidate { server, .. }| {
        (!server.enabled, server.inventory_name.is_some())
    });

    let mut accepted = Accepted::default();
    for candidate in candidates {
        if candidate.is_usable {
            accepted.add(candidate, report);
        } else if candidate.opted_out {
            accepted.check_unusable_opt_out(&candidate, report);
        }
    }
    accepted.servers
}

/// The servers that have passed the duplicate check so far.
#[derive(Default)]
struct Accepted {
    servers: BTreeMap<ServerName, Server>,
    /// By address and bastion. Networks behind different bastions may use the same addresses.
    owners: BTreeMap<(String, Option<SshOption>), AddressOwner>,
}

/// The server that has an address, and the place that sets it.
struct AddressOwner {
    name: ServerName,
    location: FileLocation,
}

impl Accepted {
    /// Adds a usable candidate, unless its node name is taken or an enabled server has its address.
    fn add(&mut self, candidate: Candidate, report: &mut Report) {
        let server = candidate.server;
        if let Some(other) = self.servers.get(&server.name) {
            report.add(name_conflict(other, &server), server.enabled);
            report.skipped.push(server.inventory_name().to_owned());
            return;
        }

        let bastion = server.access.proxy();
        for address in &candidate.addresses {
            let Some(owner) = self.owners.get(&(address.text.clone(), bastion.cloned())) else {
                continue;
            };
            let other = &self.servers[&owner.name];

            // A machine that opts out under one name must not be changed under another.
            let is_error = server.enabled || (candidate.opted_out && other.enabled);
            report.add(self.address_conflict(owner, &server, address), is_error);

            // Two disabled servers can both stay, since pooldeck changes neither.
            if other.enabled {
                report.skipped.push(server.inventory_name().to_owned());
                return;
            }
        }

        for address in candidate.addresses {
            let owner = AddressOwner {
                name: server.name.clone(),
                location: address.location,
            };
            self.owners.insert((address.text, bastion.cloned()), owner);
        }
        if let Some(password) = candidate.sudo_password {
            report
                .sudo_passwords
                .push((server.access.clone(), password));
        }
        self.servers.insert(server.name.clone(), server);
    }

    /// Reports an error if a host that opts out, but has a connection fault, shares an address with
    /// an enabled server.
    fn check_unusable_opt_out(&self, candidate: &Candidate, report: &mut Report) {
        for address in &candidate.addresses {
            // The fault may hide the host's bastion, so the address matches behind any bastion.
            let enabled_owner = self.owners.iter().find(|((text, _), owner)| {
                *text == address.text && self.servers[&owner.name].enabled
            });
            if let Some((_, owner)) = enabled_owner {
                report
                    .errors
                    .push(self.address_conflict(owner, &candidate.server, address));
            }
        }
    }

    fn address_conflict(
        &self,
        owner: &AddressOwner,
        server: &Server,
        address: &Address,
    ) -> InventoryError {
        InventoryError {
            location: address.location.clone(),
            message: format!(
                "servers `{}` and `{}` have the same address `{}`",
                self.servers[&owner.name].inventory_name(),
                server.inventory_name(),
                address.text
            ),
            hint: format!(
                "first used at {}; list each machine only once",
                owner.location
            ),
            ansible_output: None,
        }
    }
}

fn name_conflict(first: &Server, second: &Server) -> InventoryError {
    InventoryError {
        location: second.location.clone(),
        message: format!(
            "servers `{}` and `{}` have the same node name `{}`",
            first.inventory_name(),
            second.inventory_name(),
            second.name
        ),
        hint: format!("first used at {}; rename one of them", first.location),
        ansible_output: None,
    }
}
