//! Reasons for rejecting a request. Risks that do not prevent a plan belong in its summary instead.

use std::{cmp::Reverse, collections::BTreeMap, fmt::Display};

use pooldeck_model::{
    Bytes, Capacity, Hint, ServerName, ServerState,
    error::{Diagnostic, ErrorKind},
    hint,
    pool::fit::Fit,
    suggest,
};

use super::{format, sizing::candidates::Exclusion};

/// Why a request cannot be fulfilled. Nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PlanError {
    #[error("{}", .0.diagnostic())]
    Shortage(Box<Shortage>),
    #[error(transparent)]
    Rejected(#[from] Diagnostic),
}

impl PlanError {
    pub(crate) fn new(kind: ErrorKind, message: impl Into<String>, hint: impl Into<Hint>) -> Self {
        Diagnostic::new(kind, message).with_hint(hint).into()
    }

    /// An argument or setting is invalid.
    pub(crate) fn invalid(message: impl Into<String>, hint: impl Into<Hint>) -> Self {
        Self::new(ErrorKind::InvalidInput, message, hint)
    }

    /// The request is valid, but not in the current state of the fleet.
    pub(crate) fn precondition(message: impl Into<String>, hint: impl Into<Hint>) -> Self {
        Self::new(ErrorKind::FailedPrecondition, message, hint)
    }

    /// A failed precondition on one server, worded as `cannot VERB SERVER: REASON`.
    pub(crate) fn cannot(
        verb: &str,
        server: &ServerName,
        reason: impl Display,
        hint: impl Into<Hint>,
    ) -> Self {
        Self::precondition(format!("cannot {verb} {server}: {reason}"), hint)
    }
}

impl From<PlanError> for Diagnostic {
    fn from(error: PlanError) -> Self {
        match error {
            PlanError::Shortage(shortage) => shortage.diagnostic(),
            PlanError::Rejected(diagnostic) => diagnostic,
        }
    }
}

/// The spare servers cannot provide the requested capacity.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Shortage {
    /// The requested total. It and the other sizes count installed memory.
    pub desired: Capacity,
    /// The pool's current capacity if the request is an increase, such as `+16`. Otherwise zero.
    pub base: Capacity,
    /// Number of spare servers that could be workers.
    pub servers: usize,
    /// Their capacity plus that of the pool's current workers.
    pub available: Capacity,
    /// Excluded servers, each with its reason.
    pub(crate) excluded: Vec<Exclusion>,
    /// Whether the request creates the pool, in which case its control planes are not counted.
    pub new_pool: bool,
    /// Describes a set of servers that `--accept-less` would take.
    pub near_match: Option<String>,
    /// Whether the request would succeed if the control planes ran workloads.
    pub fits_on_control_planes: bool,
    /// The pods that must fit, if the request gives them, and how many of them could.
    pub fit: Option<(Fit, u32)>,
}

impl Shortage {
    /// Returns the capacity that is missing even with every spare.
    pub fn missing(&self) -> Capacity {
        match self.fit {
            Some((fit, count)) => fit.total(fit.pods.saturating_sub(count)),
            None => self.desired.saturating_sub(self.available),
        }
    }

    fn diagnostic(&self) -> Diagnostic {
        let is_increase = self.base != Capacity::default();
        let amounts = if let Some((fit, count)) = self.fit {
            format!("requested {}, room for {count}", fit.describe())
        } else {
            let requested = self.desired.saturating_sub(self.base);
            let available = self.available.saturating_sub(self.base);
            let available = available.only_resources_of(requested);

            // Other screens show usable memory, which is less.
            let basis = if available.memory.0 > 0 {
                " installed"
            } else {
                ""
            };
            format!(
                "requested {}{}, available {}{basis}",
                if is_increase { "another " } else { "" },
                format::amount(requested),
                format::amount(available)
            )
        };
        let others = if self.new_pool {
            " besides the control plane"
        } else if is_increase {
            ""
        } else {
            " plus the current workers"
        };
        let spares = format::count(self.servers, "spare server");
        let message = format!("not enough capacity: {amounts} ({spares}{others})");

        let diagnostic =
            Diagnostic::new(ErrorKind::FailedPrecondition, message).with_hint(self.hint());
        if self.excluded.is_empty() {
            return diagnostic;
        }
        diagnostic.with_cause(self.describe_excluded())
    }

    /// Returns the first remedy that applies, from the most specific to the most general.
    fn hint(&self) -> Hint {
        let unknown = self
            .excluded
            .iter()
            .filter(|exclusion| matches!(exclusion.state, ServerState::Unknown(_)))
            .count();

        if let Some(near_match) = &self.near_match {
            format!("{near_match}; pass `--accept-less` to accept that").into()
        } else if unknown > self.servers {
            let servers = format::count(unknown, "server");
            hint!(
                "the state of {servers} is unknown; find out why with {}",
                suggest!("server check")
            )
        } else if self.fits_on_control_planes {
            "pass `--schedule-on-control-planes` to run workloads on the control planes too, or enable more servers".into()
        } else if self.fit.is_some() {
            "request fewer or smaller pods, or free more servers; see `pooldeck server list`".into()
        } else if self.available.gpus < self.desired.gpus {
            "request fewer GPUs, or free more GPU servers; see `pooldeck server list`".into()
        } else if self.base.covers(self.available) {
            "enable more servers with `pooldeck_use: true`; see `pooldeck server list`".into()
        } else {
            let most = self.available.saturating_sub(self.base);
            let sign = if self.base == Capacity::default() {
                ""
            } else {
                "+"
            };

            // Rounded down, so that the figure is accepted when pasted into a new request.
            let memory = Bytes::gib(most.memory.0 >> 30);
            let cores = format!("{sign}{}", format::cpus(most.cores));
            let memory = format!("{sign}{}", memory.exact());
            let limits = match self.desired.saturating_sub(self.base) {
                requested if requested.memory.0 == 0 => cores,
                requested if requested.cores == 0 => memory,
                _ => format!("{cores} and {memory}"),
            };
            format!("request at most {limits}, or free more servers; see `pooldeck server list`")
                .into()
        }
    }

    /// Formats the excluded servers with one line per reason, the most common first.
    fn describe_excluded(&self) -> String {
        const MAX_REASONS: usize = 4;

        let mut reasons = BTreeMap::<String, Vec<&ServerName>>::new();
        for exclusion in &self.excluded {
            reasons
                .entry(exclusion.describe())
                .or_default()
                .push(&exclusion.server);
        }
        let mut reasons: Vec<_> = reasons.into_iter().collect();
        reasons.sort_by_key(|(_, names)| (Reverse(names.len()), names.first().copied()));

        let mut lines: Vec<_> = reasons
            .iter()
            .take(MAX_REASONS)
            .map(|(reason, names)| format!("excluded {}: {reason}", format::list(names, 3)))
            .collect();
        let others: usize = reasons
            .iter()
            .skip(MAX_REASONS)
            .map(|(_, names)| names.len())
            .sum();
        if others > 0 {
            lines.push(format!("excluded {others} more for other reasons"));
        }
        lines.join("\n")
    }
}
