//! The HTTP API of Proxmox VE 8 and 9.
//!
//! Paths, parameters and results are from <https://pve.proxmox.com/pve-docs/api-viewer/>. Tokens
//! and the `data` envelope are from <https://pve.proxmox.com/wiki/Proxmox_VE_API>, and the format
//! of configuration values from `qm.conf(5)`.

use std::{net::Ipv4Addr, time::Duration};

use hyper::ext::ReasonPhrase;
use pooldeck_model::{
    Bytes, Diagnostic, ErrorKind,
    host::{
        proxmox::{Catalog, ProxmoxLogin, ProxmoxNode, ProxmoxSettings, Template},
        vm::Vm,
    },
};
use reqwest::{
    Client, Method, RequestBuilder, StatusCode, Url,
    header::{AUTHORIZATION, CONTENT_TYPE, HeaderValue},
};
use secrecy::{ExposeSecret, SecretString};
use serde_json::Value;
use tokio::time::sleep;

use super::{Change, Guest, ProxmoxApi, ProxmoxConnector, ProxmoxFuture};
use crate::{http, secret};

const TASK_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum length of error text quoted from Proxmox. Errors are stored, and a guest can influence
/// their text.
const MAX_CAUSE_CHARS: usize = 300;

/// `cluster/resources` has about 400 bytes for each guest. A guest controls what its agent returns.
const MAX_RESPONSE_BYTES: usize = 8 << 20;

/// Connects to a real Proxmox cluster over HTTPS, without a proxy.
pub struct NetworkProxmox;

impl ProxmoxConnector for NetworkProxmox {
    fn connect(&self, login: &ProxmoxLogin) -> Result<Box<dyn ProxmoxApi>, Diagnostic> {
        let url = Url::parse(&login.url).map_err(|error| {
            Diagnostic::new(ErrorKind::InvalidInput, "invalid Proxmox URL").with_cause(error)
        })?;
        let client = http::client(&url, login.ca_file.as_deref())?
            .https_only(true)
            .no_proxy()
            .build()
            .map_err(http::error)?;

        let token = secret::read(&login.token, "the Proxmox token")?;
        let header = format!("PVEAPIToken={}={token}", login.token_id);
        let mut authorization = HeaderValue::from_str(&header).map_err(|_| {
            Diagnostic::invalid_input(
                "the Proxmox token contains invalid characters",
                "store only the token's secret, on one line",
            )
        })?;
        authorization.set_sensitive(true);

        Ok(Box::new(Api {
            client,
            url,
            authorization,
            token: token.into(),
        }))
    }
}

struct Api {
    client: Client,
    url: Url,
    authorization: HeaderValue,
    token: SecretString,
}

type Parameters<'a> = [(&'a str, String)];

impl Api {
    /// Builds an authenticated request. POST and PUT have their parameters in the body, and other
    /// methods in the query.
    fn request(&self, method: Method, path: &str, parameters: &Parameters<'_>) -> RequestBuilder {
        let mut url = self.url.clone();
        url.set_path(&format!("/api2/json/{path}"));
        let form = self.encode(parameters);

        let request = if [Method::POST, Method::PUT].contains(&method) {
            self.client
                .request(method, url)
                .header(CONTENT_TYPE, "application/x-www-form-urlencoded")
                .body(form)
        } else {
            if !form.is_empty() {
                url.set_query(Some(&form));
            }
            self.client.request(method, url)
        };
        request.header(AUTHORIZATION, self.authorization.clone())
    }

    /// Sends a request to `/api2/json/{path}` and returns the `data` of the response.
    ///
    /// # Errors
    /// `PermissionDenied` for HTTP 401 and 403, `InvalidInput` for 400, `FailedPrecondition` for
    /// 500, and `Unavailable` for any other error status.
    async fn call(
        &self,
        method: Method,
        path: &str,
        parameters: &Parameters<'_>,
    ) -> Result<Value, Diagnostic> {
        let request = self.request(method.clone(), path, parameters);
        let response = request.send().await.map_err(|error| Diagnostic {
            message: format!("cannot reach Proxmox at {}", self.url),
            hint: Some("check `url` and `ca_file` in `pooldeck_proxmox`".into()),
            ..http::error(error)
        })?;

        let status = response.status();
        tracing::debug!("{method} {path}: {status}");
        let reason = response.extensions().get::<ReasonPhrase>().cloned();
        let body = http::read_json(response, MAX_RESPONSE_BYTES).await;
        if status.is_success() {
            return body?.get_mut("data").map(Value::take).ok_or_else(invalid);
        }

        // Callers use the kind to tell a rejection from an unknown outcome, which is `Unavailable`.
        let (kind, hint) = match status {
            StatusCode::UNAUTHORIZED => (
                ErrorKind::PermissionDenied,
                Some("check `token_id` and the token's secret"),
            ),
            StatusCode::FORBIDDEN => (
                ErrorKind::PermissionDenied,
                Some("grant the token the privileges in docs/guides/proxmox.md"),
            ),
            StatusCode::BAD_REQUEST => (ErrorKind::InvalidInput, None),
            // Proxmox also uses this for requests that are impossible in the current state.
            StatusCode::INTERNAL_SERVER_ERROR => (ErrorKind::FailedPrecondition, None),
            _ => (ErrorKind::Unavailable, None),
        };

        Err(Diagnostic {
            kind,
            message: format!(
                "Proxmox answered {method} /{path} with HTTP {}",
                status.as_u16()
            ),
            cause: self.explanation(reason.as_ref(), &body.unwrap_or_default()),
            hint: hint.map(Into::into),
        })
    }

    /// Returns the `message` of an error response, and its `errors` by parameter.
    ///
    /// Before libpve-http-server-perl 5.2.0, the message is only in the status line, as `reason`.
    fn explanation(&self, reason: Option<&ReasonPhrase>, body: &Value) -> Option<String> {
        let mut parts = Vec::new();
        if let Some(message) = body["message"].as_str() {
            parts.push(message.trim().to_owned());
        } else if let Some(reason) = reason {
            parts.push(String::from_utf8_lossy(reason.as_bytes()).trim().to_owned());
        }
        for (parameter, error) in body["errors"].as_object().into_iter().flatten() {
            if let Some(error) = error.as_str() {
                parts.push(format!("{parameter}: {}", error.trim()));
            }
        }

        // A reverse proxy may echo the request.
        let text = parts.join("; ").replace(self.token.expose_secret(), "***");
        (!text.is_empty()).then(|| text.chars().take(MAX_CAUSE_CHARS).collect())
    }

    /// URL-encodes `parameters` for a query string or form body, with `%20` for a space.
    fn encode(&self, parameters: &Parameters<'_>) -> String {
        let mut url = self.url.clone();
        url.query_pairs_mut().clear().extend_pairs(parameters);
        // `sshkeys` is decoded a second time, and then `+` is not a space.
        url.query().unwrap_or_default().replace('+', "%20")
    }

    async fn get(&self, path: &str) -> Result<Value, Diagnostic> {
        self.call(Method::GET, path, &[]).await
    }

    /// Sends a request that starts a task, and polls `GET /nodes/{node}/tasks/{upid}/status` until
    /// the task ends. Fails with `StepFailed` if the task does, and with `Unavailable` if a poll
    /// does.
    async fn run_task(
        &self,
        method: Method,
        path: &str,
        parameters: &Parameters<'_>,
    ) -> Result<(), Diagnostic> {
        let upid = self.call(method, path, parameters).await?;
        // `UPID:NODE:PID:PSTART:STARTTIME:TYPE:ID:USER:`
        let upid = upid.as_str().ok_or_else(invalid)?;
        let [_, node, _, _, _, kind, ..] = upid.split(':').collect::<Vec<_>>()[..] else {
            return Err(invalid());
        };

        loop {
            let task = self.get(&format!("nodes/{node}/tasks/{upid}/status")).await;
            // The task continues, so this is not a rejection.
            let task = task.map_err(|error| Diagnostic {
                kind: ErrorKind::Unavailable,
                ..error
            })?;

            match task["exitstatus"].as_str() {
                None => sleep(TASK_POLL_INTERVAL).await,
                Some(status) if status == "OK" || status.starts_with("WARNINGS:") => return Ok(()),
                Some(status) => {
                    let message = format!("the Proxmox task {kind} on {node} failed");
                    return Err(Diagnostic::new(ErrorKind::StepFailed, message)
                        .with_cause(status.chars().take(MAX_CAUSE_CHARS).collect::<String>()));
                }
            }
        }
    }

    /// Returns the entries of `GET /cluster/resources`. Everything but a guest's ID and node can be
    /// several seconds old.
    async fn resources(&self) -> Result<Vec<Value>, Diagnostic> {
        match self.get("cluster/resources").await? {
            Value::Array(resources) => Ok(resources),
            _ => Err(invalid()),
        }
    }
}

impl ProxmoxApi for Api {
    fn catalog(&self) -> ProxmoxFuture<'_, Catalog> {
        Box::pin(async { Ok(parse_catalog(&self.resources().await?)) })
    }

    /// `GET /cluster/nextid`.
    fn next_vmid(&self) -> ProxmoxFuture<'_, u32> {
        Box::pin(async { number(&self.get("cluster/nextid").await?).ok_or_else(invalid) })
    }

    /// `GET /cluster/nextid?vmid=`, which rejects the parameter if the VMID exists.
    fn is_free(&self, vmid: u32) -> ProxmoxFuture<'_, bool> {
        Box::pin(async move {
            let parameters = [("vmid", vmid.to_string())];
            match self.call(Method::GET, "cluster/nextid", &parameters).await {
                Ok(_) => Ok(true),
                Err(error) if error.kind == ErrorKind::InvalidInput => Ok(false),
                Err(error) => Err(error),
            }
        })
    }

    /// `GET /nodes/{node}/qemu/{vmid}/config` and `status/current`.
    fn guest(&self, vmid: u32) -> ProxmoxFuture<'_, Option<Guest>> {
        Box::pin(async move {
            let resources = self.resources().await?;
            let resource = of_type(&resources, "qemu")
                .find(|resource| number(&resource["vmid"]) == Some(vmid));
            let Some(resource) = resource else {
                return Ok(None);
            };

            let node = resource["node"].as_str().ok_or_else(invalid)?;
            let base = format!("nodes/{node}/qemu/{vmid}");
            let status = self.get(&format!("{base}/status/current")).await?;
            let config = self.get(&format!("{base}/config")).await?;

            Ok(Some(Guest {
                vmid,
                node: node.to_owned(),
                running: status["status"] == "running",
                ..parse_config(&config)
            }))
        })
    }

    /// `POST /nodes/{node}/qemu/{vmid}/clone`.
    fn clone_template<'a>(
        &'a self,
        vm: &'a Vm,
        settings: &'a ProxmoxSettings,
    ) -> ProxmoxFuture<'a, ()> {
        Box::pin(async {
            let spec = &vm.spec;
            let template = &spec.template;
            let mut parameters = vec![
                ("newid", vm.vmid.to_string()),
                ("name", spec.name.to_string()),
                ("description", vm.description()),
            ];

            // Allowed only if the template is on shared storage.
            if spec.node != template.node {
                parameters.push(("target", spec.node.clone()));
            }
            if let Some(storage) = &settings.storage {
                parameters.extend([("full", "1".to_owned()), ("storage", storage.clone())]);
            }
            if let Some(pool) = &settings.resource_pool {
                parameters.push(("pool", pool.clone()));
            }

            let path = format!("nodes/{}/qemu/{}/clone", template.node, template.vmid);
            self.run_task(Method::POST, &path, &parameters).await
        })
    }

    /// `PUT /nodes/{node}/qemu/{vmid}/config`, which is synchronous.
    fn configure<'a>(
        &'a self,
        guest: &'a Guest,
        vm: &'a Vm,
        settings: &'a ProxmoxSettings,
    ) -> ProxmoxFuture<'a, ()> {
        Box::pin(async {
            let spec = &vm.spec;
            let network = match spec.network {
                Some(network) => format!("ip={},gw={}", network.address, network.gateway),
                None => "ip=dhcp".to_owned(),
            };
            // The value has the format `urlencoded`, in addition to the encoding of the form.
            let keys = self.encode(&[("", settings.ssh_public_keys.join("\n"))]);

            let parameters = [
                // Proxmox rejects the request if the configuration has changed since it was read.
                ("digest", guest.digest.clone()),
                ("sockets", "1".to_owned()),
                ("cores", spec.size.cores.to_string()),
                ("memory", (spec.size.memory.0 >> 20).to_string()),
                // The kubelet assumes that the amount of memory never changes.
                ("balloon", "0".to_owned()),
                ("agent", "1".to_owned()),
                ("onboot", "1".to_owned()),
                ("ciuser", spec.user.clone()),
                ("sshkeys", keys.trim_start_matches('=').to_owned()),
                ("ipconfig0", network),
            ];

            let path = path(guest, "/config");
            self.call(Method::PUT, &path, &parameters).await.map(drop)
        })
    }

    /// `PUT /nodes/{node}/qemu/{vmid}/config`.
    fn unprotect<'a>(&'a self, guest: &'a Guest) -> ProxmoxFuture<'a, ()> {
        Box::pin(async {
            let parameters = [
                ("digest", guest.digest.clone()),
                ("protection", "0".to_owned()),
            ];
            let path = path(guest, "/config");
            self.call(Method::PUT, &path, &parameters).await.map(drop)
        })
    }

    /// `PUT resize`, `POST status/start`, `POST status/stop` and `DELETE`, each below
    /// `/nodes/{node}/qemu/{vmid}`.
    fn change<'a>(&'a self, guest: &'a Guest, change: Change<'a>) -> ProxmoxFuture<'a, ()> {
        Box::pin(async move {
            let (method, suffix, parameters) = match change {
                Change::Resize(disk, size) => {
                    let size = format!("{}G", size.0.div_ceil(1 << 30));
                    let parameters = vec![("disk", disk.to_owned()), ("size", size)];
                    (Method::PUT, "/resize", parameters)
                }
                Change::Start => (Method::POST, "/status/start", Vec::new()),
                Change::Stop => (Method::POST, "/status/stop", Vec::new()),
                // Otherwise backup jobs would apply to the next VM with this VMID.
                Change::Destroy => (Method::DELETE, "", vec![("purge", "1".to_owned())]),
            };

            self.run_task(method, &path(guest, suffix), &parameters)
                .await
        })
    }

    /// `GET agent/network-get-interfaces`. Its `result` is that of `guest-network-get-interfaces`
    /// in the QEMU guest agent protocol reference.
    fn addresses<'a>(&'a self, guest: &'a Guest) -> ProxmoxFuture<'a, Vec<Ipv4Addr>> {
        Box::pin(async {
            let path = path(guest, "/agent/network-get-interfaces");
            Ok(parse_addresses(&self.get(&path).await?, guest))
        })
    }

    /// `GET agent/file-read`.
    fn read_file<'a>(&'a self, guest: &'a Guest, file: &'a str) -> ProxmoxFuture<'a, String> {
        Box::pin(async {
            let path = path(guest, "/agent/file-read");
            let parameters = [("file", file.to_owned())];
            let data = self.call(Method::GET, &path, &parameters).await?;
            Ok(data["content"].as_str().ok_or_else(invalid)?.to_owned())
        })
    }
}

fn path(guest: &Guest, suffix: &str) -> String {
    format!("nodes/{}/qemu/{}{suffix}", guest.node, guest.vmid)
}

fn invalid() -> Diagnostic {
    Diagnostic::new(ErrorKind::Unavailable, "unexpected response from Proxmox")
        .with_hint("check that `url` leads to Proxmox VE 8 or later")
}

/// Reads an unsigned integer from a JSON number or string. Proxmox sends some integers as strings.
fn number<T: TryFrom<u64>>(value: &Value) -> Option<T> {
    let number = value.as_u64().or_else(|| value.as_str()?.parse().ok())?;
    number.try_into().ok()
}

/// Reads a boolean, which Proxmox usually sends as 0 or 1.
fn is_set(value: &Value) -> bool {
    number(value) == Some(1_u8) || *value == true
}

fn of_type<'a>(resources: &'a [Value], name: &str) -> impl Iterator<Item = &'a Value> {
    resources
        .iter()
        .filter(move |resource| resource["type"] == name)
}

/// Extracts the nodes and templates from the entries of `GET /cluster/resources`.
fn parse_catalog(resources: &[Value]) -> Catalog {
    let mut nodes: Vec<_> = of_type(resources, "node").filter_map(parse_node).collect();
    nodes.sort_by(|a, b| a.name.cmp(&b.name));

    let mut templates: Vec<_> = of_type(resources, "qemu")
        .filter_map(parse_template)
        .collect();
    templates.sort_by_key(|template| template.vmid);

    Catalog { nodes, templates }
}

fn parse_node(resource: &Value) -> Option<ProxmoxNode> {
    let total = number::<u64>(&resource["maxmem"]);
    let used = number::<u64>(&resource["mem"]);

    Some(ProxmoxNode {
        name: resource["node"].as_str()?.to_owned(),
        online: resource["status"] == "online",
        cores: number(&resource["maxcpu"]),
        memory: total.map(Bytes),
        free_memory: total
            .zip(used)
            .map(|(total, used)| Bytes(total.saturating_sub(used))),
    })
}

/// Converts a VM, or returns `None` if it is not a template.
fn parse_template(resource: &Value) -> Option<Template> {
    if !is_set(&resource["template"]) {
        return None;
    }

    Some(Template {
        vmid: number(&resource["vmid"])?,
        name: resource["name"].as_str().unwrap_or_default().to_owned(),
        node: resource["node"].as_str()?.to_owned(),
    })
}

/// Extracts the fields of a [`Guest`] that its configuration holds. `vmid`, `node` and `running`
/// keep their defaults.
fn parse_config(config: &Value) -> Guest {
    let text = |key: &str| config[key].as_str();
    let drives: Vec<&str> = config
        .as_object()
        .into_iter()
        .flatten()
        .map(|(key, _)| key.as_str())
        .filter(|key| is_drive(key))
        .collect();

    Guest {
        description: text("description").unwrap_or_default().to_owned(),
        lock: text("lock").map(str::to_owned),
        has_cloud_init: drives
            .iter()
            .filter_map(|key| text(key))
            .any(|drive| drive.contains("cloudinit")),
        protected: is_set(&config["protection"]),
        boot_disk: boot_disk(config, &drives),
        mac: text("net0").and_then(mac_address).map(str::to_owned),
        digest: text("digest").unwrap_or_default().to_owned(),
        ..Guest::default()
    }
}

/// Returns whether a configuration key names a drive, such as `scsi0`.
fn is_drive(key: &str) -> bool {
    let bus = key.trim_end_matches(|c: char| c.is_ascii_digit());
    ["scsi", "virtio", "sata", "ide"].contains(&bus)
}

/// Returns the name and size of the first disk in the boot order, or else of `bootdisk`, or else of
/// the first disk in `drives`.
fn boot_disk(config: &Value, drives: &[&str]) -> Option<(String, Bytes)> {
    let mut candidates = Vec::new();
    if let Some(boot) = config["boot"].as_str()
        && let Some(order) = property(boot, "order")
    {
        candidates.extend(order.split(';'));
    }
    if let Some(key) = config["bootdisk"].as_str() {
        candidates.push(key);
    }
    candidates.extend_from_slice(drives);

    candidates.into_iter().find_map(|key| {
        let drive = config[key].as_str()?;
        if property(drive, "media") == Some("cdrom") {
            return None;
        }
        Some((key.to_owned(), parse_size(property(drive, "size")?)?))
    })
}

/// Finds the MAC address in a value such as `virtio=BC:24:11:00:00:01,bridge=vmbr0`.
fn mac_address(device: &str) -> Option<&str> {
    device
        .split([',', '='])
        .find(|part| part.split(':').count() == 6)
}

/// Looks up a key in a value such as `local-lvm:vm-100-disk-0,size=3G`.
fn property<'a>(value: &'a str, key: &str) -> Option<&'a str> {
    let mut properties = value.split(',');
    properties.find_map(|property| property.strip_prefix(key)?.strip_prefix('='))
}

/// Parses bytes, or a number with the binary unit `K`, `M`, `G` or `T`.
fn parse_size(text: &str) -> Option<Bytes> {
    if let Ok(bytes) = text.parse() {
        return Some(Bytes(bytes));
    }
    format!("{text}iB").parse().ok()
}

/// Returns the IPv4 addresses of the interface with the guest's MAC address, except link-local
/// ones and those at which the captain would reach its own host.
fn parse_addresses(data: &Value, guest: &Guest) -> Vec<Ipv4Addr> {
    let Some(configured_mac) = &guest.mac else {
        return Vec::new();
    };

    let interfaces = data["result"].as_array().into_iter().flatten();
    interfaces
        .filter(|interface| {
            interface["hardware-address"]
                .as_str()
                .is_some_and(|mac| mac.eq_ignore_ascii_case(configured_mac))
        })
        .flat_map(|interface| interface["ip-addresses"].as_array().into_iter().flatten())
        .filter_map(|entry| entry["ip-address"].as_str()?.parse::<Ipv4Addr>().ok())
        .filter(|ip| !(ip.is_link_local() || ip.is_loopback() || ip.is_unspecified()))
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::TcpListener,
    };

    use super::*;

    /// Returns the error of a request that gets this status line and body.
    async fn error_for(status: &str, body: &str) -> Diagnostic {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = Url::parse(&format!("http://{}", listener.local_addr().unwrap())).unwrap();
        let response = format!("HTTP/1.1 {status}\r\nConnection: close\r\n\r\n{body}");
        tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = Vec::new();
            while !request.ends_with(b"\r\n\r\n") {
                request.push(stream.read_u8().await.unwrap());
            }
            drop(stream.write_all(response.as_bytes()).await);
        });

        let api = Api {
            client: http::client(&url, None)
                .unwrap()
                .no_proxy()
                .build()
                .unwrap(),
            url,
            authorization: HeaderValue::from_static("PVEAPIToken=id=secret"),
            token: "secret".to_owned().into(),
        };
        api.get("version").await.unwrap_err()
    }

    #[tokio::test]
    async fn cause_comes_from_the_body_or_else_the_status_line() {
        for (status, body, cause) in [
            (
                "500 VM is locked (backup)",
                r#"{"data":null}"#,
                Some("VM is locked (backup)"),
            ),
            (
                "500 no spa",
                r#"{"message":"no space\n"}"#,
                Some("no space"),
            ),
            ("401 bad token secret", "", Some("bad token ***")),
            ("500 Internal Server Error", "", None),
        ] {
            assert_eq!(error_for(status, body).await.cause.as_deref(), cause);
        }
    }

    #[tokio::test]
    async fn oversized_response_leaves_the_outcome_unknown() {
        let body = format!(r#"{{"data":"{}"}}"#, "x".repeat(MAX_RESPONSE_BYTES));
        assert_eq!(
            error_for("200 OK", &body).await.kind,
            ErrorKind::Unavailable
        );
    }

    #[test]
    fn protection_is_read_from_the_configuration() {
        assert!(parse_config(&json!({"protection": 1})).protected);
        assert!(!parse_config(&json!({"protection": 0})).protected);
    }

    #[test]
    fn boot_disk_follows_the_boot_order_and_skips_cdroms() {
        let guest = parse_config(&json!({
            "boot": "order=ide2;net0;scsi1",
            "ide2": "local-lvm:vm-100-cloudinit,media=cdrom,size=4M",
            "scsi0": "local-lvm:vm-100-disk-1,size=1T",
            "scsi1": "local-lvm:vm-100-disk-0,discard=on,size=2252M",
            "net0": "virtio=BC:24:11:0A:00:01,bridge=vmbr0",
        }));
        assert_eq!(
            guest.boot_disk,
            Some(("scsi1".to_owned(), Bytes(2252 << 20)))
        );
        assert!(guest.has_cloud_init);
        assert!(!parse_config(&json!({"description": "cloudinit"})).has_cloud_init);

        let interface = |mac, addresses: &[&str]| {
            let addresses: Vec<_> = addresses
                .iter()
                .map(|address| json!({"ip-address": address}))
                .collect();
            json!({"hardware-address": mac, "ip-addresses": addresses})
        };
        let data = json!({"result": [
            interface("00:00:00:00:00:00", &["127.0.0.1"]),
            interface("02:42:00:00:00:01", &["172.17.0.1"]),
            interface("bc:24:11:0a:00:01", &["fe80::1", "169.254.0.9", "127.0.0.2", "10.0.0.7"]),
        ]});
        assert_eq!(parse_addresses(&data, &guest), [Ipv4Addr::new(10, 0, 0, 7)]);
    }

    #[test]
    fn catalog_has_only_qemu_templates_and_no_invented_figures() {
        let catalog = parse_catalog(&[
            json!({"type": "node", "node": "pve2", "status": "offline"}),
            json!({"type": "qemu", "node": "pve1", "vmid": "9000", "name": "debian", "template": 1}),
            json!({"type": "qemu", "node": "pve1", "vmid": 100, "name": "mail", "template": 0}),
            json!({"type": "lxc", "node": "pve1", "vmid": 101, "name": "alpine", "template": 1}),
        ]);
        let node = &catalog.nodes[0];
        assert_eq!(
            (node.online, node.cores, node.free_memory),
            (false, None, None)
        );
        let vmids: Vec<_> = catalog
            .templates
            .iter()
            .map(|template| template.vmid)
            .collect();
        assert_eq!(vmids, [9000]);
    }
}
