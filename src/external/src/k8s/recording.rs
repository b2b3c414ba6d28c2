//! Serves the output of `kubectl get` like the API server to a read-only account.
//!
//! A file thus goes through the same watch, limits and checks as a live cluster.

use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    future::{pending, ready},
    sync::{Arc, Mutex, PoisonError},
};

use axum::{
    body::Body,
    http::{Method, Request, Response, StatusCode},
};
use futures::FutureExt;
use kube::Client;
use serde::Deserialize;
use serde_json::{Value, json};

/// The objects of a file.
#[derive(Debug, Default)]
pub struct Recording {
    /// JSON by resource, such as `pods`, and then by namespace and name.
    objects: BTreeMap<String, BTreeMap<(String, String), String>>,
    /// The resources that were listed, but of which the file has no object.
    absent: Mutex<BTreeSet<String>>,
}

impl Recording {
    /// Parses JSON or YAML documents, each of which is an object, a list or an array of objects.
    ///
    /// # Errors
    /// Returns the cause if the text is malformed or has no objects.
    pub fn parse(text: &str) -> Result<Self, String> {
        let text = text.trim_start_matches('\u{feff}');
        let mut recording = Self::default();

        // JSON is also YAML, but its own parser is much faster.
        if text.trim_start().starts_with(['{', '[']) {
            for document in serde_json::Deserializer::from_str(text).into_iter() {
                recording.add(document.map_err(|error| error.to_string())?, None)?;
            }
        } else {
            for document in serde_yaml::Deserializer::from_str(text) {
                let document = Value::deserialize(document).map_err(|error| error.to_string())?;
                recording.add(document, None)?;
            }
        }

        if recording.objects.is_empty() {
            return Err("it contains no Kubernetes objects".to_owned());
        }
        Ok(recording)
    }

    /// Adds the objects in `value`. The items of a list such as `PodList` have only an `implied_kind`.
    fn add(&mut self, value: Value, implied_kind: Option<&str>) -> Result<(), String> {
        let mut fields = match value {
            Value::Null => return Ok(()),
            Value::Array(items) => {
                return items
                    .into_iter()
                    .try_for_each(|item| self.add(item, implied_kind));
            }
            Value::Object(fields) => fields,
            _ => return Err("expected Kubernetes objects, but found plain text".to_owned()),
        };

        // As in a real list, an item has no type. The `policy/v1beta1` of an old cluster is then read too.
        let kind = fields.remove("kind").unwrap_or_default();
        let api_version = fields.remove("apiVersion").unwrap_or_default();
        let Some(kind) = kind.as_str().or(implied_kind) else {
            return Err("an object has no `kind`".to_owned());
        };
        if !is_built_in(api_version.as_str().unwrap_or_default()) {
            return Ok(());
        }

        if let Some(item_kind) = kind.strip_suffix("List") {
            let items = fields.remove("items").unwrap_or_default();
            return self.add(items, Some(item_kind).filter(|kind| !kind.is_empty()));
        }

        let object = Value::Object(fields);
        let metadata = &object["metadata"];
        let Some(name) = metadata["name"].as_str() else {
            return Err(format!("a {kind} has no `metadata.name`"));
        };
        let namespace = metadata["namespace"].as_str().unwrap_or_default();
        let objects = self.objects.entry(resource_of(kind)).or_default();
        objects.insert((namespace.to_owned(), name.to_owned()), object.to_string());
        Ok(())
    }

    /// Returns a client whose requests the recording answers.
    pub(super) fn client(self: Arc<Self>) -> Client {
        let service = tower::service_fn(move |request: Request<kube::client::Body>| {
            let query = request.uri().query().unwrap_or_default();
            // A recording never changes.
            if parameter(query, "watch").is_some() {
                return pending().left_future();
            }

            let answer = if request.method() == Method::GET {
                self.read(request.uri().path(), query)
            } else {
                Err(StatusCode::FORBIDDEN)
            };
            ready(Ok::<_, Infallible>(respond(answer))).right_future()
        });
        Client::new(service, "default")
    }

    /// Returns the resources that were listed, but of which the file has no object.
    pub(super) fn absent(&self) -> BTreeSet<String> {
        let absent = self.absent.lock();
        absent.unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn read(&self, path: &str, query: &str) -> Result<String, StatusCode> {
        let segments: Vec<_> = path.split('/').skip(1).collect();
        let within_group = match &segments[..] {
            ["version"] => return Ok("{}".to_owned()),
            ["api", _, rest @ ..] | ["apis", _, _, rest @ ..] => rest,
            _ => return Err(StatusCode::NOT_FOUND),
        };

        match *within_group {
            // Only the watch lists in pages. A check must not take a missing kind for an empty one.
            [resource] if parameter(query, "limit").is_some() => Ok(self.list(resource, query)),
            ["namespaces", namespace, resource, name] => self.get(resource, namespace, name),
            _ => Err(StatusCode::FORBIDDEN),
        }
    }

    /// Returns one page of a resource in all namespaces.
    fn list(&self, resource: &str, query: &str) -> String {
        let objects = self.objects.get(resource);
        if objects.is_none() {
            let mut absent = self.absent.lock().unwrap_or_else(PoisonError::into_inner);
            absent.insert(resource.to_owned());
        }

        let number = |name| parameter(query, name)?.parse::<usize>().ok();
        let start = number("continue").unwrap_or(0);
        let limit = number("limit").unwrap_or(usize::MAX);
        let all = objects.into_iter().flat_map(BTreeMap::values);
        let page: Vec<_> = all.skip(start).take(limit).map(String::as_str).collect();

        let next = (page.len() == limit).then(|| (start + limit).to_string());
        let metadata = json!({"resourceVersion": "1", "continue": next});
        format!(r#"{{"metadata":{metadata},"items":[{}]}}"#, page.join(","))
    }

    fn get(&self, resource: &str, namespace: &str, name: &str) -> Result<String, StatusCode> {
        let objects = self.objects.get(resource).ok_or(StatusCode::FORBIDDEN)?;
        if let Some(object) = objects.get(&(namespace.to_owned(), name.to_owned())) {
            return Ok(object.clone());
        }

        // An object is known to be missing only if others of its kind and namespace were recorded.
        let mut following = objects.range((namespace.to_owned(), String::new())..);
        match following.next() {
            Some(((other, _), _)) if other == namespace => Err(StatusCode::NOT_FOUND),
            _ => Err(StatusCode::FORBIDDEN),
        }
    }
}

/// Returns whether Kubernetes itself defines an API version. Custom resources reuse names such as `Node`.
fn is_built_in(api_version: &str) -> bool {
    let (group, _) = api_version.split_once('/').unwrap_or_default();
    !group.contains('.') || group.ends_with(".k8s.io")
}

/// Returns the name of a kind in a URL, such as `storageclasses`.
fn resource_of(kind: &str) -> String {
    let singular = kind.to_lowercase();
    if let Some(stem) = singular.strip_suffix('y') {
        format!("{stem}ies")
    } else if singular.ends_with('s') {
        singular + "es"
    } else {
        singular + "s"
    }
}

fn parameter<'a>(query: &'a str, name: &str) -> Option<&'a str> {
    let mut pairs = query.split('&').filter_map(|pair| pair.split_once('='));
    pairs.find_map(|(key, value)| (key == name).then_some(value))
}

fn respond(answer: Result<String, StatusCode>) -> Response<Body> {
    let code = match answer {
        Ok(json) => return Response::new(json.into()),
        Err(code) => code,
    };

    let reason = code.canonical_reason().unwrap_or_default().replace(' ', "");
    let status =
        json!({"status": "Failure", "code": code.as_u16(), "reason": reason, "message": reason});
    let mut response = Response::new(status.to_string().into());
    *response.status_mut() = code;
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resources(text: &str) -> Vec<String> {
        Recording::parse(text)
            .unwrap()
            .objects
            .into_keys()
            .collect()
    }

    #[test]
    fn every_layout_of_kubectl_is_read() {
        let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "a"}});
        let class = json!({"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": "a"}});
        let list = json!({"apiVersion": "v1", "kind": "List", "items": [node, class]});
        let typed_list = json!({"kind": "NodeList", "items": [{"metadata": {"name": "a"}}]});
        let yaml = |value| serde_yaml::to_string(value).unwrap();

        for text in [
            list.to_string(),
            json!([node, class]).to_string(),
            format!("{typed_list}\n{class}"),
            yaml(&list),
            format!("---\n{}---\n{}---\n", yaml(&node), yaml(&class)),
        ] {
            assert_eq!(resources(&text), ["nodes", "storageclasses"], "{text}");
        }
    }

    #[test]
    fn custom_resource_is_not_taken_for_the_built_in_kind_of_its_name() {
        let objects = json!([
            {"apiVersion": "longhorn.io/v1beta2", "kind": "Node", "metadata": {"name": "a"}},
            {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a"}},
        ]);
        assert_eq!(resources(&objects.to_string()), ["pods"]);
    }

    #[test]
    fn object_is_missing_only_where_its_kind_was_recorded() {
        let map = json!({"kind": "ConfigMap", "metadata": {"namespace": "b", "name": "one"}});
        let recording = Recording::parse(&map.to_string()).unwrap();

        let error = |resource, namespace| recording.get(resource, namespace, "two").unwrap_err();
        assert_eq!(error("configmaps", "b"), StatusCode::NOT_FOUND);
        assert_eq!(error("configmaps", "a"), StatusCode::FORBIDDEN);
        assert_eq!(error("secrets", "b"), StatusCode::FORBIDDEN);
    }
}
