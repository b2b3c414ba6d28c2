//! `apt-get`, `apt-cache`, `dpkg` and `dpkg-query`.

use std::collections::{BTreeMap, BTreeSet};

use super::System;
use crate::harness::{Call, Reply, Root};

pub(super) const CONTAINERD_CONFIG: &str = "/etc/containerd/config.toml";
/// The configuration in Docker's `containerd.io` package.
const PACKAGED_CONTAINERD_CONFIG: &str = "disabled_plugins = [\"cri\"]\n";
const PACKAGED_CONTAINERD_CONFIG_MD5: &str = "40a16883b1e6ffff0af15b8d1a0b429a";

/// The package database and the repositories. Versions include the revision, as in `1.37.3-1.1`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Packages {
    pub installed: BTreeMap<String, String>,
    pub held: BTreeSet<String>,
    /// The installed packages that an interrupted dpkg has unpacked, but not configured.
    pub unpacked: BTreeSet<String>,
    /// The name and version of each package in the repositories, oldest first.
    pub available: Vec<(String, String)>,
}

impl Packages {
    /// Returns Kubernetes 1.36.8 and containerd 2.2.1, with 1.37.3 and 2.3.7 available.
    pub(super) fn of_node() -> Self {
        let packages = |kubernetes: &str, containerd: &str| {
            let tools = ["kubeadm", "kubectl", "kubelet"].map(|name| (name, kubernetes));
            let all = tools.into_iter().chain([("containerd.io", containerd)]);
            all.map(|(name, version)| (name.to_owned(), version.to_owned()))
                .collect::<Vec<_>>()
        };
        let installed = packages("1.36.8-1.1", "2.2.1-1");
        Self {
            held: installed.iter().map(|(name, _)| name.clone()).collect(),
            unpacked: BTreeSet::new(),
            available: [installed.clone(), packages("1.37.3-1.1", "2.3.7-1")].concat(),
            installed: installed.into_iter().collect(),
        }
    }

    /// Returns the version of the package that provides a program, without its revision.
    pub fn upstream_version(&self, program: &str) -> Option<&str> {
        let version = self.installed.get(self.owner(program)?)?;
        version.split('-').next()
    }

    /// Installs one version of a package, and offers a newer one.
    pub fn add_outdated(&mut self, name: &str, installed: &str, newest: &str) {
        self.installed.insert(name.to_owned(), installed.to_owned());
        self.available.push((name.to_owned(), newest.to_owned()));
    }

    fn candidate(&self, wanted: &str) -> Option<&String> {
        let newest = self.available.iter().rfind(|(name, _)| name == wanted);
        newest.map(|(_, version)| version)
    }

    /// Returns the packages that `apt-get upgrade` installs, given the text of apt's preferences.
    pub(super) fn upgradable(&self, preferences: &str) -> Vec<String> {
        let is_upgradable = |(name, version): &(&String, &String)| {
            let pin = format!("Package: {name}\nPin: version {version}\n");
            self.candidate(name)
                .is_some_and(|newest| newest != *version)
                && !self.held.contains(*name)
                && !preferences.contains(&pin)
        };
        let upgradable = self.installed.iter().filter(is_upgradable);
        upgradable.map(|(name, _)| name.clone()).collect()
    }

    pub(super) fn owner(&self, program: &str) -> Option<&String> {
        let mut names = self.installed.keys();
        names.find(|name| name.trim_end_matches(".io") == program)
    }
}

pub(super) fn reply(call: &Call, system: &mut System, root: &Root) -> Option<Reply> {
    let packages = &mut system.packages;
    let operands = call.operands(&["-o", "-c", "-f"]);
    Some(match (call.program.as_str(), &operands[..]) {
        ("dpkg-query", [file]) if call.has("-S") => {
            Reply::status(packages.owner(file.rsplit('/').next()?).is_some())
        }
        ("dpkg-query", []) if call.matches("${Conffiles}") => Reply::lines([format!(
            " {CONTAINERD_CONFIG} {PACKAGED_CONTAINERD_CONFIG_MD5}"
        )]),
        ("dpkg-query", names) => query(call.option("-f")?, names, packages),
        ("dpkg", []) if call.has("--set-selections") => {
            for (name, wanted) in call.stdin.lines().filter_map(|line| line.split_once(' ')) {
                packages.held.remove(name);
                packages
                    .held
                    .extend((wanted == "hold").then(|| name.to_owned()));
            }
            Reply::ok()
        }
        ("apt-cache", ["madison", wanted]) => {
            let offered = packages.available.iter().filter(|(name, _)| name == wanted);
            Reply::lines(offered.map(|(name, version)| format!("{name} | {version} | Packages")))
        }
        ("apt-cache", ["policy", name]) => {
            let candidate = packages.candidate(name);
            Reply::lines(candidate.map(|version| format!("  Candidate: {version}")))
        }
        ("apt-get", ["upgrade"]) => {
            let preferences = call.option("Dir::Etc::Preferences");
            let preferences = preferences.and_then(|path| root.read(path));
            let names = packages.upgradable(&preferences.unwrap_or_default());
            if !call.has("--simulate") && !call.has("--download-only") {
                for name in &names {
                    install(name, packages, root)?;
                }
            }
            Reply::lines(names.iter().map(|name| format!("Conf {name}")))
        }
        ("apt-get", ["update" | "indextargets"]) => Reply::ok(),
        ("apt-get", ["install", specs @ ..]) => {
            if !call.has("--simulate") && !call.has("--download-only") {
                for spec in specs {
                    install(spec, packages, root)?;
                }
            }
            Reply::ok()
        }
        _ => return None,
    })
}

/// Installs `NAME[=VERSION]`, or removes `NAME-`. Like apt, this drops the package's hold.
pub(super) fn install(spec: &str, packages: &mut Packages, root: &Root) -> Option<()> {
    if let Some(name) = spec.strip_suffix('-') {
        packages.installed.remove(name);
        packages.held.remove(name);
        return Some(());
    }
    let (name, version) = match spec.split_once('=') {
        Some((name, version)) => (name, version.to_owned()),
        None => (spec, packages.candidate(spec)?.clone()),
    };
    let previous = (packages.installed).insert(name.to_owned(), version.clone());
    packages.unpacked.remove(name);
    packages.held.remove(name);
    // dpkg replaces a configuration file that the operator has not changed. This assumes the worst.
    if name == "containerd.io" && previous != Some(version) {
        root.write(CONTAINERD_CONFIG, PACKAGED_CONTAINERD_CONFIG);
    }
    Some(())
}

/// Implements `dpkg-query -W -f FORMAT NAME...`, which fails if a name is unknown.
fn query(format: &str, names: &[&str], packages: &Packages) -> Reply {
    let installed = packages.installed.iter();
    let found = installed.filter(|(name, _)| names.is_empty() || names.contains(&name.as_str()));
    let lines = found.map(|(name, version)| {
        let is_held = packages.held.contains(name);
        let want = if is_held { "hold" } else { "install" };
        let is_unpacked = packages.unpacked.contains(name);
        let (letter, status) = if is_unpacked {
            ('U', "unpacked")
        } else {
            ('i', "installed")
        };
        let abbreviation = format!("{want:.1}{letter} ");
        [
            ("${Package}", name.as_str()),
            ("${binary:Package}", name),
            ("${Version}", version),
            ("${db:Status-Abbrev}", &abbreviation),
            ("${db:Status-Want}", want),
            ("${db:Status-Status}", status),
            ("\\n", "\n"),
        ]
        .into_iter()
        .fold(format.to_owned(), |line, (field, value)| {
            line.replace(field, value)
        })
    });
    let lines: Vec<_> = lines.collect();
    let is_unknown = |name: &&&str| !packages.installed.contains_key(**name);
    let errors = (names.iter().filter(is_unknown))
        .map(|name| format!("dpkg-query: no packages found matching {name}\n"));
    let errors: Vec<_> = errors.collect();
    Reply::Exit {
        code: u8::from(!errors.is_empty()),
        stdout: lines.concat(),
        stderr: errors.concat(),
    }
}
