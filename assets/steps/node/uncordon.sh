# shellcheck shell=sh
# Removes the cordon that run POOLDECK_CORDONED set. Runs on a control plane and has no undo.
# Never removes a cordon set by an operator or another run: the `pooldeck/cordoned` annotation holds the run ID.
# POOLDECK_CORDONED is the run that set the cordon. It defaults to the current run.
POOLDECK_CORDONED=${POOLDECK_CORDONED:-$POOLDECK_RUN}

node_state() {
    k get node "$POOLDECK_NODE" --ignore-not-found \
        -o 'jsonpath={.metadata.name}/{.spec.unschedulable}/{.metadata.annotations.pooldeck/cordoned}'
}

check() {
    state=$(node_state 2>&1) || inconclusive "$state"
    case $state in
        '') unsatisfied "node \`$POOLDECK_NODE\` not found" ;;
        */"$POOLDECK_CORDONED") unsatisfied "node \`$POOLDECK_NODE\` is cordoned by run $POOLDECK_CORDONED" ;;
        */true/*) unsatisfied "node \`$POOLDECK_NODE\` is cordoned by an operator or another run" ;;
    esac
}

apply() {
    state=$(node_state) || retry_later 'cannot read from the API server'
    case $state in
        '') fail "node \`$POOLDECK_NODE\` not found" 'check `journalctl -u kubelet` on that server' ;;
        */"$POOLDECK_CORDONED") ;;
        */true/*)
            fail "node \`$POOLDECK_NODE\` is cordoned by an operator or another run" \
                "if the node may run pods, run \`kubectl uncordon $POOLDECK_NODE\` and retry"
            ;;
        *) say "not cordoned; unchanged"; return 0 ;;
    esac
    require_same_node
    annotations='{"pooldeck/cordoned":null,"pooldeck/cordoned-by":null,"pooldeck/drain-started":null}'
    k_write 'uncordon the node' patch node "$POOLDECK_NODE" --type=merge \
        -p "{\"spec\":{\"unschedulable\":null},\"metadata\":{\"annotations\":$annotations}}"
}
