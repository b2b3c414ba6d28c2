# shellcheck shell=sh
# Shared by the steps that shut down and start a pool.
#
# Facts: the node lifecycle controller evicts nothing while every node that it counts is NotReady, and it does not count
# a node with the label exclude-disruption. `ctr containers info` prints the CRI's metadata of a container in base64.

# Labels the nodes that the shutdown has cordoned, so that a start leaves other cordons in place.
CORDONED=pooldeck/shutdown
EXCLUDED=node.kubernetes.io/exclude-disruption
# The ConfigMap with a line of `WORKLOAD PODS` for each workload that lacked pods before the shutdown.
SHUTDOWN_RECORD=pooldeck-shutdown
# Otherwise each call of ctr repeats them in the step's log.
export CONTAINERD_SUPPRESS_DEPRECATION_WARNINGS=1

# Prints the names of the shutdown's objects and labelled nodes.
shutdown_marks() {
    k -n kube-system get configmap "$SHUTDOWN_RECORD" --ignore-not-found -o name &&
        k get nodes -l "$CORDONED" -o name && k get nodes -l "$EXCLUDED=pooldeck" -o name
}

remove_shutdown_marks() {
    marked=$(k get nodes -l "$CORDONED" -o name) || keep_waiting 'waiting for the API server'
    if [ -n "$marked" ]; then
        k_write 'uncordon the nodes' uncordon -l "$CORDONED"
        k_write 'unlabel the nodes' label nodes -l "$CORDONED" "$CORDONED-"
    fi
    k_write 'unlabel the control planes' label nodes -l "$EXCLUDED=pooldeck" "$EXCLUDED-"
    k_write 'delete the record of the shutdown' -n kube-system delete configmap "$SHUTDOWN_RECORD" --ignore-not-found \
        --timeout=20s
}

# store_config_map NAME ARGUMENT...: creates or updates a ConfigMap in kube-system.
store_config_map() {
    response=$(k -n kube-system create configmap "$@" --dry-run=client -o json |
        k apply --server-side --force-conflicts --validate=false -f - 2>&1) ||
        write_failed "write the ConfigMap $1" "$response"
}

# running_containers [FILTER]: prints the IDs of the pods' running containers, without sandboxes. FILTER is ctr's.
running_containers() {
    systemctl -q is-active containerd || return 0
    tasks=$(ctr -n k8s.io tasks ls) &&
        listed=$(ctr -n k8s.io containers ls -q "labels.\"io.cri-containerd.kind\"==container${1:+,$1}") || return
    say "$listed" | grep -xF "$(say "$tasks" | awk '$3 == "RUNNING" { print $1 } END { print "none" }')" || :
}

# Prints the running containers outside the namespaces of the cluster's network, storage and control plane.
application_containers() {
    namespaces='^(kube-.*|.*-system|rook-.*|openebs|piraeus-.*|tigera-.*)$'
    services=$(running_containers "labels.\"io.kubernetes.pod.namespace\"~=\"$namespaces\"") &&
        containers=$(running_containers) || return
    say "$containers" | grep -vxF "${services:-none}" | grep . || :
}

has_exited() { tasks=$(ctr -n k8s.io tasks ls) && ! say "$tasks" | grep -q "^$1 .* RUNNING"; }

# stop_container SECONDS ID: sends the image's stop signal, and SIGKILL after the pod's grace period or SECONDS.
stop_container() {
    metadata=$(ctr -n k8s.io containers info "$2" | sed -n 's/^ *"value": "\(.*\)".*/\1/p' | base64 -d 2>/dev/null |
        tr -cd '[:print:]') || :
    signal=$(say "$metadata" | sed -n 's/.*"StopSignal":"\([A-Za-z0-9+]\{1,16\}\)".*/\1/p')
    grace=$(say "$metadata" | sed -n 's/.*"io.kubernetes.pod.terminationGracePeriod":"\([0-9]\{1,9\}\)".*/\1/p')
    [ "${grace:=30}" -le "$1" ] || grace=$1
    ctr -n k8s.io tasks kill -s "${signal:-SIGTERM}" "$2" 2>/dev/null || :
    kill_at=$(($(uptime_seconds) + grace))
    until has_exited "$2"; do
        if [ "$(uptime_seconds)" -ge "$kill_at" ]; then
            pod=$(say "$metadata" | sed -n 's/.*"io.kubernetes.pod.name":"\([a-z0-9.-]*\)".*/\1/p')
            say "killing a container of pod ${pod:-unknown} after ${grace}s"
            ctr -n k8s.io tasks kill -s SIGKILL "$2" 2>/dev/null || :
            wait_until 5 has_exited "$2" || :
            return 0
        fi
        sleep 1
    done
}

# stop_containers SECONDS IDS: stops the containers in parallel.
stop_containers() {
    for container in $2; do stop_container "$1" "$container" & done
    wait
}
