# shellcheck shell=sh disable=SC2154 # rollout-lib.sh sets `reason`
# Replaces Flannel's pod on POOLDECK_NODE with one that has POOLDECK_FLANNEL_IMAGES. Runs on a control plane, after
# network.sh has updated the DaemonSet with the OnDelete strategy.
# Facts: flanneld leaves its VXLAN device and routes in place when it stops, so pod traffic continues. It has no
# readiness probe, so a pod counts only after it has run for ten seconds.
# include: rollout-lib
on_node=--field-selector=spec.nodeName=$POOLDECK_NODE
# Prints `IMAGES|READY|STARTED|DELETED`.
pod_state() {
    columns='{.spec.containers[0].image} {.spec.initContainers[0].image}'
    columns="$columns|{.status.conditions[?(@.type==\"Ready\")].status}"
    columns="$columns|{.status.containerStatuses[0].state.running.startedAt}"
    columns="$columns|{.metadata.deletionTimestamp}"
    k -n kube-flannel get pods -l app=flannel "$on_node" -o "jsonpath={range .items[*]}$columns{\"\\n\"}{end}"
}

check() {
    state=$(pod_state 2>&1) || inconclusive "$state"
    started=$(say "$state" |
        awk -F '|' -v images="$POOLDECK_FLANNEL_IMAGES" '$1 == images && $2 == "True" && $4 == "" { print $3; exit }')
    [ -n "$started" ] && [ $(($(date +%s) - $(date -d "$started" +%s))) -ge 10 ] ||
        unsatisfied "the new Flannel pod on $POOLDECK_NODE is not running"
}

apply() {
    state=$(pod_state) || retry_later 'cannot read from the API server'
    case $state in
        '' | "$POOLDECK_FLANNEL_IMAGES|"*) ;;
        *) k_write "delete Flannel's pod" -n kube-flannel delete pods -l app=flannel "$on_node" --wait=false ;;
    esac
    await 240 check || {
        hint='to restore the previous version, cancel the run and run'
        hint="$hint \`pooldeck pool upgrade $POOLDECK_POOL --flannel\` with its images in the inventory"
        fail "$reason
$(pod_warnings -l app=flannel "$on_node")" "$hint"
    }
    verify_again
}
