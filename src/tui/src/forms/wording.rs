//! The label and the help text of each field.
//!
//! The CLI's help does not suit a form: it names flags, quotes values for a shell, and gives defaults
//! where the form shows the current value.

/// Returns the label of the field `id` of the command at `path`.
pub fn label<'a>(path: &str, id: &'a str) -> &'a str {
    find(path, id).map_or(id, |(label, _)| label)
}

/// Returns the text that is shown while the field has the focus.
pub fn help(path: &str, id: &str) -> &'static str {
    find(path, id).map_or("", |(_, help)| help)
}

fn find(path: &str, id: &str) -> Option<(&'static str, &'static str)> {
    let entry = |path: &str| {
        FIELDS
            .iter()
            .find(|(command, field, ..)| *command == path && *field == id)
    };
    let &(_, _, label, help) = entry(path).or_else(|| entry(ANY))?;
    Some((label, help))
}

/// Stands for every command that has no entry of its own for the field.
const ANY: &str = "";

/// The command, the field's ID, its label and its help text.
#[rustfmt::skip]
static FIELDS: &[(&str, &str, &str, &str)] = &[
    (ANY, "pool", "Pool", "The pool to act on"),
    (ANY, "server", "Server", "The server to act on"),
    (ANY, "servers", "Servers", "Space selects a server"),
    (ANY, "run", "Run", "The run's number, from the Runs tab"),
    (ANY, "alert", "Alert", "The alert's ID, such as s04/unreachable"),
    (ANY, "token", "Token", "The name of the API token"),
    (ANY, "until", "Until", "A duration or a local time: 2h, 18:30 or 2027-01-11 08:00"),
    (ANY, "reason", "Reason", "A few words for the other operators"),
    (ANY, "max_unavailable", "Workers at a time", "More is faster, but leaves less room for pods meanwhile"),
    (ANY, "deadline", "Time limit", "Such as 5m. Steps that fail or are late do not stop the shutdown."),
    (ANY, "no_backup", "Skip the backup", "Shuts down without backing up etcd"),
    (ANY, "boot_timeout", "Wait for boot", "How long to wait for a server. Empty: 15m, or 1h without a BMC."),

    (ANY, "cores", "Cores", "The workers' total, such as 48"),
    (ANY, "memory", "Memory", "The workers' total, such as 192GiB"),
    (ANY, "gpus", "GPUs", "The workers' total"),
    (ANY, "fit", "Pods", "60x1,4GiB is 60 pods with 1 core and 4 GiB each. Add ,1gpu for a GPU each."),
    (ANY, "survive", "Server failures", "How many servers can fail while the pods still fit"),
    (ANY, "control_planes", "Control planes", "3 survive the loss of one, and 5 the loss of two"),
    (ANY, "control_plane_servers", "Control plane servers", "Spares to use. Any others are selected for you."),
    (ANY, "only", "Select from", "Servers with these labels, this time only, such as zone!=r1"),
    (ANY, "accept_less", "Accept less", "Allows up to 5% less than you ask for"),
    (ANY, "selector", "Worker selector", "Labels that new workers must have, such as rack=a. \"\" allows any."),
    (ANY, "control_plane_selector", "Control plane selector", "Labels that new control planes must have. \"\" allows any."),
    (ANY, "schedule_on_control_planes", "Pods on control planes", "Whether the control planes also run workloads"),
    (ANY, "version", "Kubernetes", "A version, such as 1.37 or 1.37.3"),
    (ANY, "vip", "Virtual IP", "An unused address in the control planes' subnet"),
    (ANY, "vrrp_id", "VRRP ID", "Needed only if the last number of the virtual IP is taken as an ID"),
    (ANY, "endpoint", "Load balancer", "HOST:PORT of your own TCP load balancer"),
    (ANY, "hardened", "Hardened", "Enforces baseline Pod Security, seccomp and NetworkPolicy"),
    (ANY, "oidc_groups", "Sign-on groups", "All groups and their roles, such as developers=edit@shop. \"\" ends single sign-on."),
    (ANY, "addon", "Add-on", "One of your own definitions"),
    (ANY, "addons", "Add-ons", "Space selects an add-on"),
    (ANY, "set", "Add-on settings", "Such as metallb.addresses=10.0.0.200-10.0.0.220"),

    ("pool create", "pool", "Name", "A name for the new pool"),
    ("pool create", "servers", "Workers", "Spares to use. With none, they are selected by size."),
    ("pool create", "pod_cidr", "Pod CIDR", "The IPv4 range that pods get their addresses from"),
    ("pool create", "service_cidr", "Service CIDR", "The IPv4 range that Services get their addresses from"),
    ("pool create", "cni", "CNI", "The pod network. With none, you install your own."),
    ("pool create", "no_default_addons", "Skip default add-ons", "Leaves out the add-ons that every new pool gets"),
    ("pool adopt", "pool", "Name", "A name for the new pool"),
    ("pool adopt", "from", "Control plane", "Any control plane of the cluster"),
    ("pool resize", "cores", "Cores", "A total, or a change such as +16 or -8"),
    ("pool resize", "memory", "Memory", "A total, or a change such as +64GiB"),
    ("pool resize", "gpus", "GPUs", "A total, or a change such as +2"),
    ("pool resize", "add", "Add", "Spares that must join"),
    ("pool resize", "remove", "Remove", "Members that must leave"),
    ("pool resize", "shrink", "Allow shrinking", "Removes the workers that the new size does not need"),
    ("pool resize", "if_blocked", "If a drain is blocked", "Keep waiting, skip the server, or suggest another"),
    ("pool resize", "keep_until", "Keep until", "When autoscaling may reverse this: 3d or 2027-01-11 08:00"),

    ("pool schedule", "name", "Name", "Such as exam. It replaces a schedule with the same name."),
    ("pool schedule", "during", "Every week", "Such as Tue 14:00-16:00 or Mon-Fri 08:00-18:00. In your time zone, unless you add one such as UTC."),
    ("pool schedule", "from", "From", "Such as 2027-01-11 08:00. Empty: now."),
    ("pool schedule", "until", "Until", "Such as 3d or 2027-01-11 08:00. Optional for a weekly schedule."),
    ("pool schedule", "min_cores", "Min cores", "Grows to this total, or by a change such as +32"),
    ("pool schedule", "min_memory", "Min memory", "Grows to this total, or by a change such as +256GiB"),
    ("pool schedule", "min_gpus", "Min GPUs", "Grows to this total, or by a change such as +8"),
    ("pool schedule", "max_cores", "Max cores", "Shrinks to this total, or by a change such as -64"),
    ("pool schedule", "max_memory", "Max memory", "Shrinks to this total, or by a change such as -256GiB"),
    ("pool schedule", "max_gpus", "Max GPUs", "Shrinks to this total, or by a change such as -8"),
    ("pool schedule", "lead", "Lead time", "How early the servers are added. Empty: 30m."),
    ("pool schedule", "remove", "Delete schedule", "Deletes the schedule with this name"),

    ("pool set", "env", "Tag", "Shown next to the pool's name, such as PROD. \"\" removes it."),
    ("pool set", "protected", "Protect", "Removing any server requires typing the pool's name"),
    ("pool set", "unprotected", "Unprotect", "Removing under a quarter of the pool needs only a yes"),
    ("pool set", "usage_label", "Usage label", "The label by which usage is totalled, such as team"),
    ("pool set", "auto_heal", "Auto-heal", "propose raises an alert for you to confirm; auto acts by itself"),
    ("pool set", "heal_after", "Heal after", "How long a worker may be NotReady first, such as 5m"),
    ("pool set", "priority", "Priority", "If spares are short, the pool with the highest number gets them"),
    ("pool set", "autoscale", "Autoscale", "propose raises an alert for you to confirm; auto acts by itself"),
    ("pool set", "min_cores", "Min cores", "Autoscaling never shrinks the pool below this"),
    ("pool set", "max_cores", "Max cores", "Autoscaling never grows the pool above this. 0: no limit."),
    ("pool set", "min_memory", "Min memory", "Autoscaling never shrinks the pool below this, such as 64GiB"),
    ("pool set", "max_memory", "Max memory", "Autoscaling never grows the pool above this. 0: no limit."),
    ("pool set", "min_gpus", "Min GPUs", "Autoscaling never shrinks the pool below this"),
    ("pool set", "max_gpus", "Max GPUs", "Autoscaling never grows the pool above this. 0: no limit."),
    ("pool set", "headroom", "Headroom %", "The share of CPU and memory to keep free for new pods"),
    ("pool set", "scale_down_utilization", "Shrink below %", "A worker with less requested is underused. 0: never shrink."),
    ("pool set", "scale_down_unneeded_time", "Shrink after", "How long a worker must be underused, such as 10m"),
    ("pool set", "scale_down_delay_after_add", "Wait after growing", "No worker is removed for this long, such as 10m"),
    ("pool set", "renew_certs", "Renewal", "propose raises an alert for you to confirm; auto acts by itself"),
    ("pool set", "workload_gate", "Wait for workloads", "Continues only once the workloads are available again"),
    ("pool set", "gates", "Gates", "All conditions, each in quotes, as for kubectl wait. \"\" removes them."),
    ("pool set", "gate_timeout", "Gate timeout", "The run pauses after waiting this long, such as 15m"),
    ("pool set", "wait_for", "Let pods finish", "Labels of pods that a drain waits for, such as app=job. \"\" removes them."),
    ("pool set", "wait_limit", "Evict them after", "The longest wait for those pods, such as 1h"),
    ("pool set", "replace_first", "Replace first", "Starts a Deployment's new pod before evicting its last Ready one"),
    ("pool set", "protect_empty_dirs", "Protect emptyDirs", "Asks before any emptyDir on disk is lost, even scratch space"),
    ("pool set", "window", "Window", "Such as Sun 02:00-06:00. In your time zone, unless you add one such as UTC. \"\" removes it."),
    ("pool set", "auto_patch", "Auto-patch", "propose raises an alert for you to confirm; auto acts in the window"),
    ("pool set", "patch_within", "Alert after", "How long updates or a reboot may be due, such as 30d"),
    ("pool set", "backup_to", "Destination", "An existing directory on the captain's host, or s3://BUCKET/PREFIX"),
    ("pool set", "backup_recipient", "Public key", "The age keys (age1...) that backups are encrypted to"),
    ("pool set", "backup_every", "Every", "The time between backups, such as 6h"),
    ("pool set", "backup_keep", "Keep", "How many backups to keep. Older ones are deleted."),
    ("pool set", "no_backups", "Turn off", "Ends the schedule. Existing backups stay."),

    ("pool backup", "to", "Destination", "A directory on the captain's host, or s3://BUCKET/PREFIX. Empty: that of the schedule."),
    ("pool backup", "recipients", "Public key", "The age keys (age1...) to encrypt to. Empty: those of the schedule."),
    ("pool restore", "from", "Backup", "A file, server:NAME, or a directory or S3 prefix for its newest backup"),
    ("pool restore", "identity", "Private key file", "The backup's age key, as a path on the captain's host"),
    ("pool restore", "verify_only", "Only test", "Restores into a temporary etcd, and leaves the cluster unchanged"),
    ("pool reboot", "update_os", "Update the OS", "Upgrades all packages first, except Kubernetes and containerd"),
    ("pool reboot", "if_needed", "Only if needed", "Skips servers that need no updates and no reboot"),
    ("pool reboot", "in_window", "Only in the window", "Stops when the maintenance window closes"),
    ("pool reboot", "servers", "Servers", "With none selected, all are rebooted"),
    ("pool test", "servers", "Servers", "With none selected, all are tested"),
    ("pool repair", "keep_members", "Keep stale members", "Removes no member from etcd"),
    ("pool upgrade", "containerd", "containerd", "A version, such as 2.3.7. It includes runc."),
    ("pool upgrade", "runc", "runc", "Upgrades the distribution's runc package"),
    ("pool upgrade", "flannel", "Flannel", "Upgrades Flannel to the version that new pools get"),
    ("pool upgrade", "load_balancer", "Load balancer", "Upgrades HAProxy and keepalived"),
    ("pool upgrade", "surge", "Borrow spares", "Keeps the pool's capacity during the upgrade"),
    ("pool upgrade", "allow_removed_apis", "Allow removed APIs", "Upgrades even if clients use APIs that the new version lacks"),
    ("pool upgrade", "list", "Only check", "Refreshes \"Available upgrades\", and installs nothing"),
    ("pool drill", "server", "Server", "If not set, the worker with the fewest pods at risk"),
    ("pool drill", "url", "URL", "Requested from inside the cluster. Empty: a sample service."),
    ("pool drill", "max_duration", "Time limit", "When the load stops at the latest, from 1m to 1h"),
    ("pool drill", "rate", "Requests per second", "From 1 to 1000"),
    ("pool drill", "concurrency", "Connections", "From 1 to 100, and at most the requests per second"),
    ("pool drill", "power_off", "Cut power for", "From 10s to 30m, without a drain. Empty: drain and reboot."),
    ("pool destroy", "without_drain", "Skip the drain", "Needed if the API server is unreachable"),

    ("addon enable", "reinstall", "Reinstall", "Repairs add-ons by applying them again"),
    ("addon upgrade", "addons", "Add-ons", "With none selected, all are upgraded"),
    ("addon set-defaults", "none", "No add-ons", "New pools start without any"),
    ("server check", "servers", "Servers", "With none selected, all are probed"),
    ("server prewarm", "pool", "For pool", "The pool whose versions are installed. If not set, a new pool's."),
    ("server move", "to", "To pool", "The pool that gets the workers"),
    ("server clean", "keep_volumes", "Keep volumes", "Only resets Kubernetes. The server still needs cleaning afterwards."),
    ("server repair", "reboot", "Reboot instead", "Reboots a NotReady node without a drain"),
    ("server replace", "with", "Replace with", "With none selected, the most similar spare"),
    ("server replace", "keep_node", "Keep its Node", "Only adds the spares. Use it if the worker may still be running."),
    ("server power", "action", "Power", "off and cycle cut the power without a shutdown; status only reads"),
    ("server shutdown", "standby", "Standby", "A run that needs one of them powers it on again"),
    ("vm create", "name", "Name", "Empty: vm-01, vm-02 and so on"),
    ("vm create", "cores", "Cores", "Virtual CPUs, such as 8"),
    ("vm create", "memory", "Memory", "Such as 16GiB"),
    ("vm create", "disk", "Disk", "The boot disk, such as 100GiB"),
    ("vm create", "template", "Template", "Its name or VMID"),
    ("vm create", "node", "Proxmox node", "Empty: the one with the most free memory"),
    ("vm create", "address", "IP address", "Empty: the first free one of the static range"),
    ("vm delete", "forget", "Only forget", "Leaves the VM in Proxmox"),
    ("run pause", "after_server", "Finish servers first", "Completes and uncordons the servers that are being changed"),
    ("run resolve", "action", "Decision", "suggest proposes another server; force overrides what blocks it"),
    ("run resolve", "pdb", "Force only PDB", "The PodDisruptionBudget to override, as NAMESPACE/NAME"),
    ("fleet set", "reserve_spares", "Reserved spares", "How many spares are kept for auto-heal"),
    ("fleet set", "warm_spares", "Warm spares", "How many spares get each pool's packages and images in advance"),
    ("fleet set", "standby_after", "Standby after", "Powers off spares that are idle this long, such as 2h. 0s: never."),
    ("fleet set", "max_repairs_per_hour", "Repairs per hour", "Auto-heal's limit in each pool. With 0, it only proposes."),
    ("fleet set", "ready_timeout", "Ready timeout", "How long a node's pods may take to start, such as 15m"),
    ("stop", "all", "Pause open runs", "Also pauses the runs that operators have started"),
];
