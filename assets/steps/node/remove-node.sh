# shellcheck shell=sh
# Deletes a Node object, only if its machine ID is POOLDECK_MACHINE_ID. Irreversible.
# Facts: a deleted Node's pods stay Running, and are not replaced, until the pod garbage collector finds them 40 to 60 s
# later, so they are deleted here. That uses --force only for a force-removed server: otherwise a pod that tolerates
# every taint may still be writing to its data. The check ignores pods, because finalizers can delay their deletion.
#
# POOLDECK_POWERED_OFF=1: the server's BMC reported it off just before this attempt.
# include: detach-lib
OUT_OF_SERVICE=node.kubernetes.io/out-of-service=nodeshutdown:NoExecute

check() {
    ! pool_is_destroyed || return 0
    node=$(k get node "$POOLDECK_NODE" --ignore-not-found -o name 2>&1) || inconclusive "$node"
    [ -z "$node" ] || unsatisfied "$node still exists"
}

apply() {
    require_same_node
    [ -z "${POOLDECK_LOST:-}" ] || require_not_ready
    [ -z "${POOLDECK_MAY_BE_RUNNING:-}" ] ||
        fail "the BMC no longer confirms that $POOLDECK_NODE is powered off" \
            "power it off, then run \`pooldeck server replace $POOLDECK_NODE\`"

    if [ -n "${POOLDECK_LOST:-}" ] && [ -n "${POOLDECK_POWERED_OFF:-}" ]; then detach_volumes; fi
    k_write 'delete the node' delete node "$POOLDECK_NODE" --ignore-not-found --timeout=20s
    delete_pods
}

# A node that has recovered must be drained instead of force-removed.
require_not_ready() {
    ready=$(k get node "$POOLDECK_NODE" --ignore-not-found \
        -o 'jsonpath={.status.conditions[?(@.type=="Ready")].status}') ||
        retry_later 'cannot read from the API server'
    [ "$ready" = True ] || return 0

    # An interrupted attempt may have left the taint. kubectl fails if there is none.
    k taint node "$POOLDECK_NODE" "$OUT_OF_SERVICE-" >/dev/null 2>&1 || :
    fail "node \`$POOLDECK_NODE\` is Ready again" 'repeat the request; the node can now be drained'
}

# With the taint, Kubernetes detaches the volumes of deleted pods without waiting six minutes for the kubelet. That can
# corrupt them if the server still runs. See "Non-graceful node shutdown handling" in the Kubernetes documentation.
detach_volumes() {
    if ! response=$(k taint node "$POOLDECK_NODE" "$OUT_OF_SERVICE" --overwrite 2>&1); then
        say "failed to set the out-of-service taint, so volumes may take six minutes to detach: $(one_line "$response")"
        return 0
    fi
    say "marked node $POOLDECK_NODE as out of service"
    delete_pods
    # Half of the step's timeout.
    wait_for_detach 30
}

delete_pods() {
    # shellcheck disable=SC2086 # two words or none
    k delete pods -A --field-selector "spec.nodeName=$POOLDECK_NODE" \
        ${POOLDECK_LOST:+--force --grace-period=0} --wait=false 2>/dev/null ||
        say 'failed to delete its pods; the garbage collector removes them within a minute'
}
