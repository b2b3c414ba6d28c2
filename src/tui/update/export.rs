//! Copies to the clipboard and launches k9s.

use std::path::PathBuf;

use super::menu;
use crate::{
    model::PoolName,
    plan::command::{replace_program, with_program},
    status::{AlertTarget, format::cut, onboarding::SetupTasks},
    tui::{
        effect::Effect,
        model::{Model, Screen},
    },
};

/// Maximum characters of copied text echoed in the notice.
const MAX_ECHO_CHARS: usize = 40;

/// Copies the selection, or a preview's equivalent command line.
pub fn copy(model: &mut Model) -> Vec<Effect> {
    let Some(text) = selected(model) else {
        model.notice = Some("nothing is selected to copy".to_owned());
        return Vec::new();
    };
    model.notice = Some(format!(
        "sent to the terminal's clipboard (OSC 52): {}",
        cut(text.lines().next().unwrap_or_default(), MAX_ECHO_CHARS)
    ));
    vec![Effect::Copy(text)]
}

/// Appends the fallback file's path to the notice.
pub fn copied(model: &mut Model, kept: Result<PathBuf, String>) {
    let file = match kept {
        Ok(path) => format!("; as a file: {}", path.display()),
        Err(reason) => format!("; no file: {reason}"),
    };
    model.notice.get_or_insert_default().push_str(&file);
}

fn selected(model: &Model) -> Option<String> {
    match model.screen() {
        Screen::Preview(preview) => {
            let plan = preview.ready()?;
            Some(with_program(&model.program, &plan.command_line()))
        }
        Screen::SetupTasks(_) => SetupTasks::new(&model.status, &model.offer.rows).clipboard_text(),
        Screen::Alerts => {
            let alert = model.alert()?;
            let advice = replace_program(&model.program, &alert.hint_suffix());
            Some(format!("{}: {}{advice}", alert.subject, alert.message))
        }
        Screen::History => {
            let key = model.history.selected()?;
            let act = model.status.history.iter().find(|act| act.key == *key)?;
            Some(format!("{} {} {}", act.at, act.by, act.description))
        }
        Screen::Pool(_, members) => members.selected().map(ToString::to_string),
        Screen::Servers => {
            let names = super::chosen(model);
            let names: Vec<&str> = names.iter().map(crate::model::ServerName::as_str).collect();
            (!names.is_empty()).then(|| names.join("\n"))
        }
        _ => Some(match model.target()? {
            AlertTarget::Pool(name) => name.to_string(),
            AlertTarget::Server(name) => name.to_string(),
            AlertTarget::Run(id) => id.to_string(),
            AlertTarget::Fleet => return None,
        }),
    }
}

/// Launches k9s or a kubectl shell for the selected pool. Disabled in read-only mode because it
/// exposes cluster-admin credentials.
pub fn visit(model: &mut Model) -> Vec<Effect> {
    if model.read_only {
        model.notice = Some("read only: k9s is disabled".to_owned());
        return Vec::new();
    }
    if menu::hidden(model) {
        return Vec::new();
    }
    if let Some(pool) = pool(model) {
        return vec![Effect::LaunchTool(pool)];
    }
    model.notice = Some("select a pool or one of its servers".to_owned());
    Vec::new()
}

/// Returns the pool shared by all marked servers, or the selection's pool if none are marked.
pub fn pool(model: &Model) -> Option<PoolName> {
    if let (Screen::Servers, false) = (model.screen(), model.servers.marks.is_empty()) {
        let marks = model.servers.marks.iter();
        let mut pools = marks.map(|name| model.status.server(name)?.pool.clone());
        let first = pools.next()??;
        return pools.all(|it| it.as_ref() == Some(&first)).then_some(first);
    }
    let name = match model.target()? {
        AlertTarget::Pool(name) => name,
        AlertTarget::Server(name) => model.status.server(&name)?.pool.clone()?,
        AlertTarget::Run(id) => model.status.run(id)?.plan().request.pool()?.clone(),
        AlertTarget::Fleet => return None,
    };
    model.status.pool(&name).map(|row| row.name.clone())
}

/// Toggles mouse capture.
pub fn mouse(model: &mut Model) -> Vec<Effect> {
    model.mouse = !model.mouse;
    let now = if model.mouse {
        "mouse scrolling on; press m again to select text"
    } else {
        "mouse scrolling off"
    };
    model.notice = Some(now.to_owned());
    vec![Effect::Mouse(model.mouse)]
}
