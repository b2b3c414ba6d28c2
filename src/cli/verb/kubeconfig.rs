//! `pooldeck pool kubeconfig`: fetches the admin kubeconfig over SSH. It is never logged or stored.

use std::process::{Command, Stdio};

use super::{
    super::{CliResult, CliExit, CliError, CliContext, ask, open},
    admin_conf,
};
use crate::{
    fleet::{SshAccess, Fleet, Member, Pool, PoolName, Role, ServerName},
    store::snapshot::Snapshot,
};

pub fn kubeconfig(ctx: &mut CliContext<'_>, name: &PoolName) -> CliResult {
    ctx.require_writable()?;
    let opened = open::store(ctx)?;
    open::real_servers(&opened)?;
    let fleet = Snapshot::read(opened.store.as_ref())?.fleet;
    let pool = super::pool::find(&fleet, name)?;
    let (_, text) = from_control_plane(&fleet, pool, "its kubeconfig", |access, member| {
        admin_conf::rebuild(&read_admin_conf(access)?, name, &pool.endpoint(), member.address)
    })?;
    ask::audit_secret_access(ctx, &opened, &format!("take the kubeconfig of {name}"))?;
    ctx.print(text.trim_end())?;
    Ok(CliExit::Success)
}

/// Tries `fetch` on each control plane in turn and returns the first success with its server.
pub(super) fn from_control_plane<'p, T>(
    fleet: &Fleet,
    pool: &'p Pool,
    what: &str,
    mut fetch: impl FnMut(&SshAccess, &Member) -> Result<T, String>,
) -> Result<(&'p ServerName, T), CliError> {
    let mut errors = Vec::new();
    for (server, member) in pool.with_role(Role::ControlPlane) {
        let Some(access) = fleet.servers.get(server).map(|server| &server.access) else {
            continue;
        };
        match fetch(access, member) {
            Ok(value) => return Ok((server, value)),
            Err(reason) => errors.push(format!("{server}: {reason}")),
        }
    }
    let (name, said) = (&pool.name, errors.join("; "));
    let hint = if said.contains("\nhint: ") {
        ""
    } else {
        "\nhint: try `ssh` to one of them yourself"
    };
    Err(CliError::Failed(format!(
        "no control plane of `{name}` gave {what}: {said}{hint}"
    )))
}

pub(super) fn login(access: &SshAccess) -> Command {
    let mut command = super::keys::ssh();
    command.args(["-o", "StrictHostKeyChecking=yes", "-o", "ConnectTimeout=10"]);
    command.args(["-a", "-x", "-o", "ClearAllForwardings=yes"]);
    command.args(["-o", "ServerAliveInterval=15"]);
    if let Some(port) = access.port {
        command.args(["-p", &port.to_string()]);
    }
    if let Some(user) = &access.user {
        command.args(["-l", user]);
    }
    if let Some(key) = &access.key_file {
        command.arg("-i").arg(key);
    }
    command.args(["--", &access.host]);
    command
}

fn read_admin_conf(access: &SshAccess) -> Result<String, String> {
    let sudo = if access.needs_sudo() {
        "sudo -n "
    } else {
        ""
    };
    let mut command = login(access);
    command
        .arg(format!("{sudo}cat /etc/kubernetes/admin.conf"))
        .stdin(Stdio::null());
    let output = command.output().map_err(|error| error.to_string())?;
    if output.status.success() {
        return String::from_utf8(output.stdout).map_err(|_| "not a text".to_owned());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    Err(stderr.lines().last().unwrap_or("ssh failed").to_owned())
}
