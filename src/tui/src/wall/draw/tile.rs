//! One pool on the wall. In order of size, it shows the pool's health, its name, and its CPU and memory usage.

use pooldeck_model::usage::{Ratio, Resource};
use pooldeck_status::{Health, format};
use ratatui::{
    buffer::Buffer,
    layout::{Rect, Size},
    text::Line,
    widgets::{Block, Widget},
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

/// The rows that every tile keeps for a percentage and for the used and total amount.
const USAGE_ROWS: u16 = 2;
/// The width of the longest amounts with their unit: `1111/1600 cores`.
const FULL_UNIT_WIDTH: u16 = 15;
const MAX_GPU_GAUGE_WIDTH: u16 = 24;
/// From this inner height, a tile has a blank row above and below its heading.
const PADDED_HEIGHT: u16 = 20;
/// A smaller trend is drawn without labels.
const MIN_LABELLED_CHART: Size = Size::new(18, 4);

/// The panel of one pool, or of a fleet without pools.
pub struct Tile<'a> {
    model: &'a WallModel,
    name: &'a str,
    env: Option<&'a str>,
    health: Health,
    status: &'a str,
    /// The caption on the bottom border.
    note: String,
    stale: bool,
    /// Whether the tile stands for a fleet without pools.
    is_fleet: bool,
    has_run: bool,
    /// CPU and memory, unless they are too old to show.
    usage: Option<[&'a WallUsage; 2]>,
    gpus: Option<Ratio>,
}

impl<'a> Tile<'a> {
    pub fn pool(model: &'a WallModel, pool: &'a WallPool) -> Self {
        let age = model.stale_age(pool);
        // Stale data must not look healthy, but must not hide an outage either.
        let (health, status) = match age {
            Some(_) if pool.health < Health::Down => (Health::Degraded, "stale"),
            _ => (pool.health, pool.state.as_str()),
        };
        let activity = pool
            .activity
            .as_ref()
            .filter(|activity| *activity != status);

        Self {
            model,
            name: &pool.name,
            env: pool.env.as_deref(),
            health,
            status,
            note: match (age, pool.nodes_ready) {
                (Some(age), _) => format!("STALE {}", format::age(age)),
                (None, Some(ready)) if let Some(activity) = activity => {
                    format!("{ready}/{} Ready, {activity}", pool.nodes)
                }
                (None, None) if let Some(activity) = activity => activity.clone(),
                (None, Some(ready)) => format!("{ready}/{} Ready", pool.nodes),
                (None, None) => format::count(pool.nodes, "node"),
            },
            stale: age.is_some(),
            is_fleet: false,
            has_run: pool.activity.is_some(),
            usage: (!model.is_expired(pool)).then_some([&pool.cpu, &pool.memory]),
            gpus: if age.is_some() { None } else { pool.gpus },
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
            has_run: false,
            usage: Some([&view.cpu, &view.memory]),
            gpus: None,
        }
    }

    /// Draws the frame, the heading, and below that the CPU and memory usage side by side.
    pub fn render(&self, area: Rect, buf: &mut Buffer) {
        let theme = self.model.theme();
        let unknown = WallUsage::default();
        let [cpu, memory] = self.usage.unwrap_or([&unknown; 2]);

        let mut inner = render_panel(self.frame(area.width), area, buf);
        let digit_rows = self.render_heading(&mut inner, buf);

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

    /// Returns the border, with the name at the top and the GPUs and the note at the bottom.
    fn frame(&self, width: u16) -> Block<'static> {
        let theme = self.model.theme();
        let title = self
            .env
            .map_or(self.name.to_owned(), |env| format!("{} {env}", self.name));
        let title = format::short(&title, usize::from(width - 4));
        let block = health_panel(self.model, self.health, title)
            .title_bottom(caption(self.note.clone()).right_aligned());

        // The corners, the label and the spaces around both captions take 10 cells.
        let free = width.saturating_sub(cells(self.note.len()) + 10);
        let mut gpus = gauge::gpus(theme, self.gpus, free.min(MAX_GPU_GAUGE_WIDTH));
        if self.gpus.is_none() || gpus.width() > usize::from(free) {
            return block;
        }

        gpus.spans.insert(0, theme.bold("GPU "));
        block.title_bottom(caption(gpus))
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
            Health::Maintenance if self.has_run => "HOLD",
            Health::Maintenance | Health::Unavailable | Health::Disabled => "OFF",
        }
    }

    /// Returns the height of the smallest block letters.
    const fn min_font_rows(&self) -> u16 {
        if self.model.has_half_blocks() { 3 } else { 5 }
    }

    /// Draws the verdict, the state and the name, as far as they fit, and removes their rows from the
    /// top of `area`. Returns how many rows the usage digits below may have.
    ///
    /// The heights depend only on the tile's size, so that tiles line up.
    fn render_heading(&self, area: &mut Rect, buf: &mut Buffer) -> u16 {
        let model = self.model;
        let theme = model.theme();
        let min_font_rows = self.min_font_rows();
        let Rect { width, height, .. } = *area;
        let mut state =
            Line::from(theme.badge(self.health, &self.status.to_uppercase())).centered();

        // The font is fitted to a fixed word, so that it is the same for every verdict.
        let font = if height >= min_font_rows + USAGE_ROWS {
            let verdict_rows = (height * 3 / 10).max(min_font_rows);
            Font::fit("WARN", width, verdict_rows, model.has_half_blocks())
        } else {
            None
        };
        let Some(font) = font else {
            state.render(take_top(area, 1), buf);
            return 1;
        };

        let padding = u16::from(height >= PADDED_HEIGHT);
        take_top(area, padding);
        font.render(
            self.verdict(),
            theme.health(self.health),
            take_top(area, font.height()),
            buf,
        );

        if area.height > USAGE_ROWS {
            // A state that repeats the verdict is left blank, but keeps its row.
            if self.status.eq_ignore_ascii_case(self.verdict()) {
                state = Line::default();
            }
            state.render(take_top(area, 1), buf);
        }

        let gap = u16::from(font.fills_last_row());
        let rows = (height / 6).max(min_font_rows).min(font.height());
        if area.height >= rows + gap + USAGE_ROWS {
            render_large(model, self.name, theme.strong, take_top(area, rows), buf);
            take_top(area, gap.max(padding));
        }
        rows
    }

    /// Draws one resource from top to bottom: its percentage, a label, the amounts, a bar and the trend.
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
        let (name, _) = gauge::name_and_unit(resource);

        let percent = usage.current.map(|ratio| u64::from(ratio.percent()));
        let style = percent.map_or(theme.dim, |percent| theme.load(percent));
        let number = percent.map_or("-".to_owned(), |percent| percent.to_string());
        let mark = if usage.current.is_some_and(|ratio| ratio.partial) {
            "*"
        } else {
            ""
        };

        // The percentage is in block digits if any value would fit, and otherwise part of the label.
        // A full load and a narrow tile have no room for the percent sign.
        let fit = |text, rows| Font::fit(text, width, rows, self.model.has_half_blocks());
        let digit_rows = digit_rows.min(height.saturating_sub(USAGE_ROWS));
        let with_sign = fit("99%", digit_rows);
        let text = if let Some(font) = with_sign.or_else(|| fit("100", digit_rows)) {
            let has_sign = with_sign.is_some() && percent.is_some_and(|percent| percent < 100);
            let digits = if has_sign {
                format!("{number}%")
            } else {
                number
            };
            font.render(&digits, style, take_top(&mut area, font.height()), buf);
            format!(
                "{name}{}{mark} ",
                if with_sign.is_some() { "" } else { "%" }
            )
        } else if percent.is_some() {
            format!("{name} {number}%{mark} ")
        } else {
            format!("{name} - ")
        };
        let mut label = Line::from(theme.bold(text));
        let free = width.saturating_sub(cells(label.width()));

        // With few rows left, the bar shares the label's row.
        let is_compact = area.height <= USAGE_ROWS + 2;
        let bar_width = if is_compact { free } else { width };
        let mut bar = match percent {
            Some(percent) if bar_width >= gauge::MIN_BAR_WIDTH => {
                gauge::bar(theme, percent, bar_width, style)
            }
            _ => Line::default(),
        };

        let amounts = self.amounts(resource, usage, width);
        if is_compact {
            label.extend(bar);
            render_lines([label, amounts], take_top(&mut area, USAGE_ROWS), buf);
        } else {
            // The label is in the smallest block letters, if they take at most a third of the rest.
            if let Some(font) = fit("MEM", self.min_font_rows().min(area.height / 3)) {
                take_top(
                    &mut area,
                    with_sign.is_some_and(Font::fills_last_row).into(),
                );
                font.render(
                    name,
                    theme.resource(resource),
                    take_top(&mut area, font.height()),
                    buf,
                );
            } else {
                label.centered().render(take_top(&mut area, 1), buf);
            }
            render_lines([amounts.centered()], take_top(&mut area, 1), buf);

            // Symbols that fill their cells let several rows form one thick bar.
            for span in &mut bar.spans {
                span.content = span.content.replace('■', "█").replace('·', "░").into();
            }
            render_lines(
                std::iter::repeat(bar),
                take_top(&mut area, 1 + height / 15),
                buf,
            );
        }

        self.render_trend(resource, usage, area, buf);
    }

    /// Returns `51/56 cores`. The unit is abbreviated on a narrow tile: `51/56c`.
    fn amounts(&self, resource: Resource, usage: &WallUsage, width: u16) -> Line<'static> {
        let (_, unit) = gauge::name_and_unit(resource);
        let suffix = if width >= FULL_UNIT_WIDTH {
            format!(" {unit}")
        } else {
            unit[..1].to_owned()
        };

        let space = width.saturating_sub(cells(suffix.len()));
        let figures = gauge::pool_amounts(
            resource,
            usage.current,
            usage.capacity,
            usage.planned,
            space,
        );
        Line::from(vec![figures.into(), self.model.theme().muted(suffix)])
    }

    /// Draws the chart of the last hour, with labels if there is room for them.
    fn render_trend(
        &self,
        resource: Resource,
        usage: &WallUsage,
        mut area: Rect,
        buf: &mut Buffer,
    ) {
        let theme = self.model.theme();
        let chart = Chart {
            theme,
            area: &usage.trend,
            line: &[],
            style: theme.resource(resource),
        };

        if area.width >= MIN_LABELLED_CHART.width && area.height >= MIN_LABELLED_CHART.height {
            Line::from(theme.muted("last hour"))
                .right_aligned()
                .render(take_top(&mut area, 1), buf);
            chart.render(area, buf);
        } else {
            chart.render_plot(area, buf);
        }
    }
}
