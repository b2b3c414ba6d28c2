
use std::{path::PathBuf, sync::Arc, thread};

use base64::{Engine, prelude::BASE64_STANDARD};
use color_eyre::eyre::Result;

use super::{SUSPEND_DELAY, App, copied, pace::RedrawCause, terminal, visit, watch::WatcherRequest, work::WorkerJob};
use crate::{
    deck::{Effect, Msg, update},
    fleet::PoolName,
    plan::command::with_program,
};

/// xterm and tmux drop longer OSC 52 payloads. k9s uses the same limit.
const MAX_OSC52_BYTES: usize = 74_994;

impl App {
    /// Performs an effect and returns whether to quit.
    pub(super) fn perform(&mut self, effect: &Effect) -> Result<bool> {
        match effect {
            Effect::Quit => return Ok(true),
            Effect::Reload => drop(self.watcher.send(WatcherRequest::Reload)),
            Effect::Repaint => {
                self.screen.clear()?;
                self.pacer.request(RedrawCause::Input);
            }
            Effect::Suspend => {
                terminal::restore();
                rustix::process::kill_current_process_group(rustix::process::Signal::TSTP)?;
                // The signal may be delivered to another thread. Write nothing until it takes
                // effect.
                thread::sleep(SUSPEND_DELAY);
                self.reclaim_terminal()?;
            }
            Effect::Copy(text) => self.copy(text)?,
            Effect::Mouse(on) => {
                let bytes = if *on {
                    terminal::MOUSE
                } else {
                    terminal::NO_MOUSE
                };
                self.screen.write(bytes)?;
                self.pacer.request(RedrawCause::Input);
            }
            Effect::LaunchTool(pool) => self.launch_tool(pool)?,
            Effect::Plan { ticket, request } => {
                let status = Arc::clone(&self.model.status);
                self.worker
                    .enqueue(WorkerJob::Plan(*ticket, request.clone(), status));
            }
            Effect::Submit(command) => {
                self.worker.enqueue(WorkerJob::Submit(command.clone(), self.model.now));
                drop(self.watcher.send(WatcherRequest::PollFast));
            }
            Effect::Withdraw(key) => self.worker.enqueue(WorkerJob::Withdraw(key.clone())),
            Effect::Compose(names) => {
                self.worker
                    .enqueue(WorkerJob::Compose(self.inventory_path(), names.clone()));
            }
            Effect::Write(fragment) => {
                self.worker
                    .enqueue(WorkerJob::Write(self.inventory_path(), fragment.clone()));
            }
            Effect::Follow(step) => drop(self.watcher.send(WatcherRequest::Follow(*step))),
        }
        Ok(false)
    }

    fn inventory_path(&self) -> PathBuf {
        PathBuf::from(&self.model.status.snapshot.inventory.path)
    }

    /// Copies with OSC 52, which works over SSH, and also to a file unless the dashboard is
    /// read-only.
    fn copy(&mut self, text: &str) -> Result<()> {
        let text = with_program(&self.model.program, text);
        let sequence = osc52(&text);
        if sequence.is_none() {
            self.show_error("too long for a terminal's clipboard");
        }
        if !self.model.read_only {
            let saved = copied::save(&text).map_err(|error| error.to_string());
            drop(update(&mut self.model, Msg::Copied(saved)));
        }
        sequence.map_or(Ok(()), |it| self.screen.write(it.as_bytes()))
    }

    fn launch_tool(&mut self, pool: &PoolName) -> Result<()> {
        if self.kubeconfig.is_empty() {
            self.show_error("a simulated pool has no API that k9s could speak to");
        } else if self.input.pause() {
            terminal::restore();
            visit::start(pool.clone(), self.kubeconfig.clone(), self.sender.clone())?;
        } else {
            self.show_error("the terminal cannot be handed over now");
        }
        Ok(())
    }

    fn show_error(&mut self, reason: &str) {
        drop(update(&mut self.model, Msg::ToolExited(Err(reason.to_owned()))));
        self.pacer.request(RedrawCause::Input);
    }

    /// Reclaims the terminal after a suspend or an external tool.
    pub(super) fn reclaim_terminal(&mut self) -> Result<()> {
        terminal::acquire()?;
        if self.model.mouse {
            self.screen.write(terminal::MOUSE)?;
        }
        self.repaint()
    }

    /// Redraws everything, assuming nothing about the terminal's state.
    pub(super) fn repaint(&mut self) -> Result<()> {
        self.screen.reset()?;
        self.pacer.request(RedrawCause::Input);
        if self.screen.is_busy() {
            return Ok(());
        }
        self.draw_now()
    }
}

/// Returns the sequence that sets the clipboard; `None` if `text` is too long.
fn osc52(text: &str) -> Option<String> {
    let text = BASE64_STANDARD.encode(text);
    (text.len() <= MAX_OSC52_BYTES).then(|| format!("\x1b]52;c;{text}\x07"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn osc52_rejects_oversized_text() {
        assert_eq!(osc52("web").as_deref(), Some("\x1b]52;c;d2Vi\x07"));
        // Base64 encodes three bytes as four characters.
        assert!(osc52(&"x".repeat(MAX_OSC52_BYTES / 4 * 3)).is_some());
        assert_eq!(osc52(&"x".repeat(MAX_OSC52_BYTES / 4 * 3 + 1)), None);
    }
}
