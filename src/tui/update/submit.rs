//! Submits commands and handles their results.

use super::undo;
use crate::{
    store::command::{COMMAND_RESULT_TIMEOUT, COMMAND_TTL, CommandKind, CommandResult},
    tui::{
        effect::{ConfirmedCommand, Effect},
        keymap::UiCommand,
        model::{Model, PendingCommand, Screen},
    },
};

/// Submits a command. Only one may be pending, so that every result is displayed.
pub fn ask(model: &mut Model, what: CommandKind, about: &str) -> Vec<Effect> {
    if model.waiting.is_some() {
        model.notice = Some("the previous command is still pending".to_owned());
        return Vec::new();
    }
    let Some(asked) = ConfirmedCommand::new(model.read_only, what.clone()) else {
        model.notice = Some("read only: actions are disabled".to_owned());
        return Vec::new();
    };
    model.waiting = Some(PendingCommand {
        key: None,
        left: false,
        since: model.now,
        from: model.place(),
        about: about.to_owned(),
        what,
    });
    vec![Effect::Submit(asked)]
}

/// Handles the result of writing the command to the store.
pub fn asked(model: &mut Model, result: Result<String, String>) -> Vec<Effect> {
    match (result, &mut model.waiting) {
        (Ok(key), Some(waiting)) => {
            waiting.key = Some(key.clone());
            if waiting.left {
                return vec![Effect::Withdraw(key)];
            }
        }
        (Ok(_), None) => (),
        (Err(reason), _) => {
            model.waiting = None;
            refused(model, &reason);
        }
    }
    Vec::new()
}

/// Withdraws the pending command when the user leaves its dialog.
pub fn withdraw(model: &mut Model) -> Vec<Effect> {
    let Some(waiting) = &mut model.waiting else {
        return Vec::new();
    };
    waiting.left = true;
    model.notice = Some("withdrawing the command".to_owned());
    waiting
        .key
        .clone()
        .map(Effect::Withdraw)
        .into_iter()
        .collect()
}

/// Reports a withdrawal. The command stays pending unless the withdrawal succeeded.
pub fn withdrawn(model: &mut Model, result: Result<bool, String>) {
    let Some(waiting) = &model.waiting else {
        return;
    };
    let about = &waiting.about;
    let back = result == Ok(true);
    model.notice = Some(match result {
        Ok(true) => format!("{about}: withdrawn"),
        Ok(false) => format!("{about}: not withdrawn, the captain already processed it"),
        Err(reason) => {
            let rest = COMMAND_TTL - model.now.duration_since(waiting.since);
            let (rest, reason) = (rest.as_secs().max(0), reason.replace('\n', "  "));
            format!("not withdrawn, a captain may still run it within {rest} s: {reason}")
        }
    });
    if back {
        model.waiting = None;
    }
}

/// Checks the pending command for a result or a timeout.
pub fn poll_result(model: &mut Model) -> Vec<Effect> {
    let Some(waiting) = model.waiting.clone() else {
        return Vec::new();
    };
    let answer = waiting
        .key
        .as_ref()
        .and_then(|key| model.status.snapshot.commands.get(key))
        .and_then(|ask| ask.result.clone());
    match answer {
        Some(CommandResult::Run(id)) if model.status.run(id).is_some() => {
            model.waiting = None;
            let confirmed = matches!(waiting.what, CommandKind::Confirm { .. });
            undo::begin(model, waiting.what);
            // Do not switch screens if the user has moved on.
            let here = match model.screen() {
                Screen::Preview(preview) => preview.asked,
                Screen::Question(question) => question.asked,
                _ => model.place() == waiting.from,
            };
            if !here {
                model.notice = Some(format!("{}: accepted", waiting.about));
                return Vec::new();
            }
            leave_dialogs(model);
            model.notice = Some(if confirmed {
                model.servers.marks.clear();
                let steer = model.keys.word(UiCommand::Actions);
                format!("accepted: run {id} started; {steer} pauses or cancels it")
            } else {
                format!("{}: accepted", waiting.about)
            });
            super::navigation::show_run(model, id)
        }
        // The run will appear in the next snapshot.
        Some(CommandResult::Run(_)) => Vec::new(),
        Some(CommandResult::Done(text)) => {
            model.waiting = None;
            undo::begin(model, waiting.what);
            let text = text.replace('\n', "  ");
            // The prompt was just on screen, so the notice needs no prefix.
            if matches!(model.screen(), Screen::Question(question) if question.asked) {
                model.stack.pop();
                model.notice = Some(text);
            } else {
                model.notice = Some(format!("{}: {text}", waiting.about));
            }
            Vec::new()
        }
        Some(CommandResult::Rejected(reason)) => {
            model.waiting = None;
            refused(model, &reason.to_string());
            Vec::new()
        }
        None => {
            if model.now.duration_since(waiting.since) > COMMAND_RESULT_TIMEOUT {
                model.waiting = None;
                let seconds = COMMAND_RESULT_TIMEOUT.as_secs();
                refused(
                    model,
                    &format!("no captain responded within {seconds} s: the command expired"),
                );
            }
            Vec::new()
        }
    }
}

/// Shows a rejection in the submitting dialog, even a covered one, or else in the footer.
fn refused(model: &mut Model, reason: &str) {
    let now = model.now;
    let lines = reason.lines().map(str::to_owned).collect();
    for screen in &mut model.stack {
        match screen {
            Screen::Preview(preview) if preview.asked => {
                preview.asked = false;
                preview.stale = lines;
                preview.changed = now;
                return;
            }
            Screen::Question(question) if question.asked => {
                question.asked = false;
                question.refused = lines;
                question.changed = now;
                return;
            }
            _ => (),
        }
    }
    model.notice = Some(reason.replace('\n', "  "));
}

fn leave_dialogs(model: &mut Model) {
    model.stack.retain(|screen| {
        !matches!(
            screen,
            Screen::Form(_) | Screen::Preview(_) | Screen::Menu(_) | Screen::Question(_)
        )
    });
}
