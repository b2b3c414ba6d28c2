//! Step timeouts.

use super::Action;

/// Seconds a drain waits for blocked evictions.
pub(crate) const DRAIN_SECONDS: u32 = 900;

pub(crate) const fn deadline(action: Action) -> u32 {
    match action {
        // Files and one command.
        Action::Claim | Action::Release => 30,
        Action::Network
        | Action::Routes
        | Action::StopKubelet
        | Action::RemoveNode
        | Action::ProveClean => 60,
        // apt may be held by unattended-upgrades: the script waits for it up to 2 minutes.
        Action::Preflight => 180,
        // Half a gigabyte through a slow mirror, and apt's lock.
        Action::Prepare => 1800,
        // The sums of kubeadm's own time limits, and a reset of a first attempt; and ten minutes for apt's lock, since packages are no
        // longer held afterwards.
        Action::Init | Action::Clean => 720,
        Action::Join => 480,
        // The script itself stops at DRAIN_SECONDS.
        Action::Drain => DRAIN_SECONDS + 60,
        // Images of the first pods come from the registry; containers get 30 s each to end, some at a time. Cordons are one command,
        // but an API whose only server begins again takes minutes, and who is not uncordoned gets no pods for ever.
        Action::AwaitReady
        | Action::Reset
        | Action::VerifyPool
        | Action::Cordon
        | Action::Uncordon => 300,
    }
}
