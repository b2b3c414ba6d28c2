//! List selection tracked by key, so that it survives reordering.

/// Selection state for rows that are stored elsewhere.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct List<K> {
    /// `None` from when the selected row disappears until the next move.
    cursor: Option<K>,
    /// Last known index of the selection.
    near: usize,
}

impl<K> Default for List<K> {
    fn default() -> Self {
        Self {
            cursor: None,
            near: 0,
        }
    }
}

impl<K: Clone + PartialEq> List<K> {
    pub const fn selected(&self) -> Option<&K> {
        self.cursor.as_ref()
    }

    /// Returns the index of the selection, falling back to its last known index.
    pub fn row(&self, rows: &[K]) -> usize {
        self.cursor
            .as_ref()
            .and_then(|cursor| rows.iter().position(|row| row == cursor))
            .unwrap_or_else(|| self.near.min(rows.len().saturating_sub(1)))
    }

    pub fn select(&mut self, name: K) {
        self.cursor = Some(name);
    }

    /// Moves by `by` rows without wrapping. With no selection, selects the last known index.
    pub fn step(&mut self, rows: &[K], by: isize) {
        let row = self.row(rows);
        let to = if self.cursor.is_some() {
            row.saturating_add_signed(by)
                .min(rows.len().saturating_sub(1))
        } else {
            row
        };
        self.near = to;
        self.cursor = rows.get(to).cloned();
    }

    /// Clears the selection and returns `true` if a data update removed its row.
    pub fn settle(&mut self, rows: &[K]) -> bool {
        let Some(cursor) = &self.cursor else {
            return false;
        };
        if let Some(row) = rows.iter().position(|row| row == cursor) {
            self.near = row;
            return false;
        }
        self.cursor = None;
        true
    }

    /// Selects the first row unless the selection is in `rows`.
    pub fn refocus(&mut self, rows: &[K]) {
        let shown = self
            .cursor
            .as_ref()
            .is_some_and(|cursor| rows.contains(cursor));
        if !shown {
            self.near = 0;
            self.cursor = rows.first().cloned();
        }
    }
}

/// Returns the scroll offset that keeps `row` visible.
///
/// Scrolls by half pages, because scrolling sends five to eight times the bytes of a cursor move.
pub fn window(row: usize, height: usize, len: usize) -> usize {
    if height == 0 || row < height {
        return 0;
    }
    let half = (height / 2).max(1);
    let first = ((row - height) / half + 1) * half;
    first.min(len.saturating_sub(height))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selection_survives_row_changes() {
        let mut list = List::default();
        list.refocus(&["a", "b", "c"]);
        list.step(&["a", "b", "c"], 1);
        assert!(!list.settle(&["0", "1", "b", "c"]));
        assert_eq!(list.selected(), Some(&"b"));
    }

    #[test]
    fn removed_row_clears_selection_until_next_move() {
        let mut list = List::default();
        list.select("b");
        list.settle(&["a", "b", "c"]);
        assert!(list.settle(&["a", "c"]));
        assert_eq!(list.selected(), None);
        list.step(&["a", "c"], 1);
        assert_eq!(list.selected(), Some(&"c"));
    }

    #[test]
    fn window_contains_selected_row() {
        for height in 1..9 {
            for len in 0..40 {
                for row in 0..len {
                    let first = window(row, height, len);
                    assert!(first <= row && row < first + height, "{row} {height} {len}");
                }
            }
        }
    }
}
