//! The Kubernetes API for one check or attempt of a step, through `api-session.sh` on a control plane.
//!
//! This folder only translates requests and responses. The crate `pooldeck-cluster` makes every decision.

mod host;
mod pod_tests;
mod reads;
mod requests;
mod writes;

use std::sync::{Arc, Mutex};

use base64::{Engine, prelude::BASE64_STANDARD};
use jiff::{SignedDuration, Timestamp};
use kube::{Client, Config};
use pooldeck_cluster::objects::Owners;
use pooldeck_model::{Script, Server, script::exit};
use secrecy::{ExposeSecret, SecretString};
use tokio::{sync::OnceCell, time::Instant};

use self::{host::Host, reads::ResourceType, requests::Requests};
pub(super) use self::{requests::STRATEGIC_MERGE_PATCH, writes::release_patch};
use super::{SessionError, watch::sanitized_config};
use crate::ssh::{ScriptOutput, openssh::OpenSsh, relay::Relay};

/// Size limit for a variable that is sent to the control plane.
const MAX_VARIABLE_BYTES: usize = 16 << 10;

const SCRIPT: &str = "api-session";

/// Implements the traits of `pooldeck_cluster::api` for a real API server.
pub struct Session {
    requests: Requests,
    /// `None` if the API server is reached directly.
    host: Option<Host>,
    opened: Instant,
    /// The control plane's time at `opened`.
    opened_at: Timestamp,
    booted_at: Timestamp,
    /// A ReplicaSet or a Job keeps its controller, so each is read only once.
    owners: Mutex<Owners>,
    custom_resources: OnceCell<Vec<ResourceType>>,
}

impl Session {
    /// See [`ClusterApi::open_session`](super::ClusterApi::open_session).
    pub(super) async fn open(
        ssh: &Arc<OpenSsh>,
        server: &Server,
        call: &Script,
    ) -> Result<Self, SessionError> {
        let mut script = Script {
            name: SCRIPT,
            ..call.clone()
        };
        // Only the step needs the lists of workloads, which can exceed what Linux allows for a variable.
        script
            .env
            .retain(|_, value| value.len() <= MAX_VARIABLE_BYTES);

        let (relay, header) = Relay::open_session(Arc::clone(ssh), server.clone(), script.clone())
            .await
            .map_err(SessionError::Transport)?
            .map_err(SessionError::Refused)?;

        let invalid = |problem: &str| {
            SessionError::Refused(ScriptOutput {
                code: exit::RETRY,
                output: format!("cannot use /etc/kubernetes/admin.conf: {problem}"),
            })
        };
        let header =
            Header::parse(&header).ok_or_else(|| invalid("it is malformed or too large"))?;
        // The error of the parser may quote the key.
        let mut config = sanitized_config(&header.kubeconfig)
            .await
            .map_err(|_| invalid("it is not a valid kubeconfig"))?;

        // The client connects to 127.0.0.1, but verifies the same name as kubectl would.
        let endpoint = config.cluster_url.host().map(str::to_owned);
        config.tls_server_name = config.tls_server_name.or(endpoint);
        let url = format!("https://127.0.0.1:{}", relay.port);
        config.cluster_url = url.parse().map_err(|_| invalid("invalid tunnel URL"))?;

        let mut session = Self::direct(config).map_err(|error| invalid(&error.to_string()))?;
        session.host = Some(Host::new(Arc::clone(ssh), server.clone(), script, relay));
        session.opened_at = header.now;
        session.booted_at = header.booted_at;
        Ok(session)
    }

    /// Returns a session without a control plane, and so without a fence. It cannot evaluate a gate on
    /// objects, ask etcd or resolve names.
    ///
    /// # Errors
    /// If the certificates of `config` are invalid.
    pub fn direct(mut config: Config) -> Result<Self, kube::Error> {
        // The client would repeat an eviction that a budget has refused, and do so for minutes.
        config.default_retry = false;

        Ok(Self {
            requests: Requests::new(Client::try_from(config)?),
            host: None,
            opened: Instant::now(),
            opened_at: Timestamp::now(),
            booted_at: Timestamp::UNIX_EPOCH,
            owners: Mutex::default(),
            custom_resources: OnceCell::new(),
        })
    }
}

/// What `api-session.sh` prints before it relays.
struct Header {
    now: Timestamp,
    booted_at: Timestamp,
    kubeconfig: SecretString,
}

impl Header {
    /// Parses `TIME UPTIME KUBECONFIG`.
    fn parse(line: &SecretString) -> Option<Self> {
        let [time, uptime, kubeconfig] = line.expose_secret().split(' ').collect::<Vec<_>>()[..]
        else {
            return None;
        };
        let seconds = |text: &str| SignedDuration::try_from_secs_f64(text.parse().ok()?).ok();

        let now = Timestamp::from_duration(seconds(time)?).ok()?;
        Some(Self {
            now,
            booted_at: now.checked_sub(seconds(uptime)?).ok()?,
            kubeconfig: String::from_utf8(BASE64_STANDARD.decode(kubeconfig).ok()?)
                .ok()?
                .into(),
        })
    }
}
