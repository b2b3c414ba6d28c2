//! Fuzzes the parsers for cluster output: API lists, quantities and certificates.

use pooldeck_external::k8s::snapshot;
use pooldeck_model::{
    cluster::cluster_health::{Certificate, PressureKind},
    units::quantity::parse_milli,
};
use pooldeck_recovery::{ClusterDescription, HostHistory};

use super::{now, text};

/// Feeds the input to every parser. A `---` line separates the node list from the pod list.
pub fn cluster_output(data: &[u8]) {
    let text = text(data);
    for line in text.lines() {
        if let Some(certificate) = Certificate::parse(line) {
            let expires = certificate.expires.strftime("%Y%m%d%H%M%S");
            let reparsed = Certificate::parse(&format!("{expires} {}", certificate.file));
            assert_eq!(reparsed, Some(certificate), "certificate must round-trip");
        }
        if let Some(amount) = parse_milli(line) {
            assert_eq!(parse_milli(&format!("{amount}m")), Some(amount), "{line}");
        }
        assert!(PressureKind::from_condition(line).is_none() || !line.is_empty());
    }
    let evidence = HostHistory::parse(&text);
    assert!(evidence.running_units.len() + evidence.applied.len() <= text.lines().count());
    let pool = "web".parse();
    if let Ok(Ok(description)) = pool.map(|pool| ClusterDescription::parse(&text, &pool)) {
        assert!(description.nodes.len() <= text.lines().count());
    }
    let (nodes, pods) = text.split_once("\n---\n").unwrap_or((&text, "{}"));
    let mut objects = Vec::new();
    for (kind, list) in [("Node", nodes), ("Pod", pods)] {
        let list: serde_json::Value = serde_json::from_str(list).unwrap_or_default();
        for item in list["items"]
            .as_array()
            .into_iter()
            .flatten()
            .filter(|it| it.is_object())
        {
            let mut item = item.clone();
            item["kind"] = kind.into();
            objects.push(item);
        }
    }
    if let Ok(status) = snapshot::from_objects(&objects, now()) {
        let pods: u32 = status.nodes.values().map(|node| node.pods).sum();
        assert!(pods as usize <= text.len() && status.pending as usize <= text.len());
        let printed = serde_json::to_string(&status).unwrap_or_default();
        let reparsed = serde_json::from_str(&printed).ok();
        assert_eq!(reparsed, Some(status), "cluster status must round-trip");
    }
}
