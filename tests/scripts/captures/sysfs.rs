//! Extracts of `/proc` and `/sys`, with a line `PATH:CONTENT` or `PATH -> LINK` for each file.

use super::{check_severity, replay};
use crate::harness::{Host, Reply};

/// Returns a host that has the files of an extract.
fn host_with(extract: &str) -> Host {
    let host = Host::new();
    for line in extract.lines().filter(|line| !line.is_empty()) {
        if let Some((path, target)) = line.split_once(" -> ") {
            host.root().link(path, target);
            continue;
        }

        // The address of a PCI device has colons too, but a file's name has none.
        let mut colons = line.match_indices(':').map(|(index, _)| index);
        let end = colons.find(|&index| !is_in_pci_address(&line[..index]));
        let (path, content) = line.split_at(end.expect("a line has no content"));
        let earlier = host.root().read(path).unwrap_or_default();
        host.root()
            .write(path, &format!("{earlier}{}\n", &content[1..]));
    }
    host
}

/// Returns whether `path` ends with the start of an address like `0000:01:00.0`.
fn is_in_pci_address(path: &str) -> bool {
    let name = path.rsplit('/').next().unwrap();
    name.starts_with(|first: char| first.is_ascii_digit())
}

#[test]
#[ignore = "needs recordings: `cargo xtask captures=DIRECTORY`"]
fn sysfs() {
    replay("sysfs", |capture| {
        let mut host = host_with(&capture.text);
        // Without the list of online CPUs, the probe asks `nproc`.
        host.root().install_command("/usr/bin/nproc");
        let cpus = capture.text.matches("/physical_package_id:").count();
        host.reply("nproc", Reply::lines([cpus]));

        let facts = host.probe("cores; sockets; memory; gpus");
        let found = [
            format!("{} CPUs", facts.capacity.cores),
            format!("{} sockets", facts.sockets),
            format!("{} bytes", facts.capacity.memory.0),
            format!("{} GPUs", facts.capacity.gpus),
        ];
        let mut expected = capture.expected.split(", ");
        if expected.all(|value| found.iter().any(|own| own == value)) {
            Ok(())
        } else {
            Err(format!("found {}", found.join(", ")))
        }
    });
}

#[test]
#[ignore = "needs recordings: `cargo xtask captures=DIRECTORY`"]
fn mdraid() {
    replay("mdraid", |capture| {
        let facts = host_with(&capture.text).probe("hardware_health");
        check_severity(&capture.expected, &facts.devices.faults)
    });
}
