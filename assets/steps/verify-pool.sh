# shellcheck shell=sh
# Verifies that the cluster has exactly the expected nodes, all Ready at the pool's version, and that CoreDNS is
# available. Apply only waits.
# Nodes in POOLDECK_NODES_LOST are ignored: a force-removed server may register again before it is cleaned.
check() {
    found=$(cluster_summary 2>&1) || inconclusive "$found"
    problems=$(printf '%s\n' "$found" | awk -v nodes="$POOLDECK_NODES" -v lost="${POOLDECK_NODES_LOST:-}" -v version="$POOLDECK_VERSION" '
        BEGIN { n = split(nodes, list, " "); for (i = 1; i <= n; i++) expected[list[i]] = 1
            n = split(lost, list, " "); for (i = 1; i <= n; i++) ignored[list[i]] = 1 }
        $1 == "dns" { dns = $2 }
        $1 != "node" || $2 in ignored { next }
        !($2 in expected) { print "node `" $2 "` is not a member of this pool"; next }
        { delete expected[$2] }
        $4 != "True" { print "node `" $2 "` is not Ready" }
        $3 != version { print "node `" $2 "` has " $3 ", expected " version }
        END {
            for (name in expected) print "node `" name "` is missing"
            if (dns < 1) print "CoreDNS is not available"
        }')
    [ -z "$problems" ] || { unsatisfied "$problems"; return; }
    say "Ready at $POOLDECK_VERSION: $POOLDECK_NODES"
    say "no other node is in the cluster, and CoreDNS is available"
}
# Prints `node NAME VERSION READY` per node and `dns REPLICAS`, with one kubectl call because the API server is busy.
cluster_summary() {
    k -n kube-system get nodes,deployments -o go-template="{{range .items}}{{if eq .kind \"Node\"}}node {{.metadata.name}} \
{{with .status.nodeInfo.kubeletVersion}}{{.}}{{else}}-{{end}} {{range .status.conditions}}{{if eq .type \"Ready\"}}{{.status}}{{end}}{{end}}
{{else if eq .metadata.name \"coredns\"}}dns {{with .status.availableReplicas}}{{.}}{{else}}0{{end}}
{{end}}{{end}}"
}

apply() {
    limit=${POOLDECK_DEADLINE:-120}
    say "waiting until every node is Ready: $POOLDECK_NODES"
    # shellcheck disable=SC2046 # one word is one node
    wait_for "$limit" condition=Ready $(for node in $POOLDECK_NODES; do say "node/$node"; done) || retry_later 'a node is not Ready' 'check `kubectl get nodes`'
    say 'every node is Ready; waiting for CoreDNS'
    dns_until=$(($(uptime_seconds) + limit))
    until wait_for 1 condition=Available -n kube-system deployment/coredns; do
        [ "$(uptime_seconds)" -lt "$dns_until" ] || retry_later 'CoreDNS is not available' 'check its pods in the namespace `kube-system`'
        trigger_readiness_probe || :
    done
    # The check that follows decides. Exit 75 makes a flapping node a retry instead of a failure.
    reason=$(check) || say "$reason"
    return 75
}
wait_for() {
    seconds=$1 condition=$2
    shift 2
    kubectl --kubeconfig /etc/kubernetes/admin.conf wait --for="$condition" "$@" --timeout="${seconds}s" >/dev/null 2>&1
}
# CoreDNS's first readiness probe comes too early and the next 10 s later. Changing the pod triggers one immediately.
trigger_readiness_probe() { k -n kube-system annotate pods -l k8s-app=kube-dns --overwrite "pooldeck/probed-at=$(date +%s)" >/dev/null 2>&1; }
