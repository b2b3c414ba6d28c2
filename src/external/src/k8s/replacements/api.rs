//! The requests of a check: reads and dry runs in one namespace.
//!
//! Objects are handled as JSON. A typed pod would drop the fields of newer Kubernetes versions, and
//! the API server would then judge a different pod.

use std::{fmt::Display, sync::Arc};

use axum::http::{Request, header, request::Builder};
use kube::{Client, client::Body, core::Status};
use pooldeck_cluster::objects::Release;
use pooldeck_model::cluster::replacement::ReplacementProblem;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use url::form_urlencoded::byte_serialize;

use super::{
    Checked,
    allowance::Allowance,
    batch::{Batch, Source},
    memo::Memo,
};
use crate::k8s::{
    backends::printable,
    session::{STRATEGIC_MERGE_PATCH, release_patch},
};

/// Makes the API server omit everything but `metadata`. It has no fallback to the whole object.
const METADATA_ONLY: &str = "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1";

/// Size limit for a response. etcd stores up to 1.5 MiB of protobuf, and JSON is larger.
const MAX_RESPONSE_BYTES: usize = 4 << 20;

/// Limit on the JSON values of a response. A pod has a few hundred. Several checks hold their objects
/// at once, and comparing two lists takes quadratic time.
const MAX_VALUES: usize = 8000;

const FORBIDDEN: u16 = 403;
const TOO_MANY_REQUESTS: u16 = 429;

/// Asks whether the caller is authorized. Every account may create one, and it is not stored.
const ACCESS_REVIEWS: &str = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";

/// A client for the checks of one batch in one namespace.
pub(super) struct Namespace {
    client: Client,
    pub name: String,
    pub batch: Arc<Batch>,
    pub allowance: Arc<Allowance>,
    /// The doubt about each object that pods refer to, or the problem with it.
    pub references: Memo<Checked<Option<String>>>,
    authorizations: Memo<Checked<bool>>,
}

/// What a dry run does to pods, in the terms of authorization.
#[derive(Clone, Copy, Hash)]
struct Action<'a> {
    verb: &'static str,
    subresource: &'static str,
    /// The user to impersonate.
    user: Option<&'a str>,
    /// Names such requests in [`ReplacementProblem::NotPermitted`].
    description: &'static str,
}

impl Action<'_> {
    fn impersonate(self, request: Builder) -> Builder {
        match self.user {
            Some(user) => request.header("Impersonate-User", user),
            None => request,
        }
    }
}

/// The API server's decision on a dry run.
pub(super) enum Response {
    Accepted(Value),
    Refused(Refusal),
}

/// The status with which validation or admission has refused a request.
pub(super) struct Refusal(pub Box<Status>);

impl Refusal {
    /// Returns whether the request may be repeated, as opposed to being denied outright.
    pub fn is_temporary(&self) -> bool {
        self.0.code == TOO_MANY_REQUESTS
    }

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
    pub fn new(client: Client, name: &str, batch: Arc<Batch>, allowance: Arc<Allowance>) -> Self {
        Self {
            client,
            name: name.to_owned(),
            batch,
            allowance,
            references: Memo::new(),
            authorizations: Memo::new(),
        }
    }

    /// Like [`Self::get`], but without a request of its own if the batch has listed `source`.
    pub async fn get_listed(&self, source: &Source, name: &str) -> Checked<Option<Value>> {
        let path = format!("{}/{name}", self.name);
        if let Some(json) = self.batch.find(source, &path).await {
            return parse(json).map(Some);
        }

        match source {
            Source::PodsOn(_) => self.get("v1", "pods", name).await,
            Source::Controllers {
                api_version,
                plural,
                ..
            } => self.get(api_version, plural, name).await,
        }
    }

    /// Returns an object, or `None` if it does not exist.
    pub async fn get(&self, api_version: &str, plural: &str, name: &str) -> Checked<Option<Value>> {
        let request = Request::get(self.object_path(api_version, plural, name)?);
        self.read(request, plural).await
    }

    /// Returns the metadata of a Secret without its data, or `None` if it does not exist.
    pub async fn get_secret_metadata(&self, name: &str) -> Checked<Option<Value>> {
        let request = Request::get(self.object_path("v1", "secrets", name)?);
        self.read(request.header(header::ACCEPT, METADATA_ONLY), "secrets")
            .await
    }

    /// Lists the objects of a core resource.
    pub async fn list(&self, plural: &str) -> Checked<Vec<Value>> {
        let list = self
            .read(Request::get(self.path("v1", plural)), plural)
            .await?;
        Ok(items(&list.unwrap_or_default()["items"]).to_vec())
    }

    /// Creates `pod` in a dry run, as `user`. Policies often exempt administrators or controllers.
    pub async fn try_creation(&self, pod: &Value, user: &str) -> Checked<Response> {
        let action = Action {
            verb: "create",
            subresource: "",
            user: Some(user),
            description: "dry runs of new pods",
        };
        self.submit(dry_run(&self.path("v1", "pods")), action, pod)
            .await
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
        let action = Action {
            verb: "create",
            subresource: "eviction",
            user: None,
            description: "dry runs of evictions",
        };
        self.submit(dry_run(&format!("{path}/eviction")), action, &eviction)
            .await
    }

    /// Releases a pod from its ReplicaSet in a dry run.
    pub async fn try_release(&self, pod: &str, release: &Release) -> Checked<Response> {
        let path = self.object_path("v1", "pods", pod)?;
        let request = Request::patch(format!("{path}?dryRun=All"))
            .header(header::CONTENT_TYPE, STRATEGIC_MERGE_PATCH);
        let action = Action {
            verb: "patch",
            subresource: "",
            user: None,
            description: "dry runs of changes to pods",
        };
        let patch = json!({"metadata": release_patch(release)});
        self.submit(request, action, &patch).await
    }

    fn path(&self, api_version: &str, plural: &str) -> String {
        collection_path(api_version, plural, &self.name)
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
            encode(name)
        ))
    }

    async fn read(&self, request: Builder, plural: &str) -> Checked<Option<Value>> {
        match self.send(request, Vec::new()).await? {
            Ok(object) => Ok(Some(object)),
            Err(status) if status.is_not_found() => Ok(None),
            Err(status) if status.code == FORBIDDEN => {
                Err(ReplacementProblem::NotPermitted(plural.to_owned()))
            }
            Err(status) => Err(not_checked(&status.message)),
        }
    }

    async fn submit(
        &self,
        request: Builder,
        action: Action<'_>,
        object: &Value,
    ) -> Checked<Response> {
        let body = object.to_string().into_bytes();
        let status = match self.send(action.impersonate(request), body).await? {
            Ok(object) => return Ok(Response::Accepted(object)),
            Err(status) => status,
        };

        // Authorization and admission refuse with the same status, but only admission judges the pod.
        let is_authorized = self.authorizations.get(action, self.is_authorized(action));
        if status.code == FORBIDDEN && !is_authorized.await? {
            let requests = action.description.to_owned();
            return Err(ReplacementProblem::NotPermitted(requests));
        }
        if is_refusal(&status) {
            return Ok(Response::Refused(Refusal(status)));
        }
        Err(not_checked(Refusal(status).reason()))
    }

    /// Asks the API server whether `action` is authorized, including its impersonation.
    async fn is_authorized(&self, action: Action<'_>) -> Checked<bool> {
        let review = json!({
            "apiVersion": "authorization.k8s.io/v1",
            "kind": "SelfSubjectAccessReview",
            "spec": {"resourceAttributes": {
                "namespace": self.name,
                "verb": action.verb,
                "resource": "pods",
                "subresource": action.subresource,
            }},
        });
        let request = action.impersonate(post(ACCESS_REVIEWS));

        match self.send(request, review.to_string().into_bytes()).await? {
            Ok(review) => Ok(review["status"]["allowed"] == true),
            Err(status) if status.code == FORBIDDEN => Ok(false),
            Err(status) => Err(not_checked(&status.message)),
        }
    }

    /// Returns the response's object, or its status if the API server reports an error.
    async fn send(&self, request: Builder, body: Vec<u8>) -> Checked<Result<Value, Box<Status>>> {
        self.allowance.spend()?;
        let request = request.body(Body::from(body)).map_err(not_checked)?;

        // `Client::request` would log a body that it cannot decode, and a pod can contain secrets.
        let response = self.client.send(request).await.map_err(not_checked)?;
        let (head, body) = response.into_parts();
        let body = body.collect_bytes().await.map_err(not_checked)?;
        let text = String::from_utf8_lossy(&body);
        if head.status.is_success() {
            return Ok(Ok(parse(&text)?));
        }

        // A proxy, or an API server that throttles, answers in plain text.
        let status =
            serde_json::from_str(&text).unwrap_or_else(|_| Status::failure(text.trim(), ""));

        // Throttling has the status of a webhook that defers an eviction, but always this header too.
        if head.headers.contains_key(header::RETRY_AFTER) {
            return Err(not_checked(&status.message));
        }
        Ok(Err(status.with_code(head.status.as_u16()).boxed()))
    }
}

/// Returns the path of a resource in a namespace.
pub(super) fn collection_path(api_version: &str, plural: &str, namespace: &str) -> String {
    let root = if api_version == "v1" { "api" } else { "apis" };
    format!(
        "/{root}/{api_version}/namespaces/{}/{plural}",
        encode(namespace)
    )
}

/// Encodes a name for a URL.
pub(super) fn encode(name: &str) -> String {
    byte_serialize(name.as_bytes()).collect()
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
    post(&format!("{path}?dryRun=All"))
}

fn post(uri: &str) -> Builder {
    Request::post(uri).header(header::CONTENT_TYPE, "application/json")
}

/// Returns whether the real request would fail too, as opposed to a failure of the check.
fn is_refusal(status: &Status) -> bool {
    let details = status.details.as_ref();
    match status.code {
        400 | FORBIDDEN | 422 => true,
        // A PodDisruptionBudget names itself as the cause, and is judged from the snapshot.
        TOO_MANY_REQUESTS => details.is_none_or(|details| {
            let mut causes = details.causes.iter();
            causes.all(|cause| cause.reason != "DisruptionBudget")
        }),
        // A webhook that fails closed gives a cause. An error of etcd gives none.
        500 => details.is_some_and(|details| !details.causes.is_empty()),
        _ => false,
    }
}

/// Returns the value of a request, or `None` if it was not permitted. That is added to `problems`, so that
/// the rest of the check can go on.
pub(super) fn if_permitted<T>(
    result: Checked<T>,
    problems: &mut Vec<ReplacementProblem>,
) -> Checked<Option<T>> {
    match result {
        Err(problem @ ReplacementProblem::NotPermitted(_)) => {
            problems.push(problem);
            Ok(None)
        }
        other => other.map(Some),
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
