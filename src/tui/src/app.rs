//! The screen stack, and the routing of messages to screens. Performs no I/O.
//!
//! A key is offered to the focused text field first. Otherwise it becomes a [`Command`], which goes
//! to the first of these that accepts it: the chart cursor, the filter, the top screen, the global
//! keys, and the actions on the selection.
//!
//! Screens cannot change the stack themselves. They queue navigation and effects in the [`Context`],
//! and [`App::update`] collects both after each message.

use std::{mem, sync::Arc};

use crossterm::event::{Event, KeyEvent};
use jiff::Timestamp;
use pooldeck_model::{Diagnostic, ErrorKind, SuggestedCommand, usage::HistoryRange};
use pooldeck_planner::plan::format;
use pooldeck_state::store::command::{COMMAND_RESULT_TIMEOUT, CommandResult};
use pooldeck_status::{FleetStatus, Health};
use ratatui::{
    Frame,
    layout::{Constraint, Layout},
};

use crate::{
    Effect, MIN_SIZE, Msg, Settings, Subscription,
    actions::Target,
    chrome::{self, TABS},
    context::{Context, Navigation, Pending},
    keymap::Command,
    remedies,
    screens::{
        Screen, ScreenKind, alerts::AlertList, help, history::HistoryList, menu::Menu,
        overview::Overview, review::Review, run::RunPage, runs::RunList, servers::ServerList,
        time_axis,
    },
    theme::to_ascii,
};

/// The keys of actions that only a selected pool has.
const POOL_COMMANDS: [Command; 7] = [
    Command::Usage,
    Command::Details,
    Command::Upgrade,
    Command::Addons,
    Command::Kubeconfig,
    Command::AutoHeal,
    Command::Backup,
];

/// The whole state of the dashboard.
pub struct App {
    ctx: Context,
    /// One screen for each of [`TABS`]. They keep their selection while hidden.
    tabs: [Box<dyn Screen>; TABS.len()],
    tab: usize,
    /// Screens opened from the current tab, with the visible one last.
    stack: Vec<Box<dyn Screen>>,
    subscription: Subscription,
    mouse: bool,
    /// The columns of the tabs in the last frame.
    tab_columns: Vec<std::ops::Range<usize>>,
    too_small: bool,
}

impl App {
    pub fn new(settings: Settings, status: Arc<FleetStatus>, now: Timestamp) -> Self {
        let mut app = Self {
            ctx: Context::new(settings, status, now),
            tabs: [
                Box::<Overview>::default(),
                Box::<ServerList>::default(),
                Box::<RunList>::default(),
                Box::<AlertList>::default(),
                Box::<HistoryList>::default(),
            ],
            tab: 0,
            stack: Vec::new(),
            subscription: Subscription::default(),
            mouse: false,
            tab_columns: Vec::new(),
            too_small: false,
        };
        app.refresh();
        app
    }

    pub const fn status(&self) -> &Arc<FleetStatus> {
        &self.ctx.status
    }

    /// Returns whether something that the user is waiting for has changed since the last frame.
    pub const fn needs_prompt_redraw(&self) -> bool {
        self.ctx.urgent
    }

    /// Applies a message and returns the effects to perform.
    pub fn update(&mut self, msg: Msg) -> Vec<Effect> {
        self.on_message(msg);

        // A command's result can open a screen, and the visible screen determines the subscription.
        self.poll_command();
        self.navigate();
        self.subscribe();

        mem::take(&mut self.ctx.effects)
    }

    /// Stores the message's data in the context, or passes the message to its handler.
    fn on_message(&mut self, msg: Msg) {
        let ctx = &mut self.ctx;
        match msg {
            Msg::Time(now) => ctx.now = now,

            // User input. While it is blocked, `on_key` still accepts a few keys, such as quit.
            Msg::Key(key) => self.on_key(key),
            Msg::Paste(_) | Msg::Wheel(_) | Msg::Click(_)
                if self.too_small || ctx.pending.is_some() => {}
            Msg::Paste(text) => {
                if !self.on_text(&Event::Paste(text)) {
                    self.ctx.warn("Pasting is not possible here.");
                }
            }
            Msg::Wheel(rows) => {
                for _ in 0..rows.unsigned_abs() {
                    self.on_command(if rows < 0 { Command::Up } else { Command::Down });
                }
            }
            Msg::Click(position) => self.on_click(position),

            // Data from the store. Data that a screen has been waiting for is urgent. Updates of
            // what it already shows can wait for the next background frame.
            Msg::Status(status) => {
                ctx.status = status;
                ctx.read_error = None;
                if !ctx.is_stale() {
                    ctx.captain_started = None;
                }
                self.refresh();
            }
            Msg::History(history) => {
                ctx.urgent |= !history.keys().eq(ctx.history.keys());
                ctx.history = history;
            }
            Msg::PoolUsage(usage) => {
                let shown = ctx.pool_usage.as_ref();
                ctx.urgent |= shown
                    .is_none_or(|shown| shown.pool != usage.pool || shown.range != usage.range);
                ctx.pool_usage = Some(usage);
                self.refresh();
            }
            Msg::UsageTotals(totals) => {
                // Totals for a previous period can arrive after the subscription has changed.
                let period = totals.time.end.duration_since(totals.time.start);
                if self.subscription.usage_totals == Some(period) {
                    ctx.urgent |= ctx.usage_totals.replace(totals).is_none();
                }
            }
            Msg::Output(output) => {
                ctx.urgent |= !output.keys().eq(ctx.output.keys());
                ctx.output = output;
            }
            Msg::ReadError(error) => ctx.read_error = Some(error),
            Msg::WriteError(error) => ctx.write_error = error,

            Msg::CaptainStarting => ctx.captain_started = Some(ctx.now),
            Msg::CaptainStartFailed(error) => {
                ctx.captain_started = None;
                ctx.report(&error);
            }

            // Results of effects. Those with a ticket go to every open screen, because the one
            // that holds the ticket may be covered by now.
            Msg::Planned(..) | Msg::Predicted(..) | Msg::LogRead(..) | Msg::EnablePreviewed(..) => {
                for screen in &mut self.stack {
                    screen.on_result(ctx, &msg);
                }
            }
            Msg::Submitted(Ok(queued)) => {
                if let Some(Pending::Command { key, .. }) = &mut ctx.pending {
                    *key = Some(queued);
                }
            }
            Msg::Submitted(Err(error))
            | Msg::Finished(Err(error))
            | Msg::ServersAdded(Err(error))
            | Msg::BackupKeyCreated(Err(error)) => self.fail(error),
            Msg::BackupKeyCreated(Ok((file, recipient))) => self.on_backup_key(&file, &recipient),
            Msg::Finished(Ok(message)) => self.finish(&message),
            Msg::ServersAdded(Ok(addition)) => {
                self.close_dialogs();
                self.ctx.push(crate::add_servers::result(*addition));
            }
            Msg::Issued(notes) => {
                self.close_dialogs();
                self.ctx.push(crate::access::issued(notes));
            }
            Msg::Withdrawn(result) => self.on_withdrawn(result),
            Msg::Notice(Ok(message)) => ctx.notify(Health::Ok, &message),
            Msg::Notice(Err(error)) => ctx.report(&error),

            // The state of the terminal.
            Msg::DisplayCurrent(current) => {
                ctx.display_current = current;
                ctx.restart_guard();
            }
            Msg::SlowLink(slow) => ctx.slow_link = slow,
        }
    }

    /// Draws a frame. Screens record their page size and scroll position while drawing.
    pub fn view(&mut self, frame: &mut Frame) {
        let area = frame.area();
        let too_small = area.width < MIN_SIZE.width || area.height < MIN_SIZE.height;
        let was_too_small = mem::replace(&mut self.too_small, too_small);
        if was_too_small {
            // The last frame hid the screen, so the user has not seen what a key would confirm.
            self.ctx.restart_guard();
        }
        self.ctx.urgent = false;
        if too_small {
            return chrome::too_small(area, frame);
        }

        let buf = frame.buffer_mut();
        let pages = self
            .stack
            .iter()
            .filter(|screen| screen.kind() != ScreenKind::Popup);
        let path: Vec<String> = pages.map(|page| page.title()).collect();
        let chrome::Header {
            lines: header,
            tabs,
        } = chrome::header(&self.ctx, self.tab, &path, area.width);
        self.tab_columns = tabs;

        // This footer is built only to measure its height.
        let is_tab = self.stack.is_empty();
        let (screen, ctx) = self.top();
        let footer = chrome::footer(ctx, screen, is_tab, area.width);
        let [top, body, bottom] = area.layout(&Layout::vertical([
            Constraint::Length(crate::widgets::cells(header.len())),
            Constraint::Fill(1),
            Constraint::Length(crate::widgets::cells(footer.len())),
        ]));
        crate::widgets::render_lines(header, top, buf);

        let (page, ctx) = self.page();
        page.view(ctx, body, buf);
        if page.kind() == ScreenKind::Page && ctx.is_stale() {
            chrome::fade(ctx, body, buf);
        }

        let (screen, ctx) = self.top();
        if screen.kind() == ScreenKind::Popup {
            chrome::fade(ctx, body, buf);
            screen.view(ctx, body, buf);
        }

        // The hints depend on whether the content that was just drawn can scroll.
        let footer = chrome::footer(ctx, screen, is_tab, area.width);
        crate::widgets::render_lines(footer, bottom, buf);

        if ctx.settings.appearance.ascii {
            to_ascii(buf);
        }
    }

    /// Returns the screen that receives input.
    fn top(&mut self) -> (&mut dyn Screen, &mut Context) {
        let screen = self.stack.last_mut().unwrap_or(&mut self.tabs[self.tab]);
        (screen.as_mut(), &mut self.ctx)
    }

    /// Returns the screen that fills the terminal, which may be behind a popup.
    fn page(&mut self) -> (&mut dyn Screen, &mut Context) {
        let screen = self
            .stack
            .iter_mut()
            .rfind(|screen| screen.kind() != ScreenKind::Popup);
        (
            screen.unwrap_or(&mut self.tabs[self.tab]).as_mut(),
            &mut self.ctx,
        )
    }

    /// Rebuilds the derived state of the visible page, and of the popup over it.
    fn refresh(&mut self) {
        let (page, ctx) = self.page();
        page.refresh(ctx);

        let (screen, ctx) = self.top();
        if screen.kind() == ScreenKind::Popup {
            screen.refresh(ctx);
        }
    }

    /// Applies the changes to the stack that screens have queued.
    fn navigate(&mut self) {
        let changes = mem::take(&mut self.ctx.navigation);
        if changes.is_empty() {
            return;
        }

        self.ctx.cursor = None;
        for change in changes {
            match change {
                Navigation::Push(screen) => self.stack.push(screen),
                Navigation::Pop => drop(self.stack.pop()),
            }
        }

        self.ctx.restart_guard();
        self.refresh();
    }

    /// Tells the runtime which data the visible page needs, if that has changed.
    fn subscribe(&mut self) {
        let (page, ctx) = self.page();
        let wanted = page.subscription(ctx);
        if wanted != self.subscription {
            self.subscription = wanted.clone();
            self.ctx.emit(Effect::Subscribe(wanted));
        }
    }

    /// Treats a click on a tab like that tab's key, and passes any other click to the top screen.
    fn on_click(&mut self, position: ratatui::layout::Position) {
        self.ctx.clear_notice();

        let tab = self
            .tab_columns
            .iter()
            .position(|columns| position.y == 0 && columns.contains(&position.x.into()));
        let (screen, ctx) = self.top();
        let command = match tab {
            Some(tab) => Some(TABS[tab].0),
            None => screen.on_click(ctx, position),
        };

        if let Some(command) = command {
            self.on_command(command);
        }
    }

    /// Opens the first command that the notice or the screen suggests. Returns whether there is one.
    fn open_remedy(&mut self, of_notice: Vec<SuggestedCommand>) -> bool {
        let (screen, ctx) = self.top();
        if ctx.settings.read_only || screen.filter().is_some_and(|filter| filter.editing) {
            return false;
        }

        let mut suggested = of_notice.into_iter().chain(screen.remedies(ctx));
        let Some(action) = suggested.find_map(|remedy| remedies::action(ctx, &remedy)) else {
            return false;
        };
        action.activate(ctx);
        true
    }

    /// Handles a key press as text or as a command.
    ///
    /// Input is blocked while the terminal is too small or a confirmed change is pending. Only the keys
    /// that quit, repaint, suspend or withdraw the change work then.
    fn on_key(&mut self, key: KeyEvent) {
        let suggested = self.ctx.clear_notice();
        let command = self.ctx.settings.keys.command(key.into());
        let blocked = self.too_small || self.ctx.pending.is_some();

        if !blocked {
            // The fix key goes first, because a form's text field would take it for a letter.
            if command == Some(Command::Fix) && self.open_remedy(suggested) {
                return;
            }
            if self.on_text(&Event::Key(key)) {
                return;
            }
        }

        let effect = match (command, &self.ctx.pending) {
            (Some(Command::Quit), _) => Effect::Quit,
            (Some(Command::Close), _) if self.too_small => Effect::Quit,
            (Some(Command::Repaint), _) => Effect::Repaint,
            (Some(Command::Suspend), _) => Effect::Suspend,
            (Some(Command::Back), Some(Pending::Command { key: Some(key), .. })) => {
                Effect::Withdraw(key.clone())
            }
            _ if blocked => return,
            (Some(command), _) => return self.on_command(command),
            (None, _) => {
                let confirm = self.ctx.key(Command::Confirm);
                let (screen, ctx) = self.top();
                let can_confirm = screen
                    .hints(ctx)
                    .iter()
                    .any(|(command, _)| *command == Command::Confirm);
                if can_confirm && key.code.to_string().eq_ignore_ascii_case(&confirm) {
                    self.ctx
                        .warn(&format!("Confirmations need a capital {confirm}."));
                }
                return;
            }
        };
        self.ctx.emit(effect);
    }

    /// Offers a key or pasted text to the focused text field. Returns whether it was consumed.
    fn on_text(&mut self, event: &Event) -> bool {
        let (screen, ctx) = self.top();
        let Some(filter) = screen.filter().filter(|filter| filter.editing) else {
            return screen.on_text(ctx, event);
        };

        let consumed = filter.input.edit(event);
        if consumed {
            screen.refresh(ctx);
            screen.on_command(ctx, Command::Top);
        }
        consumed
    }

    /// Offers a command to the chart cursor, the filter and the top screen, and otherwise applies its
    /// global meaning.
    fn on_command(&mut self, command: Command) {
        if self.on_cursor_command(command) || self.on_filter_command(command) {
            return;
        }

        let is_tab = self.stack.is_empty();
        let (screen, ctx) = self.top();
        if screen.on_command(ctx, command) {
            return;
        }

        match command {
            Command::Close if screen.kind() == ScreenKind::Page => _ = ctx.emit(Effect::Quit),
            Command::Back if is_tab => self.show_tab(0),
            Command::Back | Command::Close => ctx.pop(),
            Command::Help => ctx.push(help::page(chrome::available_hints(ctx, screen))),

            // A stray key must not discard a form, so the arms below are for pages only.
            // Changing the range is exempt, because it does not leave the screen.
            _ if screen.kind() == ScreenKind::Form
                && TABS.iter().any(|(tab, _)| *tab == command) =>
            {
                let back = ctx.key(Command::Back);
                ctx.warn(&format!("Press {back} to leave this screen first."));
            }
            _ if screen.kind() != ScreenKind::Page && command != Command::Range => (),
            Command::Next if is_tab => self.show_tab(self.tab + 1),
            Command::Previous if is_tab => self.show_tab(self.tab + TABS.len() - 1),
            Command::Range if screen.subscription(ctx).usage_totals.is_some() => {
                crate::capacity::change_period(ctx);
            }
            Command::Range => {
                ctx.cursor = None;
                ctx.range = match ctx.range {
                    HistoryRange::Hour => HistoryRange::Day,
                    HistoryRange::Day => HistoryRange::Month,
                    HistoryRange::Month => HistoryRange::Hour,
                };
            }
            Command::Mouse => self.toggle_mouse(),
            _ => match TABS.iter().position(|(tab, _)| *tab == command) {
                Some(tab) => self.show_tab(tab),
                None => act_on(&screen.target(ctx), ctx, command),
            },
        }
    }

    fn toggle_mouse(&mut self) {
        self.mouse = !self.mouse;
        self.ctx.emit(Effect::Mouse(self.mouse));

        let state = if self.mouse {
            "on, and text selection is off"
        } else {
            "off"
        };
        self.ctx
            .notify(Health::Ok, &format!("The mouse is {state}."));
    }

    /// Moves or hides the cursor of a page's charts. Returns whether that consumed the command.
    fn on_cursor_command(&mut self, command: Command) -> bool {
        let has_charts =
            !self.subscription.history.is_empty() || self.subscription.pool_usage.is_some();
        let (screen, ctx) = self.top();
        if !has_charts || screen.kind() != ScreenKind::Page {
            return false;
        }

        ctx.cursor = match command {
            Command::Earlier => time_axis::move_cursor(ctx, -1),
            Command::Later => time_axis::move_cursor(ctx, 1),
            Command::Back if ctx.cursor.is_some() => None,
            _ => return false,
        };
        true
    }

    /// Starts, ends or clears the screen's filter. Returns whether that consumed the command.
    fn on_filter_command(&mut self, command: Command) -> bool {
        let (screen, ctx) = self.top();
        let is_popup = screen.kind() == ScreenKind::Popup;
        let Some(filter) = screen.filter() else {
            return false;
        };

        match command {
            Command::Filter => filter.editing = true,
            // In a popup, Enter and Esc act on the popup itself, even during a search.
            _ if is_popup => return false,
            Command::Open | Command::Next | Command::Previous if filter.editing => {
                filter.editing = false;
            }
            Command::Back if filter.is_active() => {
                drop(mem::take(filter));
                screen.refresh(ctx);
            }
            _ => return false,
        }
        true
    }

    /// Closes all open screens and shows the tab at `index`, which wraps around.
    fn show_tab(&mut self, index: usize) {
        self.tab = index % TABS.len();
        self.stack.clear();
        self.ctx.cursor = None;
        self.refresh();
    }

    /// Checks the pending command for a result or a timeout.
    fn poll_command(&mut self) {
        let Some(Pending::Command {
            key: Some(key),
            since,
        }) = &self.ctx.pending
        else {
            return;
        };

        let command = self.ctx.status.snapshot.commands.get(key);
        let timeout = command.map_or(COMMAND_RESULT_TIMEOUT, |command| command.kind.timeout());
        match command.and_then(|command| command.result.clone()) {
            Some(CommandResult::Run(id)) => {
                self.close_dialogs();

                // A command such as pause can come from the run's own page, which must not open twice.
                let shown = self.stack.last().map(|screen| screen.target(&self.ctx));
                if !matches!(shown, Some(Target::Run(run, _)) if run == id) {
                    self.ctx.push(RunPage::new(id));
                }
            }
            Some(CommandResult::Runs { started, failures }) => {
                self.finish(&format!("Started {}.", format::count(started.len(), "run")));
                if let Some(error) = failures.first() {
                    self.ctx.warn(&error.summary());
                }
            }
            Some(CommandResult::Inspected(request)) => {
                self.close_dialogs();
                self.ctx.push(Review::new(*request));
            }
            Some(CommandResult::Logs(key)) => {
                // The archive is in the store. The dialog stays open until it is saved to a file.
                let is_saving = self.ctx.emit(Effect::SaveLogs(key));
                self.ctx.pending = is_saving.then_some(Pending::Task);
            }
            Some(CommandResult::Done(message)) => self.finish(&message),
            Some(CommandResult::Rejected(error)) => self.fail(error),
            None if self.ctx.now.duration_since(*since) > timeout => self.fail(
                Diagnostic::new(ErrorKind::Timeout, "no response from the captain")
                    .with_hint("check the history before you retry, and run `pooldeck doctor`"),
            ),
            // The dashboard does not list backups.
            None | Some(CommandResult::Backups(_)) => (),
        }
    }

    /// Closes the dialog that created the key, and enters the public key in the form below it.
    fn on_backup_key(&mut self, file: &std::path::Path, recipient: &pooldeck_model::Recipient) {
        self.stack.pop();
        let (form, ctx) = self.top();
        form.fill(crate::backup_key::field_label(), &recipient.to_string());

        ctx.pending = None;
        ctx.restart_guard();
        ctx.notify(
            Health::Ok,
            &format!(
                "Wrote {}. Keep a copy on another host. Enter submits the form.",
                file.display()
            ),
        );
    }

    fn on_withdrawn(&mut self, result: Result<bool, Diagnostic>) {
        // The command's result or timeout came first, and has been reported.
        if self.ctx.pending.is_none() {
            return;
        }

        match result {
            Ok(true) => {
                self.ctx.pending = None;
                self.ctx
                    .notify(Health::Ok, "Withdrawn. Nothing was changed.");
            }
            Ok(false) => self
                .ctx
                .warn("Too late to withdraw: the captain has processed the command."),
            Err(error) => self.ctx.report(&error.context("not withdrawn")),
        }
    }

    /// Closes every form and popup after a change was accepted.
    fn close_dialogs(&mut self) {
        self.stack
            .retain(|screen| screen.kind() == ScreenKind::Page);
        self.show_applied();
    }

    /// Unblocks input, and tells the screen that is now on top that the change was accepted.
    fn show_applied(&mut self) {
        self.ctx.pending = None;
        self.top().0.on_applied();
        self.ctx.restart_guard();
        self.refresh();
    }

    /// Reports that the pending change succeeded. If it was a remedy, returns to the screen that needed it.
    fn finish(&mut self, message: &str) {
        match self.stack.iter().rposition(|screen| screen.awaits_remedy()) {
            Some(refused) => {
                self.stack.truncate(refused + 1);
                self.show_applied();
            }
            None => self.close_dialogs(),
        }
        self.ctx.notify(Health::Ok, message);
    }

    /// Reports that the pending change failed, on the screen that confirmed it.
    fn fail(&mut self, error: Diagnostic) {
        let (screen, ctx) = self.top();
        ctx.pending = None;
        ctx.restart_guard();
        screen.on_rejected(ctx, error);
    }
}

/// Applies a command to the selected object.
fn act_on(target: &Target, ctx: &mut Context, command: Command) {
    match (command, target.pool(&ctx.status)) {
        (Command::Actions, _) => ctx.push(Menu::actions(ctx, target)),
        // Without this, a query typed after `/` would be taken for commands.
        (Command::Find | Command::Filter, _) => ctx.push(Menu::find(ctx, target)),
        (Command::Copy, _) => _ = ctx.emit(Effect::Copy(target.clipboard_text(ctx))),
        (Command::Kubectl, Some(pool)) => _ = ctx.emit(Effect::LaunchTool(pool)),
        _ => {
            let mut actions = target.actions(ctx).into_iter();
            match actions.find(|action| action.shortcut == Some(command)) {
                Some(action) => action.activate(ctx),
                None => explain_unavailable(ctx, command),
            }
        }
    }
}

/// Tells the user why no action on the selection has the key of `command`.
fn explain_unavailable(ctx: &mut Context, command: Command) {
    match command {
        // The session's limits come first, because another selection would not help.
        Command::Log | Command::Shell | Command::Fix if ctx.settings.read_only => {
            ctx.warn("This dashboard is read-only.");
        }
        Command::Shell if ctx.settings.remote => {
            ctx.warn("An API token gives no access to a shell.");
        }

        Command::Log | Command::Shell => ctx.warn("Select one server first."),
        Command::Fix => ctx.warn(&format!(
            "No command is suggested here. Press {} for the actions.",
            ctx.key(Command::Actions)
        )),
        Command::Resize | Command::Kubectl => {
            ctx.warn("Select a pool or one of its servers first.");
        }
        Command::Maintenance => ctx.warn("Select one idle worker or spare first."),
        Command::Enable => {
            ctx.warn("Select servers that are ready to enable on the Servers tab first.");
        }
        _ if POOL_COMMANDS.contains(&command) => ctx.warn("Select a pool first."),
        _ => (),
    }
}
