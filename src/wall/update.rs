
use crossterm::event::{KeyCode, KeyEvent, KeyModifiers};
use jiff::Timestamp;

use super::{model::WallModel, source::FeedMessage, turn};
use crate::deck;

/// Input to [`update`].
#[derive(Debug, Clone)]
pub enum WallMsg {
    Time(Timestamp),
    Key(KeyEvent),
    Feed(Box<FeedMessage>),
    /// The remote feed disconnected, with the reason.
    Disconnected(String),
    Ignored,
}

impl From<deck::Msg> for WallMsg {
    fn from(msg: deck::Msg) -> Self {
        match msg {
            deck::Msg::Key(key) => Self::Key(key),
            _ => Self::Ignored,
        }
    }
}

/// An action for the runtime to perform.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WallEffect {
    Quit,
    /// Redraw every cell.
    Repaint,
}

/// Applies one message to the model.
pub fn update(model: &mut WallModel, msg: WallMsg) -> Option<WallEffect> {
    match msg {
        WallMsg::Time(now) => {
            let due = turn::needs_repaint(model.now, now);
            model.now = now;
            return due.then_some(WallEffect::Repaint);
        }
        WallMsg::Key(key) => return (!model.ignore_keys && is_quit_key(key)).then_some(WallEffect::Quit),
        WallMsg::Feed(feed) => {
            model.last_message = Some(model.now);
            model.clock_offset = model.now.duration_since(feed.sent);
            model.error = feed.trouble;
            if let Some(view) = feed.view {
                model.view = Some(view);
            }
        }
        WallMsg::Disconnected(reason) => model.error = Some(reason),
        WallMsg::Ignored => (),
    }
    None
}

fn is_quit_key(key: KeyEvent) -> bool {
    let control = key.modifiers.contains(KeyModifiers::CONTROL);
    match key.code {
        KeyCode::Char('q') => !control,
        KeyCode::Char('c') => control,
        _ => false,
    }
}
