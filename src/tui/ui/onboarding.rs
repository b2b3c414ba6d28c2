//! Home screen of a fleet without servers or pools.

use ratatui::{
    Frame,
    layout::Rect,
    text::{Line, Span},
};

use crate::{
    model::Capacity,
    status::{ServerRow, format},
    tui::{keymap::UiCommand, model::Model},
};

pub fn no_inventory(model: &Model, frame: &mut Frame, area: Rect) {
    let look = model.appearance;
    if model.is_autostarting() {
        let words = "Starting a captain to read the inventory and probe the servers.";
        let words = format::wrap(words, area.width.into());
        let body: Vec<Line> = words.into_iter().map(Line::raw).collect();
        super::lines(model, &body, 0, frame, area);
        return;
    }
    let mut body = vec![
        Line::default(),
        Line::styled("No servers yet.", look.bold()),
        Line::default(),
    ];
    let width = usize::from(area.width);
    let what = "An inventory is a YAML file, or a folder of them, that names your servers and how to reach them; \
        Ansible reads the same. Only servers with `pooldeck_use: true` are ever used. \
        Point at it with `pooldeck --inventory DIR`.";
    body.extend(format::wrap(what, width).into_iter().map(Line::raw));
    body.push(Line::default());
    body.push(Line::from(vec![
        Span::raw("Without hardware: "),
        Span::styled("pooldeck demo", look.bold()),
        Span::raw(" opens a simulated fleet."),
    ]));
    for alert in &model.status.snapshot.inventory.errors {
        body.push(Line::default());
        body.extend(
            alert
                .lines()
                .map(|line| Line::styled(line.to_owned(), look.warn())),
        );
    }
    super::lines(model, &body, 0, frame, area);
}

/// Minimum height for a leading blank line.
const TIGHT: u16 = 16;

/// Suggests a first pool, or explains what is missing.
pub fn no_pool(model: &Model, area: Rect) -> Vec<Line<'static>> {
    let look = model.appearance;
    let spares: Vec<&ServerRow> = model.status.spares().collect();
    let mut body = vec![Line::default(); usize::from(area.height >= TIGHT)];
    body.push(Line::styled("No pool yet.", look.bold()));
    if let Some((control, workers)) = first_pool(&spares) {
        let hw: Capacity = workers.iter().filter_map(|row| row.capacity).sum();
        let names: Vec<&str> = workers.iter().map(|row| row.name.as_str()).collect();
        let what = format!(
            "Suggestion: {} as control plane (the smallest eligible server) and {} as workers, with {} and {} GiB for pods.",
            control.name,
            names.join(" "),
            hw.cpus(),
            format::amount(hw.memory.0, 1 << 30)
        );
        let wrapped = format::wrap(&what, usize::from(area.width));
        body.extend(wrapped.into_iter().map(Line::raw));
        body.push(Line::from(vec![
            Span::styled(model.keys.word(UiCommand::Actions), look.bold()),
            Span::raw(", then `new pool`. Nothing changes before you confirm."),
        ]));
    } else if model.status.enabled == 0 {
        body.push(Line::from(vec![
            Span::raw("No servers are enabled, so none will be changed. "),
            Span::styled("O", look.bold()),
            Span::raw(" enables servers."),
        ]));
    } else {
        body.push(Line::raw(format!(
            "{}; a pool needs at least a control plane and a worker.",
            format::spares(&model.status)
        )));
    }
    body
}

/// Picks the smallest control plane that meets kubeadm's minimum (2 CPUs, 2 GiB) and up to three
/// workers.
fn first_pool<'a>(spares: &[&'a ServerRow]) -> Option<(&'a ServerRow, Vec<&'a ServerRow>)> {
    let size = |row: &ServerRow| {
        row.capacity
            .map(|it| (it.cores, it.memory.0))
            .unwrap_or_default()
    };
    let control = spares
        .iter()
        .filter(|row| size(row).0 >= 2 && size(row).1 >= 2 << 30)
        .min_by_key(|row| (size(row), row.name.clone()))?;
    let others = spares.iter().filter(|row| row.name != control.name);
    let workers: Vec<&ServerRow> = others.take(3).copied().collect();
    (!workers.is_empty()).then_some((*control, workers))
}
