# shellcheck shell=sh
# Verifies that the cluster has exactly the nodes in POOLDECK_NODES, that those in POOLDECK_ADDED are Ready at the
# pool's version, and that CoreDNS is available. With POOLDECK_AWAITS_CNI=1, nothing has to be Ready. Apply only waits.
# Nodes in POOLDECK_NODES_LOST are ignored: a force-removed server may register again before it is cleaned.
# include: rollout-lib startup-lib
# include: verify-pool-summary.gotmpl verify-pool-problems.awk
check() { verify 1; }
# verify MIN_DNS_REPLICAS
verify() {
    found=$(cluster_summary 2>&1) || inconclusive "$found"
    problems=$(printf '%s\n' "$found" |
        awk -v nodes="$POOLDECK_NODES" -v lost="${POOLDECK_NODES_LOST:-}" -v version="$POOLDECK_VERSION" \
            -v added=" ${POOLDECK_ADDED:-} " -v awaits_cni="${POOLDECK_AWAITS_CNI:-0}" -v min_dns="$1" \
            "$VERIFY_POOL_PROBLEMS_AWK")
    [ -z "$problems" ] || { unsatisfied "$problems"; return; }
    say "verified the nodes of the pool: $POOLDECK_NODES"
}
# Prints `node NAME VERSION READY` per node and `dns REPLICAS`, with one kubectl call because the API server is busy.
cluster_summary() {
    k -n kube-system get nodes,deployments -o go-template="$VERIFY_POOL_SUMMARY_GOTMPL"
}

apply() {
    say 'waiting for the nodes and CoreDNS'
    # The check that follows decides.
    ! await_progress 120 check dns_progress || verify_again
    # Waiting longer could help CoreDNS, but not a node that is missing or has failed since its test.
    reason=$(verify 0) || retry_later "$reason" 'check `kubectl get nodes`'
    dns_timed_out 'CoreDNS is not available'
}
