//! Limits on the responses of an API server, which its pool's administrators control.
//!
//! The client buffers a whole response or watch event and then decodes it. Bytes alone do not bound
//! that: `{},` in a list becomes a struct of about 2 KiB. The decoded size is therefore estimated
//! from the JSON's structure while it arrives.

use std::{
    future::ready,
    sync::{Arc, OnceLock},
};

use axum::{BoxError, body::Body, http::Request};
use futures::{StreamExt, TryStreamExt};
use kube::Client;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::{
    object_filter::{MAX_OBJECT_BYTES, ObjectFilter},
    usage::POD_METRICS,
};

/// Limit on the incomplete responses of a pool's watches, after their [`ObjectFilter`]. It fits a full
/// page of each kind.
const MAX_WATCH_BYTES: usize = 80 << 20;

/// Limit on the incomplete responses of a pool's polls. The metrics of 30,000 pods take about 20 MiB.
const MAX_POLL_BYTES: usize = 32 << 20;

/// Limit on the incomplete responses of lists that only save other requests.
const MAX_OPTIONAL_LIST_BYTES: usize = 8 << 20;

/// Limit on the estimated size of one decoded response. A typical pod takes 125 KiB.
const MAX_DECODED_BYTES: usize = 128 << 20;

/// Estimated memory in bytes for an object in an array, any other object that has fields, and a
/// value.
const ELEMENT_COST: usize = 2048;
const MAP_COST: usize = 512;
const VALUE_COST: usize = 64;

/// Describes the first limit that a watch has exceeded.
pub(super) type Violation = Arc<OnceLock<String>>;

/// Returns a client for watches and their lists, which truncates oversized objects.
///
/// A watch that exceeds a limit would retry forever and leave its objects stale, so its failure is also
/// recorded in the [`Violation`].
pub(super) fn for_watches(client: Client) -> (Client, Violation) {
    let violation = Violation::default();
    let client = bounded(client, MAX_WATCH_BYTES, Some(Arc::clone(&violation)));
    (client, violation)
}

/// Returns a client for all other requests, which only fail if they exceed a limit. Its budget is
/// separate, so that a large poll cannot make a watch fail.
pub(super) fn for_polls(client: Client) -> Client {
    bounded(client, MAX_POLL_BYTES, None)
}

/// Returns a client that can use only a part of the budget of `client`, which is one for polls. A huge
/// list then fails before it makes other requests fail.
pub(super) fn for_optional_lists(client: Client) -> Client {
    bounded(client, MAX_OPTIONAL_LIST_BYTES, None)
}

fn bounded(client: Client, max_bytes: usize, violation: Option<Violation>) -> Client {
    let budget = Arc::new(Semaphore::new(max_bytes));

    let service = tower::service_fn(move |request: Request<kube::client::Body>| {
        let query = request.uri().query().unwrap_or_default();
        let is_stream = query.split('&').any(|parameter| parameter == "watch=true");

        let mut meter = Meter::new(request.uri().path(), Arc::clone(&budget), max_bytes);
        let violation = violation.clone();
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
            let has_objects = violation.is_some() && response.status().is_success();
            let filter = has_objects.then(|| ObjectFilter::new(is_stream));
            Ok::<_, kube::Error>(response.map(|body| metered(body, filter, meter, violation)))
        }
    });

    Client::new(service, "default")
}

/// Wraps `body` so that it fails, and sets `violation`, at the first chunk that exceeds a limit.
fn metered(
    body: kube::client::Body,
    mut filter: Option<ObjectFilter>,
    mut meter: Meter,
    violation: Option<Violation>,
) -> Body {
    let chunks = Body::new(body).into_data_stream().map(move |chunk| {
        let chunk = chunk.map_err(axum::Error::into_inner)?;
        let chunk = match &mut filter {
            Some(filter) => filter
                .filter(&chunk)
                .map_err(|_| meter.exceeds("an object", MAX_OBJECT_BYTES)),
            // A copy, because a small slice would keep its whole read buffer allocated.
            None => Ok(chunk.to_vec()),
        };

        let accepted = chunk.and_then(|chunk| meter.add(&chunk).map(|()| chunk));
        accepted.map_err(|reason| {
            if let Some(violation) = &violation {
                violation.get_or_init(|| reason.clone());
            }
            BoxError::from(reason)
        })
    });

    // The filter has no output until an object is complete.
    Body::from_stream(chunks.try_filter(|chunk| ready(!chunk.is_empty())))
}

/// Measures one response, or each line of a watch.
struct Meter {
    path: String,
    is_stream: bool,
    /// One permit for each byte that may be buffered.
    budget: Arc<Semaphore>,
    /// The size of the whole budget.
    max_bytes: usize,
    /// The part of the current document that has arrived.
    buffered: Option<OwnedSemaphorePermit>,
    structure: Structure,
}

/// Measures a JSON document while it arrives.
#[derive(Default)]
pub(super) struct Structure {
    pub bytes: usize,
    /// The estimated decoded size: the length, and a cost for each object and value.
    pub decoded_bytes: usize,
    /// The number of open objects and arrays.
    pub depth: usize,
    pub max_depth: usize,
    pub in_string: bool,
    is_escaped: bool,
    /// Pod metrics are decoded into small structs, and their other fields are skipped.
    is_metrics: bool,
    /// The last byte outside a string, other than whitespace.
    previous: u8,
}

impl Meter {
    fn new(path: &str, budget: Arc<Semaphore>, max_bytes: usize) -> Self {
        Self {
            path: path.to_owned(),
            is_stream: false,
            budget,
            max_bytes,
            buffered: None,
            structure: Structure {
                is_metrics: path == POD_METRICS,
                ..Structure::default()
            },
        }
    }

    /// Accounts for the next chunk. The error names the limit that it exceeds.
    fn add(&mut self, chunk: &[u8]) -> Result<(), String> {
        if chunk.is_empty() {
            return Ok(());
        }
        if !self.is_stream {
            return self.extend(chunk);
        }

        for part in chunk.split_inclusive(|byte| *byte == b'\n') {
            self.extend(part)?;
            if part.ends_with(b"\n") {
                // The event is complete. Dropping its permits returns its bytes to the budget.
                self.buffered = None;
                self.structure = Structure::default();
            }
        }
        Ok(())
    }

    /// Accounts for more bytes of the current document.
    fn extend(&mut self, bytes: &[u8]) -> Result<(), String> {
        // Each chunk has some overhead, however small it is.
        let count = u32::try_from(bytes.len() + VALUE_COST).unwrap_or(u32::MAX);
        let Ok(mut buffered) = Arc::clone(&self.budget).try_acquire_many_owned(count) else {
            return Err(self.exceeds("buffered data", self.max_bytes));
        };
        if let Some(earlier) = self.buffered.take() {
            buffered.merge(earlier);
        }
        self.buffered = Some(buffered);

        self.structure.scan(bytes);
        if self.structure.decoded_bytes > MAX_DECODED_BYTES {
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

impl Structure {
    pub(super) fn scan(&mut self, bytes: &[u8]) {
        for &byte in bytes {
            self.push(byte);
        }
    }

    /// Adds one byte. Punctuation inside strings is not counted as structure.
    pub(super) fn push(&mut self, byte: u8) {
        self.bytes += 1;
        self.decoded_bytes += 1;
        if self.in_string {
            self.in_string = self.is_escaped || byte != b'"';
            self.is_escaped = !self.is_escaped && byte == b'\\';
            return;
        }
        if byte.is_ascii_whitespace() {
            return;
        }

        self.decoded_bytes += match (self.previous, byte) {
            (b'[' | b',', b'{') if !self.is_metrics => ELEMENT_COST,
            (b'{', b'"') if !self.is_metrics => MAP_COST,
            (_, b',' | b'[' | b'{') => VALUE_COST,
            _ => 0,
        };
        match byte {
            b'[' | b'{' => self.depth += 1,
            b']' | b'}' => self.depth = self.depth.saturating_sub(1),
            _ => (),
        }
        self.max_depth = self.max_depth.max(self.depth);
        self.previous = byte;
        self.in_string = byte == b'"';
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn meter(path: &str) -> Meter {
        Meter::new(
            path,
            Arc::new(Semaphore::new(MAX_POLL_BYTES)),
            MAX_POLL_BYTES,
        )
    }

    #[test]
    fn watch_is_limited_per_line() {
        let mut watch = meter("/pods");
        watch.is_stream = true;
        watch.add(b"{}\n{}\n").unwrap();
        assert_eq!(watch.budget.available_permits(), MAX_POLL_BYTES);
        assert_eq!(
            watch.add(&vec![b'a'; MAX_POLL_BYTES]).unwrap_err(),
            "buffered data from /pods exceeds the limit of 32 MiB"
        );
    }

    #[test]
    fn concurrent_responses_share_a_budget() {
        let budget = Arc::new(Semaphore::new(1500));
        let [mut first, mut second] = [(); 2].map(|()| Meter::new("/", Arc::clone(&budget), 1500));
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
