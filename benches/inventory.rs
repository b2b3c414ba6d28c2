//! Inventory load time. The target is under 0.3 s for 10,000 servers.

#![expect(clippy::unwrap_used, reason = "benchmarks panic on errors")]

use std::{fmt::Write as _, fs};

use divan::{Bencher, counter::ItemsCount};
use pooldeck_model::inventory;

fn main() {
    divan::main();
}

/// Lists every server explicitly, in racks of 40, with variables at every level.
#[divan::bench(args = [1_000, 10_000], sample_count = 20)]
fn load(bencher: Bencher<'_, '_>, servers: usize) {
    let mut text =
        String::from("all:\n  vars: {pooldeck_use: true, ansible_user: ops}\n  children:\n");
    for n in 0..servers {
        if n % 40 == 0 {
            writeln!(
                text,
                "    rack{0}:\n      vars: {{pooldeck_zone: z{0}}}\n      hosts:",
                n / 40
            )
            .unwrap();
        }
        writeln!(
            text,
            "        s{n:05}:\n          ansible_host: 10.{}.{}.{}\n          pooldeck_expect_cores: 64\n          pooldeck_expect_memory: 256GB",
            n >> 16, n >> 8 & 255, n & 255,
        )
        .unwrap();
    }
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("hosts.yaml"), text).unwrap();
    bencher.counter(ItemsCount::new(servers)).bench(|| {
        let read = inventory::read(dir.path()).unwrap();
        assert_eq!(read.servers.len(), servers);
        read
    });
}
