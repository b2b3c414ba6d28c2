# shellcheck shell=sh disable=SC2154 # rollout-lib.sh sets `reason`
# Verifies that every API server and the nodes in POOLDECK_NODES are healthy at POOLDECK_VERSION, and that kube-proxy
# and CoreDNS have rolled out, if the cluster has them. Runs on a control plane. Apply only waits.
# include: rollout-lib
add_ons='k8s-app in (kube-proxy, kube-dns)'

check() { nodes_are_healthy && add_ons_are_rolled_out; }

nodes_are_healthy() {
    control_planes_healthy || return
    for address in $POOLDECK_ETCD; do
        k_at "$address" get --raw=/version | grep -qF "\"$POOLDECK_VERSION\"" ||
            { unsatisfied "the API server on $address does not run $POOLDECK_VERSION"; return; }
    done
    columns='{.metadata.name} {.status.nodeInfo.kubeletVersion} {.status.conditions[?(@.type=="Ready")].status}'
    nodes=$(k get nodes -o "jsonpath={range .items[*]}$columns{\"\\n\"}{end}" 2>&1) || inconclusive "$nodes"
    node=$(
        for node in ${POOLDECK_NODES:-}; do
            say "$node $POOLDECK_VERSION True"
        done | grep -vxF "$nodes" | head -n 1
    )
    [ -z "$node" ] || unsatisfied "node ${node%% *} is not Ready at $POOLDECK_VERSION"
}
add_ons_are_rolled_out() {
    is_rolled_out daemonset/kube-proxy \
        .status.desiredNumberScheduled .status.updatedNumberScheduled .status.numberAvailable &&
        is_rolled_out deployment/coredns .status.replicas .status.updatedReplicas .status.availableReplicas
}

# is_rolled_out WORKLOAD TOTAL UPDATED AVAILABLE: the last three are JSONPaths of pod counts.
is_rolled_out() {
    counts=$(k -n kube-system get "$1" --ignore-not-found \
        -o "jsonpath={.metadata.generation}/{$2}/{$2} {.status.observedGeneration}/{$3}/{$4}" 2>&1) ||
        inconclusive "$counts"
    [ "${counts% *}" = "${counts#* }" ] || unsatisfied "$1 has not rolled out"
}

apply() {
    say 'waiting for the API servers, the nodes, kube-proxy and CoreDNS'
    await 60 nodes_are_healthy || retry_later "$reason" 'check `kubectl get nodes` and the pods in `kube-system`'
    ! await 30 add_ons_are_rolled_out || verify_again
    columns='{.ready} {.restartCount} {.state.waiting.reason}'
    crashes=$(k -n kube-system get pods -l "$add_ons" \
        -o "jsonpath={range .items[*].status.containerStatuses[*]}$columns{\"\\n\"}{end}" || :)
    # A DaemonSet replaces one pod at a time, which takes long in a large pool.
    say "$crashes" | grep -qE '^false [1-9]|BackOff' || keep_waiting "$reason"
    retry_later "$reason
$(pod_warnings -l "$add_ons")" 'check the logs of these pods, and `kube_proxy_configuration`'
}
