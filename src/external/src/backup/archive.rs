//! Verifies the tar.gz archive that `assets/steps/backup.sh` creates.

use std::{
    cell::Cell,
    collections::BTreeMap,
    fmt::{Display, Write},
    io::{self, Read},
    path::Component,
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
    let missing = |name| corrupt(format!("{name} is missing"));
    let text = |name| contents.texts.get(name).ok_or_else(|| missing(name));
    let digest = |name| contents.digests.get(name).ok_or_else(|| missing(name));
    digest(SNAPSHOT)?;
    Ok(ArchiveSummary {
        pool: serde_json::from_str(text(POOL)?).map_err(corrupt)?,
        taken_at: text(TAKEN_AT)?.trim().parse().map_err(corrupt)?,
        cluster_ca: digest(CA)?.clone(),
        size: source.size,
        sha256: source.finish(),
    })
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
    fn read(source: impl Read) -> io::Result<Self> {
        let mut contents = Self::default();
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
            let (kind, path) = (entry.header().entry_type(), entry.path()?.into_owned());
            let is_inside = path
                .components()
                .all(|it| matches!(it, Component::Normal(_)));
            if !is_inside || !kind.is_file() && !kind.is_dir() {
                let name = path.to_string_lossy();
                let message = format!("unsafe entry {}", name.escape_debug());
                return Err(io::Error::other(message));
            }
            if kind.is_dir() {
                allowance.set(Allowance::HEADERS);
                continue;
            }
            allowance.set(Allowance::new("a file", entry.size()));
            let mut below_top = path.components();
            below_top.next();
            let name = below_top.as_path().to_string_lossy().into_owned();
            let mut entry = HashingReader::new(entry);
            if [CHECKSUMS, POOL, TAKEN_AT].contains(&name.as_str()) {
                let text = io::read_to_string(entry.by_ref().take(MAX_TEXT_BYTES))?;
                contents.texts.insert(name.clone(), text);
            }
            io::copy(&mut entry, &mut io::sink())?;
            if name != CHECKSUMS {
                contents.digests.insert(name, entry.finish());
            }
            allowance.set(Allowance::HEADERS);
        }
        allowance.set(Allowance::new("the padding", MAX_PADDING_BYTES));
        // The gzip checksum follows the end of the tar data.
        io::copy(&mut archive.into_inner(), &mut io::sink())?;
        Ok(contents)
    }

    /// Compares the files with the output of `sha256sum`.
    fn verify(&self) -> Result<(), String> {
        let listed = self.texts.get(CHECKSUMS);
        let listed: BTreeMap<&str, &str> = listed
            .ok_or_else(|| format!("{CHECKSUMS} is missing"))?
            .lines()
            .filter_map(|line| line.split_once("  ./"))
            .map(|(digest, name)| (name, digest))
            .collect();
        let found = self.digests.keys().map(String::as_str);
        let differs =
            |name: &&str| listed.get(name).copied() != self.digests.get(*name).map(String::as_str);
        match found.chain(listed.keys().copied()).find(differs) {
            Some(name) => Err(format!("checksum mismatch for {}", name.escape_debug())),
            None => Ok(()),
        }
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
