//! A popup that explains an action, collects its arguments and asks for confirmation.

use crossterm::event::Event;
use ratatui::{
    buffer::Buffer,
    layout::Rect,
    text::{Line, Span},
};

use super::{Hint, Screen, ScreenKind, review::Review};
use crate::{
    commands::preview,
    model::Diagnostic,
    ops::Request,
    status::Health,
    store::command::CommandKind,
    tui::{
        Effect,
        context::Context,
        keymap::Command,
        widgets::{
            PANEL_MARGIN, cells, input::TextInput, panel, popup, render_lines, render_panel,
            text::Paragraphs,
        },
    },
};

/// What a completed dialog leads to.
pub enum Outcome {
    Apply(Effect),
    Review(Box<Request>),
    /// Opens another dialog, which previews the action.
    Confirm(Box<Dialog>),
    /// Shows an error, and moves the focus to the field with this index.
    Invalid(Option<usize>, Diagnostic),
}

impl From<CommandKind> for Outcome {
    fn from(command: CommandKind) -> Self {
        Self::Apply(Effect::Submit(command.into()))
    }
}

/// Validates the values of the fields.
type Complete = dyn Fn(&Context, &[&str]) -> Result<Outcome, Diagnostic>;
type Describe = dyn Fn(&Context) -> String;

struct Field {
    label: String,
    placeholder: String,
    /// Shown while the field has the focus.
    help: String,
    input: TextInput,
    /// Text that must be typed, not pasted, to confirm.
    required: Option<String>,
}

/// Confirmed with Enter in its last field, or with the confirmation key if it has no fields.
pub struct Dialog {
    pub title: String,
    text: String,
    describe: Option<Box<Describe>>,
    fields: Vec<Field>,
    focus: usize,
    /// The first visible line of the text, and how many lines fit if not all do.
    scroll: usize,
    page: Option<usize>,
    complete: Box<Complete>,
    error: Option<Diagnostic>,
}

impl Dialog {
    pub fn new(
        title: String,
        text: &str,
        complete: impl Fn(&Context, &[&str]) -> Result<Outcome, Diagnostic> + 'static,
    ) -> Self {
        Self {
            title,
            text: text.to_owned(),
            describe: None,
            fields: Vec::new(),
            focus: 0,
            scroll: 0,
            page: None,
            complete: Box::new(complete),
            error: None,
        }
    }

    /// Returns a dialog that shows `text` and the command's current preview, and submits the command
    /// with the confirmation that it requires now.
    pub fn command(ctx: &Context, title: String, text: &'static str, command: CommandKind) -> Self {
        let current = preview(&ctx.status.snapshot, &command, ctx.now).unwrap_or_default();
        let typed = current.required_name().map(|(name, _)| name.to_owned());
        let submission = command.clone().typed(typed.clone());
        let submit =
            move |_: &Context, _: &[&str]| Ok(Outcome::Apply(Effect::Submit(submission.clone())));
        let dialog = Self::new(title, "", submit).describe(move |ctx| {
            let lines = match preview(&ctx.status.snapshot, &command, ctx.now) {
                Ok(it) => it
                    .warnings
                    .iter()
                    .map(|it| format!("Warning: {it}"))
                    .chain(it.details)
                    .collect(),
                Err(error) => vec![format!("Warning: {}", error.summary())],
            };
            format!("{text}\n{}", lines.join("\n")).trim().to_owned()
        });
        match typed {
            Some(name) => dialog.typed_confirmation(name),
            None => dialog,
        }
    }

    /// Replaces the text with one that follows the fleet status.
    fn describe(self, describe: impl Fn(&Context) -> String + 'static) -> Self {
        Self {
            describe: Some(Box::new(describe)),
            ..self
        }
    }

    pub fn field(mut self, label: &str, placeholder: &str) -> Self {
        self.fields.push(Field {
            label: label.to_owned(),
            placeholder: placeholder.to_owned(),
            help: String::new(),
            input: TextInput::default(),
            required: None,
        });
        self
    }

    /// Sets the initial text of the field that was added last.
    pub fn value(mut self, text: String) -> Self {
        if let Some(field) = self.fields.last_mut() {
            field.input = TextInput::new(text);
        }
        self
    }

    /// Sets the help text of the field that was added last.
    pub fn help(mut self, text: String) -> Self {
        if let Some(field) = self.fields.last_mut() {
            field.help = text;
        }
        self
    }

    /// Adds a field in which `required` must be typed.
    fn typed_confirmation(mut self, required: String) -> Self {
        self.fields.push(Field {
            label: String::new(),
            placeholder: String::new(),
            help: String::new(),
            input: TextInput::default(),
            required: Some(required),
        });
        self
    }

    fn submit(&mut self, ctx: &mut Context) -> Result<(), Diagnostic> {
        for field in &self.fields {
            if let Some(required) = field
                .required
                .as_ref()
                .filter(|it| *it != field.input.value())
            {
                return Err(Diagnostic::invalid_input(
                    "not confirmed",
                    format!("type `{required}` exactly"),
                ));
            }
        }
        let values: Vec<&str> = self
            .fields
            .iter()
            .map(|field| field.input.value().trim())
            .collect();
        match (self.complete)(ctx, &values)? {
            Outcome::Apply(effect) => ctx.confirm(effect),
            Outcome::Review(request) => ctx.push(Review::new(*request)),
            Outcome::Confirm(dialog) => ctx.push(*dialog),
            Outcome::Invalid(field, error) => {
                self.focus = field.unwrap_or(self.focus);
                return Err(error);
            }
        }
        Ok(())
    }
}

impl Screen for Dialog {
    fn kind(&self) -> ScreenKind {
        ScreenKind::Popup
    }

    fn hints(&self, _: &Context) -> Vec<Hint> {
        let mut hints = match self.fields.len() {
            0 => vec![(Command::Confirm, "confirm")],
            1 => vec![(Command::Open, "submit")],
            count if self.focus + 1 == count => {
                vec![(Command::Open, "submit"), (Command::Next, "next field")]
            }
            _ => vec![(Command::Open, ""), (Command::Next, "next field")],
        };
        hints.extend(self.page.map(|_| (Command::PageDown, "scroll")));
        hints
    }

    fn refresh(&mut self, ctx: &mut Context) {
        if let Some(text) = self
            .describe
            .as_ref()
            .map(|describe| describe(ctx))
            .filter(|it| *it != self.text)
        {
            self.text = text;
            ctx.restart_guard();
        }
    }

    fn on_text(&mut self, _: &mut Context, event: &Event) -> bool {
        let field = self.fields.get_mut(self.focus);
        field.is_some_and(|it| {
            (it.required.is_none() || !matches!(event, Event::Paste(_))) && it.input.edit(event)
        })
    }

    fn on_command(&mut self, ctx: &mut Context, command: Command) -> bool {
        match (command, self.fields.len()) {
            (Command::Open, 0) => {
                ctx.warn(&format!("Press {} to confirm.", ctx.key(Command::Confirm)));
            }
            (Command::Open, count) if self.focus + 1 < count => self.focus += 1,
            (Command::Open | Command::Confirm, _) => self.error = self.submit(ctx).err(),
            (Command::PageDown, _) => self.scroll += self.page.unwrap_or(0),
            (Command::PageUp, _) => {
                self.scroll = self.scroll.saturating_sub(self.page.unwrap_or(0));
            }
            (Command::Down, 0 | 1) => self.scroll += 1,
            (Command::Up, 0 | 1) => self.scroll = self.scroll.saturating_sub(1),
            (Command::Next | Command::Down, count @ 1..) => self.focus = (self.focus + 1) % count,
            (Command::Previous | Command::Up, count @ 1..) => {
                self.focus = (self.focus + count - 1) % count;
            }
            _ => return false,
        }
        true
    }

    fn on_rejected(&mut self, _: &mut Context, error: Diagnostic) {
        self.error = Some(error);
    }

    fn view(&mut self, ctx: &Context, area: Rect, buf: &mut Buffer) {
        let theme = ctx.theme();
        let width = area.width.min(72);
        let mut form = Paragraphs::new(theme, width - PANEL_MARGIN);
        form.line("");
        let label_width = self
            .fields
            .iter()
            .map(|it| it.label.len() + 1)
            .max()
            .unwrap_or(0);
        // Leave room for the text, the help and an error. The fields scroll with the focus.
        let visible = usize::from(area.height).saturating_sub(11).max(3);
        let first = (self.focus + 1).saturating_sub(visible);
        for (index, field) in self.fields.iter().enumerate().skip(first).take(visible) {
            if let Some(required) = &field.required {
                form.styled(&format!("Type `{required}` to confirm:"), theme.strong);
            }
            let mut line = Line::from(format!("{:label_width$}", field.label));
            let space = usize::from(form.width).saturating_sub(label_width + 2);
            line.extend(
                field
                    .input
                    .line(theme, space, index == self.focus, &field.placeholder),
            );
            form.line(line);
        }
        if visible < self.fields.len() {
            form.line(theme.muted(format!("field {} of {}", self.focus + 1, self.fields.len())));
        }
        if let Some(field) = self.fields.get(self.focus).filter(|it| !it.help.is_empty()) {
            form.line("");
            form.styled(&field.help, theme.muted("").style);
        }
        if self.fields.is_empty() {
            form.line(vec![
                "Press ".into(),
                Span::styled(ctx.key(Command::Confirm), theme.accent),
                " to confirm.".into(),
            ]);
        }
        if let Some(error) = &self.error {
            form.error(Health::Down, error);
        }
        let mut text = Paragraphs::new(theme, form.width);
        text.plain(&ctx.hint(&self.text));
        let rows = usize::from(area.height).saturating_sub(form.lines.len() + 2);
        self.page = (text.lines.len() > rows).then_some(rows.saturating_sub(1));
        self.scroll = self.scroll.min(text.lines.len().saturating_sub(rows));
        text.lines.drain(..self.scroll);
        let mut lines = text.limit(rows);
        lines.extend(form.lines);
        let area = popup(area, width, cells(lines.len()) + 2, buf);
        render_lines(
            lines,
            render_panel(
                panel(theme, self.title.clone()).border_style(theme.accent),
                area,
                buf,
            ),
            buf,
        );
    }
}
