# shellcheck shell=sh
# Waits for the CSI volumes of POOLDECK_NODE to detach.

# wait_for_detach [SECONDS]: waits a minute by default, and succeeds even if volumes stay attached.
# If the kubelet stops before its volumes are detached, the attach/detach controller keeps them from other nodes for
# six minutes. DaemonSet volumes never detach, hence the time limit.
wait_for_detach() {
    wait_until "${1:-60}" detached || say "volumes are still attached to node $POOLDECK_NODE: $(attached)"
}
attached() {
    on_this_node="?(@.spec.nodeName==\"$POOLDECK_NODE\")"
    k get volumeattachments -o "jsonpath={range .items[$on_this_node]}{.spec.source.persistentVolumeName} {end}"
}
detached() { still_attached=$(attached) && [ -z "$still_attached" ]; }
