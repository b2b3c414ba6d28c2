# shellcheck shell=sh
# Proves that a new node can run a networked pod, then removes its startup taint. Runs on a control plane.
# The pod on another node is a CoreDNS replica, so the test starts nothing on existing nodes.
# The result is an annotation on the Node. It is written last, so an interrupted test is repeated and its pod removed.
pod=pooldeck-smoke-$POOLDECK_NODE
taint=pooldeck/startup

check() {
    passed=$(k get node "$POOLDECK_NODE" --ignore-not-found -o 'jsonpath={.metadata.annotations.pooldeck/smoke-tested}' 2>&1) || inconclusive "$passed"
    [ "$passed" = "$POOLDECK_RUN" ] || unsatisfied "node \`$POOLDECK_NODE\` has not passed the smoke test"
}

apply() {
    limit=${POOLDECK_DEADLINE:-90}
    deadline=$(($(uptime_seconds) + limit))
    require_same_node
    say "starting a test pod on $POOLDECK_NODE"
    poll create_pod || test_failed 'the test pod was rejected' 'allow the pod in the namespace `kube-system`'
    poll_while_pulling pod_is_running --field-selector "spec.nodeName=$POOLDECK_NODE" || test_failed 'the test pod did not start' 'check `journalctl -u containerd -u kubelet` on that server, and the `smoke_image` setting'
    say 'waiting for CoreDNS on another node'
    poll_while_pulling find_peers -l k8s-app=kube-dns || test_failed 'no CoreDNS pod is Ready on another node' 'check `kubectl -n kube-system describe pods -l k8s-app=kube-dns`' dns_events
    peers=$output
    say 'testing pod, Service and DNS traffic'
    poll test_traffic || case $status in
        11) test_failed 'the test pod cannot reach a pod on another node' "allow the CNI's traffic between the nodes (Flannel: UDP port 8472) and forwarding from the pod CIDR; for a new subnet, check \`node_networks\` and run \`pooldeck pool set-sources $POOLDECK_POOL\`" ;;
        12) test_failed 'the test pod cannot reach a Service' 'check kube-proxy on that node, and that its firewall forwards traffic from the pod CIDR' ;;
        13) test_failed 'the test pod cannot resolve cluster DNS' "check the CoreDNS logs and the kubelet's clusterDNS setting" ;;
        14) test_failed 'full-size packets between pods are lost' 'give the nodes, and the network between them, the same MTU' ;;
        *) test_failed 'cannot run commands in the test pod' 'allow TCP port 10250 from the control planes, and use a BusyBox image as `smoke_image`' ;;
    esac
    delete_pod && remove_taint && k annotate node "$POOLDECK_NODE" --overwrite "pooldeck/smoke-tested=$POOLDECK_RUN" >/dev/null ||
        retry_later 'the API server is unreachable'
    say "node $POOLDECK_NODE passed the smoke test"
}

# poll COMMAND: repeats it until it succeeds or the deadline passes. Sets `output` and `status` from the last attempt.
poll() {
    while :; do
        output=$("$1" 2>&1) && return 0
        status=$?
        [ "$(uptime_seconds)" -lt "$deadline" ] || return 1
        sleep 0.5
    done
}
# poll_while_pulling COMMAND SELECTOR...: like poll, but extends the deadline while a matching pod pulls an image.
poll_while_pulling() {
    condition=$1
    shift
    until poll "$condition"; do
        is_pulling "$@" || return 1
        say 'waiting for an image pull'
        deadline=$(($(uptime_seconds) + limit))
    done
}

# The pod meets the `restricted` Pod Security Standard.
create_pod() {
    k -n kube-system create --validate=false -f - <<EOT && return 0
{"apiVersion": "v1", "kind": "Pod",
 "metadata": {"name": "$pod", "labels": {"app.kubernetes.io/name": "pooldeck-smoke"}},
 "spec": {"nodeName": "$POOLDECK_NODE", "tolerations": [{"operator": "Exists"}],
  "automountServiceAccountToken": false, "terminationGracePeriodSeconds": 0,
  "securityContext": {"runAsNonRoot": true, "runAsUser": 65534, "seccompProfile": {"type": "RuntimeDefault"}},
  "containers": [{"name": "smoke", "image": "$POOLDECK_SMOKE_IMAGE", "imagePullPolicy": "IfNotPresent", "command": ["sleep", "3600"],
   "securityContext": {"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}}}]}}
EOT
    # An interrupted attempt may have left its pod.
    delete_pod
    return 1
}
delete_pod() { k -n kube-system delete pod "$pod" --ignore-not-found --wait=false >/dev/null; }
pod_is_running() { k -n kube-system wait --for=condition=Ready "pod/$pod" --timeout=10s >/dev/null 2>&1; }

# Prints the addresses of the Ready CoreDNS pods on other nodes.
find_peers() {
    k -n kube-system get pods -l k8s-app=kube-dns --field-selector "spec.nodeName!=$POOLDECK_NODE" \
        -o 'jsonpath={range .items[*]}{.status.conditions[?(@.type=="Ready")].status} {.status.podIP}{"\n"}{end}' 2>/dev/null | sed -n 's/^True //p' | grep .
}

# The exit code identifies the check that failed. One peer is enough, because another may be on a broken node.
test_traffic() {
    # CoreDNS may have moved since an earlier attempt.
    [ "${status:-}" != 11 ] || peers=$(find_peers || say "$peers")
    # shellcheck disable=SC2086 # one word per address
    timeout 20 kubectl --kubeconfig /etc/kubernetes/admin.conf -n kube-system exec "$pod" -- sh -c '
        for tool in nc nslookup timeout; do command -v $tool >/dev/null || { echo "the image lacks $tool"; exit 1; }; done
        connects() { timeout 4 nc -w 2 "$1" "$2" </dev/null >/dev/null 2>&1 || { echo "no connection to $1:$2"; false; }; }
        for peer; do connects "$peer" 53 && reached=yes && break; done
        [ -n "$reached" ] || exit 11
        # Both the padded request and the CoreDNS metrics exceed one packet. A NetworkPolicy may close this port.
        if connects "$peer" 9153 >/dev/null; then
            timeout 4 wget -Y off -qO /dev/null --header "Padding: $(printf %010000d 0)" "http://$peer:9153/metrics" 2>/dev/null
            case $? in 124 | 143) echo "a large request to $peer:9153 timed out"; exit 14 ;; esac
        fi
        connects "$KUBERNETES_SERVICE_HOST" "$KUBERNETES_SERVICE_PORT" || exit 12
        name=kubernetes.default.$(sed -n "s/^search kube-system\.\([^ ]*\).*/\1/p" /etc/resolv.conf)
        timeout 3 nslookup -type=a "$name" | grep -qwF "$KUBERNETES_SERVICE_HOST" || { echo "no address for $name"; exit 13; }
    ' - $peers </dev/null
}

# `kubectl taint` fails if the taint is already gone.
remove_taint() {
    [ "$POOLDECK_ROLE" = worker ] || return 0
    k taint node "$POOLDECK_NODE" "$taint-" >/dev/null 2>&1 && return 0
    left=$(k get node "$POOLDECK_NODE" -o "jsonpath={.spec.taints[?(@.key==\"$taint\")].key}") && [ -z "$left" ]
}

node_events() { pod_warnings --field-selector "spec.nodeName=$POOLDECK_NODE"; }
dns_events() { pod_warnings -l k8s-app=kube-dns; }
# test_failed MESSAGE HINT [EVENTS_COMMAND]: fails permanently, unless an outage of the API or the node explains it.
test_failed() {
    ready=$(k get node "$POOLDECK_NODE" --ignore-not-found -o 'jsonpath={.status.conditions[?(@.type=="Ready")].status}') ||
        retry_later 'the API server is unreachable'
    cause=$({ say "$output" | grep -v '^command terminated' | tail -n 3; "${3:-node_events}"; } | grep . || :)
    delete_pod || :
    [ "$ready" != Unknown ] || retry_later "node \`$POOLDECK_NODE\` stopped responding" "check the server's power and network connection"
    fail "$1${cause:+
$cause}" "$2"
}
