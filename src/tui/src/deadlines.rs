//! The page that lists everything that expires.

use pooldeck_status::{Health, deadlines};

use crate::{actions::Action, screens::text_page::TextPage};

/// Returns the action that opens the page. Deadlines that are due come first, with their hints.
pub fn action() -> Action {
    let page = TextPage::new("Deadlines", |ctx, text, _| {
        let now = ctx.now;
        let all = deadlines::all(&ctx.status.snapshot, now);
        let (due, later): (Vec<_>, Vec<_>) = all
            .iter()
            .partition(|deadline| matches!(deadline.health(now), Health::Degraded | Health::Down));

        let mut sections = Vec::new();
        for (title, group) in [("Due", &due), ("Not yet due", &later)] {
            for deadline in group {
                let [date, .., pool, _] = deadline.cells(now);
                let owner = if deadline.pool.is_some() {
                    &pool
                } else {
                    "fleet"
                };
                let hint = if due.contains(deadline) {
                    format!("; {}", ctx.hint(&deadline.hint))
                } else {
                    String::new()
                };
                text.field(&date, &format!("{owner}: {}{hint}", deadline.message));
            }

            if !group.is_empty() {
                sections.push(text.section(title.to_owned()));
            }
        }
        sections
    });

    Action::new("Show deadlines", page)
}
