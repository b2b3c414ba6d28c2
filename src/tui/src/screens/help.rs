//! The help page: the meaning of the figures, and every key.

use ratatui::text::{Line, Span};

use super::text_page::TextPage;
use crate::{
    context::Context,
    keymap::Command,
    widgets::{input::Filter, text::Paragraphs},
};

pub const TITLE: &str = "Help";

const COLUMN_WIDTH: u16 = 76;

const TERMS: [(&str, &str); 14] = [
    (
        "pool",
        "A Kubernetes cluster. Its figures count workers only.",
    ),
    ("spare", "An enabled, clean server that can join a pool."),
    (
        "disabled",
        "Listed in the inventory, but pooldeck may not change it.",
    ),
    (
        "ineligible",
        "Failed a preflight check. Its page says which.",
    ),
    ("in use", "Runs other services, so it is not a spare."),
    ("foreign", "Belongs to another fleet or Kubernetes cluster."),
    (
        "quarantined",
        "Replaced after a failure. Unused until you return it.",
    ),
    (
        "drained",
        "In maintenance: cordoned, with its pods evicted.",
    ),
    (
        "zone",
        "A failure domain from the inventory, such as a rack.",
    ),
    ("run", "A confirmed change. It continues after you quit."),
    (
        "captain",
        "The background process that probes servers and executes runs.",
    ),
    (
        "used",
        "Measured on whole servers. The usage page counts only pods.",
    ),
    (
        "requested",
        "Pod requests, as a share of what Kubernetes can allocate.",
    ),
    (
        "- and *",
        "Unknown, and a total of only those servers that report.",
    ),
];

/// Returns the page. `current` holds the keys of the screen from which it is opened.
pub fn page(current: Vec<super::KeyHint>) -> TextPage {
    TextPage::new(TITLE, move |ctx, text, filter| {
        let theme = ctx.theme();

        for (command, _) in current
            .iter()
            .filter(|(command, _)| filter.matches(&[command.name(), command.help()]))
        {
            text.line(vec![
                Span::styled(format!("{:11} ", ctx.key(*command)), theme.accent),
                command.help().into(),
            ]);
        }
        let here = text.section("Keys on this page");

        for (term, meaning) in TERMS
            .into_iter()
            .filter(|(term, meaning)| filter.matches(&[term, meaning]))
        {
            text.field(term, meaning);
        }
        let terms = text.section("Terms");

        list_all_keys(ctx, filter, text);
        vec![here, terms, text.section("All keys")]
    })
}

/// Fills `text` with the commands that match `filter`, in up to three columns that read downwards.
fn list_all_keys(ctx: &Context, filter: &Filter, text: &mut Paragraphs) {
    let theme = ctx.theme();
    let commands: Vec<_> = Command::ALL
        .iter()
        .filter(|command| filter.matches(&[command.name(), command.help()]))
        .collect();
    let rows = commands
        .len()
        .div_ceil((text.width / COLUMN_WIDTH).clamp(1, 3).into());
    text.lines = vec![Line::default(); rows];

    for (index, command) in commands.into_iter().enumerate() {
        let keys: Vec<String> = ctx
            .settings
            .keys
            .keys(*command)
            .map(|key| key.to_string())
            .collect();
        let line = &mut text.lines[index % rows];
        line.extend([
            Span::styled(format!("{:11} ", keys.join(" ")), theme.accent),
            format!("{:42}", command.help()).into(),
        ]);
        if text.width >= COLUMN_WIDTH {
            line.push_span(theme.muted(format!("{:20}", command.name())));
        }
    }
}
