
use jiff::Timestamp;
use tokio::{sync::watch, task::AbortHandle};

use crate::fleet::BootId;

/// A transient systemd unit with its files in `/run/pooldeck/UNIT/`. It survives disconnects but
/// not reboots.
#[derive(Debug)]
pub struct SimUnit {
    pub lines: Vec<String>,
    /// The result file: exit code and boot ID.
    pub result: Option<(i32, BootId)>,
    /// Epoch of the captain that started it.
    pub epoch: u64,
    /// Whether it runs on its target and so holds the host lock.
    pub on_target: bool,
    pub deadline: Timestamp,
    /// Aborted when the unit is dropped.
    pub task: Option<AbortHandle>,
    /// Notifies followers of output and completion. Closed when the unit is dropped.
    pub updates: watch::Sender<u64>,
}

impl SimUnit {
        pub fn new(epoch: u64, on_target: bool, deadline: Timestamp) -> Self {
        Self {
            lines: Vec::new(),
            result: None,
            epoch,
            on_target,
            deadline,
            task: None,
            updates: watch::Sender::new(0),
        }
    }

    pub fn print(&mut self, line: &str) {
        self.lines.extend(line.lines().map(str::to_owned));
        self.updates.send_modify(|count| *count += 1);
    }

    pub fn end(&mut self, code: i32, boot: BootId) {
        self.result = Some((code, boot));
        self.updates.send_modify(|count| *count += 1);
    }
}

impl Drop for SimUnit {
    fn drop(&mut self) {
        if let Some(task) = &self.task {
            task.abort();
        }
    }
}
