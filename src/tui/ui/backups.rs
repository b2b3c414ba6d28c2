//! Backup ages on the home screen.

use ratatui::text::{Line, Span};

use crate::{model::BackupStatus, status::format, tui::model::Model};

/// Lists as many backup ages as fit in `width` and counts the rest.
pub fn line(model: &Model, width: u16) -> Line<'static> {
    let pools = &model.status.pools;
    let mut spans = vec![Span::styled("BACKUP", model.appearance.bold())];
    // Reserve space for the label and overflow count.
    let mut space = usize::from(width).saturating_sub("BACKUP   99 more".len());
    for (at, pool) in pools.iter().enumerate() {
        let (name, age) = (pool.name.to_string(), age(model, &pool.backup));
        let needs = name.len() + age.len() + 4;
        if space < needs {
            let more = format!("   {} more", pools.len() - at);
            spans.push(Span::styled(more, model.appearance.dim()));
            break;
        }
        space -= needs;
        spans.push(Span::raw(format!("   {name} ")));
        spans.push(Span::styled(age, model.appearance.dim()));
    }
    Line::from(spans)
}

/// Formats a backup's age as `3h`, `never` or `-`.
pub fn age(model: &Model, backup: &BackupStatus) -> String {
    match backup {
        BackupStatus::Unknown => "-".to_owned(),
        BackupStatus::Never { .. } => "never".to_owned(),
        BackupStatus::Taken { at, .. } => format::age(model.now.duration_since(*at)),
    }
}

/// Formats backup details, such as `3h ago, 1.4 MB, SHA-256 5f2a90c17b3e…`.
pub fn words(model: &Model, backup: &BackupStatus) -> String {
    let age = age(model, backup);
    match backup {
        BackupStatus::Taken { size, sha256, .. } => format!(
            "{age} ago, {} MB, SHA-256 {}",
            format::amount(*size, 1_000_000),
            format::cut(sha256, 13)
        ),
        BackupStatus::Unknown | BackupStatus::Never { .. } => age,
    }
}
