//! Models of the scripts that list and upgrade a node's packages.

use pooldeck_model::host::preflight::SIGNING_KEY;
use pooldeck_planner::steps::Action;

use super::{ScriptCall, ScriptExit, Shell, generic};
use crate::{host::SimHost, simulator::SimState};

/// The versions of containerd.io in the simulated repository. New nodes get the first.
pub const CONTAINERD_VERSIONS: [&str; 2] = ["2.3.7-1", "2.3.8-1"];

/// Returns the report of `check-packages.sh`. The repository has one newer patch release of Kubernetes.
pub fn report(world: &SimState, call: &ScriptCall) -> Result<Vec<u8>, ScriptExit> {
    let host = world.machines.get(&call.server);
    let host = host.ok_or_else(|| ScriptExit::unknown("no such server"))?;
    let reads_repositories = call.env("POOLDECK_CHECK").contains("containerd");
    let version = reads_repositories.then(|| call.env("POOLDECK_VERSION"));
    Ok(report_text(host, version).into_bytes())
}

/// Returns the lines of a report. With the pool's Kubernetes `version`, they include its repositories.
pub fn report_text(host: &SimHost, version: Option<&str>) -> String {
    let mut lines = Vec::new();
    if let Some(version) = version {
        if let Ok(current) = pooldeck_model::pool::release::parse_version(version) {
            lines.push(format!(
                "kubeadm {}.{}.{}-1.1",
                current.major,
                current.minor,
                current.patch + 1
            ));
        }
        lines.extend(CONTAINERD_VERSIONS.map(|offered| format!("containerd.io {offered}")));
    }

    let keys = host
        .disk
        .findings
        .iter()
        .filter(|finding| finding.id == SIGNING_KEY);
    lines.extend(keys.map(|key| format!("signing-key {}\t{}", key.message, key.remedy)));

    let updates = &host.disk.os_updates;
    lines.push(format!("updates {} {}", updates.len(), updates.join(" ")));
    lines.join("\n")
}

pub async fn update_os(shell: &Shell) -> Result<(), ScriptExit> {
    generic::run(shell, Action::UpdateOs.spec()).await?;
    shell.machine(|host| host.disk.os_updates.clear());
    Ok(())
}

/// Returns the version that `POOLDECK_CONTAINERD` selects.
fn selected(call: &ScriptCall) -> Result<&'static str, ScriptExit> {
    let wanted = call.env("POOLDECK_CONTAINERD");
    let mut offered = CONTAINERD_VERSIONS.into_iter();
    offered
        .rfind(|version| wanted == "default" || version.starts_with(wanted))
        .ok_or_else(|| {
            let message = format!("the package repository has no containerd.io {wanted}");
            ScriptExit::fail(
                &message,
                "check `containerd_packages` in `pooldeck_kubernetes`",
            )
        })
}

pub async fn prepare_upgrade(shell: &Shell) -> Result<(), ScriptExit> {
    selected(&shell.call)?;
    generic::run(shell, Action::PrepareUpgrade.spec()).await
}

pub fn has_containerd(host: &SimHost, call: &ScriptCall) -> Result<(), ScriptExit> {
    let is_upgraded = selected(call).is_ok_and(|version| host.disk.containerd == Some(version));
    ScriptExit::require(is_upgraded, "containerd is not upgraded")
}

pub async fn upgrade_containerd(shell: &Shell) -> Result<(), ScriptExit> {
    let version = selected(&shell.call)?;
    shell
        .print_slowly(
            4_000,
            &["installing containerd.io", "restarting the kubelet"],
        )
        .await;
    shell.machine(|host| host.disk.containerd = Some(version));
    Ok(())
}
