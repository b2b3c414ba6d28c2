# shellcheck shell=sh
# Prepares a pool for its shutdown: records the pods that the start should expect, and cordons every schedulable node.
# Runs on a control plane. Nothing is drained, because eviction deletes emptyDir data and pods without a controller.
#
# The control planes run longer than the workers and start before them. They are therefore excluded from the node
# lifecycle controller's count, which then sees a total outage and evicts nothing.
# include: gate-lib shutdown-lib stopped-pods-lib

check() {
    if [ -n "${POOLDECK_UNDONE:-}" ]; then
        marks=$(shutdown_marks 2>&1) || inconclusive "$marks"
        [ -n "$marks" ] || unsatisfied 'the nodes are uncordoned'
        return
    fi
    nodes=$(k get nodes --field-selector spec.unschedulable=false -o name 2>&1) || inconclusive "$nodes"
    [ -z "$nodes" ] || unsatisfied 'some nodes are schedulable'
}

apply() {
    require_confirmed_boot
    # After an interrupted shutdown, the workloads lack pods because of it.
    recorded=$(k -n kube-system get configmap "$SHUTDOWN_RECORD" --ignore-not-found -o name) ||
        keep_waiting 'waiting for the API server'
    if [ -z "$recorded" ]; then
        workloads=$(replica_counts) || keep_waiting 'waiting for the API server'
        missing=$(say "$workloads" | awk '$2 > $3 { print $1, $2 - $3 }')
        stopped=/run/pooldeck/stopped-$POOLDECK_RUN
        trap 'rm -f "$stopped"' EXIT
        pods_to_follow >"$stopped" || keep_waiting 'waiting for the API server'
        store_config_map "$SHUTDOWN_RECORD" --from-literal="missing=$missing" --from-file="stopped=$stopped"
    fi
    k_write 'label the control planes' label nodes -l "node-role.kubernetes.io/control-plane,!$EXCLUDED" \
        "$EXCLUDED=pooldeck"
    k_write 'label the nodes' label nodes --field-selector spec.unschedulable=false --overwrite "$CORDONED=cordoned"
    k_write 'cordon the nodes' cordon -l "$CORDONED"
}

undo() { remove_shutdown_marks; }
