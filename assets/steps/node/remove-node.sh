# shellcheck shell=sh
# Deletes a Node object, only if its machine ID is POOLDECK_MACHINE_ID. Irreversible.
# Facts: a deleted Node's pods stay Running, and are not replaced, until the pod garbage collector finds them 40 to 60 s
# later, so they are deleted here. That uses --force only for a force-removed server: otherwise a pod that tolerates
# every taint may still be writing to its data. The check ignores pods, because finalizers can delay their deletion.
check() {
    ! pool_is_destroyed || return 0
    node=$(k get node "$POOLDECK_NODE" --ignore-not-found -o name 2>&1) || inconclusive "$node"
    [ -z "$node" ] || unsatisfied "$node still exists"
}

apply() {
    require_same_node
    [ -z "${POOLDECK_MAY_BE_RUNNING:-}" ] ||
        fail "the BMC no longer confirms that $POOLDECK_NODE is powered off" \
            "power it off, then run \`pooldeck server replace $POOLDECK_NODE\`"
    # A node that has recovered must be drained instead of force-removed.
    if [ -n "${POOLDECK_LOST:-}" ]; then
        ready=$(k get node "$POOLDECK_NODE" --ignore-not-found \
            -o 'jsonpath={.status.conditions[?(@.type=="Ready")].status}') ||
            retry_later 'cannot read from the API server'
        [ "$ready" != True ] ||
            fail "node \`$POOLDECK_NODE\` is Ready again" 'repeat the request; the node can now be drained'
    fi
    k_write 'delete the node' delete node "$POOLDECK_NODE" --ignore-not-found
    # shellcheck disable=SC2086 # two words or none
    k delete pods -A --field-selector "spec.nodeName=$POOLDECK_NODE" \
        ${POOLDECK_LOST:+--force --grace-period=0} --wait=false 2>/dev/null ||
        say 'failed to delete its pods; the garbage collector removes them within a minute'
}
