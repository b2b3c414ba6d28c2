//! The list of commands. The CLI, the API and the dashboard offer every entry.

use std::sync::LazyLock;

use clap::Args;
use pooldeck_model::{FleetSettingsUpdate, Pool, PoolUpdate, host::vm::VmRequest};
use pooldeck_planner::ops::{self, Request, shutdown::ShutdownOptions, start::StartOptions};

use super::{
    Impact, Needs,
    SharedFlag::{self, Confirm, NoWait, Plan, PlanOnly, Verbose, Wait, Yes},
    Spec,
    arguments::{self as args, Operation},
};

/// The shared flags of a command that previews a plan and starts a run.
const PLAN: &[SharedFlag] = &[PlanOnly, Plan, Yes, Confirm, Wait, NoWait, Verbose];

/// The shared flags of `run cancel` and `run rollback`.
const ROLL_BACK: &[SharedFlag] = &[Yes, Confirm, Wait, NoWait, Verbose];

/// The shared flags of `fleet shutdown` and `fleet start`.
const FLEET_POWER: &[SharedFlag] = &[PlanOnly, Yes, Confirm, Wait, NoWait, Verbose];

/// Returns every command, in the order of "All commands" in the dashboard.
pub fn registry() -> &'static [Spec] {
    static ALL: LazyLock<Vec<Spec>> = LazyLock::new(commands);
    &ALL
}

/// Returns the command with this [`Spec::path`].
pub fn find(path: &str) -> Option<&'static Spec> {
    registry().iter().find(|spec| spec.path == path)
}

/// Defines a command whose arguments are the request of an operation.
fn operation<T>(path: &'static str, about: &'static str, example: &'static str) -> Spec
where
    T: Args + Into<Request> + Clone + std::fmt::Debug + 'static,
{
    Spec::new::<Operation<T>>(path, PLAN, about, example)
}

/// Lists the commands, one per line: path, shared flags, help text and the arguments of an example.
/// An [`operation`] always has the flags of [`PLAN`].
#[rustfmt::skip]
fn commands() -> Vec<Spec> {
    vec![
        Spec::new::<args::Create>("pool create", PLAN, "Create a pool from spare servers", "web --cores 48 --memory 192GiB").new_pool(),
        operation::<ops::Adopt>("pool adopt", "Take over an existing kubeadm cluster without restarting anything", "legacy --from s01 --plan-only").new_pool(),
        Spec::new::<args::Resize>("pool resize", PLAN, "Resize a pool by cores, memory, pods, control planes or specific servers", "web --cores +16 --plan-only"),
        operation::<ops::Backup>("pool backup", "Back up etcd, the cluster certificates and the configuration now", "web --yes --wait").current(backups),
        Spec::new::<ops::Restore>("pool restore", PLAN, "Restore etcd from a backup, on the same control planes or on spares", "web --from s3://backups/web --identity backup.key --plan-only").current(backups),
        operation::<ops::Reboot>("pool reboot", "Drain, reboot and uncordon a pool's servers in turn", "web --update-os"),
        operation::<ops::Restart>("pool restart", "Restart containerd and the kubelet on a pool's servers in turn, without stopping containers", "web"),
        operation::<ops::TestPool>("pool test", "Test the system pods, GPUs and network of a pool's nodes", "web --server s03"),
        operation::<ops::RenewCerts>("pool renew-certs", "Renew the control planes' certificates, even if they have expired", "web"),
        operation::<ops::RepairPool>("pool repair", "Repair etcd (compact, defragment, clear alarms, remove stale members), the virtual IP or Flannel", "web --plan-only"),
        Spec::new::<super::schedule::SetSchedule>("pool schedule", &[PlanOnly, Yes], "Raise a pool's minimum or lower its maximum, for a weekly window or until a date", "hub class --during 'Mon-Fri 08:00-18:00 Europe/Berlin' --fit 60x1,4GiB").current(Pool::describe_schedules),
        Spec::new::<PoolUpdate>("pool set", &[PlanOnly, Yes, Confirm], "Configure a pool's auto-heal, autoscaling, backups, gates, patching, selectors, protection, environment tag and usage label", "web --auto-heal auto --autoscale auto --min-cores 32 --max-cores 128").needs(Needs::Records),
        operation::<ops::SetEndpoint>("pool set-endpoint", "Serve a pool's API on a virtual IP or through a load balancer\n\nWithout --vip or --endpoint, applies the current endpoint to every node again.", "web --vip 10.0.0.100").current(endpoint),
        operation::<ops::SetSources>("pool set-sources", "Apply the inventory's repositories, proxy, CAs and registry settings to a pool", "web --plan-only"),
        operation::<ops::SetScheduling>("pool set-scheduling", "Apply the inventory's labels and taints to a pool's nodes, or change whether its control planes run workloads", "web --schedule-on-control-planes"),
        operation::<ops::Reconfigure>("pool reconfigure", "Roll the inventory's kubeadm, kubelet, kube-proxy and containerd settings through a pool, or change its hardening or single sign-on", "web --plan-only").current(security),
        operation::<ops::RotateEncryptionKey>("pool rotate-encryption-key", "Encrypt every Secret with a new key, without restarting anything", "web --plan-only"),
        Spec::new::<args::Upgrade>("pool upgrade", PLAN, "Upgrade Kubernetes, containerd, runc, Flannel or the API's load balancer, with a canary worker", "web --version 1.37.4 --plan-only").current(version),
        operation::<ops::Drill>("pool drill", "Reboot a server or cut its power under load, and report errors, latency and recovery time", "web --server s03 --wait"),
        operation::<ops::Shutdown>("pool shutdown", "Back up a pool, stop its workloads without evicting them, and power its servers off", "web --confirm web"),
        operation::<ops::Start>("pool start", "Power a pool on after a shutdown or a power failure, and verify its workloads", "web --wait"),
        operation::<ops::Destroy>("pool destroy", "Delete a pool's cluster and return its servers to the spares", "web --confirm web"),

        operation::<ops::EnableAddons>("addon enable", "Install add-ons in a pool, or change their settings", "web metallb traefik --set metallb.addresses=10.0.0.200-10.0.0.220"),
        operation::<ops::UpgradeAddons>("addon upgrade", "Upgrade a pool's add-ons to their current definitions", "web --plan-only"),
        operation::<ops::DisableAddons>("addon disable", "Remove add-ons from a pool, keeping volume data", "web traefik"),
        Spec::new::<args::SetDefaultAddons>("addon set-defaults", &[], "Replace the set of add-ons that new pools get", "metrics-server network-policy"),
        Spec::new::<args::RemoveAddon>("addon remove", &[], "Delete the definition of your own add-on", "cert-manager"),

        Spec::new::<args::Check>("server check", &[], "Probe servers and run the read-only preflight checks; exits with 1 on errors", "s01 s02").impact(Impact::Harmless),
        operation::<ops::Prewarm>("server prewarm", "Install packages and images on spares, so that they only have to join", "s07 s08 --pool web"),
        Spec::new::<args::Move>("server move", PLAN, "Move workers to another pool", "s03 s04 --to batch"),
        operation::<ops::Clean>("server clean", "Remove what a former pool left on a server", "s01"),
        Spec::new::<args::Maintain>("server maintain", PLAN, "Put a server into maintenance, draining it first if it is in a pool\n\nEnd it with `pooldeck server return`.", "s01 --until 2h --reason firmware"),
        Spec::new::<args::Repair>("server repair", PLAN, "Repair a node with the remedy that fits its fault, then test it", "s03"),
        Spec::new::<args::Replace>("server replace", PLAN, "Replace a worker or control plane with spares and quarantine it", "s03 --with s09"),
        Spec::new::<args::Return>("server return", PLAN, "End a server's quarantine or maintenance, uncordoning it if it is in a pool", "s01"),
        Spec::new::<args::Power>("server power", &[PlanOnly, Yes, Confirm], "Read or change a server's power through its BMC (Redfish or IPMI)", "s01 cycle").impact(Impact::ChangesOrReads),
        operation::<ops::ShutdownSpares>("server shutdown", "Power spares off, or put them into standby", "s07 s08 --standby"),
        operation::<ops::StartSpares>("server start", "Power on servers that are in no pool", "s07 s08"),
        Spec::new::<args::Release>("server release", &[Yes], "Let any pool use a server that leftover data or a scoped token has restricted", "s07"),
        Spec::new::<args::Forget>("server forget", &[Yes], "Discard the recorded machine ID of a replaced or reinstalled server", "s01"),

        Spec::new::<VmRequest>("vm create", &[PlanOnly, Yes, NoWait], "Clone a template and add the VM to the fleet as a spare\n\nWaits until SSH works. The defaults come from `pooldeck_proxmox` in the inventory.", "--cores 8 --memory 32GiB").needs(Needs::VmCatalog),
        Spec::new::<args::DeleteVm>("vm delete", &[PlanOnly, Confirm, NoWait], "Destroy a VM that pooldeck created and that is in no pool", "vm-01").needs(Needs::VmAccess),

        Spec::new::<args::Pause>("run pause", &[Yes, Confirm], "Pause a run after its current steps finish\n\nBackups, repairs, replacements and certificate renewal can run while it is paused.", "3 --after-server").impact(Impact::Harmless),
        Spec::new::<args::Resume>("run resume", &[Yes, Confirm, Wait, Verbose], "Resume a paused run", "3"),
        Spec::new::<args::Resolve>("run resolve", &[Yes, Confirm], "Decide how a run continues when it is blocked on a server", "3 s02 force"),
        Spec::new::<args::Cancel>("run cancel", ROLL_BACK, "Cancel a run\n\nEach server is rolled back, or completed if it has started an irreversible step.", "3"),
        Spec::new::<args::Rollback>("run rollback", ROLL_BACK, "Like cancel, but record the run as rolled back if every change could be undone", "3"),

        Spec::new::<args::Acknowledge>("alert ack", &[], "Silence an alert until a given time, unless it gets more severe", "s04/unreachable --until 2h --reason RMA"),
        Spec::new::<args::Unacknowledge>("alert unack", &[], "Remove an acknowledgement", "s04/unreachable"),
        Spec::new::<FleetSettingsUpdate>("fleet set", &[], "Change the fleet's settings", "--warm-spares 2"),
        Spec::new::<ShutdownOptions>("fleet shutdown", FLEET_POWER, "Shut down all pools at once, and the spares\n\nWith --deadline, it suits the shutdown hook of a UPS daemon.", "--deadline 5m --confirm fleet --wait"),
        Spec::new::<StartOptions>("fleet start", FLEET_POWER, "Start all pools and spares, after a shutdown or a power failure", "--yes --wait"),
        Spec::new::<args::RevokeToken>("token revoke", &[Yes], "Revoke a token at once\n\nThe quota of its scope stays until `pooldeck server release` has released every server of that scope.", "shop"),
        Spec::new::<args::Stop>("stop", &[], "Emergency stop: block new runs and halt automation\n\nIt lasts until `pooldeck resume`, even across restarts.", "--all").needs(Needs::Nothing),
        Spec::new::<args::ClearStop>("resume", &[], "Clear the emergency stop\n\nTo continue one paused run, use `pooldeck run resume`.", "").needs(Needs::Nothing),
    ]
}

fn backups(pool: &Pool) -> String {
    let schedule = pooldeck_model::BackupSettings::describe(pool.settings.backups.as_ref());
    format!("scheduled backups {schedule}")
}

fn endpoint(pool: &Pool) -> String {
    format!("{} ({})", pool.api(), pool.endpoint.label())
}

fn security(pool: &Pool) -> String {
    let hardened = pool.security.describe_hardened();
    let oidc = pool.security.describe_oidc();
    format!("hardened: {hardened}; single sign-on: {oidc}")
}

fn version(pool: &Pool) -> String {
    format!("Kubernetes {}", pool.version)
}
