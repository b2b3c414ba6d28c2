# shellcheck shell=sh disable=SC2154 # startup-lib.sh sets `output` and `status`
# Proves that a new node can run a networked pod, then removes its startup taint. Runs on a control plane.
# The pod on another node is a CoreDNS replica, so the test starts nothing on existing nodes.
# The result is an annotation on the Node. It is written last, so an interrupted test is repeated and its pod removed.
# Failed traffic is a permanent failure. A pod that does not start is a timeout, because waiting may still help.
# POOLDECK_SYSTEM_PODS=1: first waits for the node's CNI, kube-proxy and control-plane pods.
# POOLDECK_GPUS: the node must also advertise that many GPUs. POOLDECK_FORCED=1: an operator has skipped the test.
# include: gpus-lib startup-lib
# include: smoke-test-traffic.sh
pod=pooldeck-smoke-$POOLDECK_NODE
test_pod=--field-selector=metadata.namespace=kube-system,metadata.name=$pod
taint=pooldeck/startup
# POOLDECK_TEST tells apart several tests of one node in a run.
test_id=$POOLDECK_RUN${POOLDECK_TEST:+-$POOLDECK_TEST}

check() {
    [ -z "${POOLDECK_FORCED:-}" ] || { say 'the operator has skipped the test'; return 0; }
    passed=$(k get node "$POOLDECK_NODE" --ignore-not-found \
        -o 'jsonpath={.metadata.annotations.pooldeck/smoke-tested}' 2>&1) || inconclusive "$passed"
    [ "$passed" = "$test_id" ] || unsatisfied "node \`$POOLDECK_NODE\` has not passed the smoke test"
}

apply() {
    limit=90
    require_same_node
    [ -z "${POOLDECK_SYSTEM_PODS:-}" ] || await_system_pods
    [ -z "${POOLDECK_GPUS:-}" ] || await_gpus
    say "starting a test pod on $POOLDECK_NODE"
    await_progress "$limit" create_pod false || pod_was_rejected
    await_progress "$limit" pod_is_running pod_progress || pod_did_not_start
    say 'waiting for CoreDNS on another node'
    await_progress "$limit" find_peers dns_progress || {
        abandon_test
        dns_timed_out 'no CoreDNS pod is Ready on another node'
    }
    peers=$output
    say 'testing pod, Service and DNS traffic'
    await_progress "$limit" test_traffic proxy_progress || case $status in
        11)
            hint="allow the CNI's traffic between the nodes (Flannel: UDP port $(flannel_port)) and forwarding from the"
            hint="$hint pod CIDR; for a new subnet, check \`node_networks\` and run"
            hint="$hint \`pooldeck pool set-sources $POOLDECK_POOL\`; on VMware, each node may need"
            hint="$hint \`ethtool -K flannel.1 tx-checksum-ip-generic off\`, and NSX needs another \`flannel_port\`"
            test_failed 'the test pod cannot reach a pod on another node' "$hint"
            ;;
        12) service_failed ;;
        13)
            test_failed 'the test pod cannot resolve cluster DNS' \
                "check the CoreDNS logs and the kubelet's clusterDNS setting"
            ;;
        14)
            test_failed 'full-size packets between pods are lost' \
                'give the nodes, and the network between them, the same MTU'
            ;;
        *)
            test_failed 'cannot run commands in the test pod' \
                'allow TCP port 10250 from the control planes, and use a BusyBox image as `smoke_image`'
            ;;
    esac
    # The taint goes first, because the control plane's test may be waiting for CoreDNS to start on this node.
    response=$({ remove_taint && delete_pod; } 2>&1) ||
        write_failed 'remove the test pod and the startup taint' "$response"
    k_write 'annotate the node' annotate node "$POOLDECK_NODE" --overwrite "pooldeck/smoke-tested=$test_id"
    say "node $POOLDECK_NODE passed the smoke test"
}

on_node=--field-selector=spec.nodeName=$POOLDECK_NODE
# The labels are those of the upstream manifests. Other DaemonSets are left to the workload gate.
await_system_pods() {
    for system_pods in 'k8s-app in (kube-proxy,calico-node,canal,cilium)' app=flannel tier=control-plane; do
        ! await_progress "$limit" system_pods_are_ready system_pod_progress || continue
        require_responsive_node
        time_out "$output" "$(pod_warnings "$on_node" -l "$system_pods")" \
            "$(pod_hint "$on_node" -l "$system_pods" || say 'check `journalctl -u kubelet` on the server')"
    done
}
system_pods_are_ready() {
    unready=$(unready_pods "$on_node" -l "$system_pods" |
        awk '$1 ~ /^(kube-system|kube-flannel|calico-system)$/ { print $1 "/" $2; exit }')
    [ -z "$unready" ] || unsatisfied "pod $unready is not Ready"
}
system_pod_progress() { starting_pod "$on_node" -l "$system_pods"; }

# A pod on a node that is down has no events, like one that is about to start.
pod_progress() { readiness | grep -qE '^(True|False)' && starting_pod "$test_pod"; }
# Only Services need kube-proxy, which can start later than the test pod.
proxy_progress() { [ "$status" = 12 ] && daemon_progress kube-system; }

# The pod meets the `restricted` Pod Security Standard.
create_pod() {
    k -n kube-system create --validate=false -f - <<EOT && return 0
{"apiVersion": "v1", "kind": "Pod",
 "metadata": {"name": "$pod", "labels": {"app.kubernetes.io/name": "pooldeck-smoke", "pooldeck/run": "$POOLDECK_RUN"}},
 "spec": {"nodeName": "$POOLDECK_NODE", "tolerations": [{"operator": "Exists"}],
  "automountServiceAccountToken": false, "terminationGracePeriodSeconds": 0,
  "securityContext": {"runAsNonRoot": true, "runAsUser": 65534, "seccompProfile": {"type": "RuntimeDefault"}},
  "containers": [{"name": "smoke", "image": "$POOLDECK_SMOKE_IMAGE", "imagePullPolicy": "IfNotPresent", \
"command": ["sleep", "3600"],
   "securityContext": {"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}}}]}}
EOT
    # The pod of this run's previous attempt may still be starting. Any other is a leftover.
    case $(k -n kube-system get pod "$pod" --ignore-not-found \
        -o 'jsonpath={.metadata.labels.pooldeck/run}{.metadata.deletionTimestamp} {.status.phase}') in
        "$POOLDECK_RUN Pending" | "$POOLDECK_RUN Running") return 0 ;;
    esac
    delete_pod
    return 1
}
delete_pod() { k -n kube-system delete pod "$pod" --ignore-not-found --wait=false >/dev/null; }
pod_is_running() { k -n kube-system wait --for=condition=Ready "pod/$pod" --timeout=15s >/dev/null 2>&1; }

# Prints the addresses of the Ready CoreDNS pods on other nodes. With POOLDECK_LOCAL_PEER=1, those on this node serve if
# no other node has one.
find_peers() {
    selector="spec.nodeName!=$POOLDECK_NODE"
    [ -z "${POOLDECK_LOCAL_PEER:-}" ] || {
        others=$(dns_pod_states "$selector,spec.nodeName!=") || return
        # When a node stops responding, its pods lose only the Ready condition. They stay for five more minutes.
        others=$(say "$others" | grep -vx 'pod True False') || :
    }
    [ -n "${others-unknown}" ] || selector="spec.nodeName=$POOLDECK_NODE"
    ready_peers && return 0
    # Each start of kubectl takes 0.1 s of CPU, so many new nodes that poll would starve the control plane's own pods.
    k -n kube-system wait --for=condition=Ready pods -l k8s-app=kube-dns \
        --field-selector "$selector,spec.nodeName!=" --timeout=15s >/dev/null 2>&1 || :
    ready_peers
}
# dns_pod_states FIELD_SELECTOR: prints `pod CONTAINERS_READY READY` for each CoreDNS pod.
dns_pod_states() {
    states='pod {.status.conditions[?(@.type=="ContainersReady")].status}'
    states=$states' {.status.conditions[?(@.type=="Ready")].status}'
    k -n kube-system get pods -l k8s-app=kube-dns --field-selector "$1" \
        -o "jsonpath={range .items[*]}$states{\"\\n\"}{end}"
}
ready_peers() {
    k -n kube-system get pods -l k8s-app=kube-dns --field-selector "$selector" \
        -o 'jsonpath={range .items[*]}{.status.conditions[?(@.type=="Ready")].status} {.status.podIP}{"\n"}{end}' \
        2>/dev/null | sed -n 's/^True //p' | grep .
}

# The exit code identifies the check that failed. One peer is enough, because another may be on a broken node.
test_traffic() {
    # CoreDNS may have moved since an earlier attempt.
    [ "${status:-}" != 11 ] || peers=$(find_peers || say "$peers")
    # shellcheck disable=SC2086 # one word per address
    timeout 20 kubectl --kubeconfig /etc/kubernetes/admin.conf -n kube-system exec "$pod" -- \
        sh -c "$SMOKE_TEST_TRAFFIC_SH" - $peers </dev/null
}

# `kubectl taint` fails if the taint is already gone.
remove_taint() {
    [ "$POOLDECK_ROLE" = worker ] || return 0
    k taint node "$POOLDECK_NODE" "$taint-" >/dev/null && return 0
    left=$(k get node "$POOLDECK_NODE" -o "jsonpath={.spec.taints[?(@.key==\"$taint\")].key}") && [ -z "$left" ]
}

abandon_test() {
    delete_pod || :
    require_responsive_node
}
pod_was_rejected() {
    abandon_test
    time_out 'the test pod was rejected' "$(one_line "$output")" "$(api_hint "$output")"
}
# The pod's events must be read before it is deleted.
pod_did_not_start() {
    cause=$(pod_warnings "$test_pod"; node_pressure; pod_warnings "$(daemon_selector '')") || :
    case $(unready_pods "$test_pod") in
        *' image') hint='check the `smoke_image` setting, and that the node can reach its registry' ;;
        *' crash') hint='use a BusyBox image as `smoke_image`' ;;
        *)
            hint=$(pod_hint "$(daemon_selector '')") ||
                hint='check the CNI plugins and `journalctl -u containerd -u kubelet` on the server'
            ;;
    esac
    abandon_test
    time_out 'the test pod did not start' "$cause" "$hint"
}
service_failed() {
    message='the test pod cannot reach a Service'
    if rejections=$(daemon_rejections kube-system); then
        abandon_test
        time_out "$message" "$rejections" "$(api_hint "$rejections")"
    fi
    test_failed "$message" "$(
        pod_hint "$(daemon_selector kube-system)" ||
            say 'check kube-proxy on that node, and that its firewall forwards traffic from the pod CIDR'
    )"
}
# test_failed MESSAGE HINT: fails permanently, unless an outage of the API or the node explains it.
test_failed() {
    cause=$(
        {
            say "$output" | grep -v '^command terminated' | tail -n 3
            pod_warnings --field-selector "spec.nodeName=$POOLDECK_NODE"
        } | grep . || :
    )
    abandon_test
    fail "$1${cause:+
$cause}" "$2"
}
