//! Builds kubeconfigs from the credentials that a control plane returns.

use std::net::{IpAddr, SocketAddr};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use jiff::Timestamp;
use kube::config::Kubeconfig;
use pooldeck_external::{certificate, ssh};
use pooldeck_model::{
    Diagnostic, Endpoint, ErrorKind, Fleet, HostPort, Member, Pool, PoolName, Role, Server,
    pool::security::OidcProvider, script::script_output,
};
use secrecy::ExposeSecret;

use super::capture::run_as_root;

/// The user entry of a kubeconfig.
#[derive(Clone, Copy)]
struct User<'a> {
    name: &'a str,
    /// The fields of the entry, as YAML.
    credentials: &'a str,
}

/// Downloads the admin kubeconfig.
pub fn admin(fleet: &Fleet, pool: &Pool) -> Result<String, Diagnostic> {
    from_control_plane(
        fleet,
        pool,
        "download the kubeconfig of",
        |server, member| {
            let admin_conf = read_admin_conf(server)?;
            let address = direct_address(pool, member);
            rebuild(&admin_conf, &pool.name, &pool.api(), address)
        },
    )
}

/// Returns when the client certificate of a kubeconfig expires, if it has one.
pub fn expiry(kubeconfig: &str) -> Option<Timestamp> {
    let user = Kubeconfig::from_yaml(kubeconfig)
        .ok()?
        .auth_infos
        .pop()?
        .auth_info?;
    certificate::expiry(&STANDARD.decode(user.client_certificate_data?).ok()?)
}

/// Builds a kubeconfig for a bearer token. Returns `None` if the base64 CA certificate or the
/// token, which come from a server, could inject other settings.
pub fn with_token(
    pool: &Pool,
    control_plane: &Member,
    authority: &str,
    user: &str,
    token: &str,
    namespace: Option<&str>,
) -> Option<String> {
    if !is_base64(authority) || !is_jwt(token) {
        return None;
    }

    let server = server_fields(&pool.api(), direct_address(pool, control_plane));
    let user = User {
        name: user,
        credentials: &format!("token: {token}"),
    };
    Some(render(&pool.name, &server, authority, user, namespace))
}

/// Builds a kubeconfig whose user runs kubelogin, the `oidc-login` plugin of kubectl. Returns `None` if the
/// CA certificate is not base64. See <https://github.com/int128/kubelogin/blob/master/docs/usage.md>.
pub fn with_kubelogin(
    pool: &Pool,
    control_plane: &Member,
    authority: &str,
    provider: &OidcProvider,
) -> Option<String> {
    if !is_base64(authority) {
        return None;
    }

    let mut arguments = vec![
        "oidc-login".to_owned(),
        "get-token".to_owned(),
        format!("--oidc-issuer-url={}", provider.issuer),
        format!("--oidc-client-id={}", provider.client_id),
    ];
    for scope in &provider.scopes {
        arguments.push(format!("--oidc-extra-scope={scope}"));
    }
    if let Some(pem) = provider.authority() {
        let encoded = STANDARD.encode(pem);
        arguments.push(format!("--certificate-authority-data={encoded}"));
    }

    // JSON is valid YAML, and takes care of quoting the arguments.
    let exec = serde_json::json!({
        "apiVersion": "client.authentication.k8s.io/v1",
        "command": "kubectl",
        "args": arguments,
        "interactiveMode": "IfAvailable",
    });
    let server = server_fields(&pool.api(), direct_address(pool, control_plane));
    let user = User {
        name: &format!("oidc@{}", pool.name),
        credentials: &format!("exec: {exec}"),
    };
    Some(render(&pool.name, &server, authority, user, None))
}

/// Returns the address to connect to if only pool members can resolve the endpoint.
fn direct_address(pool: &Pool, control_plane: &Member) -> Option<IpAddr> {
    (pool.endpoint == Endpoint::Hosts).then_some(control_plane.address)
}

/// Tries `fetch` on each control plane in turn and returns the first success. `action` completes
/// the message `failed to ... pool "NAME"`.
pub fn from_control_plane<T>(
    fleet: &Fleet,
    pool: &Pool,
    action: &str,
    mut fetch: impl FnMut(&Server, &Member) -> Result<T, Diagnostic>,
) -> Result<T, Diagnostic> {
    let config = ssh::openssh::SshOptions::from_env().config;
    let mut causes = Vec::new();
    let mut hint = None;
    for (name, member) in pool.with_role(Role::ControlPlane) {
        let Some(server) = fleet.servers.get(name) else {
            causes.push(format!("{name}: not in the inventory"));
            continue;
        };

        // Refuse SSH options that could run a command that is not from the inventory.
        let options = server.access.option_arguments(config.as_deref());
        match options.and_then(|_| fetch(server, member)) {
            Ok(value) => return Ok(value),
            Err(error) => {
                causes.push(format!("{name}: {}", error.summary()));
                hint = hint.or(error.hint);
            }
        }
    }

    // The first hint from a control plane takes precedence over the general ones.
    if hint.is_none()
        && let Some(run) = pool.members.keys().find_map(|name| fleet.busy.get(name))
    {
        hint = Some(format!("run {run} is changing this pool; retry when it has finished").into());
    }
    let message = format!("failed to {action} pool \"{}\"", pool.name);
    Err(Diagnostic::new(ErrorKind::Unavailable, message)
        .with_cause(causes.join("; "))
        .with_hint(
            hint.as_deref()
                .unwrap_or("check that you can `ssh` to a control plane"),
        ))
}

fn read_admin_conf(server: &Server) -> Result<String, Diagnostic> {
    // Separates the file from what the login shell prints before and after it.
    const MARKER: &str = "#pooldeck-kubeconfig";
    let text = format!("timeout 30 cat /etc/kubernetes/admin.conf && echo '{MARKER}'");
    let output = run_as_root(server, &text, MARKER)?;
    if !output.status.success() {
        return Err(script_output::diagnose_on(
            &server.name,
            &String::from_utf8_lossy(&output.stderr),
        ));
    }

    let text = String::from_utf8_lossy(&output.stdout);
    Ok(text.split(MARKER).nth(1).unwrap_or_default().to_owned())
}

/// Builds a new kubeconfig from only the CA, client certificate and key in `admin_conf`.
///
/// The original is untrusted: a kubeconfig can name local files and commands for kubectl to run
/// (`exec`). If only pool members can resolve `endpoint`, the result connects to `address` and
/// verifies the certificate against `endpoint`.
///
/// # Errors
/// Fails if `admin_conf` is malformed or belongs to another cluster.
fn rebuild(
    admin_conf: &str,
    name: &PoolName,
    endpoint: &HostPort,
    address: Option<IpAddr>,
) -> Result<String, Diagnostic> {
    let Some(AdminCredentials {
        authority,
        certificate,
        key,
    }) = AdminCredentials::parse(admin_conf, endpoint)
    else {
        let message = format!("admin.conf is not a kubeconfig for {endpoint}");
        return Err(Diagnostic::new(ErrorKind::Conflict, message)
            .with_hint("check whether the address now belongs to another machine"));
    };

    let server = server_fields(endpoint, address);
    let user = User {
        name: &format!("{name}-admin"),
        credentials: &format!("client-certificate-data: {certificate}\n    client-key-data: {key}"),
    };
    Ok(render(name, &server, &authority, user, None))
}

/// The parts of `admin.conf` that are reused. Each is base64, and so cannot inject YAML.
struct AdminCredentials {
    authority: String,
    certificate: String,
    key: String,
}

impl AdminCredentials {
    /// Extracts the CA of the cluster at `endpoint`, and the first user's certificate and key.
    fn parse(admin_conf: &str, endpoint: &HostPort) -> Option<Self> {
        let config = Kubeconfig::from_yaml(admin_conf).ok()?;
        let server = format!("https://{endpoint}");
        let cluster = config
            .clusters
            .into_iter()
            .filter_map(|entry| entry.cluster)
            .find(|cluster| cluster.server.as_ref() == Some(&server))?;
        let user = config
            .auth_infos
            .into_iter()
            .find_map(|entry| entry.auth_info)?;

        let authority = cluster.certificate_authority_data?;
        let certificate = user.client_certificate_data?;
        let key = user.client_key_data?.expose_secret().to_owned();
        if !is_base64(&authority) || !is_base64(&certificate) || !is_base64(&key) {
            return None;
        }
        Some(Self {
            authority,
            certificate,
            key,
        })
    }
}

/// Returns the value of `server:`, followed by `tls-server-name` if `address` replaces the host.
fn server_fields(endpoint: &HostPort, address: Option<IpAddr>) -> String {
    let Some(address) = address else {
        return format!("https://{endpoint}");
    };
    format!(
        "https://{}\n    tls-server-name: {}",
        SocketAddr::new(address, endpoint.port),
        endpoint.host
    )
}

/// Writes a kubeconfig with one context. Escapes nothing, so the caller must validate the values.
fn render(
    name: &PoolName,
    server: &str,
    authority: &str,
    user: User<'_>,
    namespace: Option<&str>,
) -> String {
    let User {
        name: user,
        credentials,
    } = user;
    let namespace = match namespace {
        Some(namespace) => format!(", namespace: \"{namespace}\""),
        None => String::new(),
    };

    format!(
        "apiVersion: v1
kind: Config
clusters:
- name: \"{name}\"
  cluster:
    server: {server}
    certificate-authority-data: {authority}
users:
- name: \"{user}\"
  user:
    {credentials}
contexts:
- name: \"{name}\"
  context: {{cluster: \"{name}\", user: \"{user}\"{namespace}}}
current-context: \"{name}\"
"
    )
}

/// Returns whether `text` has only the characters of a JSON Web Token.
fn is_jwt(text: &str) -> bool {
    let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    !text.is_empty() && text.bytes().all(is_valid)
}

fn is_base64(text: &str) -> bool {
    let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || b"+/=".contains(&byte);
    !text.is_empty() && text.bytes().all(is_valid)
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
            rebuild(
                &admin_conf(server),
                &name,
                &"no.pooldeck.internal:6443".parse().unwrap(),
                Some(address),
            )
        };
        let rebuilt = read("https://no.pooldeck.internal:6443").unwrap();
        assert!(!rebuilt.contains("exec") && rebuilt.contains("https://10.0.0.5:6443"));
        assert!(rebuilt.contains("QUJD") && rebuilt.contains("QUJE") && rebuilt.contains("QUJF"));
        assert!(Kubeconfig::from_yaml(&rebuilt).is_ok());
        let other = read("https://lab.pooldeck.internal:6443");
        assert_eq!(other.unwrap_err().kind, ErrorKind::Conflict);
    }
}
