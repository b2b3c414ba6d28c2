
use super::{ScriptCall, Shell, ScriptExit};
use crate::{
    fleet::Bytes,
    sim::machine::{SimHost, PodNetwork, Prepared},
};

/// Approximate size of packages and images, in bytes.
const INSTALL_SIZE: u64 = 2 << 30;

fn desired_install(call: &ScriptCall) -> Prepared {
    Prepared {
        version: call.env("POOLDECK_VERSION").to_owned(),
        endpoint: format!(
            "{} {}",
            call.env("POOLDECK_ENDPOINT_IP"),
            call.env("POOLDECK_ENDPOINT")
        ),
        role: call.env("POOLDECK_ROLE").to_owned(),
    }
}

pub fn is_prepared(machine: &SimHost, call: &ScriptCall) -> Result<(), ScriptExit> {
    let desired = desired_install(call);
    let Some(found) = &machine.disk.prepared else {
        return Err(ScriptExit::unsatisfied("the pool's name is not in /etc/hosts"));
    };
    ScriptExit::require(
        found.endpoint == desired.endpoint,
        "the pool's name is not in /etc/hosts",
    )?;
    let packages = machine.disk.packages.as_deref() == Some(&desired.version);
    ScriptExit::require(packages, "packages are missing: kubelet kubeadm kubectl")?;
    ScriptExit::require(*found == desired, "images are missing")
}

pub async fn prepare(shell: &Shell) -> Result<(), ScriptExit> {
    let desired = desired_install(&shell.call);
    let installed = shell
        .machine(|machine| machine.disk.packages.clone())
        .flatten();
    if installed.as_ref() == Some(&desired.version) {
        shell
            .print_slowly(1_600, &["image pause:3.10", "image kube-proxy"])
            .await;
    } else {
        shell
            .print_slowly(
                2_400,
                &["swap is off and stays off", "fetching package lists"],
            )
            .await;
        if shell.machine(|machine| machine.disk.free.0 < INSTALL_SIZE) == Some(true) {
            shell.print("E: You don't have enough free space in /var/cache/apt/archives/.");
            return Err(ScriptExit::retry(
                "installing containerd failed",
                "the lines above are from apt",
            ));
        }
        let images = [
            "image pause:3.10",
            "image kube-proxy",
            "image coredns",
            "image etcd",
            "image kube-apiserver",
        ];
        let count = if desired.role == "worker" {
            2
        } else {
            images.len()
        };
        shell.print_slowly(2_600, &images[..count]).await;
        shell.machine(|machine| {
            machine.disk.free = Bytes(machine.disk.free.0.saturating_sub(INSTALL_SIZE / 2));
        });
    }
    shell.machine(|machine| {
        machine.disk.packages = Some(desired.version.clone());
        machine.disk.prepared = Some(desired);
    });
    Ok(())
}

pub async fn undo_prepare(shell: &Shell) -> Result<(), ScriptExit> {
    shell.sleep(500).await;
    shell.machine(|machine| machine.disk.prepared = None);
    Ok(())
}

fn desired_network(call: &ScriptCall) -> PodNetwork {
    let mut routes: Vec<String> = call
        .env("POOLDECK_ROUTES")
        .split_whitespace()
        .map(str::to_owned)
        .collect();
    routes.sort();
    PodNetwork {
        pod_cidr: call.env("POOLDECK_POD_CIDR").to_owned(),
        node_cidr: call.env("POOLDECK_NODE_CIDR").to_owned(),
        routes,
    }
}

pub fn is_networked(machine: &SimHost, call: &ScriptCall) -> Result<(), ScriptExit> {
    let desired = desired_network(call);
    let Some(found) = &machine.disk.network else {
        return Err(ScriptExit::unsatisfied("the pod network is not configured so"));
    };
    let same = (&found.pod_cidr, &found.node_cidr) == (&desired.pod_cidr, &desired.node_cidr);
    ScriptExit::require(same, "the pod network is not configured so")?;
    ScriptExit::require(found.routes == desired.routes, "the routes are otherwise")
}

pub async fn network(shell: &Shell) -> Result<(), ScriptExit> {
    shell.sleep(350).await;
    let desired = desired_network(&shell.call);
    shell.machine(|machine| machine.disk.network = Some(desired));
    Ok(())
}

pub async fn undo_network(shell: &Shell) -> Result<(), ScriptExit> {
    shell.sleep(250).await;
    shell.machine(|machine| machine.disk.network = None);
    Ok(())
}
