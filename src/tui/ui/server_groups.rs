//! Visible window of the grouped server list.

use crate::tui::{list::window, model::ServerList};

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GroupedRow {
    Head(String),
    /// Index into the filtered server list.
    Server(usize),
}

#[derive(Debug, Clone)]
pub struct GroupedRows(Vec<GroupedRow>);

impl IntoIterator for GroupedRows {
    type Item = GroupedRow;
    type IntoIter = std::vec::IntoIter<GroupedRow>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.into_iter()
    }
}

impl GroupedRows {
    /// Formats the visible server range as `1-9 of 60`. Empty if all are visible.
    pub fn position(&self, all: usize) -> String {
        let servers = self.0.iter().filter_map(|row| match row {
            GroupedRow::Server(at) => Some(*at),
            GroupedRow::Head(_) => None,
        });
        let (first, last) = (servers.clone().min(), servers.max());
        match (first, last) {
            (Some(first), Some(last)) if last - first + 1 < all => {
                format!("{}-{} of {all}", first + 1, last + 1)
            }
            _ => String::new(),
        }
    }
}

pub fn lines(servers: &ServerList, height: usize) -> GroupedRows {
    let heads = &servers.heads;
    // A server's row is its index plus the number of headings above it.
    let line_of = |at: usize| at + heads.partition_point(|(begins, _)| *begins <= at);
    let all = servers.shown.len() + heads.len();
    let selected = servers.list.row(&servers.shown);
    let first = window(line_of(selected), height, all);
    let mut rows = Vec::with_capacity(height);
    let mut at = first.saturating_sub(heads.len());
    // `at` is a lower bound, at most `heads.len()` before the first visible server.
    while line_of(at) < first && at < servers.shown.len() {
        at += 1;
    }
    while rows.len() < height && at < servers.shown.len() {
        let own = heads.binary_search_by_key(&at, |(begins, _)| *begins);
        if let Ok(head) = own
            && line_of(at) > first
        {
            let ends = heads
                .get(head + 1)
                .map_or(servers.shown.len(), |(next, _)| *next);
            let words = format!(
                "{}   {}",
                heads[head].1,
                crate::status::format::count(ends - at, "server")
            );
            rows.push(GroupedRow::Head(words));
        }
        if rows.len() < height {
            rows.push(GroupedRow::Server(at));
        }
        at += 1;
    }
    GroupedRows(rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn window_contains_selection_and_group_headings() {
        for height in 2..12 {
            for selected in 0..30 {
                let mut servers = ServerList {
                    shown: (0..30)
                        .map(|n| format!("s{n:02}").parse().unwrap())
                        .collect(),
                    heads: [(0, "a"), (4, "b"), (5, "c"), (20, "d")]
                        .map(|(at, word)| (at, word.to_owned()))
                        .to_vec(),
                    ..ServerList::default()
                };
                servers.list.select(servers.shown[selected].clone());
                let rows = lines(&servers, height);
                assert!(rows.0.len() <= height);
                assert!(
                    rows.0.contains(&GroupedRow::Server(selected)),
                    "{selected} of {height}: {rows:?}"
                );
                for pair in rows.0.windows(2) {
                    if let (GroupedRow::Server(a), GroupedRow::Server(b)) = (&pair[0], &pair[1]) {
                        assert_eq!(a + 1, *b);
                        assert!(![4, 5, 20].contains(b), "{rows:?}");
                    }
                }
            }
        }
    }
}
