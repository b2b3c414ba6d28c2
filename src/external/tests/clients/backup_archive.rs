//! Tests the checks that reject a corrupt or malicious backup.
//!
//! Encryption does not prove who wrote a backup: anyone with the public key can create one.

use std::{fs, io::Write, os::unix::fs::symlink};

use flate2::{Compression, write::GzEncoder};
use pooldeck_external::backup::{
    archive::{inspect, sha256},
    storage::Storage,
};
use pooldeck_model::BackupLocation;
use tar::{Builder, EntryType, Header};

/// Returns why an archive with these entries and this `SHA256SUMS` is rejected.
fn rejection(entries: &[(&str, EntryType)], sums: &str) -> String {
    let mut archive = Builder::new(GzEncoder::new(Vec::new(), Compression::none()));
    let files = entries.iter().map(|(name, kind)| (*name, *kind, ""));
    for (name, kind, data) in files.chain([("web/SHA256SUMS", EntryType::Regular, sums)]) {
        let mut header = Header::new_gnu();
        // `set_path` refuses unsafe names.
        header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
        header.set_entry_type(kind);
        header.set_size(data.len() as u64);
        header.set_cksum();
        archive.append(&header, data.as_bytes()).unwrap();
    }
    let bytes = archive.into_inner().unwrap().finish().unwrap();
    inspect(&bytes[..]).unwrap_err().cause.unwrap()
}

#[test]
fn backup_with_unsafe_unlisted_altered_or_missing_files_is_rejected() {
    let (snapshot, empty) = ([("web/etcd.db", EntryType::Regular)], sha256(b""));
    for entry in [
        ("web/../../etc/passwd", EntryType::Regular),
        ("/etc/passwd", EntryType::Regular),
        ("web/pki", EntryType::Symlink),
    ] {
        assert_eq!(rejection(&[entry], ""), format!("unsafe entry {}", entry.0));
    }
    let (right, wrong) = (format!("{empty}  ./etcd.db"), "00  ./etcd.db");
    for (entries, sums) in [
        (&snapshot[..], ""),
        (&snapshot[..], wrong),
        (&[][..], right.as_str()),
    ] {
        assert_eq!(rejection(entries, sums), "checksum mismatch for etcd.db");
    }
    assert_eq!(rejection(&snapshot, &right), "pool.json is missing");
}

#[test]
fn archive_bombs_are_rejected_before_they_are_unpacked() {
    let entries = vec![("web/pki", EntryType::Directory); 1000];
    let expected = "the number of entries exceeds the limit of 1000";
    assert_eq!(rejection(&entries, ""), expected);
    let header = |kind, size| {
        let mut header = Header::new_gnu();
        header.set_path("web/etcd.db").unwrap();
        header.set_entry_type(kind);
        header.set_size(size);
        header.set_cksum();
        header.as_bytes().to_vec()
    };
    for (start, part) in [
        (header(EntryType::GNULongName, 1 << 30), "an entry's header"),
        (header(EntryType::XHeader, 1 << 30), "an entry's header"),
        (header(EntryType::Directory, 1 << 30), "an entry's header"),
        (header(EntryType::Regular, 1 << 40), "the unpacked size"),
        (Vec::new(), "the padding"),
    ] {
        let mut gzip = GzEncoder::new(Vec::new(), Compression::none());
        gzip.write_all(&[start, vec![0; 2 << 20]].concat()).unwrap();
        let error = inspect(&gzip.finish().unwrap()[..]).unwrap_err();
        let cause = error.cause.unwrap();
        assert!(cause.starts_with(&format!("{part} exceeds")), "{cause}");
    }
}

#[tokio::test(start_paused = true)]
async fn backup_that_fails_its_read_back_is_deleted() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name| directory.path().join(name);
    fs::write(path("intact"), "backup").unwrap();
    fs::write(path("corrupt"), "back").unwrap();
    // Unlike a file without permissions, a link to itself is unreadable even for root.
    symlink("unreadable", path("unreadable")).unwrap();

    let storage = Storage::open(&BackupLocation::Path(directory.path().to_owned())).unwrap();
    for (name, is_kept) in [("intact", true), ("corrupt", false), ("unreadable", false)] {
        let result = storage.verify_or_delete(name, &sha256(b"backup")).await;
        assert_eq!(result.is_ok(), is_kept, "{name}: {result:?}");
        assert_eq!(path(name).symlink_metadata().is_ok(), is_kept, "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn backup_survives_a_brief_outage_during_its_read_back() {
    let directory = tempfile::tempdir().unwrap();
    let storage = Storage::open(&BackupLocation::Path(directory.path().to_owned())).unwrap();

    let end_outage = async {
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        fs::write(directory.path().join("backup"), "backup").unwrap();
    };
    let checksum = sha256(b"backup");
    let (result, ()) = tokio::join!(storage.verify_or_delete("backup", &checksum), end_outage);
    result.unwrap();
}
