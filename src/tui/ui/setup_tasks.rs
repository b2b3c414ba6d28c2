//! Host key and sudo tasks that block onboarding.

use ratatui::{
    Frame,
    layout::Rect,
    text::{Line, Span},
};

use crate::{
    model::ServerName,
    status::{format, onboarding::SetupTasks},
    tui::model::Model,
};

pub fn draw(model: &Model, scroll: usize, frame: &mut Frame, area: Rect) -> usize {
    let todo = SetupTasks::new(&model.status, &model.offer.rows);
    let body = content(model, &todo, usize::from(area.width));
    super::lines(model, &body, scroll, frame, area)
}

fn content(model: &Model, todo: &SetupTasks, width: usize) -> Vec<Line<'static>> {
    let look = model.appearance;
    let mut body = Vec::new();
    let plain = |text: &str| -> Vec<Line<'static>> {
        format::wrap(text, width)
            .into_iter()
            .map(Line::raw)
            .collect()
    };
    let head = |word: &str, n: usize, then: &str| {
        Line::from(vec![
            Span::styled(format!("{word} {n}"), look.bold()),
            Span::raw(format!("   {then}")),
        ])
    };
    let names = |names: &[ServerName]| {
        let names: Vec<&str> = names.iter().map(ServerName::as_str).collect();
        names.join(" ")
    };
    // Put commands on their own lines so they can be copied without surrounding prose.
    let command = |text: &str| -> Vec<Line<'static>> {
        let lines = format::wrap(text, width.saturating_sub(2)).into_iter();
        let line = |text| Line::styled(format!("  {text}"), look.bold());
        lines.map(line).collect()
    };
    if let Some(trust) = todo.trust_command() {
        body.push(head(
            "HOST KEYS",
            todo.untrusted_keys.len(),
            "verify each on the server's console:",
        ));
        body.extend(command("ssh-keygen -lf /etc/ssh/ssh_host_ed25519_key.pub"));
        for (name, shown) in &todo.untrusted_keys {
            let shown = shown.as_deref().unwrap_or("-   no host key received yet");
            let line = format!("{:<8} {shown}", name.as_str());
            // Keep the fingerprint on one line so it can be compared.
            let (above, below) = match line.split_once(" SHA256:") {
                Some((above, print)) if width < line.chars().count() => {
                    (above.to_owned(), Some(format!("  SHA256:{print}")))
                }
                _ => (line, None),
            };
            body.extend([Some(above), below].into_iter().flatten().map(Line::raw));
        }
        body.extend(plain("To review the keys and add them to known_hosts:"));
        body.extend(command(&trust));
        body.extend(plain(
            "Or all at once, from a known_hosts file that you trust:",
        ));
        body.extend(command("pooldeck inventory import-host-keys FILE"));
        body.push(Line::default());
    }
    if !todo.changed_keys.is_empty() {
        let then = "possible man-in-the-middle attack";
        body.push(head("CHANGED KEYS", todo.changed_keys.len(), then));
        body.extend(plain(&names(&todo.changed_keys)));
        body.push(Line::default());
    }
    for (line, servers) in &todo.sudoers {
        let then = "add with `visudo -f /etc/sudoers.d/pooldeck`:";
        body.push(head("SUDO", servers.len(), then));
        body.extend(command(line));
        body.extend(plain(&names(servers)));
        body.push(Line::default());
    }
    if !todo.not_probed.is_empty() {
        let then = "Enter on a server shows the cause";
        body.push(head("NOT PROBED", todo.not_probed.len(), then));
        body.extend(plain(&names(&todo.not_probed)));
    }
    if body.is_empty() {
        body.push(Line::styled("No setup tasks.", look.dim()));
    }
    body
}
