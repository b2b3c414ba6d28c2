//! Keeps the state of a step within the size of a `ConfigMap`, whatever a namespace contains.

use std::collections::BTreeMap;

/// The size limit for one list. A `ConfigMap` holds 1 MiB, and a step stores at most two lists in one.
const MAX_LIST_BYTES: usize = 400 << 10;

/// Joins `lines`, each of which comes with the namespace that it is about.
///
/// If they are too large together, every namespace gets an equal share, so only those with the most
/// lines lose any. The steps then do not follow the omitted workloads.
pub fn join_lines<'a>(lines: impl IntoIterator<Item = (&'a str, String)>) -> String {
    let mut sizes = BTreeMap::<&str, usize>::new();
    let mut ranked = Vec::new();
    for (index, (namespace, line)) in lines.into_iter().enumerate() {
        let size = sizes.entry(namespace).or_default();
        *size += line.len() + 1;
        ranked.push((*size, index, line));
    }

    // A line is kept before any that takes its namespace to a larger size.
    ranked.sort_unstable();
    let mut total = 0;
    ranked.retain(|(_, _, line)| {
        total += line.len() + 1;
        total <= MAX_LIST_BYTES
    });

    ranked.sort_unstable_by_key(|(_, index, _)| *index);
    ranked.into_iter().map(|(_, _, line)| line + "\n").collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_namespace_does_not_displace_another() {
        let flood = (0..5000).map(|number| ("a", format!("{number:0300}")));
        let text = join_lines(flood.chain([("shop", "shop/Deployment/page 2 2".to_owned())]));
        assert!(text.len() <= MAX_LIST_BYTES);
        assert!(text.ends_with("\nshop/Deployment/page 2 2\n"));
    }
}
