//! A pool's name and status above the digits, gauge and trend of its CPU and memory.

use ratatui::{
    buffer::Buffer,
    layout::{Rect, Size},
    text::Line,
    widgets::Widget,
};

use super::{fade, font::Font, health_panel, render_large};
use crate::{
    model::usage::{Ratio, Resource},
    status::{Health, format},
    tui::widgets::{
        caption, cells, chart::Chart, columns, gauge, render_lines, render_panel, take_top,
    },
    wall::{
        WallModel, WallView,
        view::{WallPool, WallUsage},
    },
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
        self.render_heading(&mut inner, buf);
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
        self.render_usage(Resource::Cpu, cpu, left, buf);
        self.render_usage(Resource::Memory, memory, right, buf);
        if self.stale {
            fade(theme, inner, buf);
        }
    }

    /// Takes the top of `area`. The height depends only on the tile's size, so that tiles line up.
    fn render_heading(&self, area: &mut Rect, buf: &mut Buffer) {
        let (model, theme) = (self.model, self.model.theme());
        let smallest = if model.has_half_blocks() { 3 } else { 5 };
        let Rect { width, height, .. } = *area;
        let rows = (height / 8).max(smallest);
        let gap = u16::from(height >= 22 || !model.has_half_blocks());
        let mut take = |rows| {
            take_top(area, gap);
            take_top(area, rows)
        };
        let [name, status] = if height < (smallest + gap) * 2 + 4 {
            [Rect::ZERO, take_top(area, 1)]
        } else if width >= rows * 22 {
            columns(take(rows))
        } else if width >= 36 && height >= (rows + gap) * 3 + 6 {
            [take(rows), take(rows)]
        } else {
            [take(rows), take_top(area, 1)]
        };
        render_large(model, self.name, theme.strong, name, buf);
        if status.height > 1 {
            render_large(model, self.status, theme.health(self.health), status, buf);
            take_top(area, gap);
        } else {
            Line::from(theme.badge(self.health, &self.status.to_uppercase()))
                .centered()
                .render(status, buf);
        }
    }

    fn render_usage(
        &self,
        resource: Resource,
        usage: &WallUsage,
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
        let half_blocks = self.model.has_half_blocks();
        let rows = (height * 2 / 5)
            .max(if half_blocks { 3 } else { 5 })
            .min(height.saturating_sub(1));
        let number = percent.map_or("-".to_owned(), |it| it.to_string());
        let is_wide = width >= (rows * 6).max(34);
        let (widest, digits) = match (is_wide, percent) {
            (true, Some(_)) => ("MEM 100%", format!("{name} {number}%")),
            (true, None) => ("MEM 100%", format!("{name} -")),
            (false, _) => ("100", number),
        };
        // A narrow tile has the label above the digits, and as high as they are if both fit.
        let shared = rows.min(height.saturating_sub(2) / 2);
        let label_font = Font::fit("MEM", width, shared, half_blocks).filter(|_| !is_wide);
        if let Some(font) = label_font {
            let label = take_top(&mut area, font.height());
            font.render(name, theme.resource(resource), label, buf);
            take_top(&mut area, u16::from(font.fills_last_row()));
        }
        let rows = label_font.map_or(rows, |_| shared);
        match Font::fit(widest, width, rows, half_blocks) {
            Some(font) => font.render(&digits, style, take_top(&mut area, font.height()), buf),
            None => render_large(self.model, &digits, style, take_top(&mut area, 1), buf),
        }

        let mark = if usage.current.is_some_and(|it| it.partial) {
            "*"
        } else {
            ""
        };
        let mut label = Line::from(theme.bold(format!("{name}%{mark} ")));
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
