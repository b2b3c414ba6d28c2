//! Opens the confirmation for the inverse of the last command.

use jiff::SignedDuration;

use super::prompt;
use crate::{
    store::command::CommandKind,
    tui::{
        effect::Effect,
        menu::{Menu, MenuAction},
        model::{CompletedCommand, Model, Screen},
    },
};

/// How long the undo key is available after a command completes.
const UNDO_WINDOW: SignedDuration = SignedDuration::from_secs(10);

/// Returns the last command if it can still be undone.
pub fn done(model: &Model) -> Option<&CompletedCommand> {
    let done = model.done.as_ref()?;
    (model.now.duration_since(done.at) < UNDO_WINDOW).then_some(done)
}

/// Records a completed command if it has an inverse.
pub fn begin(model: &mut Model, what: CommandKind) {
    let (at, notice_visible) = (model.now, true);
    let back = Menu::back(&model.status, &what);
    model.done = back.map(|_| CompletedCommand {
        what,
        at,
        notice_visible,
    });
}

pub fn open(model: &mut Model) -> Vec<Effect> {
    let menu = done(model).and_then(|it| Menu::back(&model.status, &it.what));
    model.done = None;
    let Some(mut menu) = menu else {
        model.notice = Some("nothing to undo".to_owned());
        return Vec::new();
    };
    if let Some(MenuAction::Question(topic)) = menu.chosen().map(|item| item.does.clone()) {
        return prompt::open(model, topic);
    }
    (menu.armed, menu.changed) = (true, model.now);
    model.stack.push(Screen::Menu(Box::new(menu)));
    Vec::new()
}
