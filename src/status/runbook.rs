//! What to do next: for each kind of trouble and each step that failed, in the order in which one would look.
//! Must never name a command that does not exist, and never one that loses data without saying so.

use super::FleetStatus;
use crate::{
    model::{ConnectErrorKind, Server, ServerName, ServerState},
    plan::Action,
};

/// What to do about a server that cannot be seen; the first line alone is enough for a list.
pub fn for_connect_error(kind: ConnectErrorKind, server: &Server) -> Vec<String> {
    let (name, access) = (&server.name, &server.access);
    let (host, user) = (&access.host, access.user.as_deref().unwrap_or("USER"));
    let ssh = ssh(server);
    let whose = access
        .user
        .is_none()
        .then(|| format!("USER is whom `ssh -G {host}` names as `user`; `ansible_user` sets it"));
    let mut steps = match kind {
        ConnectErrorKind::Unreachable => vec![
            "look whether it is on".to_owned(),
            format!("`{ssh} true` from the captain's host says the same in ssh's own words"),
            "a timeout is a firewall, or a machine that is off; no route is a network, or an address that is wrong".to_owned(),
        ],
        ConnectErrorKind::Refused => vec![
            "start sshd there (`systemctl start ssh` at its console)".to_owned(),
            "another port is `ansible_port` in the inventory".to_owned(),
        ],
        ConnectErrorKind::Authentication => vec![
            format!("`{ssh} true` must log in without a question"),
            format!("add the captain's public key: `ssh-copy-id {user}@{host}`, from the captain's host"),
            "`ansible_user` and `ansible_ssh_private_key_file` say whom and with what".to_owned(),
        ],
        ConnectErrorKind::CredentialsLost => vec![
            "the key worked before: log in with your agent again, or `ssh-add` it".to_owned(),
            "what waits for it goes on by itself".to_owned(),
        ],
        ConnectErrorKind::HostKeyUnknown => vec![
            format!("`pooldeck server trust {name}` shows the key and asks; it is written to your known_hosts"),
            "compare it first, at the machine: `ssh-keygen -lf /etc/ssh/ssh_host_ed25519_key.pub`".to_owned(),
            "many at once: `pooldeck inventory hosts import-keys FILE` takes a known_hosts file that you trust".to_owned(),
            "a certificate authority's line (`@cert-authority *.example.org ssh-ed25519 …`) in known_hosts counts".to_owned(),
            "so does DNS with DNSSEC: SSHFP records, and `VerifyHostKeyDNS yes` in your ssh configuration".to_owned(),
        ],
        ConnectErrorKind::HostKeyChanged => vec![
            "find out why first: somebody may be in between".to_owned(),
            format!("if it was installed anew: `pooldeck server trust {name}` says which old key has to go first"),
        ],
        ConnectErrorKind::SudoRefused => vec![
            "root's rights are needed without a password: by `visudo -f /etc/sudoers.d/pooldeck` on it, this line:".to_owned(),
            sudoers_line(access.user.as_deref()),
            "or set `ansible_user: root` for it in the inventory".to_owned(),
        ],
        ConnectErrorKind::Disconnected => vec![
            "nothing: it is tried again, and what runs there goes on".to_owned(),
            format!("when it comes back often, look at the network: `{ssh} uptime`"),
        ],
        ConnectErrorKind::InvalidResponse => vec![
            format!("`{ssh} true` must print nothing: a login shell that talks or ends by itself does this"),
            "a key file or an ssh configuration that ssh itself complains of is the other cause".to_owned(),
        ],
        ConnectErrorKind::MachineIdMismatch => vec![
            "another machine has its name: look which one has its address now".to_owned(),
            format!("if it was replaced on purpose: `pooldeck server forget {name}`"),
        ],
    };
    let names_user = matches!(
        kind,
        ConnectErrorKind::SudoRefused | ConnectErrorKind::Authentication
    );
    steps.extend(whose.filter(|_| names_user));
    if names_user {
        steps.push(format!(
            "then `pooldeck server check {name}` looks at once; by itself it is tried again within 3 min"
        ));
    }
    steps
}

/// The line that lets a login have root's rights without a password.
pub fn sudoers_line(user: Option<&str>) -> String {
    format!("{} ALL=(ALL:ALL) NOPASSWD: ALL", user.unwrap_or("USER"))
}

/// What to do about a server, whatever is against it now.
pub fn for_server(world: &FleetStatus, name: &ServerName) -> Vec<String> {
    let snapshot = &world.snapshot;
    let seen = snapshot.observed.servers.get(name);
    let trouble = seen.and_then(|seen| seen.error.as_ref());
    let server = snapshot.fleet.servers.get(name);
    if let Some((trouble, server)) = trouble.zip(server) {
        return for_connect_error(trouble.kind, server);
    }
    let standing = world.server(name).map(|row| &row.state);
    standing.map_or_else(Vec::new, |standing| for_state(standing, name))
}

/// `ssh -p 2222 ops@10.0.0.5`, as a person types it.
fn ssh(server: &Server) -> String {
    let access = &server.access;
    let port = access
        .port
        .map(|port| format!(" -p {port}"))
        .unwrap_or_default();
    let user = access
        .user
        .as_ref()
        .map(|user| format!("{user}@"))
        .unwrap_or_default();
    format!("ssh{port} {user}{}", access.host)
}

/// What to do about a server that could be seen and cannot be taken.
pub fn for_state(standing: &ServerState, name: &ServerName) -> Vec<String> {
    match standing {
        ServerState::Maintenance(_) => vec![
            "it is free again when its time is over, or when somebody ends it (`A`)".to_owned(),
        ],
        ServerState::InUse(_) => vec![
            "leave it alone, or stop and remove what runs there by hand; pooldeck never does"
                .to_owned(),
        ],
        ServerState::Foreign(_) => vec![
            "leave it to those whose it is, or have it taken out there; pooldeck never cleans it"
                .to_owned(),
        ],
        ServerState::NeedsCleanup(_) => vec![format!(
            "`pooldeck server clean {name}` shows what would be removed, and asks"
        )],
        ServerState::Ineligible(_) => {
            vec!["put right what is named above; it is looked at again by itself".to_owned()]
        }
        ServerState::Disabled => vec![
            "`O` offers servers; or write `pooldeck_use: true` where it stands in the inventory"
                .to_owned(),
        ],
        ServerState::Unknown(_)
        | ServerState::Member(_)
        | ServerState::Busy(_)
        | ServerState::Spare => Vec::new(),
    }
}

/// What to do first about a node that its cluster or its run calls so.
pub fn of_node(state: &str, server: &ServerName) -> String {
    let what = match state {
        "not Ready" => "read `journalctl -u kubelet` on it",
        "no node" => "see `systemctl status kubelet` on it",
        "cordoned" => "`kubectl uncordon` it, unless somebody works there",
        "not cordoned" => "`kubectl cordon` it, or end its maintenance",
        "not listed" => "write it into the inventory again, or take it out of its pool",
        "parked" => "its run names what it waits for",
        "low memory" => "pods are evicted: add a server, or limit them",
        "low disk" => "see `du -xhd1 /var/lib` on it",
        "low on PIDs" => "see `ps -eLf` on it: something starts without end",
        "no network" => "see `ip route` and /etc/pooldeck on it",
        _ => return format!("`pooldeck server show {server}` says more"),
    };
    what.to_owned()
}

/// What to do about a step that failed for good.
pub fn for_step(action: Action, server: &ServerName) -> Vec<String> {
    let clean = format!("`pooldeck server clean {server}` when it is left over");
    let leaves = action.spec().applies_to == crate::steps::AppliesTo::Leaving;
    std::iter::once(action.spec().hint.to_owned())
        .chain(leaves.then_some(clean))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{ExpectedHardware, FileLocation, Repos, SshAccess};

    fn server(user: Option<&str>) -> Server {
        Server {
            name: "s01".parse().unwrap(),
            access: SshAccess {
                host: "10.0.0.5".to_owned(),
                port: Some(2222),
                user: user.map(str::to_owned),
                key_file: None,
                sudo: true,
            },
            enabled: false,
            zone: None,
            labels: std::collections::BTreeMap::new(),
            expected: ExpectedHardware::default(),
            node_address: None,
            repos: Repos::default(),
            location: FileLocation::default(),
        }
    }

    #[test]
    fn every_kind_of_trouble_and_every_step_has_something_to_do() {
        let kinds = ConnectErrorKind::ALL.map(|kind| for_connect_error(kind, &server(Some("ops"))));
        let steps = Action::ALL.map(|action| for_step(action, &"s01".parse().unwrap()));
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
    fn the_sudoers_line_and_the_logins_name_the_real_user() {
        let all = for_connect_error(ConnectErrorKind::SudoRefused, &server(Some("ops")));
        assert!(
            all.contains(&"ops ALL=(ALL:ALL) NOPASSWD: ALL".to_owned()),
            "{all:?}"
        );
        assert!(!all.concat().contains("USER"));
        let unknown = for_connect_error(ConnectErrorKind::SudoRefused, &server(None)).concat();
        assert!(unknown.contains("ssh -G 10.0.0.5"), "{unknown}");
        let login =
            for_connect_error(ConnectErrorKind::Authentication, &server(Some("ops"))).concat();
        assert!(login.contains("ssh -p 2222 ops@10.0.0.5"), "{login}");
    }
}
