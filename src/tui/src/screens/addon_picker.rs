//! The add-ons of a new pool: a checklist with the settings of each checked add-on below it.

use std::collections::BTreeSet;

use crossterm::event::Event;
use pooldeck_model::{
    Cni, Diagnostic,
    addon::{AddonName, Assignment, Capability},
};
use pooldeck_planner::plan::addons::AddonSelection;
use pooldeck_state::status::FleetStatus;
use ratatui::{buffer::Buffer, layout::Rect, text::Span};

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

struct Entry {
    name: AddonName,
    description: String,
    is_default: bool,
    provides: BTreeSet<Capability>,
    /// The CNI that this add-on installs. The add-on is shown only while the form selects that CNI.
    cni: Option<Cni>,
    checked: bool,
    /// Each setting's field, labelled with its key, and its initial value.
    settings: Vec<(Field, String)>,
}

/// Identifies a row by the index of its add-on and, for a setting's row, the index of the setting.
type Row = (usize, Option<usize>);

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
                let set = defaults.find(|it| it.addon.as_ref() == Some(name) && it.key == *key);
                let field = setting_field(key, spec, set.map(|it| it.value.as_str()), subnet);
                let initial = field.value();
                (field, initial)
            });
            let mut cnis = <Cni as clap::ValueEnum>::value_variants().iter().copied();
            Entry {
                name: name.clone(),
                description: addon.description.clone(),
                is_default: catalog.defaults.contains(name),
                provides: addon.provides.clone(),
                cni: cnis.find(|it| it.addon().as_ref() == Some(name)),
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
        for entry in self.entries.iter_mut().filter(|it| it.cni.is_some()) {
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
            .filter(|it| it.checked && !it.is_default);
        let other = others.find(|it| !it.provides.is_disjoint(&entry.provides))?;
        Some(format!("replaced by {}", other.name))
    }

    fn is_installed(&self, entry: &Entry) -> bool {
        entry.checked && self.omission(entry).is_none()
    }

    fn rows(&self) -> Vec<Row> {
        let mut rows = Vec::new();
        for (index, entry) in self.entries.iter().enumerate() {
            if self.is_installed(entry) {
                rows.push((index, None));
                rows.extend((0..entry.settings.len()).map(|it| (index, Some(it))));
            } else if entry.cni.is_none() {
                rows.push((index, None));
            }
        }
        rows
    }

    fn field(&self, (entry, setting): Row) -> Option<&Field> {
        Some(&self.entries[entry].settings[setting?].0)
    }

    fn selected(&self) -> Option<Row> {
        self.rows().get(self.cursor).copied()
    }

    fn chosen(&self) -> impl Iterator<Item = &Entry> {
        self.entries
            .iter()
            .filter(|it| self.is_installed(it) && it.cni.is_none())
    }

    /// Returns the names of the checked add-ons, separated by commas.
    pub fn summary(&self) -> String {
        let names: Vec<_> = self.chosen().map(|it| it.name.as_str()).collect();
        names.join(", ")
    }

    /// Returns the error of each missing or invalid setting.
    pub fn errors(&self) -> Vec<Diagnostic> {
        let errors = self.rows().into_iter().filter_map(|row| {
            let (field, name) = (self.field(row)?, &self.entries[row.0].name);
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
        let no_default_addons = self.entries.iter().any(|it| it.is_default && !it.checked);
        let named = self
            .chosen()
            .filter(|it| no_default_addons || !it.is_default);
        let set = self
            .entries
            .iter()
            .filter(|it| self.is_installed(it))
            .flat_map(|entry| {
                let changed = entry
                    .settings
                    .iter()
                    .filter(|(field, initial)| field.value() != *initial);
                changed.map(|(field, _)| Assignment {
                    addon: Some(entry.name.clone()),
                    key: field.label.clone(),
                    value: field.value(),
                })
            });
        AddonSelection {
            addons: named.map(|it| it.name.clone()).collect(),
            set: set.collect(),
            no_default_addons,
        }
    }

    pub fn hints(&self) -> Vec<KeyHint> {
        let mut hints = vec![(Command::Up, ""), (Command::Down, "move")];
        match self.selected().and_then(|row| self.field(row)) {
            None => hints.push((Command::Mark, "toggle")),
            Some(field) => hints.extend(field.as_choice().map(|_| (Command::Mark, "change"))),
        }
        hints
    }

    /// Edits the selected setting. Returns whether the event was consumed.
    pub fn on_text(&mut self, event: &Event) -> bool {
        match self.selected() {
            Some((entry, Some(setting))) => self.entries[entry].settings[setting].0.edit(event),
            _ => false,
        }
    }

    /// Moves the cursor or toggles the selected add-on. Returns whether `command` did either.
    pub fn on_command(&mut self, command: Command) -> bool {
        if let (Command::Mark, Some((index, None))) = (command, self.selected()) {
            let entry = &mut self.entries[index];
            entry.checked = !entry.checked || entry.cni.is_some();
            let missing = entry.settings.iter().position(|(it, _)| it.is_missing());
            let setting = missing.map(|it| (index, Some(it)));
            // The toggle can also show or hide the settings of a default add-on further up.
            let rows = self.rows();
            let position = |row| rows.iter().position(|it| *it == row);
            let cursor = setting.and_then(position).or(position((index, None)));
            self.cursor = cursor.unwrap_or_default();
            return true;
        }
        let cursor = moved(
            command,
            self.cursor,
            self.rows().len().saturating_sub(1),
            10,
        );
        self.cursor = cursor.unwrap_or(self.cursor);
        cursor.is_some()
    }

    pub fn render(&self, theme: &Theme, area: Rect, buf: &mut Buffer) {
        let mut inner = render_panel(panel(theme, "Add-ons"), area, buf);
        let rows = self.rows();
        let mut help = Paragraphs::new(theme, inner.width);
        if let Some(row) = self.selected() {
            let field = self.field(row);
            help.styled(
                field.map_or(&self.entries[row.0].description, |it| &it.help),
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
        let (width, height) = (usize::from(inner.width), usize::from(inner.height));
        let first = (self.cursor.saturating_sub(height / 2)).min(rows.len().saturating_sub(height));
        let lines = rows.iter().enumerate().skip(first).map(|(index, row)| {
            let (entry, focused) = (&self.entries[row.0], index == self.cursor);
            let Some(field) = self.field(*row) else {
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
            let labels = entry.settings.iter().map(|(it, _)| it.label.len() + 1);
            let label_width = labels.max().unwrap_or(0);
            let mut line = field.line(theme, label_width, width.saturating_sub(2), focused);
            line.spans.insert(0, "  ".into());
            line
        });
        render_lines(lines, inner, buf);
    }
}
