//! Limits on the responses of an API server, which its pool's administrators control.
//!
//! The client buffers a whole response or watch event and then decodes it. Bytes alone do not bound
//! that: `{},` in a list becomes a struct of about 2 KiB. The decoded size is therefore estimated
//! from the JSON's structure while it arrives.

use std::sync::{Arc, OnceLock};

use axum::{BoxError, body::Body, http::Request};
use futures::StreamExt;
use kube::Client;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::usage::POD_METRICS;

/// Size limit for one watch event. etcd stores up to 1.5 MiB of protobuf, and JSON is larger.
const MAX_EVENT_BYTES: usize = 4 << 20;

/// Limit on the incomplete responses of a pool's watches, and separately on those of its polls.
/// The metrics of 30,000 pods take about 20 MiB.
const MAX_BUFFERED_BYTES: usize = 32 << 20;

/// Limit on the estimated size of one decoded response. A typical pod takes 125 KiB.
const MAX_DECODED_BYTES: usize = 128 << 20;

/// Estimated memory in bytes for an object in an array, any other object that has fields, and a
/// value.
const ELEMENT_COST: usize = 2048;
const MAP_COST: usize = 512;
const VALUE_COST: usize = 64;

/// Describes the first limit that a watch has exceeded.
pub(super) type Violation = Arc<OnceLock<String>>;

/// Returns a client whose responses fail once they exceed a limit.
///
/// A poll only fails, like any other request. A watch would retry forever and leave its objects
/// stale, so its failure is also recorded in the [`Violation`].
pub(super) fn bounded(client: Client) -> (Client, Violation) {
    let violation = Violation::default();
    let watch_violation = Arc::clone(&violation);

    // The budgets are separate, so that a large poll cannot make a watch fail.
    let watch_budget = Arc::new(Semaphore::new(MAX_BUFFERED_BYTES));
    let poll_budget = Arc::new(Semaphore::new(MAX_BUFFERED_BYTES));

    let service = tower::service_fn(move |request: Request<kube::client::Body>| {
        let query = request.uri().query().unwrap_or_default();
        let is_stream = has_parameter(query, "watch=true");
        // A watch starts with a paginated list.
        let is_watch = is_stream || has_parameter(query, "limit=");

        let budget = if is_watch {
            &watch_budget
        } else {
            &poll_budget
        };
        let mut meter = Meter::new(request.uri().path(), Arc::clone(budget));
        let violation = is_watch.then(|| Arc::clone(&watch_violation));
        let client = client.clone();

        async move {
            let method = request.method().clone();
            let response = client.send(request).await;
            match &response {
                Ok(response) => tracing::debug!("{method} {}: {}", meter.path, response.status()),
                Err(error) => tracing::debug!("{method} {}: {error}", meter.path),
            }
            let response = response?;

            // The client reads an error response as a whole.
            meter.is_stream = is_stream && response.status().is_success();
            Ok::<_, kube::Error>(response.map(|body| metered(body, meter, violation)))
        }
    });

    (Client::new(service, "default"), violation)
}

fn has_parameter(query: &str, prefix: &str) -> bool {
    query
        .split('&')
        .any(|parameter| parameter.starts_with(prefix))
}

/// Wraps `body` so that it fails, and sets `violation`, at the first chunk that `meter` rejects.
fn metered(body: kube::client::Body, mut meter: Meter, violation: Option<Violation>) -> Body {
    let chunks = Body::new(body).into_data_stream().map(move |chunk| {
        let chunk = chunk.map_err(axum::Error::into_inner)?;
        if let Err(reason) = meter.add(&chunk) {
            if let Some(violation) = &violation {
                violation.get_or_init(|| reason.clone());
            }
            return Err(BoxError::from(reason));
        }

        // A copy, because a small slice would keep its whole read buffer allocated.
        Ok(chunk.to_vec())
    });
    Body::from_stream(chunks)
}

/// Measures one response, or each line of a watch.
struct Meter {
    path: String,
    is_stream: bool,
    /// Pod metrics are decoded into small structs, and their other fields are skipped.
    is_metrics: bool,
    /// One permit for each byte that may be buffered.
    budget: Arc<Semaphore>,
    current: Document,
}

/// The part of a JSON document that has arrived.
#[derive(Default)]
struct Document {
    buffered: Option<OwnedSemaphorePermit>,
    decoded_bytes: usize,
    in_string: bool,
    is_escaped: bool,
    /// The last byte outside a string, other than whitespace.
    previous: u8,
}

impl Meter {
    fn new(path: &str, budget: Arc<Semaphore>) -> Self {
        Self {
            path: path.to_owned(),
            is_stream: false,
            is_metrics: path == POD_METRICS,
            budget,
            current: Document::default(),
        }
    }

    /// Accounts for the next chunk. The error names the limit that it exceeds.
    fn add(&mut self, chunk: &[u8]) -> Result<(), String> {
        if !self.is_stream {
            return self.extend(chunk);
        }

        for part in chunk.split_inclusive(|byte| *byte == b'\n') {
            self.extend(part)?;
            if part.ends_with(b"\n") {
                // The event is complete. Dropping its document returns its bytes to the budget.
                self.current = Document::default();
            }
        }
        Ok(())
    }

    /// Accounts for more bytes of the current document.
    fn extend(&mut self, bytes: &[u8]) -> Result<(), String> {
        // Each chunk has some overhead, however small it is.
        let count = u32::try_from(bytes.len() + VALUE_COST).unwrap_or(u32::MAX);
        let Ok(mut buffered) = Arc::clone(&self.budget).try_acquire_many_owned(count) else {
            return Err(self.exceeds("buffered data", MAX_BUFFERED_BYTES));
        };
        if let Some(earlier) = self.current.buffered.take() {
            buffered.merge(earlier);
        }

        if self.is_stream && buffered.num_permits() > MAX_EVENT_BYTES {
            return Err(self.exceeds("a watch event", MAX_EVENT_BYTES));
        }
        self.current.buffered = Some(buffered);

        self.current.scan(bytes, self.is_metrics);
        if self.current.decoded_bytes > MAX_DECODED_BYTES {
            return Err(self.exceeds("a decoded response", MAX_DECODED_BYTES));
        }
        Ok(())
    }

    fn exceeds(&self, subject: &str, limit_bytes: usize) -> String {
        let path = &self.path;
        let limit = limit_bytes >> 20;
        format!("{subject} from {path} exceeds the limit of {limit} MiB")
    }
}

impl Document {
    /// Adds the estimated decoded size of `bytes`: their length, and a cost for each object and
    /// value that starts in them. Punctuation inside strings is not counted as structure.
    fn scan(&mut self, bytes: &[u8], is_metrics: bool) {
        self.decoded_bytes += bytes.len();
        for &byte in bytes {
            if self.in_string {
                self.in_string = self.is_escaped || byte != b'"';
                self.is_escaped = !self.is_escaped && byte == b'\\';
            } else if !byte.is_ascii_whitespace() {
                self.decoded_bytes += match (self.previous, byte) {
                    (b'[' | b',', b'{') if !is_metrics => ELEMENT_COST,
                    (b'{', b'"') if !is_metrics => MAP_COST,
                    (_, b',' | b'[' | b'{') => VALUE_COST,
                    _ => 0,
                };
                self.previous = byte;
                self.in_string = byte == b'"';
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn meter(path: &str) -> Meter {
        Meter::new(path, Arc::new(Semaphore::new(MAX_BUFFERED_BYTES)))
    }

    #[test]
    fn watch_is_limited_per_line() {
        let mut watch = meter("/pods");
        watch.is_stream = true;
        let part = " ".repeat(3 << 20);
        for _ in 0..2 {
            watch.add(format!("{part}\n").as_bytes()).unwrap();
        }
        assert_eq!(watch.budget.available_permits(), MAX_BUFFERED_BYTES);
        watch.add(part.as_bytes()).unwrap();
        assert_eq!(
            watch.add(part.as_bytes()).unwrap_err(),
            "a watch event from /pods exceeds the limit of 4 MiB"
        );
    }

    #[test]
    fn concurrent_responses_share_a_budget() {
        let budget = Arc::new(Semaphore::new(1500));
        let [mut first, mut second] = [(); 2].map(|()| Meter::new("/", Arc::clone(&budget)));
        first.add(&[b'\n'; 1000]).unwrap();
        assert!(second.add(&[b'\n'; 1000]).is_err());
        drop(first);
        second.add(&[b'\n'; 1000]).unwrap();
    }

    #[test]
    fn small_response_with_many_objects_is_rejected() {
        let objects = "{}, ".repeat(70_000);
        let error = meter("/pods").add(format!("[{objects}").as_bytes());
        assert!(error.unwrap_err().starts_with("a decoded response"));
        let quoted = format!(r#"["\"{objects}"]"#);
        meter("/pods").add(quoted.as_bytes()).unwrap();
    }

    #[test]
    fn metrics_of_a_large_pool_fit() {
        let container =
            r#"{"name":"istio-proxy","usage":{"cpu":"119500001n","memory":"102400Ki"}}"#;
        let pod = format!(
            r#"{{"metadata":{{"name":"checkout-7d9f8b6c5d-x2x4z","namespace":"shop","creationTimestamp":"2026-11-21T12:00:00Z","labels":{{{}"a":"b"}}}},"timestamp":"2026-11-21T12:00:00Z","window":"15s","containers":[{container},{container}]}},"#,
            r#""app.kubernetes.io/component":"checkout","#.repeat(8)
        );
        let mut metrics = meter(POD_METRICS);
        for _ in 0..30_000 {
            metrics.add(pod.as_bytes()).unwrap();
        }
    }
}
