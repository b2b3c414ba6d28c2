//! Polls the view file and turns it into feed messages, for a local wall or for `pooldeck wall
//! --feed`.

use std::{
    fs,
    fs::File,
    io,
    io::Read,
    os::unix::fs::{MetadataExt, OpenOptionsExt},
    path::{Path, PathBuf},
    thread,
    time::{Duration, Instant},
};

use jiff::Timestamp;
use pooldeck_model::{Diagnostic, ErrorKind};
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, de::Error};

use super::view::{MAX_VIEW_BYTES, WallView};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A message is sent at least this often, so that a remote wall can detect a dead connection.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);

/// One JSON line of `pooldeck wall --feed`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FeedMessage {
    /// The sender's clock, used to correct for clock offset.
    pub sent: Timestamp,
    /// Present only when the file changed.
    #[serde(default, deserialize_with = "checked_view")]
    pub view: Option<WallView>,
    /// Why the file cannot be read.
    #[serde(default)]
    pub error: Option<Diagnostic>,
}

/// Deserializes a view after checking its format, because the sender may run another version.
fn checked_view<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<WallView>, D::Error> {
    Option::<serde_json::Value>::deserialize(deserializer)?
        .map(|json| WallView::parse(&json.to_string()).map_err(D::Error::custom))
        .transpose()
}

/// Polls `paths` until `on_message` returns false.
pub fn follow(
    paths: Vec<PathBuf>,
    now: fn() -> Timestamp,
    mut on_message: impl FnMut(FeedMessage) -> bool,
) {
    let mut reader = ViewReader::new(paths);
    let mut last_sent: Option<Instant> = None;

    loop {
        let view = reader.poll();
        if view.is_some() || last_sent.is_none_or(|at| at.elapsed() >= HEARTBEAT_INTERVAL) {
            last_sent = Some(Instant::now());
            let feed = FeedMessage {
                sent: now(),
                view,
                error: reader.error.clone(),
            };
            if !on_message(feed) {
                return;
            }
        }

        thread::sleep(POLL_INTERVAL);
    }
}

/// The metadata that shows whether a file was replaced or modified.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct FileStamp {
    inode: u64,
    size: u64,
    mtime: i64,
    mtime_nsec: i64,
}

/// Reads the view file whenever it changes.
#[derive(Debug)]
pub struct ViewReader {
    /// All are checked on every poll, because the captain may restart with different options.
    paths: Vec<PathBuf>,
    stamp: Option<FileStamp>,
    /// Why the last read failed.
    pub error: Option<Diagnostic>,
}

impl ViewReader {
    pub const fn new(paths: Vec<PathBuf>) -> Self {
        Self {
            paths,
            stamp: None,
            error: None,
        }
    }

    /// Returns the most recently modified path, or the last one if none exists.
    fn file(&self) -> &Path {
        let newest = self
            .paths
            .iter()
            .max_by_key(|file| fs::metadata(file).and_then(|meta| meta.modified()).ok());
        newest.map_or(Path::new(""), PathBuf::as_path)
    }

    /// Returns the file's name for messages. Omits the directory, which could reveal a user name.
    fn file_name(&self) -> String {
        let file_name = self.file().file_name().unwrap_or_default();
        file_name.to_string_lossy().into_owned()
    }

    /// Returns the view if the file changed and is valid.
    pub fn poll(&mut self) -> Option<WallView> {
        match self.read_if_changed() {
            Ok(None) => None,
            Ok(Some(text)) => match WallView::parse(&text) {
                Ok(view) => {
                    self.error = None;
                    Some(view)
                }
                Err(reason) => {
                    self.error = Some(reason.context(self.file_name()));
                    None
                }
            },
            Err(error) => {
                // Read again even if the file is unchanged, so that the error can clear.
                self.stamp = None;
                self.error = Some(self.describe_error(error));
                None
            }
        }
    }

    /// Explains why the file cannot be read, and how to fix that.
    fn describe_error(&self, error: io::Error) -> Diagnostic {
        let hint = match error.kind() {
            io::ErrorKind::NotFound => "start a captain, or pass `--view FILE`",
            io::ErrorKind::PermissionDenied => {
                "start the captain with `--view-group GROUP` and join that group"
            }
            _ => "pass another path with `--view FILE`",
        };

        let message = format!("failed to read `{}`", self.file_name());
        Diagnostic::new(ErrorKind::Io, message)
            .with_cause(error)
            .with_hint(hint)
    }

    /// Returns the file's text, or `None` if it is unchanged since the last read.
    fn read_if_changed(&mut self) -> io::Result<Option<String>> {
        // Opening a FIFO would otherwise block.
        let nonblock = libc::O_NONBLOCK;
        let file = File::options()
            .read(true)
            .custom_flags(nonblock)
            .open(self.file())?;
        let meta = file.metadata()?;
        if !meta.is_file() {
            return Err(io::Error::other("not a regular file"));
        }

        let stamp = FileStamp {
            inode: meta.ino(),
            size: meta.len(),
            mtime: meta.mtime(),
            mtime_nsec: meta.mtime_nsec(),
        };
        if self.stamp == Some(stamp) {
            return Ok(None);
        }

        // One extra byte tells an oversized file from one that is exactly at the limit.
        let mut text = String::new();
        let limit = u64::try_from(MAX_VIEW_BYTES).unwrap_or(u64::MAX);
        let read = file.take(limit + 1).read_to_string(&mut text)?;
        if read > MAX_VIEW_BYTES {
            return Err(io::Error::other("file exceeds the 1 MiB limit"));
        }

        self.stamp = Some(stamp);
        Ok(Some(text))
    }
}
