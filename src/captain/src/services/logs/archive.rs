//! Builds the tar.gz archive of a log collection in memory.

use std::io;

use flate2::{Compression, write::GzEncoder};
use jiff::Timestamp;
use pooldeck_model::{
    Diagnostic, ServerName,
    cluster::logs::{LogFile, LogManifest, LogSource, MissingLog},
};

use super::{KnownSecrets, Redactor};

/// A tar.gz archive in memory, whose files are private and in one directory.
pub struct Tarball {
    tar: tar::Builder<GzEncoder<Vec<u8>>>,
    directory: String,
    modified: Timestamp,
}

impl Tarball {
    pub fn new(directory: String, modified: Timestamp) -> Self {
        Self {
            tar: tar::Builder::new(GzEncoder::new(Vec::new(), Compression::default())),
            directory,
            modified,
        }
    }

    pub fn append(&mut self, path: &str, contents: &[u8]) -> io::Result<()> {
        let mut header = tar::Header::new_gnu();
        header.set_size(contents.len() as u64);
        header.set_mode(0o600);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(self.modified.as_second().unsigned_abs());
        let path = format!("{}/{path}", self.directory);
        self.tar.append_data(&mut header, path, contents)
    }

    pub fn finish(self) -> io::Result<Vec<u8>> {
        self.tar.into_inner()?.finish()
    }
}

/// Fills a [`Tarball`] with redacted logs and the manifest that lists them.
pub struct ArchiveBuilder {
    tar: Tarball,
    manifest: LogManifest,
    redactor: Redactor,
}

impl ArchiveBuilder {
    /// Starts an empty archive. `manifest` lists no logs yet.
    pub fn new(manifest: LogManifest, secrets: KnownSecrets) -> io::Result<Self> {
        Ok(Self {
            tar: Tarball::new(manifest.name(), manifest.collected_at),
            manifest,
            redactor: Redactor::new(secrets).map_err(io::Error::other)?,
        })
    }

    /// Adds a log after redacting it and applying the size limit, or records why it is missing.
    pub fn add(
        &mut self,
        server: Option<&ServerName>,
        source: LogSource,
        log: Result<Vec<u8>, Diagnostic>,
    ) -> io::Result<()> {
        let log = match log {
            Ok(log) => log,
            Err(error) => {
                self.add_missing(server, source, error);
                return Ok(());
            }
        };

        // Cut before redacting, because a partial token at the start would not be recognized. Cut
        // again afterwards, because redacting can make the text longer.
        let limit = self.manifest.limit_bytes;
        let text = String::from_utf8_lossy(last_lines(&log, limit));
        let redacted = self.redactor.redact(&text);
        let kept = last_lines(redacted.as_bytes(), limit);

        let path = match server {
            Some(server) => format!("{server}/{source}.log"),
            None => format!("{source}.log"),
        };
        self.tar.append(&path, kept)?;
        self.manifest.files.push(LogFile {
            path,
            bytes: kept.len(),
            truncated: log.len() > limit || redacted.len() > limit,
        });
        Ok(())
    }

    /// Appends the manifest and returns it with the archive.
    pub fn finish(mut self) -> io::Result<(LogManifest, Vec<u8>)> {
        self.manifest.files.sort_by(|a, b| a.path.cmp(&b.path));
        self.manifest
            .missing
            .sort_by(|a, b| a.server.cmp(&b.server));

        self.tar
            .append("manifest.json", &serde_json::to_vec_pretty(&self.manifest)?)?;
        Ok((self.manifest, self.tar.finish()?))
    }

    /// Records why a log is missing. Consecutive logs of a server with the same error share an entry.
    fn add_missing(&mut self, server: Option<&ServerName>, source: LogSource, error: Diagnostic) {
        let error = Diagnostic {
            message: self.redactor.redact(&error.message),
            cause: error.cause.map(|cause| self.redactor.redact(&cause)),
            ..error
        };

        match self.manifest.missing.last_mut() {
            Some(last) if last.server.as_ref() == server && last.error == error => {
                last.sources.push(source);
            }
            _ => self.manifest.missing.push(MissingLog {
                server: server.cloned(),
                sources: vec![source],
                error,
            }),
        }
    }
}

/// Returns as many whole lines from the end as fit into `limit` bytes.
pub fn last_lines(log: &[u8], limit: usize) -> &[u8] {
    // Start one byte early, to keep a line that begins exactly at the limit.
    let Some(start) = log.len().checked_sub(limit + 1) else {
        return log;
    };
    let newline = log[start..].iter().position(|byte| *byte == b'\n');
    newline.map_or(&[], |offset| &log[start + offset + 1..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_never_leaves_a_partial_line() {
        for (limit, expected) in [(8, "one\ntwo\n"), (7, "two\n"), (4, "two\n"), (3, "")] {
            assert_eq!(last_lines(b"one\ntwo\n", limit), expected.as_bytes());
        }
        assert_eq!(last_lines(b"no newline", 4), b"");
    }
}
