# shellcheck shell=sh
# Cordons a node and annotates it with the run and operator. Runs on a control plane.
# Undo removes only this run's cordon, never one set by an operator. A missing node counts as cordoned.
node_state() { k get node "$POOLDECK_NODE" --ignore-not-found -o 'jsonpath={.metadata.name}/{.spec.unschedulable}/{.metadata.annotations.pooldeck/cordoned}'; }

check() {
    ! pool_is_destroyed || return 0
    state=$(node_state 2>&1) || inconclusive "$state"
    # After an undo, a remaining cordon counts only if it belongs to this run.
    case ${POOLDECK_UNDONE:-0}:$state in
        1:*/"$POOLDECK_RUN") return 0 ;;
        1:*) unsatisfied "node \`$POOLDECK_NODE\` is not cordoned by this run"; return ;;
        0: | 0:*/true/*) return 0 ;;
    esac
    unsatisfied "node \`$POOLDECK_NODE\` is schedulable"
}

apply() {
    state=$(node_state) || retry_later 'the API server is unreachable' 'the step is retried automatically'
    case $state in
        '') say "node \`$POOLDECK_NODE\` not found"; return 0 ;;
        */true/) say 'already cordoned outside pooldeck; unchanged'; return 0 ;;
    esac
    require_same_node
    operator=$(printf %s "$POOLDECK_HOLDER" | tr -d '"\\')
    k patch node "$POOLDECK_NODE" --type=merge -p "{\"spec\":{\"unschedulable\":true},\"metadata\":{\"annotations\":{\"pooldeck/cordoned\":\"$POOLDECK_RUN\",\"pooldeck/cordoned-by\":\"$operator\"}}}" || retry_later 'failed to cordon the node' 'the step is retried automatically'
}

undo() {
    state=$(node_state) || retry_later 'the API server is unreachable' 'the step is retried automatically'
    case $state in
        */"$POOLDECK_RUN") ;;
        *) say 'not cordoned by this run; unchanged'; return 0 ;;
    esac
    k patch node "$POOLDECK_NODE" --type=merge -p '{"spec":{"unschedulable":null},"metadata":{"annotations":{"pooldeck/cordoned":null,"pooldeck/cordoned-by":null,"pooldeck/drain-started":null}}}' || retry_later 'failed to uncordon the node' 'the step is retried automatically'
}
