//! A pool's add-ons: the enabled ones with their health, and those that can be enabled.

use pooldeck_model::{PoolName, addon::AddonName};
use pooldeck_status::{addons, addons::AddonRow, format};
use ratatui::{
    buffer::Buffer,
    layout::{Position, Rect},
    style::Style,
    text::Line,
};

use super::{KeyHint, Screen, menu::Menu, or_dash};
use crate::{
    actions::Target,
    context::Context,
    keymap::Command,
    widgets::{
        PANEL_MARGIN, panel, render_lines, render_panel,
        table::{Column, KeyedTable},
        take_top,
        text::Paragraphs,
    },
};

pub struct AddonsPage {
    pool: PoolName,
    table: KeyedTable<AddonName>,
}

impl AddonsPage {
    pub fn new(pool: PoolName) -> Self {
        Self {
            pool,
            table: KeyedTable::default(),
        }
    }
}

/// Returns the enabled add-ons of a pool, or none if it no longer exists.
pub fn enabled<'a>(ctx: &'a Context, pool: &PoolName) -> Vec<AddonRow<'a>> {
    let snapshot = &ctx.status.snapshot;
    let pool = snapshot.fleet.pools.get(pool);
    pool.map_or_else(Vec::new, |pool| addons::rows(snapshot, pool, ctx.now))
}

impl Screen for AddonsPage {
    fn title(&self) -> String {
        "Add-ons".to_owned()
    }

    fn hints(&self, _: &Context) -> Vec<KeyHint> {
        vec![(Command::Open, "enable, change or disable")]
    }

    fn target(&self, _: &Context) -> Target {
        match self.table.selected() {
            Some(name) => Target::Addon(self.pool.clone(), name.clone()),
            None => Target::Pool(self.pool.clone(), None),
        }
    }

    fn refresh(&mut self, ctx: &mut Context) {
        let mut names: Vec<_> = enabled(ctx, &self.pool)
            .iter()
            .map(|row| row.name.clone())
            .collect();
        let catalog = ctx.status.snapshot.fleet.addons.all();
        let others: Vec<_> = catalog
            .filter(|addon| !names.contains(&addon.name))
            .collect();
        names.extend(others.iter().map(|addon| addon.name.clone()));
        self.table.set_rows(names);
    }

    fn on_command(&mut self, ctx: &mut Context, command: Command) -> bool {
        if command != Command::Open {
            return self.table.on_command(command);
        }
        ctx.push(Menu::actions(ctx, &self.target(ctx)));
        true
    }

    fn on_click(&mut self, _: &mut Context, position: Position) -> Option<Command> {
        self.table.click(position)?.then_some(Command::Open)
    }

    fn view(&mut self, ctx: &Context, mut area: Rect, buf: &mut Buffer) {
        let theme = ctx.theme();
        let catalog = &ctx.status.snapshot.fleet.addons;
        let rows = enabled(ctx, &self.pool);
        let find = |name: &AddonName| rows.iter().find(|row| row.name == name);

        let columns = [
            Column::text("NAME", 15).grow(24),
            Column::text("STATE", 12),
            Column::text("VERSION", 8),
            Column::text("SUPPORT", 10).from(60),
            Column::text("DESCRIPTION", 20).grow(200).from(76),
        ];

        let height = self.table.height().min(area.height * 3 / 5);
        self.table.render(
            theme,
            panel(theme, format!("Add-ons of {}", self.pool)),
            &columns,
            take_top(&mut area, height),
            buf,
            |name, _| {
                let row = find(name);
                let definition = catalog.get(name);
                let state = row.map_or_else(
                    || theme.muted("  disabled"),
                    |row| theme.badge(row.state.health(), &row.state.to_string()),
                );
                let version = row.map(|row| &row.installed.version);

                Some(vec![
                    name.to_string().into(),
                    state.into(),
                    or_dash(version.or(definition.map(|addon| &addon.version))).into(),
                    theme
                        .muted(or_dash(definition.map(|addon| catalog.support(addon))))
                        .into(),
                    Line::from(or_dash(definition.map(|addon| &addon.description))),
                ])
            },
        );

        let Some(name) = self.table.selected() else {
            return;
        };
        let mut text = Paragraphs::new(theme, area.width - PANEL_MARGIN);
        describe(ctx, name, find(name), &mut text);
        let inner = render_panel(panel(theme, name.to_string()), area, buf);
        render_lines(text.lines, inner, buf);
    }
}

/// Adds an add-on's problems, description and settings. `enabled` is its state in the pool.
fn describe(ctx: &Context, name: &AddonName, enabled: Option<&AddonRow>, text: &mut Paragraphs) {
    if let Some(row) = enabled {
        for problem in row.problems {
            text.finding(row.state.health(), &format::sentence(problem));
        }
        if let Some(version) = row.upgrade(&ctx.status.snapshot) {
            text.plain(&format!(
                "Can be upgraded to the current definition of {version}."
            ));
        }
    }

    if let Some(definition) = ctx.status.snapshot.fleet.addons.get(name) {
        text.plain(&definition.description);
        for (key, spec) in &definition.settings {
            let installed = enabled.and_then(|row| row.installed.settings.get(key));
            let value = match installed.or(spec.default.as_ref()).map(String::as_str) {
                None => "required",
                Some("") => "none",
                Some(value) => value,
            };
            text.hanging(ctx.theme().muted(format!("{key:18}")), value, Style::new());
        }
    }
}
