//! Creates clients that retry throttled requests, except evictions.

use axum::{BoxError, http::Request};
use futures::FutureExt;
use kube::{
    Client, Config,
    client::{Body, retry::RetryPolicy},
};
use tower::{ServiceExt, retry::Retry, service_fn};

/// Returns a client with kube's default retries for every request but an eviction.
///
/// Budgets and webhooks answer an eviction with status 429, which kube would retry for minutes.
pub(super) fn client(mut config: Config) -> kube::Result<Client> {
    config.default_retry = false;
    Ok(with_retries(Client::try_from(config)?))
}

fn with_retries(client: Client) -> Client {
    let once = service_fn(move |request: Request<Body>| {
        let client = client.clone();
        async move { client.send(request).await.map_err(BoxError::from) }
    });

    let service = service_fn(move |request: Request<Body>| {
        if request.uri().path().ends_with("/eviction") {
            return once.clone().oneshot(request).left_future();
        }
        let retrying = Retry::new(RetryPolicy::server_retry(), once.clone());
        retrying.oneshot(request).right_future()
    });
    Client::new(service, "default")
}

#[cfg(test)]
mod tests {
    use std::{convert::Infallible, future::ready};

    use axum::http::Response;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_an_eviction_keeps_its_first_answer() {
        for (path, expected) in [("/pods/a/eviction", 429), ("/pods", 200)] {
            let mut codes = [429_u16, 200].into_iter();
            let service = service_fn(move |_: Request<Body>| {
                let response = Response::builder().status(codes.next().unwrap());
                ready(Ok::<_, Infallible>(response.body(Body::empty()).unwrap()))
            });

            let client = with_retries(Client::new(service, "default"));
            let request = Request::post(path).body(Body::from(b"{}".to_vec()));
            let response = client.send(request.unwrap()).await.unwrap();
            assert_eq!(response.status(), expected, "{path}");
        }
    }
}
