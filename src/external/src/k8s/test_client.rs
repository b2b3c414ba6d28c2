//! A Kubernetes client for unit tests, which answers from a table instead of a server.

use std::{convert::Infallible, future::ready};

use axum::{
    body::Body,
    http::{Request, Response},
};
use kube::Client;
use serde_json::{Value, json};

/// Returns a client that finds each object at its path, and nothing else. It ignores selectors.
pub(super) fn serving(objects: Vec<(&'static str, Value)>) -> Client {
    let not_found = json!({"status": "Failure", "message": "", "reason": "NotFound", "code": 404});

    let service = tower::service_fn(move |request: Request<kube::client::Body>| {
        let found = objects
            .iter()
            .find(|(path, _)| *path == request.uri().path());
        let (code, body) = match found {
            Some((_, object)) => (200_u16, object.to_string()),
            None => (404, not_found.to_string()),
        };

        let response = Response::builder().status(code).body(Body::from(body));
        ready(Ok::<_, Infallible>(response.unwrap()))
    });
    Client::new(service, "default")
}

/// Returns the response to a list request.
pub(super) fn list_of(items: &[Value]) -> Value {
    json!({"metadata": {}, "items": items})
}
