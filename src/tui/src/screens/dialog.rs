//! A popup that explains an action, collects its arguments and asks for confirmation.

use crossterm::event::Event;
use pooldeck_model::{Diagnostic, SuggestedCommand, suggest};
use pooldeck_planner::ops::Request;
use pooldeck_state::{
    commands::preview,
    status::{Health, format},
    store::command::CommandKind,
};
use ratatui::{
    buffer::Buffer,
    layout::Rect,
    text::{Line, Span},
};

use super::{KeyHint, Screen, ScreenKind, review::Review};
use crate::{
    Effect,
    context::Context,
    keymap::Command,
    widgets::{
        PANEL_MARGIN, cells,
        field::{Field, FieldNames},
        panel, popup, render_lines, render_panel,
        text::Paragraphs,
    },
};

/// What a completed dialog leads to.
pub enum Outcome {
    Apply(Effect),
    Review(Box<Request>),
    /// Opens another dialog, which previews the action.
    Confirm(Box<Dialog>),
    /// Shows an error at the field with this index, or below all fields.
    Invalid(Option<usize>, Diagnostic),
}

impl From<CommandKind> for Outcome {
    fn from(command: CommandKind) -> Self {
        Self::Apply(Effect::Submit(command.into()))
    }
}

/// Receives the values of the fields once each of them is valid.
type Complete = dyn Fn(&Context, &[&str]) -> Result<Outcome, Diagnostic>;
type Describe = dyn Fn(&Context) -> String;

/// A modal form or confirmation. Enter submits a form once its required fields are filled. A dialog
/// without fields needs the confirmation key.
pub struct Dialog {
    pub title: String,
    text: String,
    describe: Option<Box<Describe>>,
    /// The command whose preview the text shows.
    command: Option<CommandKind>,
    fields: Vec<Field>,
    names: FieldNames,
    /// Text that must be typed, not pasted, into the only field to confirm.
    typed: Option<String>,
    focus: usize,
    /// The first visible line of the text, and how many lines fit if not all do.
    scroll: usize,
    page: Option<usize>,
    complete: Box<Complete>,
    /// Validation errors, each with the index of its field or `None` for the whole form.
    errors: Vec<(Option<usize>, Diagnostic)>,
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
            command: None,
            fields: Vec::new(),
            names: FieldNames::default(),
            typed: None,
            focus: 0,
            scroll: 0,
            page: None,
            complete: Box::new(complete),
            errors: Vec::new(),
        }
    }

    /// Returns a dialog that shows `text` and the command's current preview, and submits the command
    /// with the confirmation that it requires now.
    pub fn command(ctx: &Context, title: String, text: &'static str, command: CommandKind) -> Self {
        let current = preview(&ctx.status.snapshot, &command, ctx.now).unwrap_or_default();
        let typed = current.required_name().map(|(name, _)| name.to_owned());
        let (submission, previewed) = (command.clone().typed(typed.clone()), command.clone());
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
                Err(error) => vec![format!("Warning: {error}")],
            };
            format!("{text}\n{}", lines.join("\n")).trim().to_owned()
        });
        let dialog = Self {
            command: Some(previewed),
            ..dialog
        };
        match typed {
            Some(name) => Self {
                typed: Some(name),
                ..dialog.field(Field::text("", ""))
            },
            None => dialog,
        }
    }

    /// Returns a dialog that only shows why a command is not possible.
    pub fn refusal(title: String, error: Diagnostic) -> Self {
        let errors = vec![(None, error.clone())];
        Self {
            errors,
            ..Self::new(title, "", move |_, _| Err(error.clone()))
        }
    }

    /// Replaces the text with one that follows the fleet status.
    fn describe(self, describe: impl Fn(&Context) -> String + 'static) -> Self {
        Self {
            describe: Some(Box::new(describe)),
            ..self
        }
    }

    pub fn field(mut self, field: Field) -> Self {
        self.fields.push(field);
        self
    }

    /// Makes errors, help texts and the review name the fields instead of CLI flags.
    pub fn naming(self, names: FieldNames) -> Self {
        Self { names, ..self }
    }

    /// Returns the command that first finishes the current servers, if this dialog pauses a run that has any.
    fn later_pause(&self, ctx: &Context) -> Option<SuggestedCommand> {
        let Some(CommandKind::Pause(id)) = self.command else {
            return None;
        };
        ctx.status
            .run(id)
            .filter(|run| run.rollback.is_none() && !run.current_servers().is_empty())?;
        suggest!("run pause", "{id} --after-server")
            .remedies()
            .first()
            .cloned()
    }

    /// Returns the next field that must be filled before the dialog can be submitted.
    fn next_missing(&self) -> Option<usize> {
        (self.focus + 1..self.fields.len()).find(|index| self.fields[*index].is_missing())
    }

    /// Completes the dialog, or shows all errors and focuses the first field that has one.
    fn submit(&mut self, ctx: &mut Context) {
        let fields = self.fields.iter().enumerate();
        let errors = fields.filter_map(|(index, field)| Some((Some(index), field.error()?)));
        self.errors = errors.collect();
        let values: Vec<_> = self.fields.iter().map(Field::value).collect();
        if let Some(typed) = self.typed.as_ref().filter(|it| values.first() != Some(*it)) {
            let hint = format!("type `{typed}` exactly");
            self.errors
                .push((None, Diagnostic::invalid_input("not confirmed", hint)));
        }
        if self.errors.is_empty() {
            let values: Vec<_> = values.iter().map(String::as_str).collect();
            match (self.complete)(ctx, &values) {
                Ok(Outcome::Apply(effect)) => ctx.confirm(effect),
                Ok(Outcome::Review(request)) => {
                    ctx.push(Review::new(*request).naming(self.names.clone()));
                }
                Ok(Outcome::Confirm(dialog)) => ctx.push(dialog.naming(self.names.clone())),
                Ok(Outcome::Invalid(field, error)) => self.errors.push((field, error)),
                Err(error) => self.errors.push((None, error)),
            }
        }
        self.focus = self.errors.iter().find_map(|it| it.0).unwrap_or(self.focus);
    }

    /// Adds the fields and their errors in at most `rows` lines, scrolled to the focus.
    fn field_lines(&self, ctx: &Context, rows: usize, form: &mut Paragraphs) {
        let theme = ctx.theme();
        let label_width = self
            .fields
            .iter()
            .map(|it| it.label.len() + 1)
            .max()
            .unwrap_or(0);
        let mut text = Paragraphs::new(theme, form.width);
        let mut focused = 0..0;
        for (index, field) in self.fields.iter().enumerate() {
            let start = text.lines.len();
            text.line(field.line(theme, label_width, form.width.into(), index == self.focus));
            for (_, error) in self.errors.iter().filter(|it| it.0 == Some(index)) {
                let error = self.names.error(error);
                let hint = error.hint.as_deref().map(|hint| format!("; {hint}"));
                let message = error.summary() + &hint.unwrap_or_default();
                text.hanging(Span::styled("  ✕ ", theme.down), &message, theme.down);
            }
            if index == self.focus {
                focused = start..text.lines.len();
            }
        }
        let is_cut = text.lines.len() > rows;
        let first = focused.end.saturating_sub(rows).min(focused.start);
        form.lines
            .extend(text.lines.into_iter().skip(first).take(rows));
        if is_cut {
            let position = format!("field {} of {}", self.focus + 1, self.fields.len());
            let errors = match self.errors.len() {
                0 => String::new(),
                count => format!(", {}", format::count(count, "error")),
            };
            form.line(vec![
                theme.muted(position),
                Span::styled(errors, theme.down),
            ]);
        }
    }
}

impl Screen for Dialog {
    fn kind(&self) -> ScreenKind {
        ScreenKind::Popup
    }

    fn hints(&self, ctx: &Context) -> Vec<KeyHint> {
        let mut hints = match (self.fields.len(), self.next_missing()) {
            (0, _) => vec![(Command::Confirm, "confirm")],
            (1, _) => vec![(Command::Open, "submit")],
            (_, None) => vec![(Command::Open, "submit"), (Command::Next, "next field")],
            (_, Some(_)) => vec![(Command::Open, ""), (Command::Next, "next field")],
        };
        hints.extend(
            self.later_pause(ctx)
                .map(|_| (Command::Fix, "finish the server first")),
        );
        let choice = self.fields.get(self.focus).and_then(Field::as_choice);
        hints.extend(choice.map(|it| {
            (
                Command::Mark,
                if it.is_multiple() { "toggle" } else { "change" },
            )
        }));
        hints.extend(self.page.map(|_| (Command::PageDown, "scroll")));
        hints
    }

    fn remedies(&self, ctx: &Context) -> Vec<SuggestedCommand> {
        let refusal = self
            .command
            .as_ref()
            .and_then(|command| preview(&ctx.status.snapshot, command, ctx.now).err());
        let errors = self.errors.iter().map(|(_, error)| error).chain(&refusal);
        errors
            .flat_map(Diagnostic::remedies)
            .cloned()
            .chain(self.later_pause(ctx))
            .collect()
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
        let is_allowed = self.typed.is_none() || !matches!(event, Event::Paste(_));
        let field = self.fields.get_mut(self.focus);
        let edited = is_allowed && field.is_some_and(|it| it.edit(event));
        if edited {
            self.errors
                .retain(|(field, _)| field.is_some_and(|field| field != self.focus));
        }
        edited
    }

    fn on_command(&mut self, ctx: &mut Context, command: Command) -> bool {
        match (command, self.fields.len()) {
            (Command::Open, 0) => {
                ctx.warn(&format!("Press {} to confirm.", ctx.key(Command::Confirm)));
            }
            (Command::Open | Command::Confirm, _) => match self.next_missing() {
                Some(index) => self.focus = index,
                None => self.submit(ctx),
            },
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

    fn fill(&mut self, label: &str, value: &str) {
        for field in self.fields.iter_mut().filter(|field| field.label == label) {
            field.set(value);
        }
    }

    fn on_rejected(&mut self, _: &mut Context, error: Diagnostic) {
        self.errors = vec![(None, error)];
    }

    fn view(&mut self, ctx: &Context, area: Rect, buf: &mut Buffer) {
        let theme = ctx.theme();
        let width = area.width.min(72);
        let mut form = Paragraphs::new(theme, width - PANEL_MARGIN);
        form.line("");
        if let Some(typed) = &self.typed {
            form.styled(&format!("Type `{typed}` to confirm:"), theme.strong);
        }
        // Leave room for the text, the help and an error.
        self.field_lines(
            ctx,
            usize::from(area.height).saturating_sub(11).max(3),
            &mut form,
        );
        if self.fields.iter().any(|it| !it.help.is_empty()) {
            // A constant height keeps the fields in place while the focus moves.
            let end = form.lines.len() + 3;
            form.line("");
            form.styled(&self.names.text(&self.fields[self.focus].help), theme.dim);
            form.lines
                .resize(end.max(form.lines.len()), Line::default());
        }
        if self.fields.is_empty() && self.errors.is_empty() {
            form.line(vec![
                "Press ".into(),
                Span::styled(ctx.key(Command::Confirm), theme.accent),
                " to confirm.".into(),
            ]);
        }
        for (_, error) in self.errors.iter().filter(|it| it.0.is_none()) {
            form.error(Health::Down, &self.names.error(error));
        }
        let mut text = Paragraphs::new(theme, form.width);
        text.plain(&ctx.hint(&self.names.text(&self.text)));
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
