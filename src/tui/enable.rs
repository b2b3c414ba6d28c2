//! State of the screen that enables inventory servers.

use std::{collections::BTreeSet, sync::Arc};

use super::list::List;
use crate::{
    inventory::enable::EnableFile,
    model::{Capacity, ServerName},
    status::{FleetStatus, OnboardingRow, Readiness, onboarding_rows},
};

/// The question and what was answered so far.
#[derive(Debug, Clone, Default)]
pub struct EnableForm {
    /// Every listed server, by name: worked out when the world changes, not at each draw.
    pub rows: Arc<Vec<OnboardingRow>>,
    /// What the cursor moves over: those that hold the text behind `/`.
    pub names: Arc<Vec<ServerName>>,
    /// The cursor.
    pub list: List<ServerName>,
    /// Servers that the person wants to offer.
    pub ticked: BTreeSet<ServerName>,
}

/// The lines before they are written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FragmentPreview {
    /// For whom.
    pub names: BTreeSet<ServerName>,
    /// As they would stand in the file, or why there can be none; nothing while they are made.
    pub lines: Option<Result<Box<EnableFile>, String>>,
    /// When they came: keys that were on their way then are no answer to them.
    pub came: Option<jiff::Timestamp>,
    /// Somebody said yes to them.
    pub asked: bool,
    /// Written: nothing is left to say yes to.
    pub written: bool,
    /// Scrolled so far.
    pub scroll: usize,
}

impl EnableForm {
    /// Works the rows out anew and shows those that hold `wanted`. What can no longer be ticked is not; the names of those are the
    /// answer.
    pub fn look(
        &mut self,
        status: &FleetStatus,
        now: jiff::Timestamp,
        wanted: &str,
    ) -> Vec<ServerName> {
        self.rows = Arc::new(onboarding_rows(status, now));
        self.show(wanted);
        let can = |name: &ServerName| {
            self.row(name)
                .is_some_and(|row| row.readiness == Readiness::Ready)
        };
        let (stay, go): (Vec<_>, Vec<_>) = self.ticked.iter().cloned().partition(can);
        self.ticked = stay.into_iter().collect();
        self.list.settle(&self.names);
        go
    }

    /// Shows only those whose row holds the text.
    pub fn show(&mut self, wanted: &str) {
        let wanted = wanted.to_lowercase();
        let shown = self.rows.iter().filter(|row| {
            let mut texts = [row.name.as_str(), row.ssh, &row.findings].into_iter();
            texts.any(|text| text.to_lowercase().contains(&wanted))
        });
        self.names = Arc::new(shown.map(|row| row.name.clone()).collect());
    }

    /// Ticks whatever is shown and free.
    pub fn tick_shown(&mut self) {
        let shown = self.names.iter().filter_map(|name| self.row(name));
        let free = shown.filter(|row| row.readiness == Readiness::Ready);
        let free: Vec<ServerName> = free.map(|row| row.name.clone()).collect();
        self.ticked.extend(free);
    }

    /// The row of a server.
    pub fn row(&self, name: &ServerName) -> Option<&OnboardingRow> {
        let at = self.rows.binary_search_by(|row| row.name.cmp(name));
        at.ok().map(|at| &self.rows[at])
    }

    /// How many rows are so.
    pub fn count(&self, may: Readiness) -> usize {
        self.rows.iter().filter(|row| row.readiness == may).count()
    }

    /// Hardware of the ticked ones.
    pub fn ticked_hardware(&self) -> Capacity {
        let ticked = self
            .ticked
            .iter()
            .filter_map(|name| self.row(name)?.capacity);
        ticked.sum()
    }
}
