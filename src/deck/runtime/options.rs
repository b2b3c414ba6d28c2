
use std::{ffi::OsString, sync::Arc};

use jiff::Timestamp;

use super::{own::Own, zone};
use crate::{
    deck::{Appearance, Model, Msg, FleetStatus, update},
    plan::command::PROGRAM,
};

/// Starts a captain and waits until it is running.
pub type AutostartFn = Arc<dyn Fn() -> Result<(), String> + Send + Sync>;

/// Settings for [`dashboard`].
pub struct DashboardOptions {
    /// Disables all commands and file writes.
    pub read_only: bool,
    /// Recorded in the audit history, for example `ops1@jump1`.
    pub operator: String,
    pub appearance: Appearance,
    /// Theme name or file. Overrides the environment and the user's `theme.yaml`.
    pub theme: Option<String>,
    /// Forces the reduced frame rate.
    pub slow_link: bool,
    pub now: fn() -> Timestamp,
    /// Notice shown on the first frame.
    pub greeting: Option<String>,
    /// Command that prints the kubeconfig of the pool appended to it. Empty for simulated pools.
    pub kubeconfig: Vec<OsString>,
    /// Program name and fleet-selecting flags, used as the prefix of copied commands.
    pub program: String,
    /// Called after the first frame; `None` if no captain should be started.
    pub autostart: Option<AutostartFn>,
}

impl DashboardOptions {
    /// Returns the defaults for the current environment.
        pub fn new(operator: String) -> Self {
        Self {
            read_only: false,
            operator,
            appearance: Appearance::of(|name| std::env::var(name).ok()),
            theme: None,
            slow_link: false,
            now: Timestamp::now,
            greeting: None,
            kubeconfig: Vec::new(),
            program: PROGRAM.to_owned(),
            autostart: None,
        }
    }

    /// Builds the initial model for a terminal of `rows` rows.
    pub(super) fn initial_model(&self, status: FleetStatus, rows: u16) -> (Model, Own) {
        let (now, zone) = ((self.now)(), zone::local());
        let mut model = Model::new(Arc::new(status), now, zone, self.read_only, self.appearance);
        model.rows = rows;
        model.program.clone_from(&self.program);
        model.slow = self.slow_link;
        model.autostarted = self.autostart.is_some().then_some(now);
        let environment = |name: &str| std::env::var(name).ok();
        let mut own = Own::new(self.appearance, self.theme.as_deref(), environment);
        let config = own.read();
        let silent = config.errors.is_empty();
        drop(update(&mut model, Msg::Config(Box::new(config))));
        if silent {
            model.notice.clone_from(&self.greeting);
        }
        (model, own)
    }
}
