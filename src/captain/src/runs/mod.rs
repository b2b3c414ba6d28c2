//! Executes runs: `engine` starts the steps that are ready, and `step_task` performs one.

pub(crate) mod engine;
pub(crate) mod external_change;
pub(crate) mod manual_upload;
pub(crate) mod paused_runs;
pub(crate) mod power_cut;
pub(crate) mod step_bmc;
pub(crate) mod step_task;
pub(crate) mod transfer;
pub(crate) mod workload_outcome;
