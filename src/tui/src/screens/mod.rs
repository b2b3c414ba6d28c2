//! The dashboard's screens. Each module holds one screen's state, update and view.

mod addon_picker;
pub mod addons;
pub mod alerts;
pub mod dialog;
pub mod enable;
pub mod help;
pub mod history;
pub mod log;
pub mod menu;
pub mod overview;
pub mod picker;
pub mod pods;
pub mod pool;
pub mod pool_usage;
pub mod review;
pub mod run;
pub mod runs;
pub mod server;
pub mod servers;
pub mod text_page;
pub mod time_axis;
mod usage;
pub mod what_if;

use crossterm::event::Event;
use pooldeck_model::{Diagnostic, SuggestedCommand};
use ratatui::{
    buffer::Buffer,
    layout::{Position, Rect},
};

use crate::{
    Msg, Subscription, actions::Target, context::Context, keymap::Command, widgets::input::Filter,
};

/// A command and its label in the footer.
pub type KeyHint = (Command, &'static str);

/// From this width, screens place more panels side by side.
const WIDE: u16 = 120;

/// From this height, a screen has room for usage charts below a long table.
const TALL: u16 = 36;

/// How many runs the page of a pool or server lists.
const RECENT_RUNS: usize = 10;

/// How a screen is drawn, and which global keys work on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ScreenKind {
    /// Shows fleet data. The tab and action keys work.
    Page,
    /// Fills the terminal, and is left only by going back or applying a change.
    Form,
    /// Like a form, but drawn over the previous screen.
    Popup,
}

/// An entry in the navigation stack.
pub trait Screen {
    /// Returns the screen's part of the breadcrumb. Tabs and popups have none.
    fn title(&self) -> String {
        String::new()
    }

    fn kind(&self) -> ScreenKind {
        ScreenKind::Page
    }

    /// Returns the key hints, most important first.
    fn hints(&self, ctx: &Context) -> Vec<KeyHint>;

    /// Returns the object that actions apply to.
    fn target(&self, _ctx: &Context) -> Target {
        Target::Fleet
    }

    /// Returns the commands that would fix what the screen shows, best first.
    fn remedies(&self, ctx: &Context) -> Vec<SuggestedCommand> {
        match self.kind() {
            ScreenKind::Page => crate::remedies::for_target(ctx, &self.target(ctx)),
            ScreenKind::Form | ScreenKind::Popup => Vec::new(),
        }
    }

    fn subscription(&self, _ctx: &Context) -> Subscription {
        Subscription::default()
    }

    fn filter(&mut self) -> Option<&mut Filter> {
        None
    }

    /// Rebuilds derived state. Called when the screen is shown, and then whenever the fleet status
    /// or the filter changes.
    fn refresh(&mut self, _ctx: &mut Context) {}

    /// Offers a key or pasted text to the focused field. Returns whether it was consumed.
    fn on_text(&mut self, _ctx: &mut Context, _event: &Event) -> bool {
        false
    }

    /// Sets the field with this label, if the screen has one.
    fn fill(&mut self, _label: &str, _value: &str) {}

    /// Returns false to leave the command to the global handler.
    fn on_command(&mut self, ctx: &mut Context, command: Command) -> bool;

    /// Moves the cursor to the row at `position`. Returns the command that the click also stands for.
    fn on_click(&mut self, _ctx: &mut Context, _position: Position) -> Option<Command> {
        None
    }

    /// Receives every result that has a ticket, even while the screen is covered.
    fn on_result(&mut self, _ctx: &mut Context, _msg: &Msg) {}

    /// The change that this screen confirmed was rejected or failed.
    fn on_rejected(&mut self, ctx: &mut Context, error: Diagnostic) {
        ctx.report(&error);
    }

    /// Returns whether the screen is shown again once a remedy that was opened from it has been applied.
    fn awaits_remedy(&self) -> bool {
        false
    }

    /// A change that was started from this page was accepted.
    fn on_applied(&mut self) {}

    fn view(&mut self, ctx: &Context, area: Rect, buf: &mut Buffer);
}

/// Formats a value, or `-` if it is unknown.
fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

/// Formats `42%`, or `-` if the percentage is unknown.
fn percent_or_dash(percent: Option<u64>) -> String {
    or_dash(percent.map(|percent| format!("{percent}%")))
}
