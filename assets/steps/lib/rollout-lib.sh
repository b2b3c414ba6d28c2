# shellcheck shell=sh
# Shared by the steps of `pool upgrade` and `pool reconfigure`. They also run on adopted nodes, so they assume only
# kubeadm's own files. POOLDECK_ETCD lists the addresses of all control planes, and is unset on workers.
# include: etcd-lib host-settings-lib
MANIFESTS=/etc/kubernetes/manifests
PATCHES=/etc/kubernetes/patches

# kubectl with the kubelet's credentials, which can read the node's own objects and kubeadm's ConfigMaps.
k_node() { kubectl --kubeconfig /etc/kubernetes/kubelet.conf --request-timeout=5s "$@"; }
# k_at ADDRESS ARGUMENT...: kubectl as cluster admin, against one API server.
k_at() { k_address=$1 && shift && k --server="https://$k_address:6443" "$@"; }
kubeadm_config() { k_node -n kube-system get configmap kubeadm-config -o 'jsonpath={.data.ClusterConfiguration}'; }
# manifest_version COMPONENT: prints the image tag of a static pod.
manifest_version() { sed -n 's/^ *image: .*:\(v[0-9][^@]*\).*/\1/p' "$MANIFESTS/$1.yaml"; }
# kubeadm does not remember the directory from which it applied patches, so this uses the conventional one.
patches_flag() { [ ! -d "$PATCHES" ] || say "--patches=$PATCHES"; }

# control_planes_healthy [EXCEPT]: whether each etcd member has quorum and each API server is ready.
control_planes_healthy() {
    for address in ${POOLDECK_ETCD:-}; do
        [ "$address" != "${1:-}" ] || continue
        etcd_healthy "$address" || { unsatisfied "etcd on $address is down or has no quorum"; return; }
        if ! k_at "$address" get --raw=/readyz >/dev/null 2>&1; then
            unsatisfied "the API server on $address is not ready"
            return
        fi
    done
}
# Call this immediately before restarting anything on a control plane. The server itself may be down after a failed
# attempt.
require_other_control_planes() {
    await 60 control_planes_healthy "${POOLDECK_NODE_IP:-}" ||
        fail "refusing to restart a control plane: $reason" \
            'all other control planes must be healthy to keep etcd quorum'
}
# Whether the whole control plane is healthy, including the components of this server that have no /readyz.
# kubeadm waits only for the pod phase Running, which a crash-looping pod has too.
local_control_plane_ready() {
    [ -n "${POOLDECK_ETCD:-}" ] || return 0
    control_planes_healthy '' || return
    for component in kube-controller-manager kube-scheduler; do
        static_pod_ready "$component" || { unsatisfied "$component is not Ready"; return; }
    done
}
# static_pod_ready COMPONENT
static_pod_ready() {
    ready=$(k -n kube-system get pod "$1-$POOLDECK_NODE" \
        -o 'jsonpath={.status.conditions[?(@.type=="Ready")].status}' 2>/dev/null) || :
    [ "$ready" = True ]
}
# await SECONDS COMMAND...: polls every second. On timeout, returns 1 with the last output in `reason`.
await() {
    await_deadline=$(($(uptime_seconds) + $1))
    shift
    until reason=$("$@" 2>&1); do
        [ "$(uptime_seconds)" -lt "$await_deadline" ] || return 1
        sleep 1
    done
}
# Ends `apply`. The check that follows decides, and exit 75 makes a flapping component a retry instead of a failure.
verify_again() { keep_waiting 'verifying the result'; }

# kubeadm_upgrade WORKDIR ARGUMENT...: runs `kubeadm upgrade` with the host's patches.
kubeadm_upgrade() {
    upgrade_dir=$1 upgrade_status=0
    shift
    mkdir -p "$upgrade_dir" && : >"$upgrade_dir/started"
    # shellcheck disable=SC2046 # no flag, or one word
    kubeadm_run "$upgrade_dir" upgrade "$@" $(patches_flag) || upgrade_status=$?
    # kubeadm copies the etcd data for its own rollback, and never deletes the copy.
    [ "$upgrade_status" != 0 ] || [ ! -d /etc/kubernetes/tmp ] ||
        find /etc/kubernetes/tmp -maxdepth 1 -name 'kubeadm-backup-etcd-*' -newer "$upgrade_dir/started" \
            -exec rm -rf {} +
    return "$upgrade_status"
}

kubelet_pid() { systemctl show -p MainPID --value kubelet; }
# The kubelet merges the *.conf files of --config-dir over its main configuration file, and has no default for it.
KUBELET_FLAGS=/var/lib/kubelet/kubeadm-flags.env
KUBELET_CONFIG_DIR=/etc/kubernetes/kubelet.conf.d
kubelet_config_dir() {
    {
        main_pid=$(kubelet_pid) || main_pid=0
        tr '\0' ' ' <"/proc/$main_pid/cmdline" || :
        cat "$KUBELET_FLAGS" /etc/default/kubelet /etc/sysconfig/kubelet || :
        if [ "$main_pid" = 0 ] || ! systemctl -q is-active kubelet; then
            systemctl show -p ExecStart -p Environment kubelet
        fi
    } 2>/dev/null | sed -n 's/^[^#]*--config-dir[= ]\([^ "]*\).*/\1/p' | head -n 1
}
# An adopted node may lack the flag.
enable_kubelet_config_dir() {
    drop_ins=$(kubelet_config_dir)
    mkdir -p "${drop_ins:-$KUBELET_CONFIG_DIR}"
    [ -n "$drop_ins" ] ||
        rewrite "$KUBELET_FLAGS" sed "s|^KUBELET_KUBEADM_ARGS=\"|&--config-dir=$KUBELET_CONFIG_DIR |" "$KUBELET_FLAGS"
}
kubelet_heartbeat() {
    k_node -n kube-node-lease get lease "$POOLDECK_NODE" -o 'jsonpath={.spec.renewTime}' 2>/dev/null || :
}
# Restarts the kubelet and waits until it has run for ten seconds, renewed its lease and is Ready. On failure, sets
# `reason`. Ready alone proves nothing, because a Node keeps that condition for 40 s after its kubelet has stopped.
restart_kubelet() {
    keep_node_name
    say 'restarting the kubelet'
    restarted=$(date +%s) since_restart=$(uptime_seconds)
    systemctl daemon-reload
    reason=$(timeout 120 systemctl restart kubelet 2>&1) || return
    pid=$(kubelet_pid) heartbeat=$(kubelet_heartbeat) reason='the kubelet has not renewed its lease'
    while sleep 1 && waited=$(($(uptime_seconds) - since_restart)) && [ "$waited" -lt 300 ]; do
        if [ "$pid" = 0 ] || [ "$(kubelet_pid)" != "$pid" ]; then
            reason=$(say 'the kubelet exited'; kubelet_errors "$restarted")
            return 1
        fi
        # Without a value to compare with, the previous kubelet's last renewal would count.
        [ -n "$heartbeat" ] || { heartbeat=$(kubelet_heartbeat); continue; }
        [ "$waited" -ge 10 ] || continue
        case $(kubelet_heartbeat) in '' | "$heartbeat") continue ;; esac
        ! reason=$(local_node_ready) || return 0
    done
    return 1
}

# kubeadm's anti-affinity is only a preference, so both CoreDNS replicas would start on the first Ready node. The
# default probe period would delay every new replica by 10 s.
# With a single node (POOLDECK_SINGLE_NODE), the rule would keep a replica Pending and block every rollout.
write_coredns_patch() {
    affinity='"affinity":{"podAntiAffinity":{"requiredDuringSchedulingIgnoredDuringExecution":[
    {"labelSelector":{"matchLabels":{"k8s-app":"kube-dns"}},"topologyKey":"kubernetes.io/hostname"}]}},'
    [ -z "${POOLDECK_SINGLE_NODE:-}" ] || affinity=
    write_file "$PATCHES/corednsdeployment+strategic.json" 600 '{"spec":{"template":{"spec":{'"$affinity"'
"containers":[{"name":"coredns","readinessProbe":{"periodSeconds":1,"failureThreshold":15}}]}}}}'
}
