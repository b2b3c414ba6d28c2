//! Redfish (DMTF DSP0266) with basic authentication, using the `ComputerSystem` resource.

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

use super::{BmcFuture, BmcSession, PowerSwitch, SwitchPosition};
use crate::http;

struct Service {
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

/// Finds the BMC's system, and reads its identity and power state.
pub(super) async fn connect(
    bmc: &Bmc,
    url: Url,
    password: SecretString,
) -> Result<BmcSession, Diagnostic> {
    let client = http::client(&url, bmc.ca_file.as_deref())?
        .tls_danger_accept_invalid_certs(bmc.insecure)
        .no_proxy()
        .build()
        .map_err(http::error)?;
    let service = Service {
        client,
        url,
        username: bmc.credentials.username.clone(),
        password,
    };

    let path = service.system_path().await?;
    let system = service.get(&path).await?;
    let reset_path = system["Actions"]["#ComputerSystem.Reset"]["target"]
        .as_str()
        .ok_or_else(|| {
            Diagnostic::new(
                ErrorKind::InvalidInput,
                "the resource has no `ComputerSystem.Reset` action",
            )
        })?;

    Ok(BmcSession {
        hardware: hardware_id(&system),
        power: power_state(&system),
        switch: Box::new(System {
            service,
            path,
            reset_path: reset_path.to_owned(),
        }),
    })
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
    /// Returns the configured path, or else that of the only system.
    async fn system_path(&self) -> Result<String, Diagnostic> {
        if !["", "/redfish/v1"].contains(&self.url.path().trim_end_matches('/')) {
            return Ok(self.url.path().to_owned());
        }

        let collection = self.get("/redfish/v1/Systems").await?;
        let members = collection["Members"].as_array().into_iter().flatten();
        let paths: Vec<&str> = members
            .filter_map(|member| member["@odata.id"].as_str())
            .collect();
        match paths[..] {
            [path] => Ok(path.to_owned()),
            _ => Err(Diagnostic::invalid_input(
                format!("it manages {} systems", paths.len()),
                "add the system's path to the address, as in `https://HOST/redfish/v1/Systems/1`",
            )),
        }
    }

    async fn get(&self, path: &str) -> Result<Value, Diagnostic> {
        http::send(self.request(Method::GET, path))
            .await?
            .json()
            .await
            .map_err(http::error)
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
