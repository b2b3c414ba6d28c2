//! `pooldeck pool kubeconfig`: fetches the admin kubeconfig over SSH. It is never logged or stored.

use std::{
    net::IpAddr,
    process::{Command, Stdio},
};

use kube::config::Kubeconfig;
use secrecy::ExposeSecret;

use super::{CliContext, CliError, CliExit, CliResult, open, submit};
use crate::{
    model::{Fleet, Member, Pool, PoolName, Role, ServerName, SshAccess},
    store::snapshot::Snapshot,
};

pub fn kubeconfig(ctx: &mut CliContext<'_>, name: &PoolName) -> CliResult {
    ctx.require_writable()?;
    let opened = open::store(ctx)?;
    open::real_servers(&opened)?;
    let fleet = Snapshot::read(opened.store.as_ref())?.fleet;
    let pool = super::pool::find(&fleet, name)?;
    let (_, text) = from_control_plane(&fleet, pool, "its kubeconfig", |access, member| {
        rebuild(
            &read_admin_conf(access)?,
            name,
            &pool.endpoint(),
            member.address,
        )
    })?;
    submit::audit_secret_access(ctx, &opened, &format!("take the kubeconfig of {name}"))?;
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
    let mut command = super::host_keys::ssh();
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
    let sudo = if access.needs_sudo() { "sudo -n " } else { "" };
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

/// Builds a new kubeconfig from only the CA, client certificate and key in `admin_conf`.
///
/// The original is untrusted: a kubeconfig can name local files and commands for kubectl to run
/// (`exec`). Only pool members can resolve `endpoint`, so the result connects to `address` and
/// verifies the certificate against `endpoint`.
///
/// # Errors
/// Fails if `admin_conf` is malformed or belongs to another cluster.
pub fn rebuild(
    admin_conf: &str,
    name: &PoolName,
    endpoint: &str,
    address: IpAddr,
) -> Result<String, String> {
    let mismatch = || {
        format!("what it gave is not for `{endpoint}`: another machine may answer at its address")
    };
    let admin_conf = Kubeconfig::from_yaml(admin_conf).map_err(|_| mismatch())?;
    let server = format!("https://{endpoint}:6443");
    let mut clusters = admin_conf.clusters.into_iter().filter_map(|it| it.cluster);
    let cluster = clusters.find(|it| it.server.as_ref() == Some(&server));
    let mut users = admin_conf
        .auth_infos
        .into_iter()
        .filter_map(|it| it.auth_info);
    let user = users.next();
    let authority = cluster.and_then(|it| it.certificate_authority_data);
    let (certificate, key) = user
        .map(|it| (it.client_certificate_data, it.client_key_data))
        .unwrap_or_default();
    let key = key.map(|it| it.expose_secret().to_owned());
    let [Some(authority), Some(certificate), Some(key)] =
        [authority, certificate, key].map(|it| it.filter(|it| is_base64(it)))
    else {
        return Err(mismatch());
    };
    let host = host(address);
    Ok(format!(
        "apiVersion: v1
kind: Config
clusters:
- name: \"{name}\"
  cluster:
    server: https://{host}:6443
    tls-server-name: {endpoint}
    certificate-authority-data: {authority}
users:
- name: \"{name}-admin\"
  user:
    client-certificate-data: {certificate}
    client-key-data: {key}
contexts:
- name: \"{name}\"
  context: {{cluster: \"{name}\", user: \"{name}-admin\"}}
current-context: \"{name}\"
"
    ))
}

fn is_base64(text: &str) -> bool {
    let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || b"+/=".contains(&byte);
    !text.is_empty() && text.bytes().all(is_valid)
}

fn host(address: IpAddr) -> String {
    match address {
        IpAddr::V4(it) => it.to_string(),
        IpAddr::V6(it) => format!("[{it}]"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rebuild_drops_exec_and_rejects_other_clusters() {
        let admin_conf = |server: &str| {
            format!(
                "{{apiVersion: v1, kind: Config, current-context: a, clusters: [{{name: k, cluster: {{server: '{server}', certificate-authority-data: QUJD}}}}],
                  users: [{{name: u, user: {{client-certificate-data: QUJE, client-key-data: QUJF, exec: {{apiVersion: client.authentication.k8s.io/v1, command: sh}}}}}}],
                  contexts: [{{name: a, context: {{cluster: k, user: u}}}}]}}"
            )
        };
        let read = |server: &str| {
            // A name that YAML would read as a boolean.
            let (name, address) = ("no".parse().unwrap(), IpAddr::from([10, 0, 0, 5]));
            rebuild(&admin_conf(server), &name, "no.pooldeck.internal", address)
        };
        let rebuilt = read("https://no.pooldeck.internal:6443").unwrap();
        assert!(!rebuilt.contains("exec") && rebuilt.contains("https://10.0.0.5:6443"));
        assert!(rebuilt.contains("QUJD") && rebuilt.contains("QUJE") && rebuilt.contains("QUJF"));
        assert!(Kubeconfig::from_yaml(&rebuilt).is_ok());
        let other = read("https://lab.pooldeck.internal:6443");
        assert!(other.unwrap_err().contains("another machine"));
    }
}
