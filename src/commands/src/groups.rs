//! Groups commands and flags by task, for `--help` and the dashboard.
//!
//! The most common groups come first, and so do the most common entries of a group. The flags are
//! listed here and not in `help_heading` attributes, because commands share argument structs, and
//! clap would order the headings as the fields are declared.

/// A heading, and the names of the subcommands or long flags below it.
pub type TaskGroup = (&'static str, &'static [&'static str]);

/// Returns the groups of the subcommands of `path`, such as `pool`. The empty path is the program.
///
/// They include the commands that only the CLI has. A short list has no groups.
#[rustfmt::skip]
pub fn command_groups(path: &str) -> &'static [TaskGroup] {
    match path {
        "" => &[
            ("Get started", &["demo", "init", "inventory"]),
            ("Monitor", &["status", "alert", "deadlines", "timeline", "top", "what-if", "wall"]),
            ("Manage pools", &["pool", "addon", "apply", "diff", "run"]),
            ("Manage servers", &["server", "vm"]),
            ("Troubleshoot", &["doctor", "support-bundle", "stop", "resume", "recover", "version"]),
            ("Administer", &["captain", "fleet", "store", "token", "notify"]),
            ("Generate files", &["completions", "man", "schema"]),
        ],
        "pool" => &[
            ("Create and resize", &["create", "resize", "schedule", "adopt"]),
            ("Inspect", &["list", "show", "usage", "export"]),
            ("Access", &["kubeconfig", "list-grants", "revoke-grant"]),
            ("Maintain", &["upgrade", "reboot", "restart", "renew-certs", "rotate-encryption-key"]),
            ("Back up and restore", &["backup", "list-backups", "restore", "create-backup-key"]),
            ("Configure", &["set", "set-endpoint", "set-scheduling", "set-sources", "reconfigure"]),
            ("Troubleshoot", &["test", "logs", "repair", "drill"]),
            ("Power", &["shutdown", "start"]),
            ("Delete", &["destroy"]),
        ],
        "server" => &[
            ("Inspect", &["list", "show", "logs", "ssh"]),
            ("Add and prepare", &["add", "trust", "check", "prewarm"]),
            ("Maintain", &["maintain", "return", "repair", "replace"]),
            ("Reuse", &["move", "clean", "release", "forget"]),
            ("Power", &["shutdown", "start", "power"]),
        ],
        _ => &[],
    }
}

/// Returns the groups of the flags of the command at `path`, without shared ones such as `--yes`.
///
/// A short list has no groups.
#[rustfmt::skip]
pub fn flag_groups(path: &str) -> &'static [TaskGroup] {
    match path {
        "pool create" => &[
            ("Size", &["cores", "memory", "gpus", "fit", "survive", "accept-less"]),
            ("Control planes", &["control-planes", "control-plane-server", "control-plane-selector", "schedule-on-control-planes"]),
            ("Server selection", &["server", "only", "selector"]),
            ("Kubernetes and add-ons", &["version", "addon", "set", "no-default-addons"]),
            ("Network", &["vip", "vrrp-id", "endpoint", "cni", "pod-cidr", "service-cidr"]),
            ("Security", &["hardened", "oidc-group"]),
        ],
        "pool resize" => &[
            ("Size", &["cores", "memory", "gpus", "control-planes", "fit", "survive", "accept-less", "keep-until"]),
            ("Server selection", &["add", "remove", "only"]),
            ("Shrinking", &["shrink", "if-blocked"]),
        ],
        "pool schedule" => &[
            ("Time", &["during", "from", "until", "lead"]),
            ("Minimum size", &["min-cores", "min-memory", "min-gpus", "fit", "survive"]),
            ("Maximum size", &["max-cores", "max-memory", "max-gpus"]),
            ("Removal", &["remove"]),
        ],
        "pool set" => &[
            ("Auto-heal", &["auto-heal", "heal-after", "priority"]),
            ("Autoscaling", &[
                "autoscale", "min-cores", "max-cores", "min-memory", "max-memory", "min-gpus", "max-gpus", "headroom",
                "scale-down-utilization", "scale-down-unneeded-time", "scale-down-delay-after-add",
            ]),
            ("Backups", &["backup-to", "backup-recipient", "backup-every", "backup-keep", "no-backups"]),
            ("Patching", &["window", "auto-patch", "patch-within"]),
            ("Labels and protection", &["env", "protected", "unprotected", "usage-label", "selector", "control-plane-selector"]),
            ("Gates", &["workload-gate", "gate", "gate-timeout", "wait-for", "wait-limit"]),
            ("Drains", &["replace-first", "protect-empty-dirs"]),
            ("Certificate renewal", &["renew-certs"]),
        ],
        "pool upgrade" => &[
            ("Versions", &["list", "version", "containerd", "runc", "flannel", "load-balancer"]),
            ("Rollout", &["max-unavailable", "surge", "allow-removed-apis"]),
        ],
        "pool kubeconfig" => &[
            ("Access", &["user", "role", "namespace", "ttl"]),
            ("Merging", &["merge", "context"]),
            ("Other credentials", &["oidc", "admin"]),
        ],
        "token create" => &[
            ("Access", &["role", "pool", "ttl"]),
            ("Limits", &["quota-cores", "quota-memory", "quota-gpus", "no-quota", "network"]),
        ],
        "captain" => &[
            ("HTTP API", &["listen", "tls-cert", "tls-key"]),
            ("Wall", &["site-name", "view", "view-group"]),
            ("Operation", &["audit-log", "probe-interval", "unreachable-timeout", "until-idle"]),
        ],
        "demo" => &[
            ("Simulation", &["servers", "seed"]),
            ("Display", &["wall", "headless", "theme", "ascii", "slow-link"]),
            ("HTTP API", &["listen", "tls-cert", "tls-key"]),
        ],
        _ => &[],
    }
}

/// Returns the heading of the group that lists `name`.
pub fn heading_of(groups: &[TaskGroup], name: &str) -> Option<&'static str> {
    let (heading, _) = groups.iter().find(|(_, names)| names.contains(&name))?;
    Some(heading)
}
