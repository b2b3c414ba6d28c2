//! The title, the explanation and the essential fields of each form.
//!
//! Every command has a general form with all of its options. A command that serves several tasks, such
//! as `pool set`, also has a shorter form for each.

use pooldeck_commands::{Field, Spec, find};

use crate::keymap::Command;

/// How the dashboard presents a command for one task.
pub struct Form {
    /// The command's [`Spec::path`].
    pub path: &'static str,
    /// `{}` stands for the pool, server or run.
    title: &'static str,
    /// What submitting the form does.
    pub text: &'static str,
    /// The IDs of the optional fields that are shown at first, separated by spaces. Required fields
    /// always are.
    essential: &'static str,
    more: More,
    /// Whether a pool's action menu lists the form.
    pub is_in_menu: bool,
    pub shortcut: Option<Command>,
}

/// The fields that a form has behind "More".
#[derive(Clone, Copy, PartialEq, Eq)]
enum More {
    All,
    /// Those that `--help` lists under the same heading as an essential field.
    Section,
    /// Those with these IDs, separated by spaces.
    Only(&'static str),
}

impl Form {
    /// Returns the form that has every option of the command at `path`.
    pub fn general(path: &str) -> Option<&'static Self> {
        FORMS
            .iter()
            .find(|form| form.path == path && form.is_general())
    }

    /// Returns the form for the task that the field `id` belongs to, or else the general one.
    pub fn for_field(path: &str, id: &str) -> Option<&'static Self> {
        FORMS
            .iter()
            .filter(|form| form.path == path && !form.is_general())
            .find(|form| form.position(id).is_some())
            .or_else(|| Self::general(path))
    }

    fn is_general(&self) -> bool {
        self.more == More::All
    }

    pub fn spec(&self) -> Option<&'static Spec> {
        find(self.path)
    }

    /// Returns the title for the pool, server or run `subject`, or for any if that is `None`.
    pub fn title(&self, subject: Option<&str>) -> String {
        let noun = self.path.split(' ').next().unwrap_or_default();
        let subject = match (noun, subject) {
            ("run", Some(id)) => return self.title.replace("{}", &format!("run {id}")),
            (_, Some(name)) => name,
            ("run", None) => "a run",
            ("server", None) => "a server",
            ("alert", None) => "an alert",
            (_, None) => "a pool",
        };
        self.title.replace("{}", subject)
    }

    /// Returns the essential fields in the order in which they are shown, and those behind "More".
    pub fn fields(&self, spec: &Spec) -> (Vec<Field>, Vec<Field>) {
        let (mut essential, mut more): (Vec<_>, Vec<_>) = spec
            .fields()
            .into_iter()
            .partition(|field| field.required || self.position(&field.id).is_some());
        essential.sort_by_key(|field| self.position(&field.id));

        more.retain(|field| match self.more {
            More::All => true,
            More::Section => essential.iter().any(|other| other.section == field.section),
            More::Only(ids) => ids.split(' ').any(|id| id == field.id),
        });
        (essential, more)
    }

    /// Returns the position of `id` among the essential fields.
    fn position(&self, id: &str) -> Option<usize> {
        self.essential.split(' ').position(|other| other == id)
    }

    const fn more(self, more: More) -> Self {
        Self { more, ..self }
    }

    const fn in_menu(self) -> Self {
        Self {
            is_in_menu: true,
            ..self
        }
    }

    const fn key(self, shortcut: Command) -> Self {
        Self {
            shortcut: Some(shortcut),
            ..self
        }
    }
}

const fn form(
    path: &'static str,
    title: &'static str,
    essential: &'static str,
    text: &'static str,
) -> Form {
    Form {
        path,
        title,
        text,
        essential,
        more: More::All,
        is_in_menu: false,
        shortcut: None,
    }
}

/// Defines the form for one section of `pool set`.
const fn settings(title: &'static str, essential: &'static str, text: &'static str) -> Form {
    form("pool set", title, essential, text)
        .more(More::Section)
        .in_menu()
}

pub static CREATE_TO_FIT: Form = form(
    "pool create",
    "New pool to fit pods",
    "fit survive control_planes",
    "Creates a cluster from enough spares to run these pods.",
)
.more(More::Only("vip endpoint version addons"));

pub static TEST_BACKUP: Form = form(
    "pool restore",
    "Test the latest backup of {}",
    "identity",
    "Restores the backup into a temporary etcd. The cluster is not changed.",
)
.more(More::Only(""));

/// The forms, one per line: command, title, essential fields and explanation. Each group of the action
/// menu lists them in this order.
#[rustfmt::skip]
pub static FORMS: &[Form] = &[
    form("pool create", "New pool", "cores memory control_planes", "Creates a cluster from spare servers."),
    form("pool adopt", "Adopt a cluster", "", "Manages an existing kubeadm cluster as a pool. Nothing is restarted."),
    form("pool resize", "Resize {}", "cores memory", "Adds spares to the pool, or drains and removes workers."),
    form("pool schedule", "Schedule the size of {}", "during until min_cores min_memory", "Gives the pool another size every week, or until a date.").in_menu(),
    form("pool resize", "Change control planes of {}", "control_planes", "Adds or removes control planes, one at a time.").more(More::Only("add remove")).in_menu(),
    form("pool resize", "Resize {} to fit pods", "fit survive", "Adds enough workers to run these pods.").more(More::Only("shrink keep_until")).in_menu(),
    form("pool resize", "Resize {} until a time", "cores memory keep_until", "Resizes the pool, and keeps autoscaling from reversing that.").more(More::Only("gpus shrink")).in_menu(),

    form("pool upgrade", "Upgrade {}", "version max_unavailable", "Upgrades the control planes, then one worker, then the others.").in_menu().key(Command::Upgrade),
    form("pool reboot", "Reboot {}", "max_unavailable update_os", "Drains, reboots and uncordons each server in turn.").in_menu(),
    form("pool restart", "Restart the kubelets of {}", "", "Restarts containerd and the kubelet on each server. Pods keep running.").in_menu(),
    form("pool renew-certs", "Renew certificates of {}", "", "Renews the control planes' certificates, even if they have expired.").in_menu(),
    form("pool rotate-encryption-key", "Rotate the encryption key of {}", "", "Encrypts every Secret with a new key. Nothing is restarted.").in_menu(),

    form("pool backup", "Back up {}", "", "Takes one backup of etcd, the certificates and the configuration.").in_menu().key(Command::Backup),
    settings("Schedule backups of {}", "backup_to backup_recipient backup_every backup_keep", "Backs up etcd and the certificates regularly, but no volumes."),
    form("pool restore", "Restore {}", "identity", "Reads a backup, and previews replacing the cluster's state with it.").in_menu(),

    form("pool set", "Configure {}", "auto_heal autoscale env", "Changes the pool's settings."),
    settings("Configure auto-heal of {}", "auto_heal heal_after", "Repairs or replaces workers that stay NotReady.").key(Command::AutoHeal),
    settings("Configure autoscaling of {}", "autoscale min_cores max_cores", "Sets how the pool grows and shrinks with the requests of its pods."),
    settings("Configure patching of {}", "window auto_patch", "Sets when servers get OS updates and reboot."),
    settings("Configure tag and selectors of {}", "env selector", "Tags the pool, and limits which servers can join it."),
    settings("Configure gates of {}", "workload_gate gates", "Sets what a run waits for before it drains the next servers."),
    settings("Configure drains of {}", "replace_first protect_empty_dirs", "Sets how pods leave a server, and what counts as their data."),
    settings("Configure certificate renewal of {}", "renew_certs", "Sets what happens 30 days before the certificates expire."),
    form("pool set-endpoint", "Set API endpoint of {}", "vip endpoint", "Gives the API an address that survives the loss of a control plane. Fill in either the virtual IP or the load balancer.").in_menu(),
    form("pool set-scheduling", "Set labels and taints of {}", "", "Applies the inventory's labels and taints to the nodes.").in_menu(),
    form("pool set-sources", "Set sources of {}", "", "Applies the inventory's repositories, proxy, CAs and registries.").in_menu(),
    form("pool reconfigure", "Reconfigure {}", "max_unavailable", "Applies the inventory's Kubernetes and containerd settings to each server in turn.").in_menu(),

    form("pool test", "Test {}", "", "Tests the system pods, GPUs and network of each node.").in_menu(),
    form("pool repair", "Repair {}", "", "Repairs etcd, the virtual IP or Flannel.").in_menu(),
    form("pool drill", "Run a drill on {}", "server url", "Interrupts one server under load, and measures errors and recovery.").in_menu(),
    form("pool shutdown", "Shut down {}", "", "Takes a backup, stops all workloads and powers the servers off.").in_menu(),
    form("pool start", "Start {}", "", "Powers the servers on, and verifies the workloads.").in_menu(),
    form("pool destroy", "Destroy {}", "", "Deletes the cluster. Its servers become spares.").in_menu(),

    form("addon enable", "Install add-ons in {}", "set", "Installs the add-ons, or changes their settings."),
    form("addon upgrade", "Upgrade the add-ons of {}", "addons", "Upgrades the add-ons to their current definitions."),
    form("addon disable", "Remove add-ons from {}", "", "Removes the add-ons. The data in their volumes stays."),
    form("addon set-defaults", "Choose the default add-ons", "addons", "Replaces the add-ons that new pools get."),
    form("addon remove", "Delete an add-on definition", "", "Deletes the definition of your own add-on."),

    form("server check", "Probe {}", "", "Reads the current state over SSH, and runs the preflight checks."),
    form("server prewarm", "Prewarm {}", "", "Installs packages and images on spares, so that they join faster."),
    form("server move", "Move {}", "", "Drains the workers, and joins them to another pool."),
    form("server clean", "Clean {}", "", "Removes what a former pool left on the server."),
    form("server maintain", "Start maintenance of {}", "", "Takes the server out of service. A pool's member is drained first."),
    form("server repair", "Repair {}", "", "Applies the remedy for the node's fault, and tests the node."),
    form("server replace", "Replace {}", "", "Puts spares in the server's place, and quarantines it."),
    form("server return", "Return {} to service", "", "Lets pools use the server again."),
    form("server power", "Control the power of {}", "", "Sends a power command to the server's BMC."),
    form("server shutdown", "Shut down {}", "standby", "Powers spares off."),
    form("server start", "Start {}", "", "Powers on servers that are in no pool."),
    form("server release", "Release {}", "", "Lets any pool use the server."),
    form("server forget", "Forget the machine ID of {}", "", "Accepts a reinstalled or replaced server under its old name."),
    form("vm create", "Create a VM", "cores memory disk", "Clones a template, and adds the VM as a spare. Empty fields take their values from the inventory."),
    form("vm delete", "Delete a VM", "", "Destroys a VM that is in no pool."),

    form("run pause", "Pause {}", "", "Pauses the run once its current steps have finished."),
    form("run resume", "Resume {}", "", "Continues the run where it paused."),
    form("run resolve", "Unblock {}", "", "Tells the run how to continue with the server that blocks it."),
    form("run cancel", "Cancel {}", "", "Rolls each server back, or completes it if that is too late."),
    form("run rollback", "Roll back {}", "", "Undoes every change of the run that can be undone."),

    form("alert ack", "Acknowledge {}", "", "Silences the alert, unless it gets more severe."),
    form("alert unack", "Unacknowledge {}", "", "Shows the alert again."),
    form("fleet set", "Fleet settings", "reserve_spares warm_spares standby_after", "Changes settings that apply to all pools."),
    form("fleet shutdown", "Shut down the fleet", "", "Shuts down all pools at once, and powers off the spares."),
    form("fleet start", "Start the fleet", "", "Powers on all pools and spares."),
    form("token revoke", "Revoke an API token", "", "Makes the token invalid at once."),
    form("stop", "Emergency stop", "", "Blocks new runs and halts automation until you clear the stop."),
    form("resume", "Clear the emergency stop", "", "Lets runs and automation continue."),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forms_name_only_fields_of_their_command() {
        for form in FORMS.iter().chain([&CREATE_TO_FIT, &TEST_BACKUP]) {
            let fields = form.spec().unwrap().fields();
            let more = match form.more {
                More::Only(ids) => ids,
                More::All | More::Section => "",
            };
            for id in form
                .essential
                .split_whitespace()
                .chain(more.split_whitespace())
            {
                assert!(
                    fields.iter().any(|field| field.id == id),
                    "{}: {id}",
                    form.title
                );
            }
        }
    }
}
