//! Replays the fuzz corpus through every target, as a regression test that does not need
//! cargo-fuzz.

use std::{collections::BTreeSet, fs, path::Path};

#[path = "targets.rs"]
mod targets;

const CORPUS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/long/fuzz/corpus");

#[test]
fn corpus_passes_every_target() {
    let mut inputs = 0;
    for (corpus, _) in targets::TARGETS {
        let dir = Path::new(CORPUS).join(corpus);
        for entry in fs::read_dir(&dir).unwrap() {
            let file = entry.unwrap().path();
            let data = fs::read(&file).unwrap();
            inputs += 1;
            for (name, target) in targets::TARGETS {
                let result = std::panic::catch_unwind(|| target(&data));
                assert!(result.is_ok(), "{name} panicked on {}", file.display());
            }
        }
    }
    assert!(inputs >= 70, "the corpus has only {inputs} inputs");
}

#[test]
fn every_target_has_a_binary_and_a_small_corpus() {
    let manifest = include_str!("Cargo.toml");
    let binaries = manifest
        .lines()
        .filter_map(|line| line.strip_prefix("path = \"bin/"));
    let binaries: BTreeSet<&str> = binaries
        .filter_map(|rest| rest.strip_suffix(".rs\""))
        .collect();
    let names = targets::TARGETS.iter().map(|(name, _)| *name);
    assert_eq!(binaries, names.collect());
    for (name, _) in targets::TARGETS {
        let dir = Path::new(CORPUS).join(name);
        let sizes = fs::read_dir(dir).unwrap();
        let sizes = sizes.map(|entry| entry.unwrap().metadata().unwrap().len());
        let (count, size) = sizes.fold((0, 0), |(count, total), bytes| (count + 1, total + bytes));
        assert!(
            (5..=99).contains(&count) && size < 300_000,
            "{name}: {count} files of {size} bytes"
        );
    }
}

/// Seeds in an outdated format would be rejected while decoding and exercise nothing else.
#[test]
fn store_seeds_use_the_current_format() {
    let mut runs = 0;
    for entry in fs::read_dir(Path::new(CORPUS).join("events")).unwrap() {
        let entry = entry.unwrap();
        let name = entry.file_name().into_string().unwrap();
        if name.starts_with("valid-") {
            let snapshot = targets::load_store(&fs::read(entry.path()).unwrap())
                .unwrap_or_else(|error| panic!("{name}: {error}; run tests/long/fuzz/seed-events"));
            runs += snapshot.runs.len();
        }
    }
    assert!(runs >= 7, "the seeds contain only {runs} runs");
}
