//! Verifies the tar.gz archive that `assets/steps/backup/backup.sh` creates.

use std::{
    cell::Cell,
    collections::BTreeMap,
    fmt::{Display, Write},
    io::{self, Read},
    path::{Component, Path},
};

use flate2::read::GzDecoder;
use pooldeck_model::{ArchiveSummary, Diagnostic};
use sha2::{Digest, Sha256};

const CHECKSUMS: &str = "SHA256SUMS";
const POOL: &str = "pool.json";
const TAKEN_AT: &str = "taken-at";
const CA: &str = "pki/ca.crt";
const SNAPSHOT: &str = "etcd.db";

/// Limit on the files that are read into memory. `pool.json` takes about 150 bytes per member.
const MAX_TEXT_BYTES: u64 = 1 << 20;

/// Limit on all files together: twice the largest database that etcd recommends.
const MAX_UNPACKED_BYTES: u64 = 16 << 30;

/// Maximum number of entries. A normal archive has about 40.
const MAX_ENTRIES: usize = 1000;

/// Limit on the headers of one entry, which the tar crate reads into memory. It fits a name of
/// `PATH_MAX` bytes.
const MAX_HEADER_BYTES: u64 = 8 << 10;

/// Limit on the data after the last entry. GNU tar pads an archive to a multiple of 10 KiB.
const MAX_PADDING_BYTES: u64 = 1 << 20;

/// Reads a whole unencrypted archive and describes it.
///
/// # Errors
/// `InvalidInput` if it is truncated, a file is missing, unlisted or altered, or an entry is a link
/// or would be extracted outside the archive's directory. Likewise if it exceeds a size limit.
pub fn inspect(source: impl Read) -> Result<ArchiveSummary, Diagnostic> {
    let mut source = HashingReader::new(source);
    let contents = Contents::read(&mut source).map_err(corrupt)?;
    // age detects a truncation only when its last chunk is read.
    io::copy(&mut source, &mut io::sink()).map_err(corrupt)?;

    contents.verify().map_err(corrupt)?;
    required(&contents.digests, SNAPSHOT)?;

    Ok(ArchiveSummary {
        pool: serde_json::from_str(required(&contents.texts, POOL)?).map_err(corrupt)?,
        taken_at: required(&contents.texts, TAKEN_AT)?
            .trim()
            .parse()
            .map_err(corrupt)?,
        cluster_ca: required(&contents.digests, CA)?.clone(),
        size: source.size,
        sha256: source.finish(),
    })
}

/// Looks up a file that every archive must have.
fn required<'a>(files: &'a BTreeMap<String, String>, name: &str) -> Result<&'a String, Diagnostic> {
    files
        .get(name)
        .ok_or_else(|| corrupt(format!("{name} is missing")))
}

pub(super) fn corrupt(cause: impl Display) -> Diagnostic {
    let mut error = Diagnostic::invalid_input(
        "the backup is truncated or corrupt",
        "choose another one; `pooldeck pool list-backups` lists them",
    )
    .with_cause(cause);
    error.truncate();
    error
}

/// The files of an archive, by their path below its top directory.
#[derive(Default)]
struct Contents {
    digests: BTreeMap<String, String>,
    texts: BTreeMap<String, String>,
}

impl Contents {
    /// Reads and hashes every file of a tar.gz archive, without extracting anything.
    fn read(source: impl Read) -> io::Result<Self> {
        let mut contents = Self::default();

        // A small archive can decompress to any size, and the tar crate reads headers into memory.
        // The reader therefore gets a separate allowance for each part of the archive.
        let allowance = Cell::new(Allowance::HEADERS);
        let mut archive = tar::Archive::new(LimitedReader {
            inner: GzDecoder::new(source),
            allowance: &allowance,
        });

        let mut unpacked: u64 = 0;
        for (count, entry) in archive.entries()?.enumerate() {
            let entry = entry?;
            unpacked = unpacked.saturating_add(entry.size());
            if count == MAX_ENTRIES {
                return Err(exceeds("the number of entries", MAX_ENTRIES));
            }
            if unpacked > MAX_UNPACKED_BYTES {
                let limit = format!("{} GiB", MAX_UNPACKED_BYTES >> 30);
                return Err(exceeds("the unpacked size", limit));
            }

            // A restore extracts the archive, where a link, `..` or an absolute path could lead out
            // of the target directory.
            let kind = entry.header().entry_type();
            let path = entry.path()?.into_owned();
            let is_inside = path
                .components()
                .all(|component| matches!(component, Component::Normal(_)));
            if !is_inside || !(kind.is_file() || kind.is_dir()) {
                let name = path.to_string_lossy();
                let message = format!("unsafe entry {}", name.escape_debug());
                return Err(io::Error::other(message));
            }

            if kind.is_file() {
                allowance.set(Allowance::new("a file", entry.size()));
                contents.add_file(&path, entry)?;
            }
            allowance.set(Allowance::HEADERS);
        }

        allowance.set(Allowance::new("the padding", MAX_PADDING_BYTES));
        // The gzip checksum follows the end of the tar data.
        io::copy(&mut archive.into_inner(), &mut io::sink())?;
        Ok(contents)
    }

    /// Records the digest of a file, and also its text if it is one of the metadata files.
    fn add_file(&mut self, path: &Path, file: impl Read) -> io::Result<()> {
        let mut below_top = path.components();
        below_top.next();
        let name = below_top.as_path().to_string_lossy().into_owned();

        let mut file = HashingReader::new(file);
        if [CHECKSUMS, POOL, TAKEN_AT].contains(&name.as_str()) {
            let text = io::read_to_string(file.by_ref().take(MAX_TEXT_BYTES))?;
            self.texts.insert(name.clone(), text);
        }
        io::copy(&mut file, &mut io::sink())?;

        // The list of checksums cannot contain its own.
        if name != CHECKSUMS {
            self.digests.insert(name, file.finish());
        }
        Ok(())
    }

    /// Compares the files with the output of `sha256sum`.
    fn verify(&self) -> Result<(), String> {
        let Some(checksums) = self.texts.get(CHECKSUMS) else {
            return Err(format!("{CHECKSUMS} is missing"));
        };
        let listed: BTreeMap<&str, &str> = checksums
            .lines()
            .filter_map(|line| line.split_once("  ./"))
            .map(|(digest, name)| (name, digest))
            .collect();

        // Check the names on both sides, to find unlisted files as well as missing ones.
        let found = self.digests.keys().map(String::as_str);
        for name in found.chain(listed.keys().copied()) {
            if listed.get(name).copied() != self.digests.get(name).map(String::as_str) {
                return Err(format!("checksum mismatch for {}", name.escape_debug()));
            }
        }
        Ok(())
    }
}

fn exceeds(subject: &str, limit: impl Display) -> io::Error {
    io::Error::other(format!("{subject} exceeds the limit of {limit}"))
}

/// How many bytes may be read for the current part of an archive.
#[derive(Clone, Copy)]
struct Allowance {
    part: &'static str,
    limit: u64,
    used: u64,
}

impl Allowance {
    const HEADERS: Self = Self::new("an entry's header", MAX_HEADER_BYTES);

    const fn new(part: &'static str, limit: u64) -> Self {
        Self {
            part,
            limit,
            used: 0,
        }
    }
}

/// A reader that fails once it has exceeded an allowance that its creator can replace.
struct LimitedReader<'a, R> {
    inner: R,
    allowance: &'a Cell<Allowance>,
}

impl<R: Read> Read for LimitedReader<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(buffer)?;
        let mut allowance = self.allowance.get();
        allowance.used += count as u64;
        self.allowance.set(allowance);

        if allowance.used > allowance.limit {
            return Err(exceeds(
                allowance.part,
                format!("{} bytes", allowance.limit),
            ));
        }
        Ok(count)
    }
}

/// A reader that computes the SHA-256 hash and the size in bytes of the data it reads.
pub(super) struct HashingReader<R> {
    inner: R,
    hash: Sha256,
    pub size: u64,
}

impl<R> HashingReader<R> {
    pub fn new(inner: R) -> Self {
        Self {
            inner,
            hash: Sha256::new(),
            size: 0,
        }
    }

    /// Returns the hex SHA-256.
    pub fn finish(self) -> String {
        hex(&self.hash.finalize())
    }
}

impl<R: Read> Read for HashingReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(buffer)?;
        self.hash.update(&buffer[..count]);
        self.size += count as u64;
        Ok(count)
    }
}

/// Returns the hex SHA-256 of `data`.
pub fn sha256(data: &[u8]) -> String {
    hex(&Sha256::digest(data))
}

pub(super) fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        // Writing to a string cannot fail.
        write!(text, "{byte:02x}").ok();
        text
    })
}
