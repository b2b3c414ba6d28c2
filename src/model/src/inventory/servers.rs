//! Turns hosts into servers. A fault is an error if its host is enabled, and otherwise a warning.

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
use crate::{Diagnostic, FileLocation, Server, ServerName, SudoPassword};

/// A host whose variables are being evaluated.
struct Draft<'h> {
    name: &'h str,
    host: &'h Host,
    settings: Settings,
    /// Variables that only Ansible can evaluate.
    deferred: Vec<(&'static str, Position)>,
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
    /// The SSH address and explicit node IP, each with the place that sets it.
    addresses: Vec<(String, FileLocation)>,
}

pub(super) fn resolve(
    hosts: &Hosts,
    project: &Project<'_>,
    report: &mut Report,
) -> BTreeMap<ServerName, Server> {
    let defaults = project.config.defaults();
    let mut drafts: Vec<_> = (hosts.iter())
        .map(|(name, host)| Draft::new(name, host, hosts, &defaults, project))
        .collect();
    let wanted: BTreeMap<_, Vec<_>> = (drafts.iter())
        .filter(|draft| !draft.deferred.is_empty())
        .map(|draft| (draft.name, draft.deferred.iter().map(|it| it.0).collect()))
        .collect();
    if !wanted.is_empty() {
        report.needs_ansible = true;
        let results = ansible::evaluate(project, &wanted);
        for draft in drafts.iter_mut().filter(|it| !it.deferred.is_empty()) {
            let name = draft.name;
            draft.complete(results.as_ref().and_then(|all| all[name].as_deref()));
        }
    }
    let candidates = drafts
        .into_iter()
        .map(|it| it.finish(&defaults, project, report));
    reject_duplicates(candidates.collect(), report)
}

impl<'h> Draft<'h> {
    fn new(
        name: &'h str,
        host: &'h Host,
        hosts: &Hosts,
        defaults: &Vars,
        project: &Project<'_>,
    ) -> Self {
        let (mut settings, mut deferred, mut failed) =
            (Settings::default(), Vec::new(), Vec::new());
        for aliases in Settings::keys() {
            let is_literal_password = aliases == sudo_password::LITERAL;
            if is_literal_password {
                let is_become_known = deferred.iter().all(|(key, _)| *key != "ansible_become");
                if sudo_password::ignores_literal(&settings, is_become_known) {
                    continue;
                }
            }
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

    /// Reports the host's faults.
    fn finish(self, defaults: &Vars, project: &Project<'_>, report: &mut Report) -> Candidate {
        let Self {
            name,
            host,
            settings,
            failed,
            ..
        } = self;
        let (mut faults, mut connection_faults) = (host.vars.faults(), Errors::new());
        // An unreadable `pooldeck_use` is always an error, since the host may be enabled.
        let enabled = settings.get("pooldeck_use", &mut report.errors, value::boolean);
        report.errors.extend(host.vars.use_typos().cloned());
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
        let sudo_password = (access.needs_sudo())
            .then(|| sudo_password::parse(&settings, &mut connection_faults))
            .flatten();
        access.sudo_password = sudo_password.is_some();
        let mut server = settings.to_server(
            ServerName::derive(name),
            access,
            host.at.location(),
            &mut faults,
        );
        server.inventory_name = (server.name.as_str() != name).then(|| name.to_owned());
        let is_usable = connection_faults.is_empty();
        if server.enabled {
            report
                .errors
                .extend(faults.into_iter().chain(connection_faults));
        } else {
            report
                .warnings
                .extend(faults.into_iter().chain(connection_faults));
        }
        if !is_usable {
            report.skipped.push(name.to_owned());
        }
        let location = |keys: &[&str]| {
            let at = keys.iter().find_map(|key| settings.position(key));
            at.unwrap_or(&host.at).location()
        };
        let access = &server.access;
        let ssh = format!(
            "{}:{}",
            access.host.to_lowercase(),
            access.port.unwrap_or(22)
        );
        let mut addresses = vec![(ssh, location(connection::HOST))];
        addresses.extend(
            server
                .node_address
                .map(|ip| (ip.to_string(), location(&["pooldeck_address"]))),
        );
        Candidate {
            server,
            sudo_password,
            opted_out: enabled == Some(false),
            is_usable,
            addresses,
        }
    }
}

/// Reports servers that share a node name or an address. An enabled server displaces the others.
fn reject_duplicates(
    mut candidates: Vec<Candidate>,
    report: &mut Report,
) -> BTreeMap<ServerName, Server> {
    candidates.sort_by_cached_key(|it| (!it.server.enabled, it.server.inventory_name.is_some()));
    let mut servers = BTreeMap::<ServerName, Server>::new();
    let mut owners = BTreeMap::<(String, _), (ServerName, FileLocation)>::new();
    'candidates: for Candidate {
        server,
        sudo_password,
        opted_out,
        is_usable,
        addresses,
    } in candidates
    {
        let name = server.inventory_name();
        let conflict = |other: &Server, shared: String, location, hint| InventoryError {
            location,
            message: format!(
                "servers `{}` and `{name}` have the same {shared}",
                other.inventory_name()
            ),
            hint,
            ansible_output: None,
        };
        if !is_usable {
            for (address, location) in addresses.iter().filter(|_| opted_out) {
                // The fault may hide its bastion, so the address matches behind any.
                let owner = owners
                    .iter()
                    .find(|((it, _), (other, _))| it == address && servers[other].enabled);
                if let Some((_, (other, first))) = owner {
                    let hint = format!("first used at {first}; list each machine only once");
                    let shared = format!("address `{address}`");
                    report
                        .errors
                        .push(conflict(&servers[other], shared, location.clone(), hint));
                }
            }
            continue;
        }
        if let Some(other) = servers.get(&server.name) {
            let shared = format!("node name `{}`", server.name);
            let hint = format!("first used at {}; rename one of them", other.location);
            report.add(
                conflict(other, shared, server.location.clone(), hint),
                server.enabled,
            );
            report.skipped.push(name.to_owned());
            continue;
        }
        // Networks behind different bastions may use the same addresses.
        let key = |address: &str| (address.to_owned(), server.access.proxy().cloned());
        for (address, location) in &addresses {
            let Some((other, first)) = owners.get(&key(address)) else {
                continue;
            };
            let other = &servers[other];
            let hint = format!("first used at {first}; list each machine only once");
            let error = conflict(
                other,
                format!("address `{address}`"),
                location.clone(),
                hint,
            );
            // A machine that opts out under one name must not be changed under another.
            report.add(error, server.enabled || opted_out && other.enabled);
            if other.enabled {
                report.skipped.push(name.to_owned());
                continue 'candidates;
            }
        }
        for (address, location) in addresses {
            owners.insert(key(&address), (server.name.clone(), location));
        }
        let password = sudo_password.map(|it| (server.access.clone(), it));
        report.sudo_passwords.extend(password);
        servers.insert(server.name.clone(), server);
    }
    servers
}
