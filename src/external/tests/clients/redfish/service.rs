//! A Redfish service that answers from a map of resources, for the real client.

use std::{
    net::TcpListener,
    sync::{Arc, Mutex},
};

use axum::{
    Json, Router,
    extract::State,
    http::{Method, StatusCode, Uri},
    response::{IntoResponse, Response},
};
use axum_server::tls_rustls::RustlsConfig;
use jiff::Timestamp;
use pooldeck_external::power::{BmcSession, NetworkBmcs};
use pooldeck_model::{
    Diagnostic, ServerName,
    auth::credentials::{Credentials, PasswordSource},
    host::{
        hardware_id::HardwareId,
        power::{Bmc, BmcStatus, PowerAction},
    },
};
use rustls::ServerConfig;
use serde_json::{Value, json};
use tempfile::NamedTempFile;

struct Machines {
    /// Responses by path. A number stands for an error with that HTTP status.
    resources: Value,
    /// Each accepted reset, as `PATH TYPE`.
    resets: Vec<String>,
}

/// Serves until the test's runtime ends.
pub struct RedfishService {
    origin: String,
    password: NamedTempFile,
    machines: Arc<Mutex<Machines>>,
}

impl RedfishService {
    /// Listens on a free port of 127.0.0.1, with HTTPS if `tls` is given.
    pub fn start(resources: Value, tls: Option<ServerConfig>) -> Self {
        let machines = Arc::new(Mutex::new(Machines {
            resources,
            resets: Vec::new(),
        }));
        let router: Router = Router::new()
            .fallback(respond)
            .with_state(Arc::clone(&machines));

        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let scheme = if tls.is_some() { "https" } else { "http" };
        let origin = format!("{scheme}://{}", listener.local_addr().unwrap());
        if let Some(tls) = tls {
            let config = RustlsConfig::from_config(Arc::new(tls));
            let server = axum_server::from_tcp_rustls(listener, config).unwrap();
            tokio::spawn(server.serve(router.into_make_service()));
        } else {
            let server = axum_server::from_tcp(listener).unwrap();
            tokio::spawn(server.serve(router.into_make_service()));
        }

        let password = NamedTempFile::new().unwrap();
        std::fs::write(&password, "password").unwrap();
        Self {
            origin,
            password,
            machines,
        }
    }

    /// Returns the inventory settings for the system at `path`, which may be empty.
    pub fn bmc(&self, path: &str) -> Bmc {
        Bmc {
            address: format!("{}{path}", self.origin),
            credentials: Credentials {
                username: "operator".to_owned(),
                password: PasswordSource::File(self.password.path().to_owned()),
            },
            ca_file: None,
            insecure: self.origin.starts_with("http:"),
            cipher_suite: None,
            ignore_uuid: false,
        }
    }

    /// Returns each reset that was accepted, as `PATH TYPE`.
    pub fn resets(&self) -> Vec<String> {
        self.machines.lock().unwrap().resets.clone()
    }
}

/// Applies `action` as the captain does, in a fleet whose only server has the DMI values `host`.
pub async fn power(
    bmc: &Bmc,
    host: &HardwareId,
    action: PowerAction,
) -> Result<BmcStatus, Diagnostic> {
    let name: ServerName = "s01".parse().unwrap();
    let mut session = BmcSession::open(&NetworkBmcs, bmc).await?;
    let status = session.status(&name, bmc, &[(&name, host)], Timestamp::UNIX_EPOCH);
    status.permit(&name, action)?;
    session.apply(action).await?;
    Ok(status)
}

async fn respond(
    State(machines): State<Arc<Mutex<Machines>>>,
    method: Method,
    uri: Uri,
    body: String,
) -> Response {
    let mut machines = machines.lock().unwrap();
    if method == Method::POST {
        let request: Value = serde_json::from_str(&body).unwrap();
        return machines
            .reset(uri.path(), &request["ResetType"])
            .into_response();
    }

    let path = uri.path().trim_end_matches('/');
    let resources = &machines.resources;
    let Some(resource) = resources
        .get(path)
        .or_else(|| resources.get(format!("{path}/")))
    else {
        return StatusCode::NOT_FOUND.into_response();
    };
    match resource.as_u64() {
        Some(code) => StatusCode::from_u16(code.try_into().unwrap())
            .unwrap()
            .into_response(),
        None => Json(resource.clone()).into_response(),
    }
}

impl Machines {
    /// Changes the power of the system whose reset action has this target, if it allows that type.
    fn reset(&mut self, target: &str, reset_type: &Value) -> StatusCode {
        // One system can be listed under several paths.
        let mut status = StatusCode::NOT_FOUND;
        for (path, system) in self.resources.as_object_mut().unwrap() {
            let action = &system["Actions"]["#ComputerSystem.Reset"];
            if action["target"] != target {
                continue;
            }
            let allowed = action["ResetType@Redfish.AllowableValues"].as_array();
            if allowed.is_some_and(|allowed| !allowed.contains(reset_type)) {
                return StatusCode::BAD_REQUEST;
            }

            let reset_type = reset_type.as_str().unwrap();
            system["PowerState"] = json!(if reset_type == "On" { "On" } else { "Off" });
            self.resets.push(format!("{path} {reset_type}"));
            status = StatusCode::NO_CONTENT;
        }
        status
    }
}
