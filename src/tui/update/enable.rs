//! Input handling for enabling servers.

use std::collections::BTreeSet;

use crate::{
    inventory::enable::EnableFile,
    model::ServerName,
    status::{OnboardingRow, Readiness},
    tui::{
        effect::{ConfirmedFragment, Effect},
        enable::FragmentPreview,
        keymap::{KeyContext, UiCommand},
        model::{Model, Screen},
        preview::INPUT_GUARD,
    },
};

/// Opens the screen automatically if the fleet has no enabled servers and no pools.
pub fn open_if_new_fleet(model: &mut Model) {
    let status = &model.status;
    let first = !status.servers.is_empty() && status.enabled == 0 && status.pools.is_empty();
    if first && matches!(model.stack[..], [Screen::Pools]) {
        open(model);
    }
}

pub fn open(model: &mut Model) {
    let status = std::sync::Arc::clone(&model.status);
    let wanted = model.filter_of(KeyContext::Enable).to_owned();
    model.offer.refresh(&status, model.now, &wanted);
    let names = std::sync::Arc::clone(&model.offer.names);
    model.offer.list.refocus(&names);
    if !matches!(model.screen(), Screen::Enable) {
        model.stack.push(Screen::Enable);
    }
}

/// Refreshes the rows and deselects servers that are no longer eligible.
pub fn arrived(model: &mut Model) {
    if !model
        .stack
        .iter()
        .any(|screen| matches!(screen, Screen::Enable))
    {
        return;
    }
    let status = std::sync::Arc::clone(&model.status);
    let wanted = model.filter_of(KeyContext::Enable).to_owned();
    let gone = model.offer.refresh(&status, model.now, &wanted);
    let refused = |name: &ServerName| {
        model
            .offer
            .row(name)
            .is_none_or(|row| row.readiness != Readiness::Enabled)
    };
    let gone: Vec<&str> = gone
        .iter()
        .filter(|it| refused(it))
        .map(ServerName::as_str)
        .collect();
    if !gone.is_empty() {
        model.notice = Some(format!(
            "deselected, no longer eligible: {}",
            gone.join(" ")
        ));
    }
}

/// Toggles the current server, selects all ready servers, or clears the selection.
pub fn tick(model: &mut Model, command: UiCommand) {
    let offer = &mut model.offer;
    match command {
        UiCommand::MarkAll => offer.tick_shown(),
        UiCommand::ClearMarks => offer.ticked.clear(),
        _ => {
            let row = offer
                .list
                .selected()
                .and_then(|name| offer.row(name))
                .cloned();
            let Some(row) = row else { return };
            if row.readiness != Readiness::Ready {
                model.notice = Some(refusal(model, &row));
                return;
            }
            if !offer.ticked.remove(&row.name) {
                offer.ticked.insert(row.name);
            }
            let names = std::sync::Arc::clone(&offer.names);
            offer.list.step(&names, 1);
        }
    }
}

/// Explains why a server cannot be selected.
fn refusal(model: &Model, row: &OnboardingRow) -> String {
    let OnboardingRow {
        name,
        findings: found,
        ..
    } = row;
    match row.readiness {
        Readiness::Enabled => {
            let place = model.status.snapshot.fleet.servers.get(name);
            let place = place
                .map(|server| server.location.to_string())
                .unwrap_or_default();
            format!("{name} is already enabled; to disable it, edit {place}")
        }
        Readiness::UntrustedHostKey => {
            format!("{name}: verify its host key first; Enter shows how")
        }
        Readiness::NeedsSudo => format!("{name}: passwordless sudo is required; Enter shows how"),
        Readiness::NotProbed => {
            format!("{name} has not been probed; Enter shows why")
        }
        _ => format!("{name} cannot be enabled: {found}"),
    }
}

/// Opens a preview of the inventory fragment.
pub fn lines(model: &mut Model) -> Vec<Effect> {
    let names = model.offer.ticked.clone();
    if names.is_empty() {
        model.notice = Some("nothing is ticked: Space ticks, * ticks all free ones".to_owned());
        return Vec::new();
    }
    model.stack.push(Screen::Lines(Box::new(FragmentPreview {
        names: names.clone(),
        lines: None,
        came: None,
        asked: false,
        written: false,
        scroll: 0,
    })));
    vec![Effect::Compose(names)]
}

/// Stores the generated fragment, even if another screen covers its preview.
pub fn composed(
    model: &mut Model,
    names: &BTreeSet<ServerName>,
    lines: Result<Box<EnableFile>, String>,
) {
    let now = model.now;
    if let Some(draft) = draft(model)
        && draft.lines.is_none()
        && draft.names == *names
    {
        draft.lines = Some(lines);
        draft.came = Some(now);
    }
}

/// Confirms writing the displayed fragment.
pub fn agree(model: &mut Model) -> Vec<Effect> {
    let (read_only, now) = (model.read_only, model.now);
    let Some(Screen::Lines(draft)) = model.stack.last_mut() else {
        return Vec::new();
    };
    let (Some(Ok(lines)), false) = (&draft.lines, draft.asked) else {
        return Vec::new();
    };
    if draft
        .came
        .is_none_or(|came| now.duration_since(came) < INPUT_GUARD)
    {
        return Vec::new();
    }
    let offered = ConfirmedFragment::new(read_only, draft.names.clone(), (**lines).clone());
    draft.asked = offered.is_some();
    if offered.is_none() {
        model.notice = Some("read only: nothing is written; copy the lines".to_owned());
    }
    offered.map(Effect::Write).into_iter().collect()
}

/// Reports the result of the write.
pub fn written(model: &mut Model, result: Result<Box<EnableFile>, String>) {
    model.notice = Some(match &result {
        Ok(lines) if lines.single_file.is_some() => {
            format!(
                "written to {}; copy the lines into the inventory",
                lines.file.display()
            )
        }
        Ok(lines) => format!("written to {}; reloading", lines.file.display()),
        Err(_) => "not written".to_owned(),
    });
    if let Some(draft) = draft(model) {
        draft.written = result.is_ok();
        draft.lines = Some(result);
    }
}

fn draft(model: &mut Model) -> Option<&mut FragmentPreview> {
    let mut screens = model.stack.iter_mut().rev();
    screens.find_map(|screen| match screen {
        Screen::Lines(draft) => Some(&mut **draft),
        _ => None,
    })
}
