//! Models of the scripts that add a host to a cluster or remove it: init, join, token, reset and
//! clean.

use std::time::Duration;

use pooldeck_model::{Role, STARTUP_TAINT, ScriptVerb, script::exit};
use secrecy::SecretString;

use super::{ScriptCall, ScriptExit, Shell, adopt, recovery::cluster_config};
use crate::{
    cluster::COREDNS,
    host::{BackupFiles, KubeadmState, ManualFile, SimCertificates, SimHost},
    prng::{CANARY, Prng},
    simulator::SimState,
};

/// Refuses to touch a host in another cluster, regardless of its claim.
pub fn require_own_cluster(machine: &SimHost, call: &ScriptCall) -> Result<(), ScriptExit> {
    let pool = call.env("POOLDECK_POOL");
    let claim = machine.disk.claim.as_ref();
    if let Some(claim) = claim.filter(|claim| claim.pool != pool) {
        let message = format!(
            "this server is claimed for pool `{}`, not `{pool}`",
            claim.pool
        );
        return Err(ScriptExit::fail(&message, "create a new plan"));
    }

    let kubeadm = machine.disk.kubernetes.as_ref();
    let is_in_pool = kubeadm.is_some_and(|kubeadm| kubeadm.pool == pool);
    if !is_in_pool && let Some(url) = machine.api_url() {
        let message = format!("the cluster on this server is `{url}`, not pool `{pool}`");
        return Err(ScriptExit::fail(
            &message,
            "choose another server, or reset this one manually",
        ));
    }
    Ok(())
}

pub fn is_initialized(
    machine: &SimHost,
    call: &ScriptCall,
    api_available: bool,
) -> Result<(), ScriptExit> {
    let Some(kubernetes) = &machine.disk.kubernetes else {
        return Err(ScriptExit::unsatisfied(
            "the control plane is not initialized",
        ));
    };
    let ours = kubernetes.finished && kubernetes.pool == call.env("POOLDECK_POOL");
    ScriptExit::require(ours, "the manifest of kube-apiserver is missing")?;

    if api_available {
        Ok(())
    } else {
        Err(ScriptExit::unknown("the API server is unreachable"))
    }
}

/// Models `kubeadm init`. Each attempt creates a new cluster.
pub async fn init(shell: &Shell) -> Result<(), ScriptExit> {
    let pool = shell.env("POOLDECK_POOL").to_owned();
    begin_kubeadm(shell)?;

    let id = shell.world(|world| {
        let id = world.create_cluster(&pool, &shell.call.server);
        if let Some(cluster) = world.clusters.get_mut(&id) {
            cluster.config = cluster_config(shell.env("POOLDECK_KUBEADM"));
            shell.env("POOLDECK_API").clone_into(&mut cluster.endpoint);
            if !shell.call.is_set("POOLDECK_SINGLE_NODE") {
                cluster.one_per_node.insert(COREDNS.to_owned());
            }
        }
        write_kubeadm_files(world, shell, id, &pool, Role::ControlPlane);
        id
    });

    let lines = [
        "[preflight] Running pre-flight checks",
        "[kubelet-start] Starting the kubelet",
        "[api-check] Waiting for a healthy API server",
        "[addons] Applied essential addon: CoreDNS",
    ];
    shell.print_slowly(7_000, &lines).await;
    finish(shell, id, "initialised");
    Ok(())
}

pub fn is_joined(machine: &SimHost, call: &ScriptCall) -> Result<(), ScriptExit> {
    let Some(kubernetes) = &machine.disk.kubernetes else {
        return Err(ScriptExit::unsatisfied("not joined yet"));
    };
    let ours = kubernetes.pool == call.env("POOLDECK_POOL");
    ScriptExit::require(
        ours,
        &format!("this server is in the cluster `{}`", kubernetes.pool),
    )?;
    ScriptExit::require(kubernetes.finished, "a previous join was interrupted")?;
    ScriptExit::require(machine.boot.kubelet, "kubelet is not running")
}

/// Returns whether an init or a join has run to completion on the host.
fn has_finished_kubeadm(machine: &SimHost) -> bool {
    let kubeadm = machine.disk.kubernetes.as_ref();
    kubeadm.is_some_and(|kubeadm| kubeadm.finished)
}

/// Models `kubeadm join` for a worker or, if `POOLDECK_ETCD` is set, for a control plane.
pub async fn join(shell: &Shell) -> Result<(), ScriptExit> {
    let joined = shell.machine(|machine| {
        let finished = has_finished_kubeadm(machine);
        if finished {
            machine.boot.kubelet = true;
            machine.disk.kubelet = true;
        }
        finished
    });
    if joined == Some(true) {
        shell.print("already joined; started kubelet");
        return Ok(());
    }

    // An interrupted join may have added an etcd member. It must leave before the reset stops it,
    // or a cluster of two members could lose quorum.
    leave_etcd(shell)?;
    begin_kubeadm(shell)?;

    // Every node needs a bootstrap token, and only a control plane gets a certificate key.
    let role = match shell.env("POOLDECK_ETCD") {
        "" => Role::Worker,
        _ => Role::ControlPlane,
    };
    let token = shell.call.secret("token");
    let has_key = !shell.call.secret("key").is_empty();
    if token.is_empty() || has_key != (role == Role::ControlPlane) {
        return Err(ScriptExit::fail(
            "internal error: the step received no bootstrap token",
            "report this bug",
        ));
    }

    shell
        .print_slowly(
            700,
            &[
                "[preflight] Running pre-flight checks",
                "[kubelet-start] Starting the kubelet",
            ],
        )
        .await;
    let pool = shell.env("POOLDECK_POOL").to_owned();
    let cluster = shell.world(|world| {
        let now = world.now();
        let id = world.cluster_of(&pool)?;
        let token_expiry = *world.clusters.get(&id)?.tokens.get(&token)?;
        if token_expiry <= now {
            return None;
        }
        write_kubeadm_files(world, shell, id, &pool, role);
        Some(id)
    });
    let Some(id) = cluster else {
        shell.print("error: couldn't validate the identity of the API Server");
        return Err(ScriptExit::retry("kubeadm join failed"));
    };
    shell
        .print_slowly(800, &["[kubelet-check] The kubelet is healthy"])
        .await;

    if role == Role::ControlPlane {
        let line = "[etcd] Waiting for the new etcd member to join the cluster";
        shell.print_slowly(5_000, &[line]).await;
        // Promoting a learner needs quorum.
        let is_promoted = shell.world(|world| {
            let now = world.now();
            let cluster = world.clusters.get(&id);
            cluster.is_some_and(|cluster| cluster.has_quorum(id, &world.machines, now))
        });
        if !is_promoted {
            return Err(ScriptExit::retry("kubeadm join failed"));
        }
    }

    finish(shell, id, "joined");
    Ok(())
}

/// Checks the preconditions of init and join, and resets an incomplete earlier attempt.
fn begin_kubeadm(shell: &Shell) -> Result<(), ScriptExit> {
    let result = shell.machine(|machine| {
        require_own_cluster(machine, &shell.call)?;
        if has_finished_kubeadm(machine) {
            let hint = "check `journalctl -u kubelet` on this server";
            return Err(ScriptExit::fail(
                "this control plane is already initialized but does not respond",
                hint,
            ));
        }
        if machine.disk.prepared.is_none() || machine.disk.packages.is_none() {
            return Err(ScriptExit::fail(
                "kubeadm: not found",
                "prepare this server first",
            ));
        }

        reset_files(machine);
        machine.disk.etcd = false;
        machine.disk.markers.insert("kubernetes");
        Ok(())
    });
    result.unwrap_or(Ok(()))
}

/// Models a half-finished kubeadm: files written, kubelet running, and an etcd learner on a control
/// plane.
fn write_kubeadm_files(world: &mut SimState, shell: &Shell, id: u64, pool: &str, role: Role) {
    let since = world.now();
    if let Some(machine) = world.machines.get_mut(&shell.call.server) {
        machine.disk.kubernetes = Some(KubeadmState {
            cluster: id,
            pool: pool.to_owned(),
            role,
            finished: false,
            startup_taint: shell.env("POOLDECK_KUBEADM").contains(STARTUP_TAINT),
            since,
        });
        machine.disk.endpoint = world
            .clusters
            .get(&id)
            .map(|cluster| cluster.endpoint.clone());
        machine.disk.etcd = role == Role::ControlPlane;
        machine.disk.kubelet = true;
        machine.boot.kubelet = true;
    }

    if role == Role::Worker {
        world.register(&shell.call.server);
    } else if let Some(cluster) = world.clusters.get_mut(&id) {
        cluster
            .etcd
            .entry(shell.call.server.clone())
            .or_insert(false);
    }
}

/// Completes an init or a join: sets `marker`, promotes an etcd learner and registers the Node.
fn finish(shell: &Shell, cluster: u64, marker: &'static str) {
    shell.world(|world| {
        if let Some(machine) = world.machines.get_mut(&shell.call.server) {
            if let Some(kubernetes) = &mut machine.disk.kubernetes
                && kubernetes.cluster == cluster
            {
                kubernetes.finished = true;
            }
            machine.disk.markers.insert(marker);
        }

        if let Some(votes) = world
            .clusters
            .get_mut(&cluster)
            .and_then(|cluster| cluster.etcd.get_mut(&shell.call.server))
        {
            *votes = true;
        }
        world.register(&shell.call.server);
    });
}

/// Creates a bootstrap token, with a certificate key for a control plane, and returns them as JSON.
pub fn token(world: &mut SimState, call: &ScriptCall) -> Result<SecretString, ScriptExit> {
    let Some(id) = world.api_on(&call.server) else {
        return Err(ScriptExit::fail(
            "this server is not a running control plane",
            "use another server",
        ));
    };

    let seconds: i64 = call.env("POOLDECK_TTL").parse().unwrap_or(900);
    let now = world.now();
    let mut until = now
        .checked_add(jiff::SignedDuration::from_secs(seconds))
        .unwrap_or(jiff::Timestamp::MAX);
    let mut prng = Prng::new(world.prng.draw());
    let token = format!("{}.{CANARY}{}", prng.hex(6), prng.hex(10));

    let Some(cluster) = world.clusters.get_mut(&id) else {
        return Err(ScriptExit::unknown("the API server is unreachable"));
    };
    if cluster.stale_tokens > 0 {
        cluster.stale_tokens -= 1;
        until = now;
    }
    cluster.tokens.insert(token.clone(), until);
    let server = format!("https://{}", cluster.endpoint);
    if until == now {
        world.record_fault("join token expired".to_owned());
    }

    let mut secret = serde_json::json!({"token": token, "ca": "c2ltdWxhdGVk", "server": server});
    if call.env("POOLDECK_ROLE") == Role::ControlPlane.as_str() {
        secret["key"] = format!("{CANARY}{}", prng.hex(32)).into();
    }
    Ok(secret.to_string().into())
}

/// Returns a kubeconfig that names the cluster's ID, which a watch verifies.
pub fn kubeconfig(world: &mut SimState, call: &ScriptCall) -> Result<SecretString, ScriptExit> {
    let Some(id) = world.api_on(&call.server) else {
        return Err(ScriptExit::fail(
            "no admin.conf on this server",
            "use another server",
        ));
    };
    let user = format!("users:\n- user: {{token: {CANARY}-{id}}}\n");
    Ok(format!("apiVersion: v1\nkind: Config\nclusters:\n- name: cluster-{id}\n{user}").into())
}

pub fn is_stopped(machine: &SimHost) -> Result<(), ScriptExit> {
    ScriptExit::require(!machine.boot.kubelet, "kubelet is running")?;
    ScriptExit::require(!machine.disk.kubelet, "kubelet is enabled")
}

pub async fn stop_kubelet(shell: &Shell) -> Result<(), ScriptExit> {
    shell.sleep(300).await;
    change_own_host(shell, |machine| {
        machine.boot.kubelet = false;
        machine.disk.kubelet = false;
    })?;
    shell.print("kubelet is stopped and disabled");
    Ok(())
}

pub fn is_reset(machine: &SimHost) -> Result<(), ScriptExit> {
    ScriptExit::require(!machine.boot.kubelet, "kubelet is running")?;
    let gone = machine.disk.kubernetes.is_none();
    ScriptExit::require(gone, "`/etc/kubernetes/kubelet.conf` still exists")
}

/// Removes the host's etcd member before its join is undone or retried. Needs quorum before and
/// after.
pub fn leave_etcd(shell: &Shell) -> Result<(), ScriptExit> {
    let server = &shell.call.server;
    if shell.env("POOLDECK_ETCD").is_empty() {
        return Ok(());
    }

    shell.world(|world| {
        let now = world.now();
        let machine = world.machines.get(server);
        let id = machine.and_then(|host| Some(host.disk.kubernetes.as_ref()?.cluster));
        let Some((id, cluster)) = id.and_then(|id| Some((id, world.clusters.get_mut(&id)?))) else {
            return Ok(());
        };
        let Some(votes) = cluster.etcd.get(server).copied() else {
            return Ok(());
        };

        let had_quorum = cluster.has_quorum(id, &world.machines, now);
        cluster.etcd.remove(server);
        if had_quorum && cluster.has_quorum(id, &world.machines, now) {
            return Ok(());
        }

        // The removal is refused, so the member is put back.
        cluster.etcd.insert(server.clone(), votes);
        Err(ScriptExit::in_progress(
            "etcd member removal failed on all peers",
        ))
    })
}

/// Models `kubeadm reset`, which is also the undo of init and join.
pub async fn reset(shell: &Shell) -> Result<(), ScriptExit> {
    require_own_host(shell)?;
    leave_etcd(shell)?;

    shell
        .print_slowly(
            1_800,
            &[
                "[reset] Stopping the kubelet service",
                "[reset] Deleting contents of directories",
            ],
        )
        .await;
    let undo = shell.call.verb == ScriptVerb::Undo;
    let has_other_cni = shell.world(|world| world.has_other_cni(&shell.call.server));
    change_own_host(shell, |machine| {
        machine.boot.other_cni_loaded |= has_other_cni;
        reset_files(machine);
        // An undo also deletes the etcd data, since the pool was never ready.
        if undo {
            machine.disk.etcd = false;
            machine.disk.backed_up = None;
            machine.disk.backup = BackupFiles::default();
            machine.disk.markers.remove("kubernetes");
        }
    })?;

    shell.print("reset");
    Ok(())
}

/// Stops the kubelet and removes what kubeadm wrote, except for etcd's data.
pub fn reset_files(machine: &mut SimHost) {
    let was_node = machine.disk.kubernetes.take().is_some();
    if was_node && machine.disk.markers.contains(adopt::MARKER) {
        machine.foreign.cluster = None;
    }

    machine.disk.certificates = SimCertificates::default();
    machine.disk.endpoint = None;
    machine.disk.certificate_names.clear();
    machine.boot.kubelet = false;
    machine.disk.kubelet = false;
    machine.disk.markers.remove("joined");
    machine.disk.markers.remove("initialised");
}

/// Fails if the host is in another cluster.
fn require_own_host(shell: &Shell) -> Result<(), ScriptExit> {
    change_own_host(shell, |_| ())
}

/// Applies `change` unless the host is in another cluster.
fn change_own_host(shell: &Shell, change: impl FnOnce(&mut SimHost)) -> Result<(), ScriptExit> {
    shell.world(|world| match world.machines.get_mut(&shell.call.server) {
        Some(machine) => require_own_cluster(machine, &shell.call).map(|()| change(machine)),
        None => Err(ScriptExit::unknown("no such server")),
    })
}

pub fn is_cleaned(machine: &SimHost) -> Result<(), ScriptExit> {
    ScriptExit::require(
        machine.disk.markers.is_empty(),
        "the record of changes still exists",
    )?;
    has_no_traces(machine)
}

pub async fn clean(shell: &Shell) -> Result<(), ScriptExit> {
    require_own_host(shell)?;
    shell.sleep(1_200).await;

    change_own_host(shell, |machine| {
        reset_files(machine);
        let disk = &mut machine.disk;
        disk.prepared = None;
        disk.etcd = false;
        disk.backed_up = None;
        disk.backup = BackupFiles::default();
        disk.load_balancer = None;
        disk.images.clear();
        disk.markers.clear();
        disk.manual = ManualFile::Refused;
    })?;

    shell.print("cleaned");
    Ok(())
}

fn has_no_traces(machine: &SimHost) -> Result<(), ScriptExit> {
    let traces = machine.traces();
    ScriptExit::require(traces.is_empty(), &traces.join("\n"))
}

pub fn is_kernel_clear(machine: &SimHost) -> Result<(), ScriptExit> {
    ScriptExit::require(
        !machine.boot.other_cni_loaded,
        "the CNI's rules, interfaces and eBPF programs stay until the server reboots",
    )
}

pub fn clear_kernel_state(shell: &Shell) -> Result<(), ScriptExit> {
    // The shutdown terminates the script, which exits 75 shortly before the host goes down.
    let sim = shell.sim.clone();
    let server = shell.call.server.clone();
    tokio::spawn(async move {
        sim.clock.sleep(Duration::from_millis(500)).await;
        if sim.machine(&server, |machine| machine.boot.other_cni_loaded) == Some(true) {
            sim.reboot(&server);
        }
    });
    Err(ScriptExit {
        code: exit::RETRY,
        text: "the server is shutting down".to_owned(),
    })
}

pub fn is_verified_clean(machine: &SimHost) -> Result<(), ScriptExit> {
    has_no_traces(machine)?;
    is_kernel_clear(machine)
}

pub async fn verify_clean(shell: &Shell) -> Result<(), ScriptExit> {
    shell.sleep(150).await;
    let result = shell
        .machine(|machine| is_verified_clean(machine))
        .unwrap_or(Ok(()));
    result.map_err(|error| {
        ScriptExit::fail(
            &format!("this server is not clean\n{}", error.text),
            "run `pooldeck server clean`",
        )
    })
}
