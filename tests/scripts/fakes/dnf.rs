//! `dnf` 4 and `rpm`, on the same [`Packages`] as apt. Signing keys are not implemented.

use super::{Packages, System, apt};
use crate::harness::{Call, Host, Reply, Root};

const PACKAGED_CONTAINERD_CONFIG_SHA256: &str =
    "88046b78d6a6821979af3e1e847b5f058ab02e7c578b3e91336480081b724e7e";

impl Host {
    /// Returns a node that runs Rocky Linux 9, and whose packages are not held.
    pub fn rhel() -> Self {
        let mut host = Self::new();
        host.system.packages.held.clear();
        let root = host.root();
        let os_release = "ID=rocky\nID_LIKE='rhel centos fedora'\nVERSION_ID=9.6\n";
        root.write("/etc/os-release", os_release);
        root.write("/etc/dnf/dnf.conf", "[main]\ngpgcheck=1\n");
        for command in ["apt-cache", "apt-get", "dpkg", "dpkg-query"] {
            root.remove(&format!("/usr/bin/{command}"));
        }
        for command in ["dnf", "rpm"] {
            root.install_command(&format!("/usr/bin/{command}"));
        }
        host
    }
}

pub(super) fn rpm(call: &Call, packages: &Packages) -> Option<Reply> {
    let format = call.option("--qf").unwrap_or_default();
    let print = |(name, version): (&String, &String)| {
        let line = format.replace("%{NAME}", name).replace("\\n", "\n");
        line.replace("-%{RELEASE}", "")
            .replace("%{VERSION}", version)
    };
    Some(
        match (call.args[0].as_str(), &call.operands(&["--qf"])[..]) {
            ("--eval", _) => Reply::lines(["/var/lib/rpm/.rpm.lock"]),
            ("-qf", [file]) => Reply::status(packages.owner(file.rsplit('/').next()?).is_some()),
            ("-qa", []) if format.contains("%{FILEDIGESTS}") => Reply::lines([format!(
                "{} {PACKAGED_CONTAINERD_CONFIG_SHA256}",
                apt::CONTAINERD_CONFIG
            )]),
            ("-qa", []) => Reply::out(packages.installed.iter().map(print).collect::<String>()),
            ("-q", [name]) => match packages.installed.get_key_value(*name) {
                Some(package) => Reply::out(print(package)),
                None => Reply::exit(1, format!("package {name} is not installed\n")),
            },
            _ => return None,
        },
    )
}

pub(super) fn dnf(call: &Call, system: &mut System, root: &Root) -> Option<Reply> {
    let packages = &mut system.packages;
    let mut upgradable = packages.upgradable("");
    upgradable.retain(|name| !is_excluded(name, call, root));
    Some(match call.operands(&["--qf"])[..] {
        ["makecache"] => Reply::ok(),
        ["repoquery"] if !call.has("--upgrades") => {
            let available = packages.available.iter();
            Reply::lines(available.map(|(name, version)| format!("package {name} {version}")))
        }
        ["check-update"] if upgradable.is_empty() => Reply::ok(),
        ["check-update"] => Reply::exit(100, upgradable.join(".x86_64\n") + ".x86_64\n"),
        ["upgrade"] if call.has("--downloadonly") => Reply::ok(),
        ["upgrade", ref names @ ..] => {
            upgradable.retain(|name| names.is_empty() || names.contains(&name.as_str()));
            for name in upgradable {
                apt::install(&name, packages, root)?;
            }
            Reply::ok()
        }
        ["install", spec] => install(spec, call, packages, root)?,
        _ => return None,
    })
}

/// Whether `--exclude`, or the last `excludepkgs` in dnf.conf, names a package.
fn is_excluded(name: &str, call: &Call, root: &Root) -> bool {
    let config = root.read("/etc/dnf/dnf.conf").unwrap_or_default();
    let mut lines = config.lines().rev();
    let configured = lines.find_map(|line| line.strip_prefix("excludepkgs="));
    let configured = configured.filter(|_| !call.has("--disableexcludes=main"));
    let mut lists = call.options("--exclude").into_iter().chain(configured);
    lists.any(|list| list.split(',').any(|excluded| excluded == name))
}

/// Installs `NAME-VERSION`. `containerd.io` conflicts with `podman`, as it does on RHEL 8.
fn install(spec: &str, call: &Call, packages: &mut Packages, root: &Root) -> Option<Reply> {
    let mut available = packages.available.iter().cloned();
    let (name, version) = available.find(|(name, version)| spec == format!("{name}-{version}"))?;
    if is_excluded(&name, call, root) {
        return Some(Reply::error("Error: Unable to find a match"));
    }
    if name == "containerd.io" && packages.installed.contains_key("podman") {
        let protected = call.option("--setopt=protected_packages");
        if !call.has("--allowerasing") || protected.is_some_and(|list| list.contains("podman")) {
            return Some(Reply::error("Error: containerd.io conflicts with podman"));
        }
        packages.installed.remove("podman");
    }
    apt::install(&format!("{name}={version}"), packages, root)?;
    Some(Reply::ok())
}
