# shellcheck shell=sh disable=SC2154 # startup-lib.sh sets `output` and `status`
# Proves that a new node can run a networked pod, then removes its startup taint. Runs on a control plane.
# The pod on another node is a CoreDNS replica, so the test starts nothing on existing nodes.
# The result is an annotation on the Node. It is written last, so an interrupted test is repeated and its pod removed.
# Failed traffic is a permanent failure. A pod that does not start is a timeout, because waiting may still help.
# POOLDECK_SYSTEM_PODS=1: first waits for the node's CNI, kube-proxy and control-plane pods.
# POOLDECK_GPUS: the node must also advertise that many GPUs. POOLDECK_FORCED=1: an operator has skipped the test.
# POOLDECK_THOROUGH=1: also tests what else an ordinary pod needs, most of which is the same on every node.
# include: gpus-lib startup-lib
# include: smoke-test-pod.sh smoke-test-traffic.sh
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
    [ -z "${POOLDECK_THOROUGH:-}" ] || await_progress "$limit" pod_is_scheduled false || pod_was_not_scheduled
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
        *) exec_failed ;;
    esac
    [ -z "${POOLDECK_THOROUGH:-}" ] || test_thoroughly
    await_progress "$limit" has_no_readiness_taint false || readiness_taint_remains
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

# submit_pod NAMESPACE [OPTION]: creates the test pod, which meets the `restricted` Pod Security Standard.
submit_pod() {
    pod_fields='"nodeName": "'$POOLDECK_NODE'", "automountServiceAccountToken": false'
    container_fields='"command": ["sleep", "3600"]'
    if [ -n "${POOLDECK_THOROUGH:-}" ]; then
        # As for the pod of a DaemonSet, an affinity makes the scheduler choose this node.
        pod_fields='"affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {
            "nodeSelectorTerms": [
                {"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["'$POOLDECK_NODE'"]}]}]}}},
            "automountServiceAccountToken": true, "volumes": [{"name": "scratch", "emptyDir": {}}]'
        container_fields='"command": ["sh", "-c", "echo started; exec sleep 3600"],
            "volumeMounts": [{"name": "scratch", "mountPath": "/mnt"}]'
    fi

    k create --validate=false -f - -n "$@" <<EOT
{"apiVersion": "v1", "kind": "Pod",
 "metadata": {"name": "$pod", "labels": {"app.kubernetes.io/name": "pooldeck-smoke", "pooldeck/run": "$POOLDECK_RUN"}},
 "spec": {$pod_fields, "tolerations": [{"operator": "Exists"}], "terminationGracePeriodSeconds": 0,
  "securityContext": {"runAsNonRoot": true, "runAsUser": 65534, "seccompProfile": {"type": "RuntimeDefault"}},
  "containers": [{"name": "smoke", "image": "$POOLDECK_SMOKE_IMAGE", "imagePullPolicy": "IfNotPresent",
   $container_fields,
   "securityContext": {"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}}}]}}
EOT
}
create_pod() {
    submit_pod kube-system && return 0
    # The pod of this run's previous attempt may still be starting. Any other is a leftover.
    case $(k -n kube-system get pod "$pod" --ignore-not-found \
        -o 'jsonpath={.metadata.labels.pooldeck/run}{.metadata.deletionTimestamp} {.status.phase}') in
        "$POOLDECK_RUN Pending" | "$POOLDECK_RUN Running") return 0 ;;
    esac
    delete_pod
    return 1
}
delete_pod() { k -n kube-system delete pod "$pod" --ignore-not-found --wait=false >/dev/null; }
pod_is_scheduled() { k -n kube-system wait --for=condition=PodScheduled "pod/$pod" --timeout=15s >/dev/null 2>&1; }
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
    in_pod sh -c "$SMOKE_TEST_TRAFFIC_SH" - $peers
}
# in_pod COMMAND...
in_pod() { timeout 20 kubectl --kubeconfig /etc/kubernetes/admin.conf -n kube-system exec "$pod" -- "$@" </dev/null; }

test_thoroughly() {
    say 'testing admission, logs and the service account'
    await_progress "$limit" admission_works false ||
        test_failed 'pods cannot be created in the namespace `default`' "$(api_hint "$output")"
    await_progress "$limit" log_is_readable false ||
        test_failed "cannot read the test pod's log" 'check /var/log/pods and `journalctl -u kubelet` on the server'
    await_progress "$limit" token_is_accepted false ||
        test_failed "the API server does not accept the test pod's service account token" \
            'check the clocks of the control planes, and that they have the same /etc/kubernetes/pki/sa.pub'

    say 'testing volumes, a new Service and upstream DNS'
    await_progress "$limit" apply_service false || test_failed 'the test Service was rejected' "$(api_hint "$output")"
    # Warnings precede the address.
    service_address=${output##*address=}
    external_names=$(find_external_names)
    [ -n "$external_names" ] || say 'skipping upstream DNS: no external name to test it with'
    await_progress "$limit" test_from_pod false || case $status in
        21) test_failed "the test pod's volumes do not work" 'check /var/lib/kubelet and `journalctl -u kubelet`' ;;
        22)
            test_failed 'the test pod cannot reach a new Service' \
                "check the logs of that node's kube-proxy and of kube-controller-manager"
            ;;
        23) test_failed 'the test pod cannot resolve a new Service' 'check that CoreDNS can watch the API server' ;;
        24)
            test_failed 'the test pod cannot resolve external names' \
                "check \`forward\` in the ConfigMap kube-system/coredns, and that pods can reach those resolvers"
            ;;
        *) exec_failed ;;
    esac
}
# Most webhooks exempt kube-system. A policy or quota that refuses this particular pod works as intended. kubectl shows
# that as a status reason, except for a validation error and for a webhook that sets no reason.
admission_works() {
    response=$(submit_pod default --dry-run=server 2>&1) && return 0
    case $response in
        *'(Forbidden)'* | *'(BadRequest)'* | *'(Invalid)'* | *' is invalid'* | *'denied the request'*) ;;
        *) unsatisfied "$(one_line "$response")" ;;
    esac
}
log_is_readable() {
    log=$(k -n kube-system logs "$pod" | head -c 1024)
    [ -n "$log" ] || unsatisfied 'no log was returned'
}
# BusyBox has no dependable TLS client, so the control plane presents the token. It stays out of argv and the output.
token_is_accepted() {
    # The node controls this text, and the admin's credentials submit it. It must not be able to end the JSON string.
    token=$(in_pod cat /var/run/secrets/kubernetes.io/serviceaccount/token | head -c 8192)
    case $token in '' | *[!A-Za-z0-9._-]*)
        unsatisfied 'the pod has no valid token'
        return
        ;;
    esac

    review=$(
        printf '{"apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "spec": {"token": "%s"}}' "$token" |
            k create --validate=false -f - -o 'jsonpath={.status.authenticated} {.status.error}'
    ) || return 1
    [ "${review%% *}" = true ] || unsatisfied "${review#* }"
}

# The old rules of a kube-proxy that no longer syncs still serve the old Services, so the test needs a new one. Its
# backends are the CoreDNS pods, which the test pod has already reached. The garbage collector deletes it with the pod.
service=pooldeck-smoke-$test_id
apply_service() {
    uid=$(k -n kube-system get pod "$pod" -o 'jsonpath={.metadata.uid}') || return 1
    k -n kube-system apply --validate=false -f - -o 'jsonpath=address={.spec.clusterIP}' <<EOT
{"apiVersion": "v1", "kind": "Service",
 "metadata": {"name": "$service",
  "ownerReferences": [{"apiVersion": "v1", "kind": "Pod", "name": "$pod", "uid": "$uid"}]},
 "spec": {"selector": {"k8s-app": "kube-dns"}, "ports": [{"port": 53}]}}
EOT
}
# Prints the full names of the test image's registry and of the node, if this host's DNS servers know them. A pool
# without such names, or whose CoreDNS does not forward, has no upstream DNS to test.
find_external_names() {
    k -n kube-system get configmap coredns -o 'jsonpath={.data.Corefile}' 2>/dev/null |
        grep -q '^[[:space:]]*forward \. ' || return 0
    read -r own_name </proc/sys/kernel/hostname
    for short_name in "${POOLDECK_SMOKE_IMAGE%%[:/]*}" "$POOLDECK_NODE"; do
        full_name=$(timeout 2 getent -s dns ahostsv4 "$short_name" | awk 'NR == 1 { print $3 }')
        # An address resolves to itself. systemd-resolved also answers for the host's own name, and from /etc/hosts.
        case $full_name in
            "$own_name") ;;
            *.*[a-z]) grep -qswF "$full_name" /etc/hosts || say "$full_name" ;;
        esac
    done
}
test_from_pod() {
    # shellcheck disable=SC2086 # one word per name
    in_pod sh -c "$SMOKE_TEST_POD_SH" - "$service" "$service_address" $external_names
}

# The test pod tolerates these taints, but they keep ordinary pods off the node. kube-controller-manager removes them
# at its next check of the nodes, which it makes every five seconds (--node-monitor-period).
has_no_readiness_taint() {
    taint_keys=$(k get node "$POOLDECK_NODE" -o 'jsonpath={.spec.taints[*].key}') || return 1
    for readiness_taint in node.kubernetes.io/not-ready node.kubernetes.io/unreachable; do
        case " $taint_keys " in *" $readiness_taint "*)
            unsatisfied "the node still has the taint $readiness_taint"
            return
            ;;
        esac
    done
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
pod_was_not_scheduled() {
    cause=$(pod_warnings "$test_pod") || :
    abandon_test
    time_out 'the test pod was not scheduled' "$cause" 'check the log of kube-scheduler on the control planes'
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
readiness_taint_remains() {
    abandon_test
    time_out "node \`$POOLDECK_NODE\` does not accept ordinary pods" "$(one_line "$output")" \
        'check that the node stays Ready, and the log of kube-controller-manager on the control planes'
}
exec_failed() {
    test_failed 'cannot run commands in the test pod' \
        'allow TCP port 10250 from the control planes, and use a BusyBox image as `smoke_image`'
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
