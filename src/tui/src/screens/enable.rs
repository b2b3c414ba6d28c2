//! Onboarding: the inventory file that enables servers, and the access problems to fix first.

use std::collections::BTreeSet;

use pooldeck_model::{Diagnostic, ServerName, inventory::enable::EnableFile};
use pooldeck_status::{Health, format, onboarding::SetupTasks, onboarding_rows};
use ratatui::{buffer::Buffer, layout::Rect};

use super::{KeyHint, Screen, ScreenKind, text_page::TextPage};
use crate::{
    Effect, Msg,
    actions::names,
    context::Context,
    keymap::Command,
    widgets::{
        PANEL_MARGIN,
        text::{Paragraphs, ScrollView},
    },
};

/// Shows the generated file, and writes it on confirmation.
pub struct EnableReview {
    names: BTreeSet<ServerName>,
    /// Selected servers that are not ready to be enabled, each with the reason.
    left_out: Vec<String>,
    ticket: Option<u64>,
    file: Option<Result<Box<EnableFile>, Diagnostic>>,
    scroll: ScrollView,
}

impl EnableReview {
    pub fn new(names: BTreeSet<ServerName>, left_out: Vec<String>) -> Self {
        Self {
            names,
            left_out,
            ticket: None,
            file: None,
            scroll: ScrollView::default(),
        }
    }

    /// Returns the file if writing it would enable the servers.
    fn writable(&self) -> Option<&EnableFile> {
        self.file.as_ref()?.as_deref().ok()
    }
}

impl Screen for EnableReview {
    fn title(&self) -> String {
        "Enable".to_owned()
    }

    fn kind(&self) -> ScreenKind {
        ScreenKind::Form
    }

    fn hints(&self, _: &Context) -> Vec<KeyHint> {
        let mut hints = Vec::new();
        if self.writable().is_some() {
            hints.push((Command::Confirm, "write the file"));
        }
        hints.push((Command::Copy, "copy"));
        hints
    }

    fn refresh(&mut self, ctx: &mut Context) {
        if self.ticket.is_none() {
            let ticket = ctx.ticket();
            self.ticket = Some(ticket);
            ctx.emit(Effect::PreviewEnable(ticket, self.names.clone()));
        }
    }

    fn on_result(&mut self, ctx: &mut Context, msg: &Msg) {
        if let Msg::EnablePreviewed(ticket, file) = msg
            && self.ticket == Some(*ticket)
        {
            self.file = Some(file.clone());
            ctx.restart_guard();
        }
    }

    fn on_command(&mut self, ctx: &mut Context, command: Command) -> bool {
        match (command, &self.file) {
            (Command::Confirm, Some(Ok(file))) => {
                ctx.confirm(Effect::Enable(self.names.clone(), file.clone()));
            }
            (Command::Copy, Some(Ok(file))) => _ = ctx.emit(Effect::Copy(file.text.clone())),
            _ => return self.scroll.on_command(command),
        }
        true
    }

    fn view(&mut self, ctx: &Context, area: Rect, buf: &mut Buffer) {
        let mut text = Paragraphs::new(ctx.theme(), area.width - PANEL_MARGIN);
        text.plain("Enabled servers can be selected for pools, which installs Kubernetes on them.");
        for reason in &self.left_out {
            text.finding(Health::Degraded, reason);
        }

        let mut content = Paragraphs::new(ctx.theme(), text.width);
        match &self.file {
            None => text.finding(Health::Changing, "Reading the inventory…"),
            Some(Err(_)) if ctx.settings.demo => text.finding(
                Health::Degraded,
                "The demo has no inventory files to change.",
            ),
            Some(Err(error)) => text.error(Health::Down, error),
            Some(Ok(file)) => {
                if let Some(edited) = &file.edited_file {
                    text.plain(&format!(
                        "{} was edited by hand and is kept.",
                        edited.display()
                    ));
                }

                let verb = if file.previous.is_some() {
                    "replaces"
                } else {
                    "creates"
                };
                text.plain(&format!(
                    "This {verb} {}. Your own files are not changed.",
                    file.file.display()
                ));

                content
                    .lines
                    .extend(file.text.lines().map(|line| line.to_owned().into()));
            }
        }

        let title = format!("Enable {}", format::count(self.names.len(), "server"));
        self.scroll.render(
            ctx.theme(),
            vec![text.section(title), content.section("File")],
            area,
            buf,
        );
    }
}

/// Lists the host keys to verify and the sudoers lines to add.
pub fn setup_tasks() -> TextPage {
    TextPage::new("Access problems", |ctx, text, _| {
        let strong = ctx.theme().strong;
        let tasks = SetupTasks::new(&ctx.status, &onboarding_rows(&ctx.status, ctx.now));

        if let Some(command) = tasks.trust_command() {
            text.plain("Compare each fingerprint with this output on the server's console:");
            text.styled("ssh-keygen -lf /etc/ssh/ssh_host_ed25519_key.pub", strong);
            for (name, fingerprint) in &tasks.untrusted_keys {
                text.plain(&format!(
                    "{name} {}",
                    fingerprint.as_deref().unwrap_or("has not sent a key yet")
                ));
            }
            text.styled(&ctx.hint(&format!("Then run `{command}`.")), strong);
        }
        let mut sections = vec![text.section("Unknown host keys")];

        if !tasks.changed_keys.is_empty() {
            text.finding(
                Health::Down,
                &format!(
                    "Reinstalled, or under attack: {}",
                    names(&tasks.changed_keys)
                ),
            );
        }
        sections.push(text.section("Changed host keys"));

        for (line, servers) in &tasks.sudoers {
            text.plain(&format!(
                "On {}, add this with `visudo -f /etc/sudoers.d/pooldeck`:",
                names(servers)
            ));
            text.styled(line, strong);
        }
        sections.push(text.section("Passwordless sudo"));

        text.plain(&if tasks.not_probed.is_empty() {
            "None.".to_owned()
        } else {
            format!(
                "Not probed: {}. Each server's page shows the cause.",
                names(&tasks.not_probed)
            )
        });
        sections.push(text.section("Other problems"));
        sections
    })
}
