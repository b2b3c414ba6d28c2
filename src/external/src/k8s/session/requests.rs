//! Sends a session's requests, with limits on their time and size, and classifies their errors.

use std::{collections::BTreeMap, fmt::Debug, time::Duration};

use axum::http::{Method, Request, header, request::Builder};
use k8s_openapi::{
    api::core::v1::Pod,
    apimachinery::pkg::apis::meta::v1::{ListMeta, ObjectMeta},
};
use kube::{Client, core::Status};
use pooldeck_cluster::{
    api::{ApiError, ApiResult, Refusal, RefusedBy},
    text::one_line,
};
use pooldeck_model::cluster::omission::Origin;
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::Value;
use tokio::time::{sleep, timeout};
use url::form_urlencoded;

use crate::k8s::{limits, origin::Watched, watch_cache};

const READ_TIMEOUT: Duration = Duration::from_secs(15);

/// The `Retry-After` with which the API server begins to throttle.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Longer than the API server waits for an admission webhook, so that its error names the webhook.
const WRITE_TIMEOUT: Duration = Duration::from_secs(40);

/// The largest page that is within the limits even if all of its objects are as large as they can be.
const PAGE_SIZE: usize = 50;

/// Limits on the summaries of one list. 30,000 ordinary pods take about 25 MiB.
const MAX_NAMESPACE_BYTES: usize = 48 << 20;
const MAX_MIRROR_POD_BYTES: usize = 1 << 20;
const MAX_LIST_BYTES: usize = 128 << 20;

/// Makes the API server omit everything but the `metadata` of a list's objects.
const METADATA_ONLY: &str = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1";

pub(in crate::k8s) const STRATEGIC_MERGE_PATCH: &str = "application/strategic-merge-patch+json";

/// The path of a type's objects, in one namespace or in all.
#[derive(Debug, Clone)]
pub(super) struct Collection {
    path: String,
    fields: Vec<String>,
    labels: Option<String>,
}

impl Collection {
    pub fn new(api_version: &str, plural: &str, namespace: Option<&str>) -> Self {
        let root = if api_version == "v1" { "api" } else { "apis" };
        let namespace = namespace.map(|name| format!("/namespaces/{}", encode(name)));
        Self {
            path: format!(
                "/{root}/{api_version}{}/{plural}",
                namespace.unwrap_or_default()
            ),
            fields: Vec::new(),
            labels: None,
        }
    }

    /// Selects the objects whose `field` has `value`, if there is one.
    pub fn with_field(mut self, field: &str, value: Option<&str>) -> Self {
        let escaped = value.map(|value| {
            value
                .replace('\\', "\\\\")
                .replace(',', "\\,")
                .replace('=', "\\=")
        });
        self.fields
            .extend(escaped.map(|value| format!("{field}={value}")));
        self
    }

    pub fn with_labels(mut self, selector: Option<&str>) -> Self {
        self.labels = selector.map(str::to_owned);
        self
    }

    pub fn path(&self) -> &str {
        &self.path
    }

    /// Returns the path of one object.
    pub fn object(&self, name: &str) -> String {
        format!("{}/{}", self.path, encode(name))
    }

    fn page(&self, token: &str) -> String {
        let mut query = form_urlencoded::Serializer::new(String::new());
        query.append_pair("limit", &PAGE_SIZE.to_string());
        for (key, value) in [
            ("fieldSelector", self.fields.join(",").as_str()),
            ("labelSelector", self.labels.as_deref().unwrap_or_default()),
            ("continue", token),
        ] {
            if !value.is_empty() {
                query.append_pair(key, value);
            }
        }
        format!("{}?{}", self.path, query.finish())
    }
}

/// Encodes one segment of a path. In a query, a space would be `+`.
fn encode(segment: &str) -> String {
    let encoded: String = form_urlencoded::byte_serialize(segment.as_bytes()).collect();
    encoded.replace('+', "%20")
}

/// An object of which only the metadata is needed.
#[derive(Debug, Deserialize)]
pub(super) struct Metadata {
    #[serde(default)]
    pub metadata: ObjectMeta,
}

#[derive(Deserialize)]
#[serde(bound = "K: DeserializeOwned")]
struct Page<K> {
    #[serde(default)]
    metadata: ListMeta,
    #[serde(default)]
    items: Option<Vec<K>>,
}

pub(super) struct Requests {
    /// Truncates oversized objects, so that none can make a list fail.
    lists: Client,
    /// Fails if a response is too large.
    pub bounded: Client,
    /// For a WebSocket, which has no body to limit.
    pub unbounded: Client,
}

impl Requests {
    pub fn new(client: Client) -> Self {
        Self {
            lists: limits::for_watches(client.clone()).0,
            bounded: limits::for_polls(client.clone()),
            unbounded: client,
        }
    }

    /// Lists objects that anyone may have written, and keeps only their summaries.
    pub async fn list<K, T>(
        &self,
        collection: &Collection,
        summarize: impl Fn(&K) -> T,
    ) -> ApiResult<Vec<T>>
    where
        K: k8s_openapi::Metadata<Ty = ObjectMeta> + DeserializeOwned,
        T: Debug,
    {
        let summarize = |object: &K| (origin_of(object.metadata()), summarize(object));
        list_pages(&self.lists, collection, "application/json", summarize).await
    }

    /// Like [`Self::list`], but a node's mirror pods cannot displace the pods of their namespace.
    pub async fn list_pods<T: Debug>(
        &self,
        collection: &Collection,
        summarize: impl Fn(&Pod) -> T,
    ) -> ApiResult<Vec<T>> {
        let summarize = |pod: &Pod| (pod.origin(), summarize(pod));
        list_pages(&self.lists, collection, "application/json", summarize).await
    }

    /// Like [`Self::list`], but reads only the metadata.
    pub async fn list_metadata<T: Debug>(
        &self,
        collection: &Collection,
        summarize: impl Fn(&ObjectMeta) -> T,
    ) -> ApiResult<Vec<T>> {
        let summarize =
            |object: &Metadata| (origin_of(&object.metadata), summarize(&object.metadata));
        list_pages(&self.lists, collection, METADATA_ONLY, summarize).await
    }

    /// Lists objects that only administrators write, without truncating them.
    pub async fn list_whole<K: DeserializeOwned, T: Debug>(
        &self,
        collection: &Collection,
        summarize: impl Fn(&K) -> T,
    ) -> ApiResult<Vec<T>> {
        list_pages(&self.bounded, collection, "application/json", |object| {
            (Origin::Cluster, summarize(object))
        })
        .await
    }

    /// Reads one object without truncating it. Returns `None` if it does not exist.
    pub async fn get<K: DeserializeOwned>(&self, path: &str) -> ApiResult<Option<K>> {
        match self.read(Request::get(path)).await {
            Err(ApiError::NotFound) => Ok(None),
            result => result.map(Some),
        }
    }

    pub async fn read<K: DeserializeOwned>(&self, request: Builder) -> ApiResult<K> {
        decode(&send(&self.bounded, request, Vec::new(), READ_TIMEOUT).await?)
    }

    /// Returns a response that is not JSON.
    pub async fn read_text(&self, path: &str) -> ApiResult<String> {
        send(&self.bounded, Request::get(path), Vec::new(), READ_TIMEOUT).await
    }

    /// Sends a write, and returns the response. A `PATCH` is a JSON merge patch.
    pub async fn write(&self, method: Method, path: &str, body: &Value) -> ApiResult<String> {
        let content_type = match method {
            Method::PATCH => "application/merge-patch+json",
            _ => "application/json",
        };
        self.write_as(content_type, method, path, body).await
    }

    /// Sends a strategic merge patch, which can change one element of a list.
    pub async fn patch_strategically(&self, path: &str, patch: &Value) -> ApiResult<String> {
        self.write_as(STRATEGIC_MERGE_PATCH, Method::PATCH, path, patch)
            .await
    }

    async fn write_as(
        &self,
        content_type: &str,
        method: Method,
        path: &str,
        body: &Value,
    ) -> ApiResult<String> {
        let separator = if path.contains('?') { '&' } else { '?' };
        let manager = if method == Method::DELETE {
            String::new()
        } else {
            format!("{separator}fieldManager=pooldeck")
        };

        let request = Request::builder()
            .method(method)
            .uri(format!("{path}{manager}"))
            .header(header::CONTENT_TYPE, content_type);
        send(
            &self.bounded,
            request,
            body.to_string().into_bytes(),
            WRITE_TIMEOUT,
        )
        .await
    }
}

fn origin_of(metadata: &ObjectMeta) -> Origin {
    metadata
        .namespace
        .clone()
        .map_or(Origin::Cluster, Origin::Namespace)
}

/// The summaries of one list, within the limit of each origin.
struct Summaries<T> {
    kept: Vec<T>,
    kept_bytes: usize,
    offered_bytes: BTreeMap<Origin, usize>,
}

impl<T: Debug> Summaries<T> {
    const fn new() -> Self {
        Self {
            kept: Vec::new(),
            kept_bytes: 0,
            offered_bytes: BTreeMap::new(),
        }
    }

    fn offer(&mut self, origin: Origin, summary: T) {
        let limit = match origin {
            Origin::Namespace(_) => MAX_NAMESPACE_BYTES,
            Origin::Node(_) | Origin::OtherMirrorPods => MAX_MIRROR_POD_BYTES,
            Origin::Cluster => usize::MAX,
        };
        let bytes = size_of_val(&summary) + watch_cache::size("", &summary);
        let offered = self.offered_bytes.entry(origin).or_default();
        *offered += bytes;

        if *offered <= limit {
            self.kept_bytes += bytes;
            self.kept.push(summary);
        }
    }
}

/// Returns the summaries of all pages. `summarize` also says who has written an object.
async fn list_pages<K: DeserializeOwned, T: Debug>(
    client: &Client,
    collection: &Collection,
    accept: &str,
    summarize: impl Fn(&K) -> (Origin, T),
) -> ApiResult<Vec<T>> {
    let mut summaries = Summaries::new();
    let mut token = String::new();

    loop {
        let page: Page<K> = decode(&get_page(client, &collection.page(&token), accept).await?)?;
        for object in page.items.iter().flatten() {
            let (origin, summary) = summarize(object);
            summaries.offer(origin, summary);
        }
        if summaries.kept_bytes > MAX_LIST_BYTES {
            let limit = MAX_LIST_BYTES >> 20;
            let message = format!("{} exceeds the limit of {limit} MiB", collection.path);
            return Err(ApiError::Unavailable(message));
        }

        token = page.metadata.continue_.unwrap_or_default();
        if token.is_empty() {
            return Ok(summaries.kept);
        }
    }
}

/// Reads a page. It tries twice, so that one throttled request does not waste the earlier pages.
async fn get_page(client: &Client, path: &str, accept: &str) -> ApiResult<String> {
    let get = || {
        send(
            client,
            Request::get(path).header(header::ACCEPT, accept),
            Vec::new(),
            READ_TIMEOUT,
        )
    };
    match get().await {
        Err(ApiError::Unavailable(_)) => {
            sleep(RETRY_DELAY).await;
            get().await
        }
        result => result,
    }
}

async fn send(
    client: &Client,
    request: Builder,
    body: Vec<u8>,
    limit: Duration,
) -> ApiResult<String> {
    let request = request
        .body(body)
        .map_err(|error| ApiError::Unavailable(error.to_string()))?;

    // `Client::request` would log a body that it cannot decode, and a pod can contain secrets.
    match timeout(limit, client.request_text(request)).await {
        Ok(response) => response.map_err(classify),
        Err(_) => Err(ApiError::Unavailable(format!(
            "no response within {}s",
            limit.as_secs()
        ))),
    }
}

/// Decodes a response. The parser's error is dropped, because it quotes values.
pub(super) fn decode<K: DeserializeOwned>(text: &str) -> ApiResult<K> {
    serde_json::from_str(text)
        .map_err(|_| ApiError::Unavailable("the response is malformed".to_owned()))
}

pub(super) fn classify(error: kube::Error) -> ApiError {
    match error {
        kube::Error::Api(status) => classify_status(&status),
        _ => ApiError::Unavailable(one_line(&error.to_string())),
    }
}

fn classify_status(status: &Status) -> ApiError {
    let message = one_line(&status.message);
    let mut causes = status.details.iter().flat_map(|details| &details.causes);

    // A webhook chooses its own status code, so it is recognized first.
    let by = match (webhook(&message), status.code) {
        (Some(webhook), _) => webhook,
        _ if causes.any(|cause| cause.reason == "DisruptionBudget") => RefusedBy::Budget,
        (None, 404) => return ApiError::NotFound,
        (None, 409) => return ApiError::Conflict,
        (None, 400 | 403 | 413 | 422) => RefusedBy::Policy,
        (None, 500) => RefusedBy::Server,
        (None, _) => return ApiError::Unavailable(message),
    };
    ApiError::Refused(Refusal { by, message })
}

/// Returns the admission webhook that an error is about. The API server names it only in the message.
///
/// Source: `admission/plugin/webhook/errors` and `util/webhook/error.go` in k8s.io/apiserver.
fn webhook(message: &str) -> Option<RefusedBy> {
    let name_after = |prefix: &str| {
        let (name, _) = message.strip_prefix(prefix)?.split_once('"')?;
        Some(name.to_owned())
    };

    let broken = || {
        name_after("Internal error occurred: failed calling webhook \"")
            .map(RefusedBy::BrokenWebhook)
    };
    name_after("admission webhook \"")
        .map(RefusedBy::Webhook)
        .or_else(broken)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn webhook_is_recognized_whatever_its_status_code() {
        let denial = r#"admission webhook "vm.example" denied the request: migrating"#;
        let failure = r#"Internal error occurred: failed calling webhook "a.example": timeout"#;
        for (code, message, expected) in [
            (404, denial, RefusedBy::Webhook("vm.example".to_owned())),
            (429, denial, RefusedBy::Webhook("vm.example".to_owned())),
            (
                500,
                failure,
                RefusedBy::BrokenWebhook("a.example".to_owned()),
            ),
        ] {
            let status = serde_json::from_value(json!({"code": code, "message": message})).unwrap();
            assert!(
                matches!(classify_status(&status), ApiError::Refused(refusal) if refusal.by == expected)
            );
        }
    }

    #[test]
    fn throttling_is_not_taken_for_a_budget() {
        let status =
            serde_json::from_value(json!({"code": 429, "message": "too many requests"})).unwrap();
        assert!(matches!(classify_status(&status), ApiError::Unavailable(_)));
    }

    #[test]
    fn mirror_pods_do_not_displace_the_pods_of_their_namespace() {
        let mut summaries = Summaries::new();
        for number in 0..20_000 {
            let annotations = json!({"kubernetes.io/config.mirror": "1"});
            let metadata = json!({"namespace": "db", "annotations": annotations});
            let mirror: Pod = serde_json::from_value(json!({"metadata": metadata})).unwrap();
            summaries.offer(mirror.origin(), format!("{number:04000}"));
        }
        summaries.offer(Origin::Namespace("db".to_owned()), "pg-0".to_owned());

        assert!(summaries.kept_bytes < 2 * MAX_MIRROR_POD_BYTES);
        assert_eq!(summaries.kept.last().unwrap(), "pg-0");
    }

    #[test]
    fn name_cannot_leave_its_path_or_selector() {
        let pods =
            Collection::new("v1", "pods", Some("a")).with_field("metadata.name", Some("x,y=z"));
        assert_eq!(
            pods.object("../b c?d"),
            "/api/v1/namespaces/a/pods/..%2Fb%20c%3Fd"
        );
        assert!(
            pods.page("")
                .ends_with("fieldSelector=metadata.name%3Dx%5C%2Cy%5C%3Dz")
        );
    }
}
