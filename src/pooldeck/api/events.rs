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
    status::events::{describe, state},
    store::Revision,
};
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
    let accepted = headers.get(header::ACCEPT).and_then(|it| it.to_str().ok());
    accepted.is_some_and(|it| it.contains("text/event-stream"))
}

/// Streams the events after `Last-Event-ID`. The last one is `end` with the finished run, or `error`.
pub fn stream(call: &Call, headers: HeaderMap) -> ApiResult<Response> {
    let last = headers.get("last-event-id");
    let last = last.and_then(|it| it.to_str().ok()?.parse::<usize>().ok());
    let follower = Follower {
        service: Arc::clone(&call.service),
        run: call.run()?.id(),
        headers,
        sent: last.map_or(0, |it| it.saturating_add(1)),
        revision: None,
    };
    let batches = stream::unfold(Some(follower), |follower| async move {
        let follower = follower?;
        if follower.revision.is_some() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let polled = blocking(move || follower.poll()).await;
        Some(polled.unwrap_or_else(|ApiError { error, .. }| {
            let errors = vec![error];
            let event = message("error", &ErrorsJson { errors });
            (event.into_iter().collect(), None)
        }))
    });
    let events = batches.flat_map(stream::iter).map(Ok::<_, Infallible>);
    Ok(Sse::new(events)
        .keep_alive(KeepAlive::new())
        .into_response())
}

/// The state of one client's event stream.
struct Follower {
    service: Arc<Service>,
    run: RunId,
    /// The request's headers. Each poll authenticates them again, so that a revoked token stops
    /// receiving events.
    headers: HeaderMap,
    sent: usize,
    revision: Option<Revision>,
}

impl Follower {
    /// Returns the new events, and the follower unless the run has ended.
    fn poll(mut self) -> ApiResult<(Vec<SseEvent>, Option<Self>)> {
        self.service.authenticate(&self.headers)?;
        let store = &*self.service.store;
        let revision = store.revision()?;
        if self.revision.replace(revision) == Some(revision) {
            return Ok((Vec::new(), Some(self)));
        }
        let (run, journal) = pooldeck_client::read_run(store, self.run)?;
        let mut events = Vec::new();
        for document in documents(&run, &journal).skip(self.sent) {
            events.push(message("event", &document)?.id(document.id.to_string()));
        }
        self.sent = self.sent.max(journal.len());
        if !run.is_open() {
            // A request that follows the end of the stream must see the result.
            self.service.views.current(store)?;
            events.push(message("end", &RunDetailJson::from(&run))?);
        }
        Ok((events, run.is_open().then_some(self)))
    }
}

fn message(name: &str, data: &impl Serialize) -> ApiResult<SseEvent> {
    let data = serde_json::to_string(data)?;
    Ok(SseEvent::default().event(name).data(data))
}
