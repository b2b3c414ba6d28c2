//! A pool tile: name, state, and CPU and memory utilization in large digits.

use ratatui::{
    buffer::Buffer,
    layout::Rect,
    style::Style,
    text::{Line, Span},
};

use super::{
    draw_line, font,
    grid::{HEADER_ROWS, TileGrid, height, number_width, width},
};
use crate::{
    status::{Health, format},
    tui::Appearance,
    wall::{
        model::WallModel,
        view::{MemoryLevel, Utilization, WallPool},
    },
};

const MAX_PERCENT: u64 = 999;

/// Draws the tiles of one page.
pub fn draw(
    model: &WallModel,
    pools: &[WallPool],
    grid: TileGrid,
    buffer: &mut Buffer,
    area: Rect,
) {
    for (n, pool) in pools.iter().enumerate() {
        let cell = |n: usize| u16::try_from(n).unwrap_or(u16::MAX);
        let tile = Rect {
            x: area.x + cell(n % grid.columns) * width(grid.scale),
            y: area.y + cell(n / grid.columns) * (height(grid.scale) + 1),
            width: width(grid.scale),
            height: height(grid.scale),
        };
        draw_tile(model, pool, grid.scale, buffer, tile.intersection(area));
    }
}

fn draw_tile(model: &WallModel, pool: &WallPool, scale: u16, buffer: &mut Buffer, area: Rect) {
    let appearance = model.appearance;
    let is_stale = model.stale_age(pool).is_some();
    let available = usize::from(area.width.saturating_sub(1));
    let style = |fresh: Style| {
        if is_stale {
            appearance.theme.dim
        } else {
            fresh
        }
    };
    let tag = pool.env.as_ref().map_or(0, |env| env.chars().count() + 1);
    let mut name = vec![Span::styled(
        format::cut(&pool.name, available.saturating_sub(tag)),
        style(appearance.theme.strong),
    )];
    name.extend(
        pool.env
            .iter()
            .map(|env| Span::styled(format!(" {env}"), style(appearance.theme.degraded))),
    );
    draw_line(buffer, area, 0, &Line::from(name));
    draw_line(buffer, area, 1, &state_line(model, pool));
    let hidden = model.is_expired(pool);
    let shown = |usage: Utilization| {
        if hidden {
            Utilization::default()
        } else {
            usage
        }
    };
    let (cpu, memory) = (shown(pool.cpu_milli), shown(pool.memory_bytes));
    let (memory_label, memory_style) = pressure(appearance, memory);
    let labels = [
        ("CPU %", cpu, Style::new()),
        (memory_label, memory, memory_style),
    ];
    for ((label, usage, fresh), n) in labels.into_iter().zip(0..) {
        let left = Rect {
            x: area.x + n * number_width(scale),
            width: number_width(scale),
            ..area
        };
        let left = left.intersection(area);
        let label_style = if fresh == Style::new() {
            appearance.theme.dim
        } else {
            fresh
        };
        draw_line(buffer, left, 2, &Line::styled(label, style(label_style)));
        let digits = Rect {
            y: left.y + HEADER_ROWS,
            height: left.height.saturating_sub(HEADER_ROWS),
            ..left
        };
        let number = usage.percent().map_or_else(
            || "  -".to_owned(),
            |percent| format!("{:>3}", percent.min(MAX_PERCENT)),
        );
        font::write(buffer, digits, &number, scale, style(fresh));
        if usage.partial {
            // Some servers did not report, so the number is a lower bound.
            let x = digits.x + font::width(3, scale);
            buffer.set_span(
                x,
                digits.y,
                &Span::styled("?", style(appearance.theme.degraded)),
                1,
            );
        }
    }
}

/// Renders the pool state, with its age if stale. An outage is never dimmed.
pub fn state_line(model: &WallModel, pool: &WallPool) -> Line<'static> {
    let appearance = model.appearance;
    let stale = model.stale_age(pool);
    let style = match stale {
        Some(_) if pool.health < Health::Down => appearance.theme.dim,
        _ => appearance.theme.health(pool.health),
    };
    let mut spans = vec![Span::styled(
        format!("{} {}", pool.health.symbol(), pool.state),
        style,
    )];
    spans.extend(stale.map(|age| {
        let label = format!("  STALE {}", format::age(age));
        Span::styled(label, appearance.theme.strong)
    }));
    Line::from(spans)
}

/// Returns the label and style for memory utilization.
fn pressure(appearance: Appearance, memory: Utilization) -> (&'static str, Style) {
    match memory.pressure() {
        MemoryLevel::Full => ("mem % ✖ full", appearance.theme.down),
        MemoryLevel::High => ("mem % ▲ high", appearance.theme.degraded),
        MemoryLevel::None => ("memory %", Style::new()),
    }
}
