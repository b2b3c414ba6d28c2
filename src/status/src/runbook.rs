//! Troubleshooting steps for connection errors, server states and failed steps.

use pooldeck_model::{
    ConnectErrorKind, Facts, Hint, Role, Server, ServerName, ServerState,
    cluster::cluster_health::PressureKind,
    hint,
    hint::Words,
    host::power::{BmcStatus, Fencing, fencing},
    shell, suggest,
};
use pooldeck_planner::plan::Action;
use pooldeck_state::store::snapshot::Snapshot;

use super::{FleetStatus, ServerCondition};

/// Returns the steps for a server's connection error, or else for its state.
pub fn for_server(status: &FleetStatus, name: &ServerName) -> Vec<Hint> {
    if let Some(step) = power_on(&status.snapshot, name).or_else(|| rejoin(&status.snapshot, name))
    {
        return vec![step];
    }

    let observed = status.snapshot.observed.servers.get(name);
    if let Some(error) = observed.and_then(|observed| observed.error.as_ref())
        && let Some(server) = status.snapshot.fleet.servers.get(name)
    {
        return for_connect_error(error.kind, server);
    }

    let Some(row) = status.server(name) else {
        return Vec::new();
    };
    match &row.fault {
        Some(fault) => vec![fault.hint()],
        None => for_state(&row.state, name, status.snapshot.observed.facts(name)),
    }
}

/// Returns the operator's hint for an unreachable server: a warning if it must stay off, or else
/// the power-on command if its BMC last reported it off.
pub fn power_on(snapshot: &Snapshot, name: &ServerName) -> Option<Hint> {
    let error = snapshot.observed.servers.get(name)?.error.as_ref()?;
    if error.kind.is_offline()
        && let Some(reason) = snapshot.fleet.must_stay_off(name)
    {
        return Some(reason.to_string().into());
    }

    // Judge the reading as of its own time, because even an old one is a useful hint.
    let Snapshot {
        fleet, observed, ..
    } = snapshot;
    let read_at = BmcStatus::of(fleet, observed, name)?.at;
    if fencing(fleet, observed, name, read_at) != Fencing::Off {
        return None;
    }
    Some(hint!(
        "it was last seen powered off; run {}",
        suggest!("server power", "{name} on")
    ))
}

/// Returns the operator's hint for a member with another host key or machine ID, as after a
/// reinstallation.
pub fn rejoin(snapshot: &Snapshot, name: &ServerName) -> Option<Hint> {
    let pool = snapshot.fleet.pool_of(name)?;
    let status = snapshot.observed.servers.get(name)?;
    let kind = status.error.as_ref()?.kind;

    // The only control plane has the only copy of etcd's data. If it still has its claim, only its
    // machine ID has changed.
    let is_alone = pool.is_control_plane(name) && pool.with_role(Role::ControlPlane).count() == 1;
    let is_intact = kind == ConnectErrorKind::MachineIdMismatch
        && status
            .facts
            .as_ref()
            .is_some_and(|facts| facts.claim.is_some());
    let remedy = if is_alone && !is_intact {
        suggest!("pool restore", "{} --from BACKUP", pool.name)
    } else {
        suggest!("server repair", "{name}")
    };

    match kind {
        ConnectErrorKind::MachineIdMismatch => Some(hint!(
            "if it was reinstalled, run {}; otherwise check which machine has its address",
            remedy
        )),
        ConnectErrorKind::HostKeyChanged => Some(hint!(
            "if it was reinstalled, run {} and then {}; otherwise suspect a man-in-the-middle attack",
            shell!("pooldeck server trust {}", name),
            remedy
        )),
        _ => None,
    }
}

/// Returns steps in the order to try them. The first one also serves as the alert's hint.
pub fn for_connect_error(kind: ConnectErrorKind, server: &Server) -> Vec<Hint> {
    let name = &server.name;
    let host = &server.access.host;
    let user = server.access.user.as_deref();
    let ssh = ssh_arguments(server);

    let mut steps: Vec<Hint> = match kind {
        ConnectErrorKind::Unreachable => vec![
            "check power and network".into(),
            format!("run {} on the captain's host", shell!("ssh {} true", ssh)).into(),
            "a timeout suggests a firewall or no power; no route, a wrong address".into(),
        ],
        ConnectErrorKind::Refused => vec![
            "start sshd from the console: `systemctl start ssh`".into(),
            "if sshd uses another port, set `ansible_port` in the inventory".into(),
        ],
        ConnectErrorKind::Authentication => vec![
            format!(
                "check that {} logs in without a prompt",
                shell!("ssh {} true", ssh)
            )
            .into(),
            format!(
                "run {} on the captain's host to install its key",
                shell!("ssh-copy-id {}", ssh)
            )
            .into(),
            "check `ansible_user` and `ansible_ssh_private_key_file`".into(),
        ],
        ConnectErrorKind::CredentialsLost => vec![
            "reconnect your SSH agent, or load the key with `ssh-add`".into(),
            "waiting runs then continue automatically".into(),
        ],
        ConnectErrorKind::HostKeyUnknown => vec![
            format!(
                "run {} to review the key and trust it",
                shell!("pooldeck server trust {}", name)
            )
            .into(),
            "verify it on the console: `ssh-keygen -lf /etc/ssh/ssh_host_ed25519_key.pub`".into(),
            "for many servers, run `pooldeck inventory import-host-keys FILE`".into(),
            "`@cert-authority` lines in known_hosts are also accepted".into(),
            "so are SSHFP records, with DNSSEC and `VerifyHostKeyDNS yes`".into(),
        ],
        ConnectErrorKind::HostKeyChanged => vec![
            "find out why: this could be a man-in-the-middle attack".into(),
            format!(
                "after a reinstall, {} names the key to remove",
                shell!("pooldeck server trust {}", name)
            )
            .into(),
        ],
        ConnectErrorKind::SudoRefused if server.is_sudo_password_withheld() => {
            vec![
                "a disabled server does not get the sudo password; set `pooldeck_use: true` for it"
                    .into(),
            ]
        }
        // This returns early, because the automatic retry mentioned below does not apply.
        ConnectErrorKind::SudoRefused if server.access.sudo_password => {
            return vec![
                hint!(
                    "correct the sudo password, then run {}",
                    suggest!("server check", "{name}")
                ),
                "a rejected password is not tried again until then".into(),
                format!(
                    "on the server, check {} and {}",
                    shell!("sudo -l -U {}", user.unwrap_or("USER")),
                    shell!("faillock --user {}", user.unwrap_or("USER"))
                )
                .into(),
            ];
        }
        ConnectErrorKind::SudoRefused => vec![
            "allow passwordless sudo with `visudo`".into(),
            sudoers_line(user).into(),
            format!("Defaults:{} !requiretty", user.unwrap_or("USER")).into(),
            "or set `pooldeck_become_password_file` or `ansible_user: root`".into(),
        ],
        ConnectErrorKind::Disconnected => vec![
            "wait for the automatic reconnect; running steps continue".into(),
            format!(
                "if it happens often, check the network and {}",
                shell!("ssh {} uptime", ssh)
            )
            .into(),
        ],
        ConnectErrorKind::InvalidResponse => vec![
            format!("check that {} succeeds", shell!("ssh {} true", ssh)).into(),
            "check the login scripts, the key file and the SSH configuration".into(),
        ],
        ConnectErrorKind::MachineIdMismatch => vec![hint!(
            "check which machine has this address now; if it was reinstalled, run {}",
            suggest!("server forget", "{name}")
        )],
    };

    if matches!(
        kind,
        ConnectErrorKind::SudoRefused | ConnectErrorKind::Authentication
    ) {
        if user.is_none() {
            steps.push(format!("{} shows the login USER", shell!("ssh -G {}", host)).into());
        }
        steps.push(hint!(
            "then run {}, or wait up to 3 minutes for a retry",
            suggest!("server check", "{name}")
        ));
    }
    steps
}

/// Returns the sudoers line that grants `user` passwordless root.
pub fn sudoers_line(user: Option<&str>) -> String {
    format!("{} ALL=(ALL:ALL) NOPASSWD: ALL", user.unwrap_or("USER"))
}

/// Formats the port and destination, for example `-p 2222 ops@10.0.0.5`.
fn ssh_arguments(server: &Server) -> Words {
    let access = &server.access;
    let mut words = Vec::new();
    if let Some(hosts) = access.proxy_jump() {
        words.extend(["-J".to_owned(), hosts.to_owned()]);
    }
    if let Some(port) = access.port {
        words.extend(["-p".to_owned(), port.to_string()]);
    }
    words.push(match &access.user {
        Some(user) => format!("{user}@{}", access.host),
        None => access.host.clone(),
    });
    Words::new(words)
}

/// Returns the steps that make a reachable server available; empty if none are needed.
pub fn for_state(state: &ServerState, name: &ServerName, facts: Option<&Facts>) -> Vec<Hint> {
    let has_containers = facts.is_some_and(|facts| facts.containers > 0);
    let is_unclaimed_node =
        facts.is_some_and(|facts| facts.claim.is_none() && facts.cluster.is_some());

    let step = match state {
        ServerState::Maintenance(_) => {
            hint!(
                "wait for the window to end, or run {}",
                suggest!("server return", "{name}")
            )
        }
        ServerState::Quarantined(_) => {
            hint!(
                "repair it, then run {}",
                suggest!("server return", "{name}")
            )
        }
        ServerState::InUse(_) if has_containers => {
            "stop and remove its workloads manually; pooldeck never does".into()
        }
        ServerState::InUse(_) => {
            "either stop its workloads manually, or list the services that may stay in `pooldeck_allowed_services`".into()
        }
        ServerState::Foreign(_) if is_unclaimed_node => {
            "to manage its cluster, run `pooldeck pool adopt NAME --from SERVER` with one of its control planes".into()
        }
        ServerState::Foreign(_) => {
            "ask its owner to release it, or run `pooldeck recover` if its fleet is yours and the store was lost".into()
        }
        ServerState::NeedsCleanup(_) => hint!("run {}", suggest!("server clean", "{name}")),
        ServerState::Ineligible(_) => {
            hint!(
                "fix the errors, then run {}",
                suggest!("server check", "{name}")
            )
        }
        ServerState::Disabled => "set `pooldeck_use: true` for the server in the inventory".into(),
        ServerState::ShutDown => hint!("run {}", suggest!("server start", "{name}")),
        ServerState::Standby
        | ServerState::Unknown(_)
        | ServerState::Member(_)
        | ServerState::Busy(_)
        | ServerState::Spare => return Vec::new(),
    };
    vec![step]
}

/// Returns the first thing to try for a reachable server in this condition.
pub(super) fn for_condition(condition: ServerCondition, name: &ServerName) -> Hint {
    let step = match condition {
        ServerCondition::Cordoned => "run `kubectl uncordon` unless this is intended",
        ServerCondition::NotCordoned => "run `kubectl cordon`, or end the maintenance",
        ServerCondition::NotListed => "add it back to the inventory, or remove it from its pool",
        ServerCondition::Overloaded => "find the cause with `top` and `dmesg`",
        ServerCondition::Pressure(PressureKind::Memory) => "add a server, or set memory limits",
        ServerCondition::Pressure(PressureKind::Disk) => {
            "check `du -xhd1 /var/lib`; the kubelet reports it for 5 more minutes after space is freed"
        }
        ServerCondition::Pressure(PressureKind::Pid) => "check `ps -eLf` for a process leak",
        ServerCondition::Pressure(PressureKind::Network) => "check the CNI pod on the node",
        _ => return format!("see {}", shell!("pooldeck server show {}", name)).into(),
    };
    step.into()
}

/// Returns the steps to try after `action` failed permanently.
pub fn for_step(action: Action) -> Vec<Hint> {
    vec![action.spec().hint.into()]
}

#[cfg(test)]
mod tests {
    use pooldeck_model::{ExpectedHardware, FileLocation, Repos, SshAccess};
    use strum::IntoEnumIterator;

    use super::*;

    fn server(user: Option<&str>) -> Server {
        Server {
            name: "s01".parse().unwrap(),
            inventory_name: None,
            access: SshAccess {
                host: "10.0.0.5".to_owned(),
                port: Some(2222),
                user: user.map(str::to_owned),
                key_file: None,
                sudo: true,
                sudo_password: false,
                options: Vec::new(),
                host_key: None,
            },
            enabled: false,
            zone: None,
            labels: std::collections::BTreeMap::new(),
            taints: Vec::new(),
            ignores_gpus: false,
            allowed_services: Vec::new(),
            expected: ExpectedHardware::default(),
            keeps_sudo_password: false,
            node_address: None,
            bmc: None,
            repos: Repos::default(),
            location: FileLocation::default(),
        }
    }

    #[test]
    fn every_connect_error_and_step_has_advice() {
        let kinds: Vec<_> = ConnectErrorKind::iter()
            .map(|kind| for_connect_error(kind, &server(Some("ops"))))
            .collect();
        let steps = Action::ALL.map(for_step);
        for all in kinds.iter().chain(&steps) {
            assert!((1..=6).contains(&all.len()), "{all:?}");
            for line in all {
                assert!(
                    !line.is_empty() && line.len() < 160 && !line.ends_with('.'),
                    "{line}"
                );
                assert_eq!(line.matches('`').count() % 2, 0, "{line}");
            }
        }
    }

    #[test]
    fn advice_names_the_configured_user() {
        let steps = |kind, user| -> Vec<String> {
            for_connect_error(kind, &server(user))
                .iter()
                .map(Hint::to_string)
                .collect()
        };
        let all = steps(ConnectErrorKind::SudoRefused, Some("ops"));
        assert!(
            all.contains(&"ops ALL=(ALL:ALL) NOPASSWD: ALL".to_owned()),
            "{all:?}"
        );
        assert!(!all.concat().contains("USER"));
        let unknown = steps(ConnectErrorKind::SudoRefused, None).concat();
        assert!(unknown.contains("ssh -G 10.0.0.5"), "{unknown}");
        let login = steps(ConnectErrorKind::Authentication, Some("ops")).concat();
        assert!(login.contains("ssh -p 2222 ops@10.0.0.5"), "{login}");
    }
}
