//! State of the screen that enables inventory servers.

use std::{collections::BTreeSet, sync::Arc};

use super::list::List;
use crate::{
    inventory::enable::EnableFile,
    model::{Capacity, ServerName},
    status::{FleetStatus, OnboardingRow, Readiness, onboarding_rows},
};

#[derive(Debug, Clone, Default)]
pub struct EnableForm {
    /// All inventory servers, sorted by name. Cached between status updates.
    pub rows: Arc<Vec<OnboardingRow>>,
    /// Servers that match the filter.
    pub names: Arc<Vec<ServerName>>,
    pub list: List<ServerName>,
    /// Servers selected to be enabled.
    pub ticked: BTreeSet<ServerName>,
}

/// Preview of the inventory fragment that enables the selected servers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FragmentPreview {
    pub names: BTreeSet<ServerName>,
    /// `None` while the fragment is being generated.
    pub lines: Option<Result<Box<EnableFile>, String>>,
    /// When the fragment arrived, for the type-ahead guard.
    pub came: Option<jiff::Timestamp>,
    /// Whether the user has confirmed the write.
    pub asked: bool,
    pub written: bool,
    pub scroll: usize,
}

impl EnableForm {
    /// Rebuilds and filters the rows. Deselects and returns servers that can no longer be enabled.
    pub fn refresh(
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

    /// Applies a case-insensitive substring filter.
    pub fn show(&mut self, wanted: &str) {
        let wanted = wanted.to_lowercase();
        let shown = self.rows.iter().filter(|row| {
            let mut texts = [row.name.as_str(), row.ssh, &row.findings].into_iter();
            texts.any(|text| text.to_lowercase().contains(&wanted))
        });
        self.names = Arc::new(shown.map(|row| row.name.clone()).collect());
    }

    /// Selects every ready server that matches the filter.
    pub fn tick_shown(&mut self) {
        let shown = self.names.iter().filter_map(|name| self.row(name));
        let free = shown.filter(|row| row.readiness == Readiness::Ready);
        let free: Vec<ServerName> = free.map(|row| row.name.clone()).collect();
        self.ticked.extend(free);
    }

    pub fn row(&self, name: &ServerName) -> Option<&OnboardingRow> {
        let at = self.rows.binary_search_by(|row| row.name.cmp(name));
        at.ok().map(|at| &self.rows[at])
    }

    pub fn count(&self, may: Readiness) -> usize {
        self.rows.iter().filter(|row| row.readiness == may).count()
    }

    pub fn ticked_hardware(&self) -> Capacity {
        let ticked = self
            .ticked
            .iter()
            .filter_map(|name| self.row(name)?.capacity);
        ticked.sum()
    }
}
