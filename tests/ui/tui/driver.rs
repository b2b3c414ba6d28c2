//! Test support: drives the dashboard without a terminal.

use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};
use pooldeck::{
    plan::{Plan, Request, Site, plan},
    status::FleetStatus,
    store::heartbeat::ControllerStatus,
    tui::{Effect, Model, Msg, effect::ConfirmedCommand, update, view},
};
use ratatui::{Terminal, backend::TestBackend};

use super::fixture;

pub struct Driver {
    pub model: Model,
    pub asked: Vec<ConfirmedCommand>,
    /// Every effect, in order.
    pub effects: Vec<Effect>,
    /// Overrides the planner's result.
    pub plan: Option<Plan>,
    /// If set, planner requests are queued here until `answer` is called.
    pub unanswered: Option<Vec<(u64, Box<Request>)>>,
}

impl Driver {
    pub fn new() -> Self {
        Self::on(fixture::model())
    }

    pub fn on(model: Model) -> Self {
        Self {
            model,
            asked: Vec::new(),
            effects: Vec::new(),
            plan: None,
            unanswered: None,
        }
    }

    /// Applies a message and simulates its effects.
    pub fn say(&mut self, msg: Msg) {
        for effect in update(&mut self.model, msg) {
            self.effects.push(effect.clone());
            match effect {
                Effect::Plan { ticket, request } => match &mut self.unanswered {
                    Some(unanswered) => unanswered.push((ticket, request)),
                    None => self.planned(ticket, &request),
                },
                Effect::Submit(asked) => self.asked.push(asked),
                Effect::Follow(Some((run, step))) => {
                    self.say(Msg::StepOutput(run, step, fixture::lines()));
                }
                _ => (),
            }
        }
    }

    fn planned(&mut self, ticket: u64, request: &Request) {
        let snapshot = &self.model.status.snapshot;
        let site = snapshot
            .captain
            .as_ref()
            .map_or_else(Site::default, ControllerStatus::site);
        let now = self.model.now;
        let made = plan(&snapshot.fleet, &snapshot.observed, request, now, &site);
        let made = self.plan.clone().map_or(made, Ok);
        let plan = made.map(Box::new).map_err(|error| error.to_string());
        self.say(Msg::Planned { ticket, plan });
    }

    /// Completes all queued planner requests.
    pub fn answer(&mut self) {
        for (ticket, request) in self.unanswered.take().unwrap_or_default() {
            self.planned(ticket, &request);
        }
    }

    /// Presses space-separated named keys at one-second intervals.
    pub fn press(&mut self, keys: &str) {
        for word in keys.split_whitespace() {
            self.wait(1000);
            self.say(Msg::Key(fixture::key_of(word)));
        }
    }

    /// Types text without advancing the clock.
    pub fn type_text(&mut self, text: &str) {
        for letter in text.chars() {
            self.say(Msg::Key(fixture::key_of(&letter.to_string())));
        }
    }

    /// Advances the clock.
    pub fn wait(&mut self, millis: i64) {
        let now: Timestamp = self.model.now + SignedDuration::from_millis(millis);
        self.say(Msg::Time(now));
    }

    pub fn see(&mut self, world: FleetStatus) {
        self.say(Msg::Status(Arc::new(world)));
    }

    pub fn draw(&self, width: u16, height: u16) -> Terminal<TestBackend> {
        let mut terminal = Terminal::new(TestBackend::new(width, height)).unwrap();
        terminal
            .draw(|frame| {
                view(&self.model, frame);
            })
            .unwrap();
        terminal
    }

    /// Returns the maximum scroll offset at 80x24.
    pub fn scrolls(&self) -> Option<usize> {
        let mut end = None;
        let mut terminal = Terminal::new(TestBackend::new(80, 24)).unwrap();
        terminal
            .draw(|frame| end = view(&self.model, frame))
            .unwrap();
        end
    }

    /// The screen's text at 80x24.
    pub fn text(&self) -> String {
        self.text_at(80, 24)
    }

    pub fn text_at(&self, width: u16, height: u16) -> String {
        let terminal = self.draw(width, height);
        let buffer = terminal.backend().buffer();
        let line = |y| {
            let cells = (0..width).map(|x| buffer[(x, y)].symbol());
            cells.collect::<String>().trim_end().to_owned()
        };
        (0..height).map(line).collect::<Vec<_>>().join("\n")
    }
}
