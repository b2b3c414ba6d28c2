//! The columns of a table, and how they share its width.
//!
//! Cells are assigned in an order that does not depend on the width, until none is left. A wider
//! table therefore has every column of a narrower one, and truncates no text earlier.

use ratatui::layout::HorizontalAlignment;

use super::cells;

/// From this panel width, columns are two cells apart if there is room.
const WIDE_SPACING_FROM: u16 = 100;

/// A table column.
#[derive(Debug, Clone, Copy)]
pub struct Column<'a> {
    pub(super) title: &'a str,
    /// The initial width, or 0 if the column is never shown.
    width: u16,
    grown_width: u16,
    stretched_width: u16,
    /// The column is shown only in panels that are at least this wide.
    from_width: u16,
    pub(super) alignment: HorizontalAlignment,
    pub(super) wraps: bool,
    /// The arrow after the title, if the rows are sorted by this column.
    pub(super) sort_arrow: Option<&'static str>,
}

impl<'a> Column<'a> {
    pub const fn text(title: &'a str, width: u16) -> Self {
        Self {
            title,
            width,
            grown_width: width,
            stretched_width: width,
            from_width: 0,
            alignment: HorizontalAlignment::Left,
            wraps: false,
            sort_arrow: None,
        }
    }

    pub const fn number(title: &'a str, width: u16) -> Self {
        Self {
            alignment: HorizontalAlignment::Right,
            ..Self::text(title, width)
        }
    }

    /// Lets the column share unused space, up to `grown_width`. It keeps that space in wider panels.
    pub const fn grow(self, grown_width: u16) -> Self {
        Self {
            grown_width,
            ..self
        }
    }

    /// Like [`Self::grow`], but the column gives the space up when another one appears. This suits
    /// content that is complete at any width, such as a bar.
    pub const fn stretch(self, stretched_width: u16) -> Self {
        Self {
            stretched_width,
            ..self
        }
    }

    /// Wraps the last span of a cell that is too long, instead of truncating it.
    pub const fn wrap(self) -> Self {
        Self {
            wraps: true,
            ..self
        }
    }

    /// Hides the column in panels narrower than `from_width`, or if the others need the space.
    pub const fn from(self, from_width: u16) -> Self {
        Self { from_width, ..self }
    }

    /// Marks the column as the one that the rows are sorted by, and widens it for the arrow.
    pub fn mark_sorted(&mut self, is_ascending: bool) {
        self.sort_arrow = Some(if is_ascending { "↑" } else { "↓" });
        if self.width > 0 {
            self.width = self.width.max(cells(self.title.len()) + 1);
        }
    }

    /// Hides the column unless `is_shown`.
    pub const fn only_if(self, is_shown: bool) -> Self {
        if is_shown {
            self
        } else {
            Self { width: 0, ..self }
        }
    }
}

/// Something that a table has only if it is wide enough.
#[derive(Clone, Copy)]
enum Addition {
    /// The column at this index.
    Column(usize),
    WideSpacing,
}

/// Returns the additions in the order in which they appear, each after its minimum panel width.
fn additions(columns: &[Column]) -> Vec<(u16, Addition)> {
    let mut additions: Vec<_> = columns
        .iter()
        .enumerate()
        .filter(|(_, column)| column.from_width > 0 && column.width > 0)
        .map(|(index, column)| (column.from_width, Addition::Column(index)))
        .collect();
    additions.push((WIDE_SPACING_FROM, Addition::WideSpacing));
    additions.sort_by_key(|(from_width, _)| *from_width);
    additions
}

/// The widths of a table's columns in one panel.
pub(super) struct ColumnLayout {
    /// One per column, with 0 for a hidden one.
    pub widths: Vec<u16>,
    pub spacing: u16,
}

impl ColumnLayout {
    /// Fits `columns` into `space`, which is `panel_width` without the borders and the cursor.
    pub fn new(columns: &[Column], panel_width: u16, space: u16) -> Self {
        let required = columns.iter().map(|column| {
            if column.from_width == 0 {
                column.width
            } else {
                0
            }
        });
        let mut layout = Self {
            widths: required.collect(),
            spacing: 1,
        };
        layout.shrink(space);

        let margin = panel_width - space;
        for (from_width, addition) in additions(columns) {
            let cost = match addition {
                Addition::Column(index) => columns[index].width + layout.spacing,
                Addition::WideSpacing => layout.gaps(),
            };

            // Text stops growing early enough that the addition takes nothing away from it.
            let unreserved = from_width.saturating_sub(margin + cost).min(space);
            layout.widen(columns, unreserved, |column| column.grown_width);

            if panel_width < from_width || layout.total() + cost > space {
                layout.widen(columns, space, |column| column.stretched_width);
                return layout;
            }
            match addition {
                Addition::Column(index) => layout.widths[index] = columns[index].width,
                Addition::WideSpacing => layout.spacing += 1,
            }
        }

        layout.widen(columns, space, |column| {
            column.grown_width.max(column.stretched_width)
        });
        layout
    }

    fn gaps(&self) -> u16 {
        let shown = self.widths.iter().filter(|width| **width > 0);
        cells(shown.count()).saturating_sub(1)
    }

    /// Returns the width of the visible columns and the gaps between them.
    fn total(&self) -> u16 {
        self.widths.iter().sum::<u16>() + self.gaps() * self.spacing
    }

    /// Takes cells from the widest column until the table fits in `space`.
    fn shrink(&mut self, space: u16) {
        while self.total() > space
            && let Some(widest) = self.widths.iter_mut().max()
        {
            *widest -= 1;
        }
    }

    /// Gives each unused cell of `space` to the visible column that has gained the fewest and is
    /// below its `limit`.
    fn widen(&mut self, columns: &[Column], space: u16, limit: impl Fn(&Column) -> u16) {
        for _ in self.total()..space {
            let next = self
                .widths
                .iter_mut()
                .zip(columns)
                .filter(|(width, column)| (1..limit(column)).contains(&**width))
                .min_by_key(|(width, column)| width.saturating_sub(column.width));
            match next {
                Some((width, _)) => *width += 1,
                None => break,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn widths(columns: &[Column], space: u16) -> Vec<u16> {
        ColumnLayout::new(columns, space + 5, space).widths
    }

    #[test]
    fn optional_columns_are_dropped_before_others_shrink() {
        let columns = [
            Column::text("", 10).stretch(14),
            Column::text("", 5).from(1),
            Column::text("", 4),
        ];
        assert_eq!(widths(&columns, 40), [14, 5, 4]);
        assert_eq!(widths(&columns, 16), [11, 0, 4]);
        assert_eq!(widths(&columns, 12), [7, 0, 4]);
    }

    #[test]
    fn widening_narrows_only_stretched_columns() {
        let columns = [
            Column::text("bar", 8).stretch(30),
            Column::text("name", 14).grow(30),
            Column::text("message", 20).grow(500),
            Column::text("time", 12).from(76),
            Column::text("pods", 4).from(100),
            Column::text("role", 7).from(100),
            Column::text("note", 18).grow(40).from(110),
        ];
        for space in 10..300 {
            let narrow = widths(&columns, space);
            let wide = widths(&columns, space + 1);
            let mut pairs = narrow.iter().zip(&wide).skip(1);
            assert!(
                pairs.all(|(before, after)| before <= after),
                "{narrow:?} became {wide:?}"
            );
        }
        assert!(!widths(&columns, 160).contains(&0));
    }
}
