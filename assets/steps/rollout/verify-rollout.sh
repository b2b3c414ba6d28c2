# shellcheck shell=sh disable=SC2154 # rollout-lib.sh sets `reason`
# Verifies that every API server and the nodes in POOLDECK_NODES are healthy at POOLDECK_VERSION, and that kube-proxy
# and CoreDNS have rolled out, if the cluster has them. Runs on a control plane. Apply only waits,
# unless the run leaves out the nodes in POOLDECK_SKIPPED. One that is down uses up the DaemonSet's `maxUnavailable`, so
# apply then replaces the outdated kube-proxy pods of the other nodes, one at a time.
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
    nodes=$(k_rows "$columns" nodes 2>&1) || inconclusive "$nodes"
    node=$(
        for node in ${POOLDECK_NODES:-}; do
            say "$node $POOLDECK_VERSION True"
        done | grep -vxF "$nodes" | head -n 1
    )
    [ -z "$node" ] || unsatisfied "node ${node%% *} is not Ready at $POOLDECK_VERSION"
}
add_ons_are_rolled_out() {
    if [ -z "${POOLDECK_SKIPPED:-}" ]; then
        is_rolled_out daemonset/kube-proxy \
            .status.desiredNumberScheduled .status.updatedNumberScheduled .status.numberAvailable || return
    else
        pending=$(pending_proxy_pods 2>&1) || inconclusive "$pending"
        [ -z "$pending" ] || { unsatisfied 'daemonset/kube-proxy has not rolled out'; return; }
    fi
    is_rolled_out deployment/coredns .status.replicas .status.updatedReplicas .status.availableReplicas
}
# Prints `starting NAME` or `outdated NAME` for the kube-proxy pods that are not done, except on the skipped nodes.
pending_proxy_pods() {
    generation=$(k -n kube-system get daemonset kube-proxy --ignore-not-found \
        -o 'jsonpath={.metadata.annotations.deprecated\.daemonset\.template\.generation}') || return
    fields='{.metadata.name} {.spec.nodeName} {.metadata.labels.pod-template-generation}'
    fields=$fields' {.status.conditions[?(@.type=="Ready")].status}{.metadata.deletionTimestamp}'
    pods=$(k_rows "$fields" pods -n kube-system -l k8s-app=kube-proxy) || return
    say "$pods" | awk -v skipped=" $POOLDECK_SKIPPED " -v generation="$generation" '
        !NF || index(skipped, " " $2 " ") { next }
        NF != 4 || $4 != "True" { print "starting", $1; next }
        $3 != generation { print "outdated", $1 }'
}
replace_proxy_pod() {
    pending=$(pending_proxy_pods) && ! say "$pending" | grep -q '^starting ' || return 0
    pod=$(say "$pending" | sed -n '1s/^outdated //p')
    [ -z "$pod" ] || k_write 'replace a kube-proxy pod' -n kube-system delete pod "$pod" --timeout=60s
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
    [ -z "${POOLDECK_SKIPPED:-}" ] || replace_proxy_pod
    ! await 15 add_ons_are_rolled_out || verify_again
    columns='{.ready} {.restartCount} {.state.waiting.reason}'
    crashes=$(k -n kube-system get pods -l "$add_ons" \
        -o "jsonpath={range .items[*].status.containerStatuses[*]}$columns{\"\\n\"}{end}" || :)
    # A DaemonSet replaces one pod at a time, which takes long in a large pool.
    say "$crashes" | grep -qE '^false [1-9]|BackOff' || keep_waiting "$reason"
    retry_later "$reason
$(pod_warnings -l "$add_ons")" 'check the logs of these pods, and `kube_proxy_configuration`'
}
