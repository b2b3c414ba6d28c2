//! One pool on the wall. In order of size, it shows the pool's health, its name, and its CPU and memory usage.

use pooldeck_model::usage::{Ratio, Resource};
use pooldeck_state::status::{Health, format};
use ratatui::{
    buffer::Buffer,
    layout::{Rect, Size},
    text::Line,
    widgets::Widget,
};

use super::{fade, font::Font, health_panel, render_large};
use crate::{
    wall::{
        WallModel, WallView,
        view::{WallPool, WallUsage},
    },
    widgets::{caption, cells, chart::Chart, gauge, render_lines, render_panel, take_top},
};

/// The smallest tile with room for large digits.
pub const MIN_SIZE: Size = Size::new(26, 7);

pub struct Tile<'a> {
    model: &'a WallModel,
    name: &'a str,
    env: Option<&'a str>,
    health: Health,
    status: &'a str,
    note: String,
    stale: bool,
    /// Whether the tile stands for a fleet without pools.
    is_fleet: bool,
    /// CPU and memory, unless they are too old to show.
    usage: Option<[&'a WallUsage; 2]>,
    gpus: Option<Ratio>,
}

impl<'a> Tile<'a> {
    pub fn pool(model: &'a WallModel, pool: &'a WallPool) -> Self {
        let age = model.stale_age(pool);
        let (health, status) = match age {
            Some(_) if pool.health < Health::Down => (Health::Degraded, "stale"),
            _ => (pool.health, pool.state.as_str()),
        };
        Self {
            model,
            name: &pool.name,
            env: pool.env.as_deref(),
            health,
            status,
            note: match (age, pool.nodes_ready) {
                (Some(age), _) => format!("STALE {}", format::age(age)),
                (None, Some(ready)) if let Some(activity) = &pool.activity => {
                    format!("{ready}/{} Ready, {activity}", pool.nodes)
                }
                (None, None) if let Some(activity) = &pool.activity => activity.clone(),
                (None, Some(ready)) => format!("{ready}/{} nodes Ready", pool.nodes),
                (None, None) => format::count(pool.nodes, "node"),
            },
            stale: age.is_some(),
            is_fleet: false,
            usage: (!model.is_expired(pool)).then_some([&pool.cpu, &pool.memory]),
            gpus: pool.gpus.filter(|_| age.is_none()),
        }
    }

    /// Shows the usage of all servers while there are no pools.
    pub fn fleet(model: &'a WallModel, view: &'a WallView) -> Self {
        Self {
            model,
            name: "Fleet",
            env: None,
            health: Health::Unavailable,
            status: "no pools",
            note: String::new(),
            stale: false,
            is_fleet: true,
            usage: Some([&view.cpu, &view.memory]),
            gpus: None,
        }
    }

    pub fn render(&self, area: Rect, buf: &mut Buffer) {
        let theme = self.model.theme();
        let title = self
            .env
            .map_or(self.name.to_owned(), |env| format!("{} {env}", self.name));
        let mut block = health_panel(
            self.model,
            self.health,
            format::short(&title, usize::from(area.width - 4)),
        )
        .title_bottom(caption(self.note.clone()).right_aligned());
        let free = area.width.saturating_sub(cells(self.note.len()) + 12);
        if self.gpus.is_some() && free >= 6 {
            let mut gpus = Line::from(theme.bold("GPU "));
            gpus.extend(gauge::gpus(theme, self.gpus, free.min(24)));
            block = block.title_bottom(caption(gpus));
        }
        let mut inner = render_panel(block, area, buf);
        let digit_rows = self.render_heading(&mut inner, buf);
        let unknown = WallUsage::default();
        let [cpu, memory] = self.usage.unwrap_or([&unknown; 2]);
        let left = Rect {
            width: inner.width / 2 - 1,
            ..inner
        };
        let right = Rect {
            x: inner.right() - left.width,
            ..left
        };
        self.render_usage(Resource::Cpu, cpu, digit_rows, left, buf);
        self.render_usage(Resource::Memory, memory, digit_rows, right, buf);
        if self.stale {
            fade(theme, inner, buf);
        }
    }

    /// Returns a word for the pool's health that is short enough for the largest letters.
    const fn verdict(&self) -> &'static str {
        match self.health {
            _ if self.is_fleet => "IDLE",
            _ if self.stale && !matches!(self.health, Health::Down) => "OLD",
            Health::Ok => "OK",
            Health::Changing => "BUSY",
            Health::Degraded => "WARN",
            Health::Down => "DOWN",
            Health::Unknown => "-",
            Health::Maintenance | Health::Unavailable | Health::Disabled => "OFF",
        }
    }

    /// Takes the top of `area`, and returns how many rows the digits below it may have. The heights depend only on
    /// the tile's size, so that tiles line up.
    fn render_heading(&self, area: &mut Rect, buf: &mut Buffer) -> u16 {
        let (model, theme) = (self.model, self.model.theme());
        let smallest = if model.has_half_blocks() { 3 } else { 5 };
        let Rect { width, height, .. } = *area;
        let mut state =
            Line::from(theme.badge(self.health, &self.status.to_uppercase())).centered();
        let Some(font) = Font::fit(
            "WARN",
            width,
            (height * 3 / 10).max(smallest),
            model.has_half_blocks(),
        )
        .filter(|_| height > smallest) else {
            state.render(take_top(area, 1), buf);
            return 1;
        };
        let gap = u16::from(font.fills_last_row());
        take_top(area, u16::from(height >= 20));
        font.render(
            self.verdict(),
            theme.health(self.health),
            take_top(area, font.height()),
            buf,
        );
        if area.height > 2 {
            if self.status.eq_ignore_ascii_case(self.verdict()) {
                state = Line::default();
            }
            state.render(take_top(area, 1), buf);
        }
        let rows = (height / 6).max(smallest).min(font.height());
        if area.height > rows + gap {
            render_large(model, self.name, theme.strong, take_top(area, rows), buf);
            take_top(area, gap.max(u16::from(height >= 20)));
        }
        rows
    }

    fn render_usage(
        &self,
        resource: Resource,
        usage: &WallUsage,
        digit_rows: u16,
        mut area: Rect,
        buf: &mut Buffer,
    ) {
        let theme = self.model.theme();
        let Rect { width, height, .. } = area;
        let (name, unit) = if resource == Resource::Cpu {
            ("CPU", "cores")
        } else {
            ("MEM", "GiB")
        };
        let percent = usage.current.map(|it| u64::from(it.percent()));
        let style = percent.map_or(theme.dim, |it| theme.load(it));
        let number = percent.map_or("-".to_owned(), |percent| percent.to_string());
        let mark = if usage.current.is_some_and(|it| it.partial) {
            "*"
        } else {
            ""
        };
        let font = Font::fit(
            "100",
            width,
            digit_rows.min(height.saturating_sub(1)),
            self.model.has_half_blocks(),
        );
        let mut label = Line::from(theme.bold(match (font, percent) {
            (Some(font), _) => {
                font.render(&number, style, take_top(&mut area, font.height()), buf);
                format!("{name}%{mark} ")
            }
            (None, Some(_)) => format!("{name} {number}%{mark} "),
            (None, None) => format!("{name} - "),
        }));
        let free = width.saturating_sub(cells(label.width()));
        let bar = |width| {
            percent
                .map(|it| gauge::bar(theme, it, width, style))
                .unwrap_or_default()
        };
        if area.height <= 3 {
            label.extend(bar(free));
            label.render(take_top(&mut area, 1), buf);
        } else {
            let amount = |value| gauge::amount(resource, value);
            let figures = usage
                .current
                .map(|it| format!("{}/{} {unit}", amount(it.used), amount(it.total)));
            label.extend(
                figures
                    .filter(|it| it.len() <= free.into())
                    .map(|it| theme.muted(it)),
            );
            label.centered().render(take_top(&mut area, 1), buf);
            let mut bar = bar(width);
            for span in &mut bar.spans {
                span.content = span.content.replace('■', "█").replace('·', "░").into();
            }
            render_lines(
                std::iter::repeat(bar),
                take_top(&mut area, 1 + height / 15),
                buf,
            );
        }

        let chart = Chart {
            theme,
            series: &usage.trend,
            style: theme.resource(resource),
        };
        if width >= 18 && area.height >= 4 {
            Line::from(theme.muted("last hour"))
                .right_aligned()
                .render(take_top(&mut area, 1), buf);
            chart.render(area, buf);
        } else {
            chart.render_plot(area, buf);
        }
    }
}
