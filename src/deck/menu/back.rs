
use super::{MenuAction, MenuItem, Menu, run::run, words};
use crate::{
    deck::world::FleetStatus,
    store::{note::MetadataUpdate, record::CommandKind},
};

impl Menu {
    /// A menu of nothing but what takes `what` back; none where nothing does, or not any more.
        pub fn back(status: &FleetStatus, what: &CommandKind) -> Option<Self> {
        let (item, pool) = match what {
            CommandKind::Protect { pool, .. } => {
                status.pool(pool)?;
                (words::protection(status, pool), Some(pool.clone()))
            }
            CommandKind::UpdateMetadata(MetadataUpdate::Acknowledge { problem, .. } | MetadataUpdate::Unacknowledge(problem)) => {
                (words::acknowledgement(status.problem(problem)?), None)
            }
            // A pool's worker comes back by a plan, which is no small thing to do in passing. What was only prolonged would end with its
            // reverse, while people are at work there: a maintenance that begins is ended from the menu.
            CommandKind::UpdateMetadata(MetadataUpdate::EndMaintenance(server)) => {
                let row = status.server(server).filter(|row| row.pool.is_none())?;
                (words::maintenance(row).pop()?, None)
            }
            CommandKind::Pause(id) | CommandKind::Resume(id) => {
                let pauses = matches!(what, CommandKind::Pause(_));
                let reverse = |item: &MenuItem| match item.does {
                    MenuAction::Ask(CommandKind::Resume(_)) => pauses,
                    MenuAction::Ask(CommandKind::Pause(_)) => !pauses,
                    _ => false,
                };
                let pool = status.run(*id)?.plan().request.pool().cloned();
                (run(status, *id, None).into_iter().find(reverse)?, pool)
            }
            _ => return None,
        };
        let same = item.does == MenuAction::Ask(what.clone());
        (!same).then(|| Self {
            pool,
            ..Self::titled("take it back".to_owned(), vec![item])
        })
    }
}
