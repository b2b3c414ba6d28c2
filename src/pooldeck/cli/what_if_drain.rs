//! `pooldeck what-if --remove` and `--reboot`: previews a drain in any cluster, without a store.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use clap::{ArgGroup, Args};
use pooldeck_external::k8s::{recording::Recording, unmanaged::Observation};
use pooldeck_model::{Diagnostic, pool::patching::PatchingSettings};
use pooldeck_planner::plan::{
    format::list,
    pods::{DrainPurpose, NodePreview},
};
use pooldeck_status::{
    review::{Finding, node_risks},
    workloads::WorkloadTable,
};

use super::{
    CliContext, CliError, CliExit, CliResult, preview,
    style::{OutputStyle, StyledLine, Tone},
};
use crate::json::NodePreviewJson;

/// The command whose output `--objects` reads.
const RECORD_COMMAND: &str = "kubectl get nodes,pods,pdb,pv,pvc,sc,ds,deploy,rs,sts,jobs,svc,ns,validatingwebhookconfigurations,mutatingwebhookconfigurations -A -o json --show-managed-fields";

/// A node of any cluster, and where to read that cluster.
#[derive(Debug, Args)]
#[command(
    next_help_heading = "Preview a drain in any cluster",
    group = ArgGroup::new("drain").args(["remove", "reboot"]).requires("cluster").conflicts_with_all(["zones", "servers"]),
    group = ArgGroup::new("cluster").args(["kubeconfig", "objects"]).requires("drain").conflicts_with_all(["zones", "servers"]),
)]
pub struct DrainArgs {
    /// Node to remove
    #[arg(long, value_name = "NODE")]
    remove: Option<String>,
    /// Node to reboot
    #[arg(long, value_name = "NODE")]
    reboot: Option<String>,
    /// Read the cluster of this kubeconfig's current context
    #[arg(long, value_name = "FILE")]
    kubeconfig: Option<PathBuf>,
    /// Read the JSON or YAML output of `kubectl get` instead, or `-` for stdin
    #[arg(long, value_name = "FILE")]
    objects: Option<PathBuf>,
}

impl DrainArgs {
    /// Returns the node and why it is drained, or `None` if the command is about a failure.
    pub(super) fn target(&self) -> Option<(&str, DrainPurpose)> {
        if let Some(node) = &self.remove {
            return Some((node, DrainPurpose::Remove));
        }
        Some((self.reboot.as_ref()?, DrainPurpose::Reboot))
    }
}

pub fn preview(
    ctx: &mut CliContext<'_>,
    args: &DrainArgs,
    node: &str,
    purpose: DrainPurpose,
) -> CliResult {
    let settings = PatchingSettings::default();
    let observation = observe(ctx, args, &settings, node)?;

    let mut preview = NodePreview::new(&observation.status, &settings, node, purpose)?;
    preview
        .unknown
        .extend(gaps(&observation, args.objects.is_some()));
    let risks = node_risks(&preview);

    if ctx.flags.json {
        return ctx.print_json(&NodePreviewJson::new(node, purpose, &preview, risks));
    }

    let verb = match purpose {
        DrainPurpose::Remove => "removed",
        DrainPurpose::Reboot => "rebooted",
    };
    let mut lines = vec![vec![
        (Tone::Bold, format!("If {node} is {verb}")),
        (Tone::Dim, "  nothing was changed".to_owned()),
    ]];
    lines.extend(body(&preview, &risks, ctx.flags.verbose));
    ctx.print_styled(&lines)?;
    Ok(CliExit::Success)
}

/// Reads the cluster from the kubeconfig, or else from the file of objects.
fn observe(
    ctx: &mut CliContext<'_>,
    args: &DrainArgs,
    settings: &PatchingSettings,
    node: &str,
) -> CliResult<Observation> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    if let Some(kubeconfig) = &args.kubeconfig {
        return Ok(runtime.block_on(Observation::of_cluster(kubeconfig, settings, node))?);
    }

    let path = args.objects.clone().unwrap_or_default();
    let invalid = |cause: String| {
        let message = format!("failed to read the objects in {}", path.display());
        let hint = format!("pass the output of `{RECORD_COMMAND}`");
        CliError::Usage(Diagnostic::invalid_input(message, hint).with_cause(cause))
    };

    let text = if path == Path::new("-") {
        io::read_to_string(&mut *ctx.stdin)
    } else {
        fs::read_to_string(&path)
    };
    let text = text.map_err(|error| invalid(error.to_string()))?;
    let recording = Recording::parse(&text).map_err(invalid)?;
    runtime
        .block_on(Observation::of_recording(recording, settings, node))
        .map_err(invalid)
}

/// Describes what the account or the file did not show, once for all workloads.
fn gaps(observation: &Observation, is_recording: bool) -> Vec<String> {
    let (not_checked, unlisted) = if is_recording {
        (
            "not checked, because the file cannot show them",
            "ignored, because some of them are malformed",
        )
    } else {
        (
            "not checked, because this account lacks permission",
            "ignored, because they cannot be listed",
        )
    };

    [
        (not_checked, &observation.not_checked),
        (unlisted, &observation.unlisted),
        (
            "not in the file, so assumed not to exist",
            &observation.absent,
        ),
    ]
    .into_iter()
    .filter(|(_, items)| !items.is_empty())
    .map(|(reason, items)| format!("{reason}: {}", list(items, usize::MAX)))
    .collect()
}

/// Renders the risks, the workloads and what pooldeck would do about the node.
fn body(node: &NodePreview, risks: &[Finding], verbose: bool) -> Vec<StyledLine> {
    let style = OutputStyle::detect(&io::stdout());
    let mut lines = preview::risks(risks, style);

    let table = WorkloadTable::of(&node.pods);
    lines.extend(preview::workloads(&table, verbose, style));
    if node.pods.rescheduling.is_some() && table.rows.is_empty() {
        lines.extend(preview::item(style, Tone::Plain, "", "No pod is evicted"));
    }

    let consent = match &node.consent_reason {
        Some(reason) => format!("pooldeck would ask for typed consent: {reason}"),
        None => "No loss needs typed consent".to_owned(),
    };
    let autoscaling = match &node.scale_down_blocker {
        Some(reason) => format!("Autoscaling would keep this node: {reason}"),
        None => "Autoscaling could remove this node".to_owned(),
    };
    for text in [consent, autoscaling] {
        lines.extend(preview::item(style, Tone::Plain, "", &text));
    }
    lines
}
