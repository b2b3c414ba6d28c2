//! Selecting servers by size.

use pooldeck_fixtures::{fleet, fleet::name};
use pooldeck_model::Bytes;
use pooldeck_status::server_query::ServerSelector;

#[test]
fn selector_compares_installed_sizes_and_labels() {
    let status = fleet::changed(|snapshot| {
        let server = snapshot.fleet.servers.get_mut("s23").unwrap();
        server.labels.insert("memory".to_owned(), "high".to_owned());
    });

    // The server has 16 cores, and reports 63 of its 64 GiB.
    let mut row = status.server(&name("s23")).unwrap().clone();
    assert_eq!(row.capacity.unwrap().memory, Bytes::gib(63));
    for (text, expected) in [
        ("cores>16", false),
        ("cores>=16", true),
        ("cores = 16", true),
        ("cores!=16", false),
        ("cores<16", false),
        ("gpus<=0", true),
        ("memory>=64GiB", true),
        ("memory>64", false),
        ("memory<0.1TiB", true),
        ("memory=high", true),
        ("cores>8,memory=low", false),
    ] {
        let selector: ServerSelector = text.parse().unwrap();
        assert_eq!(selector.matches(&status, &row), expected, "{text}");
    }

    row.capacity = None;
    let small: ServerSelector = "cores<8".parse().unwrap();
    assert!(!small.matches(&status, &row));
}

#[test]
fn selector_rejects_invalid_amounts() {
    for text in ["cores>1.5", "cores>", "memory>=1tb", "memory>=high"] {
        assert!(text.parse::<ServerSelector>().is_err(), "{text}");
    }
}
