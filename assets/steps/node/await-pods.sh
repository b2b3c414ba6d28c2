# shellcheck shell=sh
# Waits until a cordoned node runs no pod that matches a label selector in POOLDECK_WAIT_FOR (one per line), or until
# the step's time is up. Runs on a control plane. POOLDECK_FORCED=1: an operator has ended the wait.
# include: rollout-lib
check() {
    [ -z "${POOLDECK_FORCED:-}" ] || { say 'the operator has ended the wait'; return 0; }
    pods=$(running_pods)
    [ -n "$pods" ] || return 0
    hold_has_time 0 || { say "the wait limit is reached; the drain evicts $(say "$pods" | xargs)"; return 0; }
    unsatisfied 'pods are still running'
}

# At the limit, the check of the next attempt ends the step.
apply() { hold_until running_pods || keep_waiting "${waiting:?}"; verify_again; }

# A drain does not evict the pods of a DaemonSet or static pods, so they are not waited for.
running_pods() {
    unfinished_here="spec.nodeName=$POOLDECK_NODE,status.phase!=Succeeded,status.phase!=Failed"
    pod_fields='{.metadata.namespace}/{.metadata.name} {.metadata.ownerReferences[?(@.controller==true)].kind}'
    say "$POOLDECK_WAIT_FOR" | while read -r selector; do
        k get pods -A "--selector=$selector" "--field-selector=$unfinished_here" \
            -o "jsonpath={range .items[*]}$pod_fields{\"\\n\"}{end}" 2>/dev/null </dev/null || say '- -'
    done | awk '
        $1 == "-" { print "the API server"; next }
        $2 != "DaemonSet" && $2 != "Node" { print "pod " $1 }' | sort -u
}
