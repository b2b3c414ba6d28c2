//! Redfish (DMTF DSP0266) with basic authentication, using the `ComputerSystem` resource.

use std::time::Duration;

use futures::{StreamExt, future::join, stream};
use pooldeck_model::{
    Diagnostic, ErrorKind,
    host::{
        hardware_id::HardwareId,
        power::{Bmc, PowerState},
    },
};
use reqwest::{Client, Method, RequestBuilder, Url, header::ACCEPT};
use secrecy::{ExposeSecret, SecretString};
use serde_json::{Value, json};
use tokio::time::{Instant, timeout_at};

use super::{BmcFuture, BmcSession, PowerSwitch, SwitchPosition, pinning, redfish_health};
use crate::http;

const SYSTEMS_PATH: &str = "/redfish/v1/Systems";

/// A `ComputerSystem` has about 10 KiB.
const MAX_RESPONSE_BYTES: usize = 1 << 20;

/// The most systems that are read from one BMC. A virtual BMC can list hundreds.
const MAX_SYSTEMS: usize = 16;

/// BMCs serve only a few connections at a time.
const MAX_CONCURRENT_REQUESTS: usize = 3;

/// Time for the requests that power control can do without, so that they cannot prevent fencing.
const OPTIONAL_TIMEOUT: Duration = Duration::from_secs(8);

/// Time from the start of a connection after which no optional request is awaited.
const OPTIONAL_CUTOFF: Duration = super::TIMEOUT.saturating_sub(Duration::from_secs(3));

struct Service {
    connected_at: Instant,
    client: Client,
    url: Url,
    username: String,
    password: SecretString,
}

struct System {
    service: Service,
    path: String,
    reset_path: String,
}

/// The system that a BMC's address stands for, and the resources that describe it.
struct DiscoveredSystem {
    path: String,
    system: Value,
    siblings: Siblings,
    /// Null if it cannot be read.
    chassis: Value,
}

/// The other systems of a BMC.
#[derive(Default)]
struct Siblings {
    hardware: Vec<HardwareId>,
    /// Whether `hardware` has all of them.
    is_complete: bool,
}

impl Siblings {
    /// Returns the part of a system's identity that no other system of its BMC has.
    fn distinguish(&self, own: HardwareId) -> HardwareId {
        let unique = self.hardware.iter().fold(own, HardwareId::without_shared);
        if self.is_complete {
            return unique;
        }
        // The nodes of one blade often share a serial number. The UUID is kept, because a GPU
        // baseboard may not answer while its host is off, which is when fencing needs the identity.
        unique.without_serial()
    }
}

/// Finds the BMC's system, and reads its identity, power state and health.
pub(super) async fn connect(
    bmc: &Bmc,
    url: Url,
    password: SecretString,
) -> Result<BmcSession, Diagnostic> {
    let builder = http::client(&url, None)?.no_proxy();
    let builder = match &bmc.ca_file {
        Some(ca_file) => builder.tls_backend_preconfigured(pinning::tls_config(ca_file)?),
        None => builder.tls_danger_accept_invalid_certs(bmc.insecure),
    };
    let service = Service {
        connected_at: Instant::now(),
        client: builder.build().map_err(http::error)?,
        url,
        username: bmc.credentials.username.clone(),
        password,
    };

    let DiscoveredSystem {
        path,
        system,
        siblings,
        chassis,
    } = service.discover().await?;
    let Some(reset_path) = reset_path(&system) else {
        return Err(Diagnostic::new(
            ErrorKind::InvalidInput,
            "the resource has no `ComputerSystem.Reset` action",
        ));
    };
    Ok(BmcSession {
        hardware: siblings.distinguish(hardware_id(&system)),
        power: power_state(&system),
        health: redfish_health::parse(&system, &chassis),
        switch: Box::new(System {
            service,
            path,
            reset_path: reset_path.to_owned(),
        }),
    })
}

fn reset_path(system: &Value) -> Option<&str> {
    system["Actions"]["#ComputerSystem.Reset"]["target"].as_str()
}

/// Returns the paths of the first [`MAX_SYSTEMS`] members, and whether those are all of them.
fn members(collection: &Value) -> (Vec<String>, bool) {
    let Some(members) = collection["Members"].as_array() else {
        return (Vec::new(), false);
    };
    let links = members.iter().take(MAX_SYSTEMS);
    let paths: Vec<String> = links
        .filter_map(|link| link["@odata.id"].as_str().map(str::to_owned))
        .collect();

    let is_complete =
        paths.len() == members.len() && collection["Members@odata.nextLink"].is_null();
    (paths, is_complete)
}

/// Compares two paths as iLO does, which ignores case and a final slash.
fn is_same_path(first: &str, second: &str) -> bool {
    let [first, second] = [first, second].map(|path| path.trim_end_matches('/'));
    first.eq_ignore_ascii_case(second)
}

/// Returns the error for a BMC whose system cannot be chosen automatically.
fn ambiguous(paths: &[String]) -> Diagnostic {
    const MAX_CHARS: usize = 300;

    if paths.is_empty() {
        let message = format!("{SYSTEMS_PATH} lists no system");
        return Diagnostic::invalid_input(message, "check the privileges of the BMC account");
    }
    let listed: String = paths.join(", ").escape_default().take(MAX_CHARS).collect();
    Diagnostic::invalid_input(
        format!("it manages several systems: {listed}"),
        "append the path of this server's system to `address` in `pooldeck_bmc`",
    )
}

/// Returns the UUID and serial number that the host has in its DMI table.
///
/// On Dell servers that serial number is the service tag. iDRAC reports it as `SKU`, and has a
/// different number in `SerialNumber`.
fn hardware_id(system: &Value) -> HardwareId {
    let text = |key: &str| system[key].as_str().unwrap_or_default();
    let is_dell = text("Manufacturer").starts_with("Dell");
    let serial = if is_dell { "SKU" } else { "SerialNumber" };
    HardwareId::new(text("UUID"), text(serial))
}

fn power_state(system: &Value) -> PowerState {
    match system["PowerState"].as_str() {
        Some("On") => PowerState::On,
        Some("Off") => PowerState::Off,
        _ => PowerState::Unknown,
    }
}

impl Service {
    /// Reads the system that the URL names, or else the only one whose power can be changed.
    async fn discover(&self) -> Result<DiscoveredSystem, Diagnostic> {
        let path = self.url.path();
        let names_a_system =
            !["", "/redfish/v1", SYSTEMS_PATH].contains(&path.trim_end_matches('/'));
        if names_a_system {
            let system = self.get(path).await?;
            let (siblings, chassis) =
                join(self.siblings(path, &system), self.chassis(&system)).await;
            return Ok(DiscoveredSystem {
                path: path.to_owned(),
                system,
                siblings,
                chassis,
            });
        }

        let (path, system, siblings) = self.find_system().await?;
        let chassis = self.chassis(&system).await;
        Ok(DiscoveredSystem {
            path,
            system,
            siblings,
            chassis,
        })
    }

    /// Returns the path, resource and siblings of the only system whose power can be changed.
    ///
    /// A GPU server also lists its GPU baseboard, which has no reset action.
    async fn find_system(&self) -> Result<(String, Value, Siblings), Diagnostic> {
        let (paths, is_complete) = members(&self.get(SYSTEMS_PATH).await?);
        if !is_complete || paths.is_empty() {
            return Err(ambiguous(&paths));
        }

        let mut siblings = Siblings {
            hardware: Vec::new(),
            is_complete,
        };
        if let [path] = &paths[..] {
            return Ok((path.clone(), self.get(path).await?, siblings));
        }

        let mut found = None;
        for path in &paths {
            match self.get(path).await {
                Ok(system) if reset_path(&system).is_none() => {
                    siblings.hardware.push(hardware_id(&system));
                }
                Ok(system) if found.is_none() => found = Some((path.clone(), system)),
                // A baseboard can be listed but not found while its host is off.
                Err(error) if error.kind == ErrorKind::InvalidInput => siblings.is_complete = false,
                Ok(_) => return Err(ambiguous(&paths)),
                Err(error) => {
                    let hint = ambiguous(&paths).hint;
                    return Err(Diagnostic { hint, ..error });
                }
            }
        }

        let (path, system) = found.ok_or_else(|| ambiguous(&paths))?;
        Ok((path, system, siblings))
    }

    /// Reads the other members of the collection that has the system at `path`.
    async fn siblings(&self, path: &str, system: &Value) -> Siblings {
        let deadline = self.optional_deadline();
        let (parent, _) = path
            .trim_end_matches('/')
            .rsplit_once('/')
            .unwrap_or_default();
        let Some(collection) = self.get_until(deadline, parent).await else {
            return Siblings::default();
        };

        // If the configured path is an alias, the system gives the one under which it is listed.
        let (mut paths, is_complete) = members(&collection);
        let is_listed = paths.iter().any(|member| is_same_path(member, path));
        let own = match system["@odata.id"].as_str() {
            Some(canonical) if !is_listed => canonical,
            _ => path,
        };
        paths.retain(|member| !is_same_path(member, own));

        let mut requests = Vec::new();
        for member in &paths {
            requests.push(self.get_until(deadline, member));
        }
        let mut responses = stream::iter(requests).buffer_unordered(MAX_CONCURRENT_REQUESTS);

        let mut hardware = Vec::new();
        while let Some(response) = responses.next().await {
            hardware.extend(response.as_ref().map(hardware_id));
        }
        Siblings {
            is_complete: is_complete && hardware.len() == paths.len(),
            hardware,
        }
    }

    /// Returns the system's chassis, which has the power supplies and fans, or null if it cannot be read.
    async fn chassis(&self, system: &Value) -> Value {
        let Some(path) = system["Links"]["Chassis"][0]["@odata.id"].as_str() else {
            return Value::Null;
        };
        let chassis = self.get_until(self.optional_deadline(), path);
        chassis.await.unwrap_or_default()
    }

    /// Returns the deadline of an optional request that starts now.
    fn optional_deadline(&self) -> Instant {
        (Instant::now() + OPTIONAL_TIMEOUT).min(self.connected_at + OPTIONAL_CUTOFF)
    }

    /// Returns `None` if the request fails or the deadline passes.
    async fn get_until(&self, deadline: Instant, path: &str) -> Option<Value> {
        timeout_at(deadline, self.get(path)).await.ok()?.ok()
    }

    async fn get(&self, path: &str) -> Result<Value, Diagnostic> {
        let response = http::send(self.request(Method::GET, path)).await?;
        http::read_json(response, MAX_RESPONSE_BYTES).await
    }

    /// Replaces only the path, so that a link cannot send the password to another host.
    fn request(&self, method: Method, path: &str) -> RequestBuilder {
        let mut url = self.url.clone();
        url.set_path(path);
        self.client
            .request(method, url)
            .header(ACCEPT, "application/json")
            .basic_auth(&self.username, Some(self.password.expose_secret()))
    }
}

impl PowerSwitch for System {
    fn read(&self) -> BmcFuture<'_, PowerState> {
        Box::pin(async { Ok(power_state(&self.service.get(&self.path).await?)) })
    }

    fn set(&self, position: SwitchPosition) -> BmcFuture<'_, ()> {
        let reset_type = match position {
            SwitchPosition::On => "On",
            SwitchPosition::Off => "ForceOff",
        };
        let body = json!({ "ResetType": reset_type });
        let request = self
            .service
            .request(Method::POST, &self.reset_path)
            .json(&body);
        Box::pin(async { http::send(request).await.map(drop) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn serial_number_is_the_sku_only_on_dell() {
        let uuid = "f0112233-4455-6677-8899-aabbccddee0f";
        for (manufacturer, sku, expected) in [
            (Some("Dell Inc."), Some("7XK2M93"), "7XK2M93"),
            (Some("Dell Inc."), None, ""),
            (Some("HPE"), Some("P19766-B21"), "CN7016A42"),
            (None, Some("P19766-B21"), "CN7016A42"),
        ] {
            let system = json!({
                "Manufacturer": manufacturer,
                "SKU": sku,
                "SerialNumber": "CN7016A42",
                "UUID": uuid,
            });
            let expected = HardwareId::new(uuid, expected);
            assert_eq!(hardware_id(&system), expected, "{system}");
        }
    }
}
