//! A scrollable page of live text, such as the help, a log or a list of events.

use ratatui::{buffer::Buffer, layout::Rect};

use super::{KeyHint, Screen, ScreenKind};
use crate::{
    Effect, Subscription,
    context::Context,
    keymap::Command,
    widgets::{
        PANEL_MARGIN,
        input::Filter,
        text::{Paragraphs, ScrollView, Section},
    },
};

type Content = dyn Fn(&Context, &mut Paragraphs, &Filter) -> Vec<Section>;

pub struct TextPage {
    title: &'static str,
    content: Box<Content>,
    scroll: ScrollView,
    filter: Filter,
    subscription: Box<dyn Fn(&Context) -> Subscription>,
}

impl TextPage {
    /// Returns a page that calls `content` for every frame.
    pub fn new(
        title: &'static str,
        content: impl Fn(&Context, &mut Paragraphs, &Filter) -> Vec<Section> + 'static,
    ) -> Self {
        Self {
            title,
            content: Box::new(content),
            scroll: ScrollView::default(),
            filter: Filter::default(),
            subscription: Box::new(|_| Subscription::default()),
        }
    }

    /// Subscribes to data that the status does not have.
    pub fn subscribing(self, subscription: impl Fn(&Context) -> Subscription + 'static) -> Self {
        Self {
            subscription: Box::new(subscription),
            ..self
        }
    }

    /// Subscribes to step output and keeps its end in view.
    pub fn following(self, subscription: Subscription) -> Self {
        Self {
            scroll: ScrollView::tailing(),
            ..self.subscribing(move |_| subscription.clone())
        }
    }

    fn sections(&self, ctx: &Context, width: u16) -> Vec<Section> {
        (self.content)(ctx, &mut Paragraphs::new(ctx.theme(), width), &self.filter)
    }
}

impl Screen for TextPage {
    fn title(&self) -> String {
        self.title.to_owned()
    }

    fn kind(&self) -> ScreenKind {
        ScreenKind::Form
    }

    fn hints(&self, ctx: &Context) -> Vec<KeyHint> {
        let mut hints = vec![(Command::Up, ""), (Command::Down, "scroll")];
        if self.subscription(ctx).usage_totals.is_some() {
            hints.push((Command::Range, "period of usage"));
        }
        hints.extend([(Command::Filter, "filter"), (Command::Copy, "copy")]);
        hints
    }

    fn subscription(&self, ctx: &Context) -> Subscription {
        (self.subscription)(ctx)
    }

    fn filter(&mut self) -> Option<&mut Filter> {
        Some(&mut self.filter)
    }

    fn on_command(&mut self, ctx: &mut Context, command: Command) -> bool {
        match command {
            Command::Copy => {
                // The maximum width keeps the copied lines from being wrapped.
                let lines: Vec<_> = self
                    .sections(ctx, u16::MAX)
                    .into_iter()
                    .flat_map(|section| section.lines)
                    .map(|line| line.to_string())
                    .collect();
                ctx.emit(Effect::Copy(lines.join("\n")));
            }
            Command::Help if self.title == super::help::TITLE => ctx.pop(),
            _ => return self.scroll.on_command(command),
        }
        true
    }

    fn view(&mut self, ctx: &Context, area: Rect, buf: &mut Buffer) {
        let sections = self.sections(ctx, area.width - PANEL_MARGIN);
        self.scroll.render(ctx.theme(), sections, area, buf);
    }
}
