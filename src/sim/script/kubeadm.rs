//! Models of the scripts that add a host to a cluster or remove it: init, join, token, reset and
//! clean.

use secrecy::SecretString;

use super::{
    ScriptCall, Shell, ScriptExit,
    leave::{leave_etcd, reset_files},
    witness::cluster_config,
};
use crate::{
    fleet::Role,
    sim::{
        machine::{KubeadmState, SimHost},
        prng::{CANARY, Prng},
        world::SimState,
    },
};

const JOIN_HINT: &str = "the lines above say why; a retry resets this attempt and joins anew";

/// Refuses to touch a host in another cluster, regardless of its claim.
pub fn require_own_cluster(machine: &SimHost, call: &ScriptCall) -> Result<(), ScriptExit> {
    let pool = call.env("POOLDECK_POOL");
    let claim = machine.disk.claim.as_ref();
    if let Some(claim) = claim.filter(|claim| claim.pool != pool) {
        let message = format!(
            "this server is claimed for pool `{}`, not `{pool}`",
            claim.pool
        );
        return Err(ScriptExit::fail(&message, "plan again"));
    }
    match machine.api_url() {
        Some(here) if !here.starts_with(&format!("https://{pool}.pooldeck.internal:")) => {
            let message = format!("the cluster on this server is `{here}`, not pool `{pool}`");
            Err(ScriptExit::fail(
                &message,
                "somebody made another cluster here; leave it to them",
            ))
        }
        _ => Ok(()),
    }
}

pub fn is_initialized(machine: &SimHost, call: &ScriptCall, api_available: bool) -> Result<(), ScriptExit> {
    let Some(kubernetes) = &machine.disk.kubernetes else {
        return Err(ScriptExit::unsatisfied("no control plane here yet"));
    };
    let ours = kubernetes.finished && kubernetes.pool == call.env("POOLDECK_POOL");
    ScriptExit::require(ours, "the manifest of kube-apiserver is missing")?;
    if api_available {
        Ok(())
    } else {
        Err(ScriptExit::unknown("the API does not answer"))
    }
}

pub async fn init(shell: &Shell) -> Result<(), ScriptExit> {
    let pool = shell.env("POOLDECK_POOL").to_owned();
    begin_kubeadm(shell)?;
    let id = shell.world(|world| {
        let id = world.create_cluster(&pool, &shell.call.server);
        if let Some(cluster) = world.clusters.get_mut(&id) {
            cluster.config = cluster_config(shell.env("POOLDECK_KUBEADM"));
        }
        kubeadm_files(world, shell, id, &pool, Role::ControlPlane);
        id
    });
    let lines = [
        "[preflight] Running pre-flight checks",
        "[certs] Using certificateDir folder \"/etc/kubernetes/pki\"",
        "[kubeconfig] Using kubeconfig folder \"/etc/kubernetes\"",
        "[etcd] Creating static Pod manifest for local etcd",
        "[control-plane] Creating static Pod manifest for \"kube-apiserver\"",
        "[kubelet-start] Starting the kubelet",
        "[api-check] Waiting for a healthy API server",
        "[addons] Applied essential addon: CoreDNS",
    ];
    shell.print_slowly(7_000, &lines).await;
    finish(shell, id, true);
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
    ScriptExit::require(kubernetes.finished, "a join was begun and not finished")?;
    ScriptExit::require(machine.boot.kubelet, "kubelet does not run")
}

pub async fn join(shell: &Shell) -> Result<(), ScriptExit> {
    let joined = shell.machine(|machine| {
        let finished = machine
            .disk
            .kubernetes
            .as_ref()
            .is_some_and(|it| it.finished);
        if finished {
            (machine.boot.kubelet, machine.disk.kubelet) = (true, true);
        }
        finished
    });
    if joined == Some(true) {
        shell.print("had joined before; kubelet is started again");
        return Ok(());
    }
    leave_etcd(shell)?;
    begin_kubeadm(shell)?;
    let role = match shell.env("POOLDECK_ETCD") {
        "" => Role::Worker,
        _ => Role::ControlPlane,
    };
    let token = shell.call.secret("token");
    let has_key = !shell.call.secret("key").is_empty();
    if token.is_empty() || has_key != (role == Role::ControlPlane) {
        return Err(ScriptExit::fail(
            "no join token came with this step",
            "it is minted anew with the next attempt",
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
        let id = world.cluster_of(&pool).filter(|id| {
            world
                .clusters
                .get(id)
                .is_some_and(|it| it.tokens.get(&token).is_some_and(|until| *until > now))
        });
        id.inspect(|id| kubeadm_files(world, shell, *id, &pool, role))
    });
    let Some(id) = cluster else {
        shell.print("error: couldn't validate the identity of the API Server");
        return Err(ScriptExit::retry("kubeadm join failed", JOIN_HINT));
    };
    shell
        .print_slowly(800, &["[kubelet-check] The kubelet is healthy"])
        .await;
    if role == Role::ControlPlane {
        let line = "[etcd] Waiting for the new etcd member to join the cluster";
        shell.print_slowly(5_000, &[line]).await;
        // Promoting a learner needs quorum.
        let is_promoted = shell.world(|world| {
            let (now, it) = (world.now(), world.clusters.get(&id));
            it.is_some_and(|it| it.has_quorum(id, &world.machines, now))
        });
        if !is_promoted {
            return Err(ScriptExit::retry("kubeadm join failed", JOIN_HINT));
        }
    }
    finish(shell, id, false);
    Ok(())
}

/// Checks the preconditions of init and join, and resets an incomplete earlier attempt.
fn begin_kubeadm(shell: &Shell) -> Result<(), ScriptExit> {
    let result = shell.machine(|machine| {
        require_own_cluster(machine, &shell.call)?;
        if machine
            .disk
            .kubernetes
            .as_ref()
            .is_some_and(|it| it.finished)
        {
            let hint =
                "look at `journalctl -u kubelet` on this server; it is not made anew over its data";
            return Err(ScriptExit::fail(
                "this control plane was made before and does not answer",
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
fn kubeadm_files(world: &mut SimState, shell: &Shell, cluster: u64, pool: &str, role: Role) {
    let since = world.now();
    if let Some(machine) = world.machines.get_mut(&shell.call.server) {
        machine.disk.kubernetes = Some(KubeadmState {
            cluster,
            pool: pool.to_owned(),
            role,
            finished: false,
            since,
        });
        machine.disk.etcd = role == Role::ControlPlane;
        (machine.disk.kubelet, machine.boot.kubelet) = (true, true);
    }
    if role == Role::Worker {
        world.register(&shell.call.server);
    } else if let Some(it) = world.clusters.get_mut(&cluster) {
        it.etcd.entry(shell.call.server.clone()).or_insert(false);
    }
}

fn finish(shell: &Shell, cluster: u64, is_init: bool) {
    shell.world(|world| {
        if let Some(machine) = world.machines.get_mut(&shell.call.server) {
            if let Some(kubernetes) = machine
                .disk
                .kubernetes
                .as_mut()
                .filter(|it| it.cluster == cluster)
            {
                kubernetes.finished = true;
            }
            machine
                .disk
                .markers
                .insert(if is_init { "initialised" } else { "joined" });
        }
        if let Some(votes) = world
            .clusters
            .get_mut(&cluster)
            .and_then(|it| it.etcd.get_mut(&shell.call.server))
        {
            *votes = true;
        }
        world.register(&shell.call.server);
    });
}

pub fn token(world: &mut SimState, call: &ScriptCall) -> Result<SecretString, ScriptExit> {
    let Some(id) = world.api_on(&call.server) else {
        return Err(ScriptExit::fail(
            "no CA here: this is not a control plane",
            "choose another",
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
        return Err(ScriptExit::unknown("the API does not answer"));
    };
    if cluster.stale_tokens > 0 {
        (cluster.stale_tokens, until) = (cluster.stale_tokens - 1, now);
    }
    cluster.tokens.insert(token.clone(), until);
    let server = format!("https://{}.pooldeck.internal:6443", cluster.pool);
    if until == now {
        world.record_fault("join token expired".to_owned());
    }
    let mut secret = serde_json::json!({"token": token, "ca": "c2ltdWxhdGVk", "server": server});
    if call.env("POOLDECK_ROLE") == Role::ControlPlane.as_str() {
        secret["key"] = format!("{CANARY}{}", prng.hex(32)).into();
    }
    Ok(secret.to_string().into())
}

pub fn kubeconfig(world: &mut SimState, call: &ScriptCall) -> Result<SecretString, ScriptExit> {
    let Some(id) = world.api_on(&call.server) else {
        return Err(ScriptExit::fail("no admin.conf on this server", "choose another"));
    };
    let user = format!("users:\n- user: {{token: {CANARY}-{id}}}\n");
    Ok(format!("apiVersion: v1\nkind: Config\nclusters:\n- name: cluster-{id}\n{user}").into())
}
