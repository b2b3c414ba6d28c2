//! Lets other processes read the logs of a demo, whose servers exist only in its own memory.
//!
//! A Unix socket beside the store takes the place of SSH. Each connection carries one JSON request and
//! its response.

use std::{
    fs,
    io::{self, BufReader, Write},
    net::Shutdown,
    os::unix::net::{UnixListener, UnixStream},
    path::PathBuf,
    sync::Arc,
    thread,
    time::Duration,
};

use pooldeck_client::LogReader;
use pooldeck_model::{
    Diagnostic, ErrorKind, ServerName,
    cluster::logs::{LogQuery, LogTail},
};
use pooldeck_state::store::{Store, snapshot::Snapshot};

const SOCKET_FILE: &str = "demo-logs.sock";
const TIMEOUT: Duration = Duration::from_secs(30);

/// Answers requests on a thread until the process exits.
///
/// # Errors
/// If the socket cannot be created, or another demo is listening on it.
pub fn serve(store: Arc<dyn Store>, reader: Arc<dyn LogReader>) -> io::Result<()> {
    let socket = store
        .local_file(SOCKET_FILE)
        .ok_or(io::ErrorKind::Unsupported)?;
    // An earlier demo leaves its socket behind.
    if UnixStream::connect(&socket).is_err() {
        drop(fs::remove_file(&socket));
    }

    let listener = UnixListener::bind(&socket)?;
    thread::spawn(move || {
        for stream in listener.incoming().map_while(Result::ok) {
            // The client reports a missing response.
            drop(answer(stream, &*store, &*reader));
        }
    });
    Ok(())
}

fn answer(mut stream: UnixStream, store: &dyn Store, reader: &dyn LogReader) -> io::Result<()> {
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.set_write_timeout(Some(TIMEOUT))?;
    let (server, query): (ServerName, LogQuery) = serde_json::from_reader(BufReader::new(&stream))?;

    let snapshot = Snapshot::read(store).map_err(io::Error::other)?;
    let response = reader.read(&snapshot, &server, &query);
    stream.write_all(&serde_json::to_vec(&response)?)
}

/// Reads logs from the demo that is running on a store.
pub(super) struct DemoLogReader {
    socket: Option<PathBuf>,
}

impl DemoLogReader {
    pub fn new(store: &dyn Store) -> Self {
        Self {
            socket: store.local_file(SOCKET_FILE),
        }
    }

    fn request(
        &self,
        server: &ServerName,
        query: &LogQuery,
    ) -> io::Result<Result<LogTail, Diagnostic>> {
        let socket = self.socket.as_ref().ok_or(io::ErrorKind::Unsupported)?;
        let mut stream = UnixStream::connect(socket)?;
        stream.set_read_timeout(Some(TIMEOUT))?;

        stream.write_all(&serde_json::to_vec(&(server, query))?)?;
        stream.shutdown(Shutdown::Write)?;
        Ok(serde_json::from_reader(BufReader::new(stream))?)
    }
}

impl LogReader for DemoLogReader {
    fn read(
        &self,
        _: &Snapshot,
        server: &ServerName,
        query: &LogQuery,
    ) -> Result<LogTail, Diagnostic> {
        self.request(server, query).map_err(|error| {
            Diagnostic::new(ErrorKind::Unavailable, "failed to reach the demo")
                .with_cause(error)
                .with_hint("keep `pooldeck demo` running with the same `--store`")
        })?
    }
}
