//! Drives the dashboard by keys, with the real planner and no terminal.

use std::sync::Arc;

use crossterm::event::{KeyEvent, KeyModifiers};
use jiff::{SignedDuration, Timestamp};
use pooldeck_fixtures::fleet;
use pooldeck_model::{inventory::enable::EnableFile, usage::UsageScope};
use pooldeck_planner::{ops::Plan, plan::MemberChange};
use pooldeck_state::store::command::{Command, CommandKind, CommandResult};
use pooldeck_status::FleetStatus;
use pooldeck_tui::{App, Effect, INPUT_GUARD, Msg, Settings, keymap::Key};
use ratatui::{Terminal, backend::TestBackend, buffer::Buffer};

/// Reviews adding s24 to `web`, which `Y` confirms.
pub const GROW: &str = "jj R 112 Enter";
/// Reviews removing two workers from `web`, which requires its name.
pub const SHRINK: &str = "jj R 72 Enter";
/// The store key of every submitted command.
pub const COMMAND_KEY: &str = "command";

pub struct Driver {
    pub app: App,
    pub now: Timestamp,
    pub effects: Vec<Effect>,
    /// If set, the results of effects wait here for [`Self::deliver`].
    pub delayed: Option<Vec<Msg>>,
}

impl Driver {
    pub fn new(settings: Settings, status: FleetStatus) -> Self {
        let now = fleet::now();
        let mut ui = Self {
            app: App::new(settings, Arc::new(status), now),
            now,
            effects: Vec::new(),
            delayed: None,
        };
        ui.wait(0);
        ui
    }

    /// Opens the fixture fleet and presses `keys`.
    pub fn at(keys: &str) -> Self {
        Self::on(fleet::world(), keys)
    }

    pub fn on(status: FleetStatus, keys: &str) -> Self {
        let mut ui = Self::new(Settings::default(), status);
        ui.press(keys);
        ui
    }

    /// Applies a message and simulates its effects.
    pub fn send(&mut self, msg: Msg) -> &mut Self {
        for effect in self.app.update(msg) {
            let results = self.perform(&effect);
            self.effects.push(effect);
            for result in results {
                match &mut self.delayed {
                    Some(delayed) => delayed.push(result),
                    None => _ = self.send(result),
                }
            }
        }
        self
    }

    fn perform(&self, effect: &Effect) -> Vec<Msg> {
        match effect {
            Effect::Plan(ticket, request) => {
                let plan = pooldeck_client::preview(&self.app.status().snapshot, request, self.now);
                vec![Msg::Planned(*ticket, plan.map(Arc::new))]
            }
            Effect::WhatIf(ticket, failure) => {
                let result =
                    pooldeck_status::what_if::WhatIf::new(self.app.status(), failure, self.now);
                vec![Msg::Predicted(*ticket, result.map(Arc::new))]
            }
            Effect::Submit(_) => vec![Msg::Submitted(Ok(COMMAND_KEY.to_owned()))],
            Effect::Subscribe(wanted) => {
                let history = wanted.history.iter().map(|scope| match scope {
                    UsageScope::Requests(_) => (scope.clone(), fleet::requests()),
                    _ => (scope.clone(), fleet::history()),
                });
                let output = wanted.output.get(4).map(|it| (*it, fleet::lines()));
                let usage = wanted.pool_usage.iter().map(|(pool, range)| {
                    Msg::PoolUsage(Box::new(fleet::pool_usage::pool_usage(pool, *range)))
                });
                let always = [
                    Msg::History(history.collect()),
                    Msg::Output(output.into_iter().collect()),
                ];
                always.into_iter().chain(usage).collect()
            }
            Effect::PreviewEnable(ticket, names) => {
                let hosts: Vec<_> = names
                    .iter()
                    .map(|name| format!("{name}: {{ pooldeck_use: true }}"))
                    .collect();
                let file = EnableFile {
                    file: "pooldeck-enabled.yaml".into(),
                    text: hosts.join("\n"),
                    previous: None,
                    edited_file: None,
                };
                vec![Msg::EnablePreviewed(*ticket, Ok(Box::new(file)))]
            }
            _ => Vec::new(),
        }
    }

    pub fn delay(&mut self) -> &mut Self {
        self.delayed = Some(Vec::new());
        self
    }

    pub fn deliver(&mut self) -> &mut Self {
        for msg in self.delayed.take().unwrap() {
            self.send(msg);
        }
        self
    }

    /// Presses a named key or types a word, without advancing the clock.
    pub fn key(&mut self, word: &str) -> &mut Self {
        if let Some(key) = Key::named(word) {
            let modifiers = if key.ctrl {
                KeyModifiers::CONTROL
            } else {
                KeyModifiers::NONE
            };
            return self.send(Msg::Key(KeyEvent::new(key.code, modifiers)));
        }
        for letter in word.chars() {
            self.key(&letter.to_string());
        }
        self
    }

    /// Presses space-separated keys, and waits out the input guard before any that might confirm.
    pub fn press(&mut self, keys: &str) -> &mut Self {
        for word in keys.split_whitespace() {
            if matches!(word, "Y" | "y" | "Enter") {
                self.wait(INPUT_GUARD.as_millis().try_into().unwrap());
            }
            self.key(word);
        }
        self
    }

    /// Opens the first action that contains the words of `label`.
    #[track_caller]
    pub fn choose(&mut self, label: &str) -> &mut Self {
        self.press("A")
            .key(&format!("/{label}"))
            // The pointer tells the entry from the filter's text.
            .shows(&format!("▶ {label}"))
            .key("Enter")
    }

    pub fn wait(&mut self, millis: i64) -> &mut Self {
        self.now += SignedDuration::from_millis(millis);
        self.send(Msg::Time(self.now))
    }

    pub fn status(&mut self, status: FleetStatus) -> &mut Self {
        self.send(Msg::Status(Arc::new(status)))
    }

    /// Delivers the captain's result for the submitted command.
    pub fn answer(&mut self, result: CommandResult) -> &mut Self {
        let command = Command {
            result: Some(result),
            ..Command::new("me".into(), self.now, self.submission())
        };
        self.status(fleet::changed(|it| {
            it.commands.insert(COMMAND_KEY.to_owned(), command);
        }))
    }

    /// Returns the effects that change something or expose credentials.
    pub fn writes(&self) -> Vec<Effect> {
        // Independent of `Effect::is_privileged`, which is under test.
        let is_harmless = |effect: &Effect| {
            matches!(
                effect,
                Effect::Plan(..)
                    | Effect::WhatIf(..)
                    | Effect::PreviewEnable(..)
                    | Effect::Subscribe(_)
                    | Effect::Copy(_)
                    | Effect::Mouse(_)
                    | Effect::Repaint
                    | Effect::Suspend
                    | Effect::Quit
            )
        };
        self.effects
            .iter()
            .filter(|it| !is_harmless(it))
            .cloned()
            .collect()
    }

    #[track_caller]
    pub fn wrote_nothing(&mut self) -> &mut Self {
        assert_eq!(self.writes(), []);
        self
    }

    /// Asserts that exactly one command was submitted, and returns it.
    #[track_caller]
    pub fn submission(&mut self) -> pooldeck_state::store::command::Submission {
        match &self.writes()[..] {
            [Effect::Submit(command)] => command.clone(),
            other => panic!("{} writes:\n{}", other.len(), self.text()),
        }
    }

    #[track_caller]
    pub fn submitted(&mut self) -> CommandKind {
        self.submission().kind
    }

    #[track_caller]
    pub fn submitted_plan(&mut self) -> Plan {
        match self.submitted() {
            CommandKind::Confirm(plan) => *plan,
            other => panic!("{other:?}"),
        }
    }

    /// Presses the copy key and returns the text.
    #[track_caller]
    pub fn copy(&mut self) -> String {
        match self.key("c").effects.pop() {
            Some(Effect::Copy(text)) => text,
            _ => panic!("nothing was copied:\n{}", self.text()),
        }
    }

    pub fn draw(&mut self, width: u16, height: u16) -> Buffer {
        let mut terminal = Terminal::new(TestBackend::new(width, height)).unwrap();
        let mut frame = terminal.get_frame();
        self.app.view(&mut frame);
        std::mem::take(frame.buffer_mut())
    }

    pub fn text_at(&mut self, width: u16, height: u16) -> String {
        let buffer = self.draw(width, height);
        let mut lines = Vec::new();
        for row in buffer.content.chunks(width.into()) {
            let mut line = String::with_capacity(row.len());
            for cell in row {
                line.push_str(cell.symbol());
            }
            line.truncate(line.trim_end().len());
            lines.push(line);
        }
        lines.join("\n")
    }

    pub fn text(&mut self) -> String {
        self.text_at(80, 24)
    }

    /// Asserts that the 80x24 screen contains `part`, ignoring repeated spaces.
    #[track_caller]
    pub fn shows(&mut self, part: &str) -> &mut Self {
        let text = self.text();
        assert!(squeeze(&text).contains(part), "no `{part}` in:\n{text}");
        self
    }

    #[track_caller]
    pub fn lacks(&mut self, part: &str) -> &mut Self {
        let text = self.text();
        assert!(!squeeze(&text).contains(part), "`{part}` in:\n{text}");
        self
    }
}

fn squeeze(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

pub fn names(members: &[MemberChange]) -> Vec<&str> {
    members.iter().map(|it| it.server.as_str()).collect()
}
