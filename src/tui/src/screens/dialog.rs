//! A popup that explains an action, collects its arguments and asks for confirmation.

use crossterm::event::{Event, KeyModifiers};
use pooldeck_commands::preview;
use pooldeck_model::{Diagnostic, SuggestedCommand, suggest};
use pooldeck_planner::ops::Request;
use pooldeck_state::store::command::CommandKind;
use pooldeck_status::{Health, format};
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
        Direction, PANEL_MARGIN, cells,
        field::{Field, FieldNames},
        panel, popup, render_text_panel,
        text::Paragraphs,
    },
};

const MAX_WIDTH: u16 = 72;

/// The rows that the fields leave for the text, the help and an error.
const RESERVED_ROWS: usize = 11;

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

/// Builds the text of a dialog from the current fleet status.
type Describe = dyn Fn(&Context) -> String;

struct FormError {
    /// The index of the invalid field, or `None` for an error of the whole form.
    field: Option<usize>,
    error: Diagnostic,
}

/// A modal form or confirmation. Enter submits a form once its required fields are filled. A dialog
/// without fields needs the confirmation key.
pub struct Dialog {
    pub title: String,
    text: String,
    describe: Option<Box<Describe>>,
    /// The command whose preview the text shows.
    command: Option<CommandKind>,
    fields: Vec<Field>,
    /// How many of the last fields are behind the row "More", which has the index of the first of them.
    hidden: usize,
    names: FieldNames,
    /// Text that must be typed, not pasted, into the only field to confirm.
    typed: Option<String>,
    focus: usize,
    /// The first visible line of the text.
    scroll: usize,
    /// How many lines of the text fit, or `None` if all do.
    page: Option<usize>,
    complete: Box<Complete>,
    errors: Vec<FormError>,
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
            hidden: 0,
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
    pub fn command(ctx: &Context, title: String, text: &str, command: CommandKind) -> Self {
        let current = preview(&ctx.status.snapshot, &command, ctx.now).unwrap_or_default();
        let typed = current.required_name().map(|(name, _)| name.to_owned());
        let submission = command.clone().typed(typed.clone());
        let submit =
            move |_: &Context, _: &[&str]| Ok(Outcome::Apply(Effect::Submit(submission.clone())));

        let mut dialog = Self::new(title, "", submit);
        dialog.command = Some(command.clone());
        let text = text.to_owned();
        dialog.describe = Some(Box::new(move |ctx| preview_text(ctx, &text, &command)));
        if typed.is_some() {
            dialog.typed = typed;
            dialog.fields.push(Field::text("", ""));
        }
        dialog
    }

    /// Returns a dialog that only shows why a command is not possible.
    pub fn refusal(title: String, error: Diagnostic) -> Self {
        let errors = vec![FormError {
            field: None,
            error: error.clone(),
        }];
        Self {
            errors,
            ..Self::new(title, "", move |_, _| Err(error.clone()))
        }
    }

    pub fn field(mut self, field: Field) -> Self {
        self.fields.push(field);
        self
    }

    /// Puts all but the first `count` fields behind "More". None of those may be required.
    pub fn showing_first(self, count: usize) -> Self {
        // "More" must save a row. Nor can it be the only row, because Enter would not submit the form.
        let hidden = self.fields.len().saturating_sub(count);
        if count == 0 || hidden == 1 {
            return self;
        }
        Self { hidden, ..self }
    }

    /// Returns the number of fields that are not behind "More".
    const fn shown(&self) -> usize {
        self.fields.len() - self.hidden
    }

    /// Returns the number of rows that can have the focus.
    fn row_count(&self) -> usize {
        self.shown() + usize::from(self.hidden > 0)
    }

    const fn is_more_focused(&self) -> bool {
        self.hidden > 0 && self.focus == self.shown()
    }

    /// Makes errors, help texts and the review name the fields instead of CLI flags.
    pub fn naming(self, names: FieldNames) -> Self {
        Self { names, ..self }
    }

    /// Returns the command that first finishes the current servers, if this dialog pauses a run that has any.
    fn pause_after_server(&self, ctx: &Context) -> Option<SuggestedCommand> {
        let Some(CommandKind::Pause(id)) = self.command else {
            return None;
        };
        let run = ctx.status.run(id)?;
        if run.rollback.is_some() || run.current_servers().is_empty() {
            return None;
        }

        suggest!("run pause", "{id} --after-server")
            .remedies()
            .first()
            .cloned()
    }

    /// Returns the next field that must be filled before the dialog can be submitted.
    fn next_missing(&self) -> Option<usize> {
        (self.focus + 1..self.fields.len()).find(|index| self.fields[*index].is_missing())
    }

    fn add_error(&mut self, field: Option<usize>, error: Diagnostic) {
        self.errors.push(FormError { field, error });
    }

    /// Returns the errors of the field with this index, or those of the whole form for `None`.
    fn errors_at(&self, field: Option<usize>) -> impl Iterator<Item = &Diagnostic> {
        self.errors
            .iter()
            .filter(move |invalid| invalid.field == field)
            .map(|invalid| &invalid.error)
    }

    /// Completes the dialog, or shows all errors and focuses the first field that has one.
    fn submit(&mut self, ctx: &mut Context) {
        self.errors.clear();
        for index in 0..self.fields.len() {
            if let Some(error) = self.fields[index].error() {
                self.add_error(Some(index), error);
            }
        }

        let values: Vec<_> = self.fields.iter().map(Field::value).collect();
        if let Some(typed) = &self.typed
            && values.first() != Some(typed)
        {
            let hint = format!("type `{typed}` exactly");
            self.add_error(None, Diagnostic::invalid_input("not confirmed", hint));
        }

        if self.errors.is_empty() {
            let values: Vec<_> = values.iter().map(String::as_str).collect();
            match (self.complete)(ctx, &values) {
                Ok(Outcome::Apply(effect)) => ctx.confirm(effect),
                Ok(Outcome::Review(request)) => {
                    ctx.push(Review::new(*request).naming(self.names.clone()));
                }
                Ok(Outcome::Confirm(dialog)) => ctx.push(dialog.naming(self.names.clone())),
                Ok(Outcome::Invalid(field, error)) => self.add_error(field, error),
                Err(error) => self.add_error(None, error),
            }
        }

        if let Some(index) = self.errors.iter().find_map(|invalid| invalid.field) {
            self.focus = index;
            if index >= self.shown() {
                self.hidden = 0;
            }
        }
    }

    /// Returns the row "More", which names as many of the hidden fields as fit.
    fn more_line(&self, ctx: &Context, label_width: usize, width: usize) -> Line<'static> {
        let theme = ctx.theme();
        let hidden = &self.fields[self.shown()..];
        let labels: Vec<_> = hidden.iter().map(|field| field.label.clone()).collect();
        let label = format!("{:label_width$}", "More › ");
        let space = width.saturating_sub(label.chars().count());
        let list = format::listed(&labels, labels.len(), space);

        if self.is_more_focused() {
            Line::from(vec![
                Span::styled(label, theme.accent),
                Span::styled(list, theme.cursor),
            ])
        } else {
            Line::from(vec![label.into(), theme.muted(list)])
        }
    }

    /// Adds the fields and their errors in at most `rows` lines, scrolled to the focus.
    fn field_lines(&self, ctx: &Context, rows: usize, form: &mut Paragraphs) {
        let theme = ctx.theme();
        let fields = &self.fields[..self.shown()];
        let label_width = fields
            .iter()
            .map(|field| field.label.len() + 1)
            .max()
            .unwrap_or(0);

        let mut text = Paragraphs::new(theme, form.width);
        let mut focused = 0..0;
        for (index, field) in fields.iter().enumerate() {
            let start = text.lines.len();
            text.line(field.line(theme, label_width, form.width.into(), index == self.focus));
            for error in self.errors_at(Some(index)) {
                let error = self.names.error(error);
                let hint = error.hint.as_deref().map(|hint| format!("; {hint}"));
                let message = error.summary() + &hint.unwrap_or_default();
                text.hanging(Span::styled("  ✕ ", theme.down), &message, theme.down);
            }
            if index == self.focus {
                focused = start..text.lines.len();
            }
        }

        if self.is_more_focused() {
            focused = text.lines.len()..text.lines.len() + 1;
        }
        if self.hidden > 0 {
            text.line(self.more_line(ctx, label_width, form.width.into()));
        }

        // Scroll to the last error of the focused field, but never past the field itself.
        let is_cut = text.lines.len() > rows;
        let first = focused.end.saturating_sub(rows).min(focused.start);
        form.lines
            .extend(text.lines.into_iter().skip(first).take(rows));

        if is_cut {
            let position = format!("field {} of {}", self.focus + 1, self.row_count());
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

    /// Returns everything below the text: the fields, their help, the prompt and the errors.
    fn form_lines(&self, ctx: &Context, width: u16, height: u16) -> Vec<Line<'static>> {
        let theme = ctx.theme();
        let mut form = Paragraphs::new(theme, width);
        form.line("");
        if let Some(typed) = &self.typed {
            form.styled(&format!("Type `{typed}` to confirm:"), theme.strong);
        }

        let rows = usize::from(height).saturating_sub(RESERVED_ROWS).max(3);
        self.field_lines(ctx, rows, &mut form);

        if self.fields.iter().any(|field| !field.help.is_empty()) {
            // A constant height keeps the fields in place while the focus moves.
            let end = form.lines.len() + 3;
            form.line("");
            let help = if self.is_more_focused() {
                format!("Enter shows {} more fields", self.hidden)
            } else {
                self.names.text(&self.fields[self.focus].help)
            };
            form.styled(&help, theme.dim);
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
        for error in self.errors_at(None) {
            form.error(Health::Down, &self.names.error(error));
        }
        form.lines
    }
}

/// Returns `text`, followed by the current preview of `command` or the reason why it is refused.
fn preview_text(ctx: &Context, text: &str, command: &CommandKind) -> String {
    let lines = match preview(&ctx.status.snapshot, command, ctx.now) {
        Ok(current) => current
            .warnings
            .iter()
            .map(|warning| format!("Warning: {warning}"))
            .chain(current.details)
            .collect(),
        Err(error) => vec![format!("Warning: {error}")],
    };
    format!("{text}\n{}", lines.join("\n")).trim().to_owned()
}

impl Screen for Dialog {
    fn kind(&self) -> ScreenKind {
        ScreenKind::Popup
    }

    fn hints(&self, ctx: &Context) -> Vec<KeyHint> {
        if self.is_more_focused() {
            return vec![(Command::Open, "show more"), (Command::Next, "next field")];
        }

        let mut hints = match (self.fields.len(), self.next_missing()) {
            (0, _) => vec![(Command::Confirm, "confirm")],
            (1, _) => vec![(Command::Open, "submit")],
            (_, None) => vec![(Command::Open, "submit"), (Command::Next, "next field")],
            (_, Some(_)) => vec![(Command::Open, ""), (Command::Next, "next field")],
        };

        if self.pause_after_server(ctx).is_some() {
            hints.push((Command::Fix, "finish the server first"));
        }
        if let Some(choice) = self.fields.get(self.focus).and_then(Field::as_choice) {
            let label = if choice.is_multiple() {
                "toggle"
            } else {
                "change"
            };
            hints.push((Command::Mark, label));
        }
        if self.page.is_some() {
            hints.push((Command::PageDown, "scroll"));
        }
        hints
    }

    fn remedies(&self, ctx: &Context) -> Vec<SuggestedCommand> {
        let refusal = self
            .command
            .as_ref()
            .and_then(|command| preview(&ctx.status.snapshot, command, ctx.now).err());
        let errors = self
            .errors
            .iter()
            .map(|invalid| &invalid.error)
            .chain(&refusal);
        errors
            .flat_map(Diagnostic::remedies)
            .cloned()
            .chain(self.pause_after_server(ctx))
            .collect()
    }

    fn refresh(&mut self, ctx: &mut Context) {
        let Some(describe) = &self.describe else {
            return;
        };

        // A key that is already in flight must not confirm text that the operator has not seen.
        let text = describe(ctx);
        if text != self.text {
            self.text = text;
            ctx.restart_guard();
        }
    }

    fn on_text(&mut self, _: &mut Context, event: &Event) -> bool {
        // Letters must not act as commands here: `q` would discard the form.
        if self.is_more_focused() {
            return event.as_key_event().is_some_and(|key| {
                key.code.as_char().is_some_and(|letter| letter != ' ')
                    && !key.modifiers.contains(KeyModifiers::CONTROL)
            });
        }
        if self.typed.is_some() && matches!(event, Event::Paste(_)) {
            return false;
        }
        let Some(field) = self.fields.get_mut(self.focus) else {
            return false;
        };
        if !field.edit(event) {
            return false;
        }

        // The edit may have fixed the errors of this field and those of the whole form.
        self.errors
            .retain(|invalid| invalid.field.is_some_and(|field| field != self.focus));
        true
    }

    fn on_command(&mut self, ctx: &mut Context, command: Command) -> bool {
        match (command, self.row_count()) {
            (Command::Open | Command::Mark, _) if self.is_more_focused() => self.hidden = 0,
            // Enter may have opened this dialog, so a repeated Enter must not confirm it.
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
            // Up and Down scroll the text if there is no other field to move to.
            (Command::Down, 0 | 1) => self.scroll += 1,
            (Command::Up, 0 | 1) => self.scroll = self.scroll.saturating_sub(1),
            (Command::Next | Command::Down, count @ 1..) => {
                self.focus = Direction::Forward.step(self.focus, count);
            }
            (Command::Previous | Command::Up, count @ 1..) => {
                self.focus = Direction::Backward.step(self.focus, count);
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
        self.errors = vec![FormError { field: None, error }];
    }

    fn view(&mut self, ctx: &Context, area: Rect, buf: &mut Buffer) {
        let theme = ctx.theme();
        let width = area.width.min(MAX_WIDTH);
        let form = self.form_lines(ctx, width - PANEL_MARGIN, area.height);

        // The text scrolls in the rows that the form leaves.
        let mut text = Paragraphs::new(theme, width - PANEL_MARGIN);
        text.plain(&ctx.hint(&self.names.text(&self.text)));
        let rows = usize::from(area.height).saturating_sub(form.len() + 2);
        self.page = (text.lines.len() > rows).then_some(rows.saturating_sub(1));
        self.scroll = self.scroll.min(text.lines.len().saturating_sub(rows));
        text.lines.drain(..self.scroll);

        let mut lines = text.limit(rows);
        lines.extend(form);
        let area = popup(area, width, cells(lines.len()) + 2, buf);
        let block = panel(theme, self.title.clone()).border_style(theme.accent);
        render_text_panel(block, lines, area, buf);
    }
}
