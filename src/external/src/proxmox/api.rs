//! The HTTP API of Proxmox VE 8 and 9.
//!
//! Paths, parameters and results are from <https://pve.proxmox.com/pve-docs/api-viewer/>. Tokens
//! and the `data` envelope are from <https://pve.proxmox.com/wiki/Proxmox_VE_API>, and the format
//! of configuration values from `qm.conf(5)`.

use std::{net::Ipv4Addr, time::Duration};

use pooldeck_model::{
    Bytes, Diagnostic, ErrorKind,
    host::{
        proxmox::{Catalog, ProxmoxLogin, ProxmoxNode, ProxmoxSettings, Template},
        vm::Vm,
    },
};
use reqwest::{
    Client, Method, StatusCode, Url,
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
        let mut url = self.url.clone();
        url.set_path(&format!("/api2/json/{path}"));
        let has_body = [Method::POST, Method::PUT].contains(&method);
        let form = self.encode(parameters);
        if !has_body && !form.is_empty() {
            url.set_query(Some(&form));
        }
        let mut request = self.client.request(method.clone(), url);
        if has_body {
            request = request
                .header(CONTENT_TYPE, "application/x-www-form-urlencoded")
                .body(form);
        }
        let request = request.header(AUTHORIZATION, self.authorization.clone());
        let response = request.send().await.map_err(|error| Diagnostic {
            message: format!("cannot reach Proxmox at {}", self.url),
            hint: Some("check `url` and `ca_file` in `pooldeck_proxmox`".into()),
            ..http::error(error)
        })?;
        let status = response.status();
        let body = response.json::<Value>().await;
        if status.is_success() {
            let mut body = body.map_err(http::error)?;
            return body.get_mut("data").map(Value::take).ok_or_else(invalid);
        }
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
            cause: body.ok().and_then(|body| self.explanation(&body)),
            hint: hint.map(Into::into),
        })
    }

    /// Returns the `message` of an error response, and its `errors` by parameter.
    fn explanation(&self, body: &Value) -> Option<String> {
        let by_parameter = body["errors"].as_object().into_iter().flatten();
        let by_parameter =
            by_parameter.filter_map(|(key, it)| Some(format!("{key}: {}", it.as_str()?.trim())));
        let message = body["message"].as_str().map(|it| it.trim().to_owned());
        let parts: Vec<_> = message.into_iter().chain(by_parameter).collect();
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
            let is_wanted = |it: &&Value| it["type"] == "qemu" && number(&it["vmid"]) == Some(vmid);
            let Some(resource) = resources.iter().find(is_wanted) else {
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
            let (spec, template) = (&vm.spec, &vm.spec.template);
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
            parameters.extend(settings.resource_pool.clone().map(|it| ("pool", it)));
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
            let network = spec.network.map_or_else(
                || "ip=dhcp".to_owned(),
                |it| format!("ip={},gw={}", it.address, it.gateway),
            );
            // The value has the format `urlencoded`, in addition to the encoding of the form.
            let keys = self.encode(&[("", settings.ssh_public_keys.join("\n"))]);
            let parameters = [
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
            let (path, parameters) = (path(guest, "/agent/file-read"), [("file", file.to_owned())]);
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

fn parse_catalog(resources: &[Value]) -> Catalog {
    let of_type = |name: &'static str| resources.iter().filter(move |it| it["type"] == name);
    let text = |value: &Value| value.as_str().map(str::to_owned);
    let nodes = of_type("node").filter_map(|it| {
        let total = number::<u64>(&it["maxmem"]);
        let memory = total.zip(number::<u64>(&it["mem"]));
        Some(ProxmoxNode {
            name: text(&it["node"])?,
            online: it["status"] == "online",
            cores: number(&it["maxcpu"]),
            memory: total.map(Bytes),
            free_memory: memory.map(|(total, used)| Bytes(total.saturating_sub(used))),
        })
    });
    let templates = of_type("qemu")
        .filter(|it| number(&it["template"]) == Some(1_u8) || it["template"] == true)
        .filter_map(|it| {
            Some(Template {
                vmid: number(&it["vmid"])?,
                name: text(&it["name"]).unwrap_or_default(),
                node: text(&it["node"])?,
            })
        });
    let mut catalog = Catalog {
        nodes: nodes.collect(),
        templates: templates.collect(),
    };
    catalog.nodes.sort_by(|a, b| a.name.cmp(&b.name));
    catalog.templates.sort_by_key(|it| it.vmid);
    catalog
}

/// Extracts the fields of a [`Guest`] that its configuration holds. `vmid`, `node` and `running`
/// keep their defaults.
fn parse_config(config: &Value) -> Guest {
    let text = |key: &str| config[key].as_str();
    let is_drive = |key: &&str| {
        let bus = key.trim_end_matches(|c: char| c.is_ascii_digit());
        ["scsi", "virtio", "sata", "ide"].contains(&bus)
    };
    let keys = config.as_object().into_iter().flat_map(|it| it.keys());
    let drives: Vec<&str> = keys.map(String::as_str).filter(is_drive).collect();
    let order = text("boot").and_then(|it| property(it, "order"));
    let preferred = order.into_iter().flat_map(|it| it.split(';'));
    let boot_disk = (preferred.chain(text("bootdisk")))
        .chain(drives.iter().copied())
        .find_map(|key| {
            let drive = text(key).filter(|it| property(it, "media") != Some("cdrom"))?;
            Some((key.to_owned(), parse_size(property(drive, "size")?)?))
        });
    // `virtio=BC:24:11:00:00:01,bridge=vmbr0`
    let values = text("net0").into_iter().flat_map(|it| it.split([',', '=']));
    let mut macs = values.filter(|it| it.split(':').count() == 6);
    Guest {
        description: text("description").unwrap_or_default().to_owned(),
        lock: text("lock").map(str::to_owned),
        has_cloud_init: (drives.iter().filter_map(|key| text(key)))
            .any(|it| it.contains("cloudinit")),
        boot_disk,
        mac: macs.next().map(str::to_owned),
        digest: text("digest").unwrap_or_default().to_owned(),
        ..Guest::default()
    }
}

/// Looks up a key in a value such as `local-lvm:vm-100-disk-0,size=3G`.
fn property<'a>(value: &'a str, key: &str) -> Option<&'a str> {
    let mut properties = value.split(',');
    properties.find_map(|it| it.strip_prefix(key)?.strip_prefix('='))
}

/// Parses bytes, or a number with the binary unit `K`, `M`, `G` or `T`.
fn parse_size(text: &str) -> Option<Bytes> {
    let with_unit = || format!("{text}iB").parse().ok();
    text.parse().ok().map(Bytes).or_else(with_unit)
}

/// Returns the IPv4 addresses of the interface with the guest's MAC address, except link-local
/// ones and those at which the captain would reach its own host.
fn parse_addresses(data: &Value, guest: &Guest) -> Vec<Ipv4Addr> {
    let is_first_device = |interface: &&Value| {
        let macs = interface["hardware-address"]
            .as_str()
            .zip(guest.mac.as_ref());
        macs.is_some_and(|(seen, configured)| seen.eq_ignore_ascii_case(configured))
    };
    let interfaces = data["result"].as_array().into_iter().flatten();
    interfaces
        .filter(is_first_device)
        .flat_map(|it| it["ip-addresses"].as_array().into_iter().flatten())
        .filter_map(|it| it["ip-address"].as_str()?.parse::<Ipv4Addr>().ok())
        .filter(|it| !(it.is_link_local() || it.is_loopback() || it.is_unspecified()))
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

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
                .map(|it| json!({"ip-address": it}))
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
        let vmids: Vec<_> = catalog.templates.iter().map(|it| it.vmid).collect();
        assert_eq!(vmids, [9000]);
    }
}
