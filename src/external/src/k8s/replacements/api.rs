//! The requests of a check: reads and dry runs in one namespace.
//!
//! Objects are handled as JSON. A typed pod would drop the fields of newer Kubernetes versions, and
//! the API server would then judge a different pod.

use std::fmt::Display;

use axum::http::{Request, header, request::Builder};
use kube::{Client, core::Status};
use pooldeck_model::cluster::replacement::ReplacementProblem;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use url::form_urlencoded::byte_serialize;

use super::Checked;
use crate::k8s::backends::printable;

/// Makes the API server omit everything but `metadata`. It has no fallback to the whole object.
const METADATA_ONLY: &str = "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1";

/// Size limit for a response. etcd stores up to 1.5 MiB of protobuf, and JSON is larger.
const MAX_RESPONSE_BYTES: usize = 4 << 20;

/// Limit on the JSON values of a response. A pod has a few hundred. Several checks hold their objects
/// at once, and comparing two lists takes quadratic time.
const MAX_VALUES: usize = 8000;

/// A client for one namespace.
pub(super) struct Namespace {
    client: Client,
    name: String,
}

/// The API server's decision on a dry run.
pub(super) enum Response {
    Accepted(Value),
    Refused(Refusal),
}

/// The status with which validation or admission has refused a request.
pub(super) struct Refusal(pub Box<Status>);

impl Refusal {
    /// Returns the message without the pod's generated name, which differs in every dry run.
    pub fn reason(&self) -> String {
        let Status {
            message, details, ..
        } = &*self.0;
        let name = details.as_ref().map_or("", |details| &details.name);

        let prefixes = [
            format!("pods \"{name}\" is forbidden: "),
            format!("Pod \"{name}\" is invalid: "),
            "Internal error occurred: ".to_owned(),
        ];
        let reason = prefixes
            .iter()
            .find_map(|prefix| message.strip_prefix(prefix));
        printable(reason.unwrap_or(message))
    }
}

impl Namespace {
    pub fn new(client: Client, name: &str) -> Self {
        Self {
            client,
            name: name.to_owned(),
        }
    }

    /// Returns an object, or `None` if it does not exist.
    pub async fn get(&self, api_version: &str, plural: &str, name: &str) -> Checked<Option<Value>> {
        self.read(Request::get(self.object_path(api_version, plural, name)?))
            .await
    }

    /// Returns the metadata of a Secret without its data, or `None` if it does not exist.
    pub async fn get_secret_metadata(&self, name: &str) -> Checked<Option<Value>> {
        let request = Request::get(self.object_path("v1", "secrets", name)?);
        self.read(request.header(header::ACCEPT, METADATA_ONLY))
            .await
    }

    /// Lists the objects of a core resource.
    pub async fn list(&self, plural: &str) -> Checked<Vec<Value>> {
        let list = self.read(Request::get(self.path("v1", plural))).await?;
        Ok(items(&list.unwrap_or_default()["items"]).to_vec())
    }

    /// Creates `pod` in a dry run, as `user`. Policies often exempt administrators or controllers.
    pub async fn try_creation(&self, pod: &Value, user: &str) -> Checked<Response> {
        let request = dry_run(&self.path("v1", "pods")).header("Impersonate-User", user);
        self.submit(request, pod).await
    }

    /// Evicts a pod in a dry run.
    pub async fn try_eviction(&self, pod: &str) -> Checked<Response> {
        let path = self.object_path("v1", "pods", pod)?;
        // Some webhooks look for the dry run in the request, and others in the Eviction.
        let eviction = json!({
            "apiVersion": "policy/v1",
            "kind": "Eviction",
            "metadata": {"name": pod, "namespace": self.name},
            "deleteOptions": {"dryRun": ["All"]},
        });
        self.submit(dry_run(&format!("{path}/eviction")), &eviction)
            .await
    }

    fn path(&self, api_version: &str, plural: &str) -> String {
        let root = if api_version == "v1" { "api" } else { "apis" };
        format!(
            "/{root}/{api_version}/namespaces/{}/{plural}",
            byte_serialize(self.name.as_bytes()).collect::<String>()
        )
    }

    /// Returns the path of an object. Kubernetes does not validate every reference, and the
    /// administrator's credentials must not follow one out of its namespace.
    fn object_path(&self, api_version: &str, plural: &str, name: &str) -> Checked<String> {
        if matches!(name, "" | "." | "..") || name.contains('/') {
            return Err(not_checked(format!("{name:?} is not a valid name")));
        }
        Ok(format!(
            "{}/{}",
            self.path(api_version, plural),
            byte_serialize(name.as_bytes()).collect::<String>()
        ))
    }

    async fn read(&self, request: Builder) -> Checked<Option<Value>> {
        match self.send(request, Vec::new()).await? {
            Ok(object) => Ok(Some(object)),
            Err(status) if status.is_not_found() => Ok(None),
            Err(status) => Err(not_checked(&status.message)),
        }
    }

    async fn submit(&self, request: Builder, object: &Value) -> Checked<Response> {
        match self.send(request, object.to_string().into_bytes()).await? {
            Ok(object) => Ok(Response::Accepted(object)),
            Err(status) if is_refusal(&status) => Ok(Response::Refused(Refusal(status))),
            Err(status) => Err(not_checked(Refusal(status).reason())),
        }
    }

    /// Returns the response's object, or its status if the API server reports an error.
    async fn send(&self, request: Builder, body: Vec<u8>) -> Checked<Result<Value, Box<Status>>> {
        let request = request.body(body).map_err(not_checked)?;

        // `Client::request` would log a body that it cannot decode, and a pod can contain secrets.
        match self.client.request_text(request).await {
            Ok(text) => Ok(Ok(parse(&text)?)),
            Err(kube::Error::Api(status)) => Ok(Err(status)),
            Err(error) => Err(not_checked(error)),
        }
    }
}

/// Parses a response, unless it is large enough to harm the captain.
fn parse(text: &str) -> Checked<Value> {
    if text.len() <= MAX_RESPONSE_BYTES {
        let object = serde_json::from_str(text).map_err(not_checked)?;
        if count_values(&object) <= MAX_VALUES {
            return Ok(object);
        }
    }
    Err(not_checked("an object is too large"))
}

fn count_values(value: &Value) -> usize {
    let nested: usize = match value {
        Value::Object(fields) => fields.values().map(count_values).sum(),
        other => items(other).iter().map(count_values).sum(),
    };
    nested + 1
}

fn dry_run(path: &str) -> Builder {
    Request::post(format!("{path}?dryRun=All")).header(header::CONTENT_TYPE, "application/json")
}

/// Returns whether the real request would fail too, as opposed to a failure of the check.
fn is_refusal(status: &Status) -> bool {
    let details = status.details.as_ref();
    match status.code {
        // A denied impersonation is about the ServiceAccount, and not about the pod.
        403 => details.is_none_or(|details| details.kind != "serviceaccounts"),
        400 | 422 => true,
        // A webhook that fails closed gives a cause. An error of etcd gives none.
        500 => details.is_some_and(|details| !details.causes.is_empty()),
        _ => false,
    }
}

/// Converts an object to its type.
pub(super) fn decode<T: DeserializeOwned>(object: &Value) -> Checked<T> {
    // Parsing text reuses the watch's deserializer. The error is dropped, because it quotes values.
    serde_json::from_str(&object.to_string()).map_err(|_| not_checked("the response is malformed"))
}

/// Returns the elements of a JSON array, or none for any other value.
pub(super) fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

pub(super) fn uncertain(reason: &str) -> ReplacementProblem {
    ReplacementProblem::Uncertain(printable(reason))
}

pub(super) fn not_checked(cause: impl Display) -> ReplacementProblem {
    uncertain(&format!("the check failed: {cause}"))
}
