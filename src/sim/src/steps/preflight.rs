//! The model of preflight.sh.

use pooldeck_external::ssh::ScriptOutput;
use pooldeck_model::{
    PreflightFinding, Script,
    host::preflight::SIGNING_KEY,
    script::{exit, script_output::RecordTag},
};

use super::{
    ScriptCall,
    packages::CONTAINERD_VERSIONS,
    shell::{ScriptExit, Shell},
};
use crate::host::SimHost;

/// Returns the host's injected findings, and its conflicts with other installations.
fn findings(machine: &SimHost) -> Vec<PreflightFinding> {
    let mut found = machine.disk.findings.clone();

    // What pooldeck has installed itself is not a conflict.
    if machine.disk.markers.contains("kubernetes") {
        return found;
    }

    let conflicts = [
        (
            machine.api_url().is_some(),
            "kubernetes-files",
            "found files of another Kubernetes installation",
        ),
        (
            machine.disk.etcd,
            "etcd-directory",
            "/var/lib/etcd is not empty",
        ),
        (
            machine.foreign.containers > 0,
            "containers",
            "unmanaged containers are running",
        ),
    ];
    for (present, id, message) in conflicts {
        if present {
            found.push(PreflightFinding::error(
                id,
                message,
                "remove the other installation, or choose another server",
            ));
        }
    }
    found
}

fn finding_line(finding: &PreflightFinding) -> String {
    let PreflightFinding {
        severity,
        id,
        message,
        remedy,
    } = finding;
    format!("{severity}\t{id}\t{message}\t{remedy}")
}

fn records(findings: &[PreflightFinding]) -> String {
    let lines: Vec<_> = findings.iter().map(finding_line).collect();
    RecordTag::Finding.record(&lines.join("\n"))
}

/// Returns the report of `fetch`, which verifies the sources.
pub(super) fn source_report(machine: &SimHost, call: &ScriptCall) -> Vec<u8> {
    let version = call.env("POOLDECK_VERSION").trim_start_matches('v');
    let mut lines = vec![
        records(&machine.disk.source_findings),
        format!("package kubelet {version}-1.1"),
        format!("package containerd.io {}", CONTAINERD_VERSIONS[0]),
    ];

    for variable in ["POOLDECK_KUBEADM_IMAGES", "POOLDECK_EXTRA_IMAGES"] {
        let images = call.env(variable).split_whitespace();
        lines.extend(images.map(|image| format!("image {image}")));
    }
    lines.join("\n").into_bytes()
}

/// Returns the result of `check` outside a run, with all its records.
pub fn output(machine: &SimHost, script: &Script) -> ScriptOutput {
    let mut found = findings(machine);
    found.retain(|finding| {
        finding.id != SIGNING_KEY || script.env.contains_key("POOLDECK_CHECK_KEYS")
    });
    ScriptOutput {
        output: records(&found),
        code: verdict(found).map_or_else(|failure| failure.code, |()| exit::OK),
    }
}

pub(super) fn check(machine: &SimHost, call: &ScriptCall) -> Result<(), ScriptExit> {
    let mut found = findings(machine);
    if call.env("POOLDECK_SOURCES_VERIFIED").is_empty() {
        found.extend(machine.disk.source_findings.clone());
    }
    verdict(found)
}

/// Fails if any finding is an error.
fn verdict(findings: Vec<PreflightFinding>) -> Result<(), ScriptExit> {
    let errors = findings.into_iter().filter(PreflightFinding::is_error);
    let (messages, remedies): (Vec<_>, Vec<_>) =
        errors.map(|error| (error.message, error.remedy)).unzip();
    if messages.is_empty() {
        return Ok(());
    }
    Err(ScriptExit::fail(&messages.join("\n"), &remedies.join("; ")))
}

pub(super) async fn apply(shell: &Shell) -> Result<(), ScriptExit> {
    shell.sleep(500).await;
    shell
        .machine(|machine| check(machine, &shell.call))
        .unwrap_or(Ok(()))
}
