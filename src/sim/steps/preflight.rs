//! The model of preflight.sh.

use super::shell::{ScriptExit, Shell};
use crate::{
    external::ssh::ScriptOutput,
    model::{
        PreflightFinding, Script, preflight::SIGNING_KEY, script::exit, script_output::RecordTag,
    },
    sim::host::SimHost,
};

fn findings(machine: &SimHost) -> Vec<PreflightFinding> {
    let mut found = machine.disk.findings.clone();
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
        if present && !machine.disk.markers.contains("kubernetes") {
            found.push(PreflightFinding::error(
                id,
                message,
                "remove the other installation, or choose another server",
            ));
        }
    }
    found
}

/// Returns the result of `check` with all its records.
pub fn output(machine: &SimHost, script: &Script) -> ScriptOutput {
    let line = |it: &PreflightFinding| {
        format!("{}\t{}\t{}\t{}", it.severity, it.id, it.message, it.remedy)
    };
    let mut found = findings(machine);
    found.retain(|it| it.id != SIGNING_KEY || script.env.contains_key("POOLDECK_CHECK_KEYS"));
    let lines: Vec<_> = found.iter().map(line).collect();
    ScriptOutput {
        code: check(machine).map_or_else(|it| it.code, |()| exit::OK),
        output: RecordTag::Finding.record(&lines.join("\n")),
    }
}

pub(super) fn check(machine: &SimHost) -> Result<(), ScriptExit> {
    let errors = findings(machine)
        .into_iter()
        .filter(PreflightFinding::is_error);
    let (messages, remedies): (Vec<_>, Vec<_>) = errors.map(|it| (it.message, it.remedy)).unzip();
    if messages.is_empty() {
        return Ok(());
    }
    Err(ScriptExit::fail(&messages.join("\n"), &remedies.join("; ")))
}

pub(super) async fn apply(shell: &Shell) -> Result<(), ScriptExit> {
    shell.sleep(500).await;
    shell.machine(|machine| check(machine)).unwrap_or(Ok(()))
}
