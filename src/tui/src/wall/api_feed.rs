//! Builds the wall's view from a captain's HTTP API.

use std::{thread, time::Duration};

use jiff::Timestamp;
use pooldeck_client::{OpenStore, StatusReader, usage_history};
use pooldeck_model::{Diagnostic, usage::UsageScope};
use pooldeck_state::store::StoreError;

use super::{feed::FeedMessage, view::WallView};

/// Delay between reads. Each read takes one request per pool, for its usage history.
const INTERVAL: Duration = Duration::from_secs(4);

/// Sends a view or an error every few seconds, until `on_message` returns false.
pub fn follow(urls: &str, mut on_message: impl FnMut(FeedMessage) -> bool) {
    let mut opened = None;
    let mut reader = StatusReader::default();

    loop {
        let result = read(urls, &mut opened, &mut reader);
        let message = FeedMessage {
            sent: Timestamp::now(),
            // The cause could show addresses to everyone in the room.
            error: result.as_ref().err().map(|error| {
                let error = Diagnostic::from(error.clone());
                Diagnostic::new(error.kind, error.message)
            }),
            view: result.ok(),
        };

        if !on_message(message) {
            return;
        }
        thread::sleep(INTERVAL);
    }
}

/// Builds one view. Connects first if `opened` holds no connection yet.
fn read(
    urls: &str,
    opened: &mut Option<OpenStore>,
    reader: &mut StatusReader,
) -> Result<WallView, StoreError> {
    let opened = match opened {
        Some(opened) => opened,
        None => opened.insert(OpenStore::remote(urls)?),
    };
    let store = &*opened.store;

    let status = reader.read(store, Timestamp::now)?;
    let history = |scope: &UsageScope| usage_history(store, scope).unwrap_or_default();
    Ok(WallView::new(&status, history, Timestamp::now(), None))
}
