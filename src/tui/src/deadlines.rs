//! The page that lists everything that expires.

use pooldeck_state::status::{Health, deadlines};

use crate::{actions::Action, screens::text_page::TextPage};

pub fn action() -> Action {
    let page = TextPage::new("Deadlines", |ctx, text, _| {
        let (now, mut sections) = (ctx.now, Vec::new());
        let all = deadlines::all(&ctx.status.snapshot, now);
        let (due, later): (Vec<_>, Vec<_>) = all
            .iter()
            .partition(|deadline| matches!(deadline.health(now), Health::Degraded | Health::Down));
        for (title, group) in [("Due", &due), ("Not yet due", &later)] {
            for deadline in group {
                let [date, .., pool, _] = deadline.cells(now);
                let owner = deadline.pool.as_ref().map_or("fleet".to_owned(), |_| pool);
                let hint = if due.contains(deadline) {
                    format!("; {}", deadline.hint)
                } else {
                    String::new()
                };
                text.field(&date, &format!("{owner}: {}{hint}", deadline.message));
            }
            sections.extend((!group.is_empty()).then(|| text.section(title.to_owned())));
        }
        sections
    });
    Action::new("Show deadlines", page)
}
