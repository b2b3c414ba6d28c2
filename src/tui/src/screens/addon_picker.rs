//! The add-ons of a new pool: a checklist with the settings of each checked add-on below it.

use std::collections::BTreeSet;

use crossterm::event::Event;
use pooldeck_model::{
    Cni, Diagnostic,
    addon::{AddonName, Assignment, Capability},
};
use pooldeck_planner::plan::addons::AddonSelection;
use pooldeck_status::FleetStatus;
use ratatui::{
    buffer::Buffer,
    layout::Rect,
    text::{Line, Span},
};

use super::KeyHint;
use crate::{
    Theme,
    addons::setting_field,
    keymap::Command,
    widgets::{
        cells, field::Field, panel, render_lines, render_panel, table::moved, take_bottom,
        text::Paragraphs,
    },
};

/// The most rows that the description of the selected row takes.
const HELP_ROWS: usize = 4;

/// How far Page Up and Page Down move the cursor.
const PAGE_ROWS: usize = 10;

struct Entry {
    name: AddonName,
    description: String,
    is_default: bool,
    provides: BTreeSet<Capability>,
    /// The CNI that this add-on installs. The add-on is shown only while the form selects that CNI.
    cni: Option<Cni>,
    checked: bool,
    settings: Vec<Setting>,
}

struct Setting {
    /// Labelled with the setting's key.
    field: Field,
    initial: String,
}

/// A row of the checklist: an add-on, or one of its settings.
#[derive(Clone, Copy, PartialEq)]
struct Row {
    /// An index into [`AddonPicker::entries`].
    entry: usize,
    /// An index into [`Entry::settings`], or `None` for the add-on's own row.
    setting: Option<usize>,
}

#[derive(Default)]
pub struct AddonPicker {
    entries: Vec<Entry>,
    /// An index into [`Self::rows`].
    cursor: usize,
    /// Whether the pool has the CNI `none`.
    lacks_cni: bool,
}

impl AddonPicker {
    /// Lists the fleet's add-ons, with the defaults checked. `subnet` describes the servers' network.
    pub fn new(status: &FleetStatus, subnet: Option<&str>) -> Self {
        let catalog = &status.snapshot.fleet.addons;
        let entries = catalog.all().map(|addon| {
            let name = &addon.name;
            let settings = addon.settings.iter().map(|(key, spec)| {
                let mut defaults = catalog.default_settings.iter();
                let set = defaults
                    .find(|default| default.addon.as_ref() == Some(name) && default.key == *key);
                let field =
                    setting_field(key, spec, set.map(|default| default.value.as_str()), subnet);
                let initial = field.value();
                Setting { field, initial }
            });

            let mut cnis = <Cni as clap::ValueEnum>::value_variants().iter().copied();
            Entry {
                name: name.clone(),
                description: addon.description.clone(),
                is_default: catalog.defaults.contains(name),
                provides: addon.provides.clone(),
                cni: cnis.find(|cni| cni.addon().as_ref() == Some(name)),
                checked: catalog.defaults.contains(name),
                settings: settings.collect(),
            }
        });

        Self {
            entries: entries.collect(),
            ..Self::default()
        }
    }

    pub const fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Checks the add-on that installs `cni`, and hides the add-ons of the other CNIs.
    pub fn set_cni(&mut self, cni: Cni) {
        self.lacks_cni = cni == Cni::None;
        for entry in self.entries.iter_mut().filter(|entry| entry.cni.is_some()) {
            entry.checked = entry.cni == Some(cni);
        }
        self.cursor = self.cursor.min(self.rows().len().saturating_sub(1));
    }

    /// Returns why `pool create` omits a checked default add-on, or `None` if it installs it.
    fn omission(&self, entry: &Entry) -> Option<String> {
        if !entry.checked || !entry.is_default {
            return None;
        }
        if self.lacks_cni {
            return Some("needs a CNI".to_owned());
        }

        let mut others = self
            .entries
            .iter()
            .filter(|other| other.checked && !other.is_default);
        let other = others.find(|other| !other.provides.is_disjoint(&entry.provides))?;
        Some(format!("replaced by {}", other.name))
    }

    fn is_installed(&self, entry: &Entry) -> bool {
        entry.checked && self.omission(entry).is_none()
    }

    /// Returns the visible rows. Only add-ons that will be installed show their settings.
    fn rows(&self) -> Vec<Row> {
        let mut rows = Vec::new();
        for (index, entry) in self.entries.iter().enumerate() {
            let row = Row {
                entry: index,
                setting: None,
            };
            if self.is_installed(entry) {
                rows.push(row);
                rows.extend((0..entry.settings.len()).map(|setting| Row {
                    setting: Some(setting),
                    ..row
                }));
            } else if entry.cni.is_none() {
                rows.push(row);
            }
        }
        rows
    }

    fn field(&self, row: Row) -> Option<&Field> {
        Some(&self.entries[row.entry].settings[row.setting?].field)
    }

    fn selected(&self) -> Option<Row> {
        self.rows().get(self.cursor).copied()
    }

    /// Returns the add-ons that will be installed, except that of the CNI.
    fn chosen(&self) -> impl Iterator<Item = &Entry> {
        self.entries
            .iter()
            .filter(|entry| self.is_installed(entry) && entry.cni.is_none())
    }

    /// Returns the names of the checked add-ons, separated by commas.
    pub fn summary(&self) -> String {
        let names: Vec<_> = self.chosen().map(|entry| entry.name.as_str()).collect();
        names.join(", ")
    }

    /// Returns the error of each missing or invalid setting.
    pub fn errors(&self) -> Vec<Diagnostic> {
        let errors = self.rows().into_iter().filter_map(|row| {
            let field = self.field(row)?;
            let name = &self.entries[row.entry].name;
            Some(field.error()?.context(format!("{name} {}", field.label)))
        });
        errors.collect()
    }

    /// Moves the cursor to the first missing or invalid setting.
    pub fn select_error(&mut self) {
        let mut rows = self.rows().into_iter();
        let invalid = rows.position(|row| self.field(row).and_then(Field::error).is_some());
        self.cursor = invalid.unwrap_or(self.cursor);
    }

    /// Returns the add-on arguments of `pool create` for this checklist, omitting what is a default.
    pub fn selection(&self) -> AddonSelection {
        // The defaults can only be turned off together, so those that remain must then be named.
        let no_default_addons = self
            .entries
            .iter()
            .any(|entry| entry.is_default && !entry.checked);
        let named = self
            .chosen()
            .filter(|entry| no_default_addons || !entry.is_default);

        let mut set = Vec::new();
        for entry in self.entries.iter().filter(|entry| self.is_installed(entry)) {
            for Setting { field, initial } in &entry.settings {
                if field.value() != *initial {
                    set.push(Assignment {
                        addon: Some(entry.name.clone()),
                        key: field.label.clone(),
                        value: field.value(),
                    });
                }
            }
        }

        AddonSelection {
            addons: named.map(|entry| entry.name.clone()).collect(),
            set,
            no_default_addons,
        }
    }

    pub fn hints(&self) -> Vec<KeyHint> {
        let mut hints = vec![(Command::Up, ""), (Command::Down, "move")];
        match self.selected().and_then(|row| self.field(row)) {
            None => hints.push((Command::Mark, "toggle")),
            Some(field) if field.as_choice().is_some() => hints.push((Command::Mark, "change")),
            Some(_) => (),
        }
        hints
    }

    /// Edits the selected setting. Returns whether the event was consumed.
    pub fn on_text(&mut self, event: &Event) -> bool {
        if let Some(row) = self.selected()
            && let Some(setting) = row.setting
        {
            return self.entries[row.entry].settings[setting].field.edit(event);
        }
        false
    }

    /// Moves the cursor or toggles the selected add-on. Returns whether `command` did either.
    pub fn on_command(&mut self, command: Command) -> bool {
        if command == Command::Mark
            && let Some(row) = self.selected()
            && row.setting.is_none()
        {
            self.toggle(row);
            return true;
        }

        let last = self.rows().len().saturating_sub(1);
        let cursor = moved(command, self.cursor, last, PAGE_ROWS);
        self.cursor = cursor.unwrap_or(self.cursor);
        cursor.is_some()
    }

    /// Toggles the add-on in `row`, and moves the cursor to its first missing setting, if any.
    fn toggle(&mut self, row: Row) {
        // The add-on of a CNI stays checked, because the form's CNI field controls it.
        let entry = &mut self.entries[row.entry];
        entry.checked = !entry.checked || entry.cni.is_some();
        let missing = entry
            .settings
            .iter()
            .position(|setting| setting.field.is_missing());
        let preferred = Row {
            setting: missing,
            ..row
        };

        // The toggle can also show or hide the settings of a default add-on further up.
        let rows = self.rows();
        let position = |wanted| rows.iter().position(|row| *row == wanted);
        self.cursor = position(preferred).or(position(row)).unwrap_or_default();
    }

    pub fn render(&self, theme: &Theme, area: Rect, buf: &mut Buffer) {
        let mut inner = render_panel(panel(theme, "Add-ons"), area, buf);
        let rows = self.rows();

        let mut help = Paragraphs::new(theme, inner.width);
        if let Some(row) = self.selected() {
            let field = self.field(row);
            help.styled(
                field.map_or(&self.entries[row.entry].description, |field| &field.help),
                theme.dim,
            );
        }
        let help_rows = HELP_ROWS.min(usize::from(inner.height / 3));
        render_lines(
            help.limit(help_rows),
            take_bottom(&mut inner, cells(help_rows)),
            buf,
        );

        // The cursor stays in the middle, so that the settings below an add-on are visible.
        let height = usize::from(inner.height);
        let first = (self.cursor.saturating_sub(height / 2)).min(rows.len().saturating_sub(height));
        let lines = rows.iter().enumerate().skip(first).map(|(index, row)| {
            self.row_line(theme, *row, inner.width.into(), index == self.cursor)
        });
        render_lines(lines, inner, buf);
    }

    /// Returns an add-on's check box, or the indented field of a setting.
    fn row_line(&self, theme: &Theme, row: Row, width: usize, focused: bool) -> Line<'static> {
        let entry = &self.entries[row.entry];
        let Some(field) = self.field(row) else {
            let text = match (self.omission(entry), entry.checked) {
                (Some(reason), _) => format!("[-] {} ({reason})", entry.name),
                (None, true) => format!("[x] {}", entry.name),
                (None, false) => format!("[ ] {}", entry.name),
            };
            return if focused {
                Span::styled(text, theme.cursor).into()
            } else {
                text.into()
            };
        };

        let labels = entry
            .settings
            .iter()
            .map(|setting| setting.field.label.len() + 1);
        let label_width = labels.max().unwrap_or(0);
        let mut line = field.line(theme, label_width, width.saturating_sub(2), focused);
        line.spans.insert(0, "  ".into());
        line
    }
}
