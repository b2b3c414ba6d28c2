//! The thread that reads logs, so that an unreachable server does not hold up planning.

use std::{
    sync::{
        Arc,
        mpsc::{Sender, channel},
    },
    thread,
    time::Duration,
};

use pooldeck_client::LogReader;
use pooldeck_model::{Diagnostic, ErrorKind, ServerName, cluster::logs::LogQuery};
use pooldeck_status::FleetStatus;

use super::UiEvent;
use crate::Msg;

/// One read, which starts after `delay` unless a later request replaces it.
pub struct LogRead {
    pub ticket: u64,
    pub server: ServerName,
    pub query: LogQuery,
    pub delay: Duration,
    pub status: Arc<FleetStatus>,
}

/// Starts the thread, which exits when the returned sender is dropped. It makes one read at a time.
pub fn start(
    reader: Option<Arc<dyn LogReader>>,
    events: Sender<UiEvent>,
) -> std::io::Result<Sender<LogRead>> {
    let (sender, requests) = channel::<LogRead>();
    thread::Builder::new()
        .name("tui-log".to_owned())
        .spawn(move || {
            while let Ok(mut read) = requests.recv() {
                // Wait for the delay. A request that arrives meanwhile replaces this one.
                while let Ok(later) = requests.recv_timeout(read.delay) {
                    read = later;
                }

                let result = match &reader {
                    Some(reader) => reader.read(&read.status.snapshot, &read.server, &read.query),
                    None => Err(Diagnostic::new(
                        ErrorKind::Unavailable,
                        "this dashboard has no access to logs",
                    )),
                };
                drop(events.send(UiEvent::Msg(Msg::LogRead(read.ticket, result))));
            }
        })?;
    Ok(sender)
}
