
use std::net::IpAddr;

use kube::config::Kubeconfig;
use secrecy::ExposeSecret;

use crate::fleet::PoolName;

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
    let mut users = admin_conf.auth_infos.into_iter().filter_map(|it| it.auth_info);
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
