# shellcheck shell=sh
# Checks that POOLDECK_NODE advertises at least POOLDECK_GPUS GPUs. MIG instances and shared GPUs count too. Runs on a
# control plane.
# include: startup-lib
# include: node-allocatable.gotmpl
has_gpus() {
    resources=$(k get node "$POOLDECK_NODE" -o go-template="$NODE_ALLOCATABLE_GOTMPL" 2>&1) || inconclusive "$resources"
    advertised=$(printf '%s\n' "$resources" |
        awk '$1 ~ /^(nvidia.com.(gpu|mig-)|amd.com.gpu)/ { sum += $2 } END { print sum + 0 }')
    [ "$advertised" -ge "$POOLDECK_GPUS" ] ||
        unsatisfied "node \`$POOLDECK_NODE\` advertises $advertised of its $POOLDECK_GPUS GPUs"
}

# Ends the step if the GPUs do not appear.
await_gpus() {
    say "waiting until node $POOLDECK_NODE advertises its GPUs"
    ! await_progress 90 has_gpus plugin_progress || return 0
    require_responsive_node
    time_out "$(has_gpus)" "$(pod_warnings "$(node_pods)")" \
        "$(pod_hint "$(node_pods)" || say "check the GPU driver, and that the device plugin has a pod on the node")"
}
node_pods() { say "--field-selector=spec.nodeName=$POOLDECK_NODE"; }
plugin_progress() { starting_pod "$(node_pods)"; }
