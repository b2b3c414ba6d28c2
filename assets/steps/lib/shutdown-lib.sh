# shellcheck shell=sh
# Shared by the steps that shut down and start a pool.
#
# Facts: `ctr containers info` prints the CRI's metadata of a container in base64.
# The kubelet's own graceful node shutdown is no alternative: it fails every pod, which deletes its emptyDir data.
# include: prestop-lib
# include: container-metadata.awk unclean-stops.awk

# Has the file `pods` (see read_pod_specs), and the metadata of each container while it stops.
STOP_DIRECTORY=/run/pooldeck/shutdown-$POOLDECK_RUN
# The input of unclean-stops.awk.
UNCLEAN_STOPS=$STOP_DIRECTORY/unclean-${POOLDECK_STEP:-}
# The IDs of the containers whose preStop hook or stop has begun. A start that supersedes the shutdown finishes that.
STOPPING=/run/pooldeck/stopping-containers
# The IDs of the containers that containerd must forget. A later run finishes that if this one cannot.
INTERRUPTED=/run/pooldeck/interrupted-containers
# Otherwise each call of ctr repeats them in the step's log.
export CONTAINERD_SUPPRESS_DEPRECATION_WARNINGS=1

# Fails unless this host still has a boot ID in POOLDECK_CONFIRMED_BOOTS. A power failure can interrupt a shutdown,
# which must not continue when the power returns. Runs from before store format 22 lack the variable.
require_confirmed_boot() {
    [ -n "${POOLDECK_CONFIRMED_BOOTS:-}" ] || return 0
    case " $POOLDECK_CONFIRMED_BOOTS " in *" $(cat /proc/sys/kernel/random/boot_id) "*) return 0 ;; esac
    fail 'the shutdown was not confirmed for this boot of the server, so it keeps running' \
        'if the power has returned, run `pooldeck fleet start`; otherwise repeat the shutdown'
}

# running_containers [FILTER]: prints the IDs of the pods' running containers, without sandboxes. FILTER is ctr's.
running_containers() {
    # systemctl exits 3 or 4 if the unit is inactive or missing, and 1 if it does not know.
    systemctl -q is-active containerd || { [ $? -ge 3 ]; return; }
    tasks=$(ctr -n k8s.io tasks ls) &&
        listed=$(ctr -n k8s.io containers ls -q "labels.\"io.cri-containerd.kind\"==container${1:+,$1}") || return
    say "$listed" | grep -xF "$(say "$tasks" | awk '$3 == "RUNNING" { print $1 } END { print "none" }')" || :
}

# Prints the running containers outside the namespaces of the cluster's network, storage and control plane.
# src/model/src/cluster/termination.rs has the same rule.
application_containers() {
    namespaces='^(kube-.*|.*-system|rook-.*|openebs|piraeus-.*|tigera-.*)$'
    services=$(running_containers "labels.\"io.kubernetes.pod.namespace\"~=\"$namespaces\"") &&
        containers=$(running_containers) || return
    say "$containers" | grep -vxF "${services:-none}" | grep . || :
}

has_exited() { tasks=$(ctr -n k8s.io tasks ls) && ! say "$tasks" | grep -q "^$1 .* RUNNING"; }

# Saves `NAMESPACE/NAME RESTART_POLICY =IP SIDECAR...` for each pod of this node, if the API server responds. containerd
# has everything else that is needed to stop a container.
read_pod_specs() {
    spec_columns='{.metadata.namespace}/{.metadata.name} {.spec.restartPolicy} ={.status.podIP}'
    spec_columns=$spec_columns' {.spec.initContainers[?(@.restartPolicy=="Always")].name}'
    [ -n "${POOLDECK_NODE:-}" ] && specs=$(timeout 5 kubectl --kubeconfig /etc/kubernetes/kubelet.conf get pods -A \
        "--field-selector=spec.nodeName=$POOLDECK_NODE" \
        -o "jsonpath={range .items[*]}$spec_columns{\"\\n\"}{end}" 2>/dev/null) || return
    mkdir -p "$STOP_DIRECTORY" && say "$specs" >"$STOP_DIRECTORY/pods"
}

# save_metadata ID: writes the output of container-metadata.awk to a file that is named after the container.
save_metadata() {
    timeout 20 ctr -n k8s.io containers info "$1" | sed -n 's/^ *"value": "\(.*\)".*/\1/p' | base64 -d |
        timeout 20 awk "$CONTAINER_METADATA_AWK" >"$STOP_DIRECTORY/$1" &&
        [ "$(grep -cE '^(pod|name) ' "$STOP_DIRECTORY/$1")" = 2 ]
}
container_value() { metadata_values "$STOP_DIRECTORY/$1" "$2"; }

# describe_container ID IDS: saves the container's metadata, and prints `NAMESPACE/POD ID COUNT`. COUNT is how many of
# IDS belong to that pod, or 0 if that is unknown.
describe_container() {
    if ! wait_until 2 save_metadata "$1"; then
        # Without its metadata, a container may miss a hook, which then counts as failed.
        printf 'pod unknown/%.12s\nname unknown\nhook unsupported\n' "$1" >"$STOP_DIRECTORY/$1" || :
        printf 'unknown/%.12s %s 0\n' "$1" "$1"
        return
    fi

    pod=$(container_value "$1" pod)
    pod_filter="labels.\"io.kubernetes.pod.namespace\"==\"${pod%/*}\",labels.\"io.kubernetes.pod.name\"==\"${pod#*/}\""
    say "$pod $1 $(timeout 20 ctr -n k8s.io containers ls -q "$pod_filter" | grep -cxF "$2" || :)"
}

# stop_containers SECONDS IDS: stops the containers' pods in parallel, each within its grace period or SECONDS. IDS has
# one per line. A pod's stop begins once its own containers are described, so that it never waits for another pod.
stop_containers() {
    mkdir -p "$STOP_DIRECTORY"
    : >>"$STOP_DIRECTORY/pods"
    { for container in $2; do describe_container "$container" "$2" & done; wait; } | stop_described_pods "$1"
    for container in $2; do rm -f "$STOP_DIRECTORY/$container"; done
}
# stop_described_pods SECONDS: reads the lines of describe_container, and stops each pod once it is complete.
stop_described_pods() {
    described=
    while read -r pod container count; do
        described=$(say "$described"; say "$pod $container")
        [ "$(described_containers | wc -l)" = "$count" ] || continue
        stop_pod "$1" "$(described_containers)" &
        described=$(say "$described" | awk -v pod="$pod" '$1 != pod')
    done

    # These pods have a container that could not be described or counted.
    for pod in $(say "$described" | cut -d ' ' -f 1 | sort -u); do stop_pod "$1" "$(described_containers)" & done
    wait
}
described_containers() { say "$described" | awk -v pod="$pod" '$1 == pod { print $2 }'; }

# stop_pod SECONDS IDS: stops the containers of `pod` in the kubelet's order. All hooks start at once. A container gets
# its stop signal after its own hook, but a sidecar only after the main containers and the later sidecars have exited.
stop_pod() {
    # A failure must not leave the pod's other containers running.
    set +e
    read -r _ restart_policy pod_ip sidecars <<END
$(awk -v pod="$pod" '$1 == pod' "$STOP_DIRECTORY/pods")
END
    grace=$(container_value "$(say "$2" | head -n 1)" grace)
    [ "${grace:=30}" -le "$1" ] || grace=$1
    kill_at=$(($(uptime_seconds) + grace))
    say "$2" >>"$STOPPING"
    [ "$restart_policy" = Always ] || say "$2" >>"$INTERRUPTED"

    for container in $2; do
        case " $sidecars " in
            *" $(container_value "$container" name) "*) prepare_container "$container" & ;;
            *) { prepare_container "$container"; stop_container "$container"; } & ;;
        esac
    done
    wait

    for sidecar in $(say "$sidecars" | tr ' ' '\n' | tac); do
        for container in $2; do
            [ "$(container_value "$container" name)" != "$sidecar" ] || stop_container "$container"
        done
    done
}

# prepare_container ID: runs its preStop hook, unless the pod has no grace period.
prepare_container() {
    [ "$grace" -gt 0 ] || return 0
    # A hook that stops the application ends together with its container.
    run_prestop_hook "$1" "$STOP_DIRECTORY/$1" "$grace" "${pod_ip#=}" || wait_until 1 has_exited "$1" ||
        record_unclean_stop "$1" hook-failed 'its preStop hook failed'
}

# stop_container ID: sends its stop signal, and SIGKILL at `kill_at`. As in the kubelet, it gets at least two seconds.
stop_container() {
    signal=$(container_value "$1" signal)
    wait_until 2 send_signal "${signal:-SIGTERM}" "$1"
    earliest=$(($(uptime_seconds) + 2))
    # Sidecars stop in turn, so a pod with many of them could otherwise outlast the shutdown's deadline.
    [ "$earliest" -le $((kill_at + 10)) ] || earliest=$((kill_at + 10))
    until has_exited "$1"; do
        if [ "$(uptime_seconds)" -ge $((kill_at > earliest ? kill_at : earliest)) ]; then
            # A pod without a grace period asks to be killed.
            [ "$grace" = 0 ] || record_unclean_stop "$1" killed "killed after ${grace}s"
            wait_until 2 send_signal SIGKILL "$1"
            wait_until 5 has_exited "$1"
            break
        fi
        sleep 1
    done

    # The power may fail before the other pods have stopped.
    [ "$restart_policy" = Always ] || wait_until 5 remove_container "$1"
}
send_signal() { ctr -n k8s.io tasks kill -s "$1" "$2" || has_exited "$2"; }

# record_unclean_stop ID CAUSE TEXT
record_unclean_stop() {
    container_name=$(container_value "$1" name)
    say "container $container_name of pod $pod: $3"
    # The API server keeps no data, and waits for its watches until it is killed.
    [ "${pod%%/*} $container_name" = 'kube-system kube-apiserver' ] || say "$pod $container_name $2" >>"$UNCLEAN_STOPS"
}
# Prints the step's result, if a container was killed or its hook failed.
report_unclean_stops() { [ ! -s "$UNCLEAN_STOPS" ] || report result "$(awk "$UNCLEAN_STOPS_AWK" "$UNCLEAN_STOPS")"; }

# remove_container ID: deletes a container that has exited, and with it its exit status.
#
# The kubelet would take status 0 for finished work: it would complete the pod or its Job, and delete its emptyDir data.
# It treats a container that is missing as one that has failed, as after a power failure. It therefore restarts it in
# the same pod or, with `restartPolicy: Never`, fails the pod, which a Job then replaces.
remove_container() {
    ctr -n k8s.io containers delete "$1" ||
        { remaining=$(ctr -n k8s.io containers ls -q) && ! say "$remaining" | grep -qxF "$1"; }
}
# Finishes the removal of the interrupted containers. containerd reports them to the kubelet until it restarts, which
# does not affect running containers.
forget_interrupted_containers() {
    [ -e "$INTERRUPTED" ] || return 0
    systemctl start containerd || return
    is_complete=true
    for container in $(sort -u "$INTERRUPTED"); do
        remove_container "$container" >/dev/null 2>&1 || is_complete=false
    done
    systemctl restart containerd && "$is_complete" && rm "$INTERRUPTED"
}
