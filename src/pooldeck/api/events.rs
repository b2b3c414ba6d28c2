//! A run's events, as a list or as server-sent events.

use std::{convert::Infallible, sync::Arc, time::Duration};

use axum::{
    http::{HeaderMap, header},
    response::{
        IntoResponse, Response, Sse,
        sse::{Event as SseEvent, KeepAlive},
    },
};
use futures::{StreamExt, stream};
use jiff::Timestamp;
use pooldeck_model::RunId;
use pooldeck_state::{
    run::{Event, EventKind, Run},
    store::Revision,
};
use pooldeck_status::events::{describe, state};
use schemars::JsonSchema;
use serde::Serialize;

use super::{
    error::{ApiError, ApiResult},
    route::blocking,
    service::{Call, Service},
};
use crate::json::{ErrorsJson, RunDetailJson};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The events of a run, oldest first.
#[derive(Serialize, JsonSchema)]
pub struct EventListJson {
    events: Vec<EventJson>,
}

/// One entry of a run's journal.
#[derive(Serialize, JsonSchema)]
struct EventJson {
    /// Position in the journal, from 0.
    id: usize,
    at: Timestamp,
    /// Such as `started`, `verified`, `failed`, `paused` or `ended`.
    kind: &'static str,
    /// For display only.
    message: Option<String>,
}

/// Converts a run's journal. `events` must be all of it, because their positions become the IDs.
fn documents(run: &Run, events: &[Event]) -> impl Iterator<Item = EventJson> {
    events.iter().enumerate().map(|(id, event)| EventJson {
        id,
        at: event.at,
        kind: (&event.kind).into(),
        message: match event.kind {
            EventKind::Ended { .. } => Some(state(run).to_owned()),
            _ => describe(run, event),
        },
    })
}

/// Returns all events of the run that the path names.
pub fn list(call: &Call) -> ApiResult<EventListJson> {
    let (run, events) = pooldeck_client::read_run(call.store(), call.run()?.id())?;
    let events = documents(&run, &events).collect();
    Ok(EventListJson { events })
}

/// Returns whether the `Accept` header asks for `text/event-stream`.
pub fn is_requested(headers: &HeaderMap) -> bool {
    let accepted = headers
        .get(header::ACCEPT)
        .and_then(|value| value.to_str().ok());
    accepted.is_some_and(|types| types.contains("text/event-stream"))
}

/// Streams the events after `Last-Event-ID`. The last one is `end` with the finished run, or `error`.
pub fn stream(call: &Call, headers: HeaderMap) -> ApiResult<Response> {
    let follower = Follower {
        service: Arc::clone(&call.service),
        run: call.run()?.id(),
        sent: last_event_id(&headers).map_or(0, |id| id.saturating_add(1)),
        headers,
        revision: None,
    };

    let batches = stream::unfold(Some(follower), |follower| async move {
        let batch = follower?.next_batch().await;
        Some((batch.events, batch.follower))
    });
    let events = batches.flat_map(stream::iter).map(Ok::<_, Infallible>);
    Ok(Sse::new(events)
        .keep_alive(KeepAlive::new())
        .into_response())
}

/// Returns the ID of the last event that a reconnecting client has received.
fn last_event_id(headers: &HeaderMap) -> Option<usize> {
    headers.get("last-event-id")?.to_str().ok()?.parse().ok()
}

/// The state of one client's event stream.
struct Follower {
    service: Arc<Service>,
    run: RunId,
    /// The request's headers. Each poll authenticates them again, so that a revoked token stops
    /// receiving events.
    headers: HeaderMap,
    /// How many entries of the journal the client already has.
    sent: usize,
    /// The store's revision at the last poll. `None` before the first one.
    revision: Option<Revision>,
}

/// The result of one poll.
struct Batch {
    events: Vec<SseEvent>,
    /// `None` if the stream ends after these events.
    follower: Option<Follower>,
}

impl Follower {
    /// Polls the store, after a delay unless this is the first poll.
    async fn next_batch(self) -> Batch {
        if self.revision.is_some() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }

        match blocking(move || self.poll()).await {
            Ok(batch) => batch,
            // The response already has the status 200, so the error becomes its last event.
            Err(ApiError { error, .. }) => {
                let errors = vec![error];
                let event = message("error", &ErrorsJson { errors });
                Batch {
                    events: event.into_iter().collect(),
                    follower: None,
                }
            }
        }
    }

    /// Returns the new events, followed by `end` if the run has ended.
    fn poll(mut self) -> ApiResult<Batch> {
        self.service.authenticate(&self.headers)?;

        let store = &*self.service.store;
        let revision = store.revision()?;
        if self.revision == Some(revision) {
            return Ok(Batch {
                events: Vec::new(),
                follower: Some(self),
            });
        }
        self.revision = Some(revision);

        let (run, journal) = pooldeck_client::read_run(store, self.run)?;
        let mut events = Vec::new();
        for document in documents(&run, &journal).skip(self.sent) {
            events.push(message("event", &document)?.id(document.id.to_string()));
        }
        self.sent = self.sent.max(journal.len());

        if run.is_open() {
            return Ok(Batch {
                events,
                follower: Some(self),
            });
        }

        // A request that follows the end of the stream must see the result.
        self.service.views.current(store)?;
        events.push(message("end", &RunDetailJson::from(&run))?);
        Ok(Batch {
            events,
            follower: None,
        })
    }
}

/// Builds a server-sent event of the type `name`, with `data` as JSON.
fn message(name: &str, data: &impl Serialize) -> ApiResult<SseEvent> {
    let data = serde_json::to_string(data)?;
    Ok(SseEvent::default().event(name).data(data))
}
