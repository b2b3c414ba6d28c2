# shellcheck shell=sh
# Cordons a node and annotates it with the run and operator. Runs on a control plane.
# Undo removes only this run's cordon, never one set by an operator. A missing node counts as cordoned.
# POOLDECK_EXCLUSIVE=1 fails on a cordon that this run did not set, because the run could not remove it later.
# POOLDECK_ROLLING_BACK=1: undo also deletes the records of the run's drains, because no final check will.
node_state() {
    k get node "$POOLDECK_NODE" --ignore-not-found \
        -o 'jsonpath={.metadata.name}/{.spec.unschedulable}/{.metadata.annotations.pooldeck/cordoned}'
}

has_conflict() {
    case ${POOLDECK_EXCLUSIVE:-0}:$1 in
        1:*/true/*) [ "${1##*/}" != "$POOLDECK_RUN" ] ;;
        *) return 1 ;;
    esac
}

check() {
    if pool_is_destroyed; then
        [ "${POOLDECK_UNDONE:-0}" != 1 ] || unsatisfied 'the cluster no longer exists'
        return
    fi
    state=$(node_state 2>&1) || inconclusive "$state"
    ! has_conflict "$state" ||
        { unsatisfied "node \`$POOLDECK_NODE\` is cordoned by an operator or another run"; return; }
    # After an undo, a remaining cordon counts only if it belongs to this run.
    case ${POOLDECK_UNDONE:-0}:$state in
        1:*/"$POOLDECK_RUN") return 0 ;;
        1:*) unsatisfied "node \`$POOLDECK_NODE\` is not cordoned by this run"; return ;;
        0: | 0:*/true/*) return 0 ;;
    esac
    unsatisfied "node \`$POOLDECK_NODE\` is schedulable"
}

apply() {
    state=$(node_state) || retry_later 'cannot read from the API server'
    ! has_conflict "$state" ||
        fail "node \`$POOLDECK_NODE\` is cordoned by an operator or another run" \
            "if nobody is working on it, run \`kubectl uncordon $POOLDECK_NODE\` and try again"
    case $state in
        '') say "node \`$POOLDECK_NODE\` not found"; return 0 ;;
        */true/) say 'already cordoned outside pooldeck; unchanged'; return 0 ;;
    esac
    require_same_node
    operator=$(printf %s "$POOLDECK_HOLDER" | tr -d '"\\')
    annotations="{\"pooldeck/cordoned\":\"$POOLDECK_RUN\",\"pooldeck/cordoned-by\":\"$operator\"}"
    k_write 'cordon the node' patch node "$POOLDECK_NODE" --type=merge \
        -p "{\"spec\":{\"unschedulable\":true},\"metadata\":{\"annotations\":$annotations}}"
}

undo() {
    ! pool_is_destroyed || { say 'the cluster no longer exists'; return 0; }
    state=$(node_state) || retry_later 'cannot read from the API server'
    if [ -n "${POOLDECK_ROLLING_BACK:-}" ]; then
        # Other runs ignore these records, so a failure must not keep the node cordoned.
        k -n kube-system delete configmaps -l "pooldeck/drain=$POOLDECK_RUN" --wait=false ||
            say 'failed to delete the records of the drains'
    fi
    case $state in
        */"$POOLDECK_RUN") ;;
        *) say 'not cordoned by this run; unchanged'; return 0 ;;
    esac
    annotations='{"pooldeck/cordoned":null,"pooldeck/cordoned-by":null,"pooldeck/drain-started":null}'
    k_write 'uncordon the node' patch node "$POOLDECK_NODE" --type=merge \
        -p "{\"spec\":{\"unschedulable\":null},\"metadata\":{\"annotations\":$annotations}}"
}
