//! Reads a pod's Prometheus metrics through the API server's proxy.

use std::time::Duration;

use kube::{Client, core::Request};
use tokio::time::timeout;

const SCRAPE_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the text at `/metrics` on the pod's `port`, or `None` if the request fails.
pub(super) async fn scrape(
    client: &Client,
    namespace: &str,
    pod: &str,
    port: u16,
) -> Option<String> {
    let pods = Request::new(format!("/api/v1/namespaces/{namespace}/pods"));
    let request = pods.get_subresource("proxy/metrics", &format!("{pod}:{port}"));
    let response = timeout(SCRAPE_TIMEOUT, client.request_text(request.ok()?)).await;
    response.ok()?.ok()
}
