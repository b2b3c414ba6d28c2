# shellcheck shell=sh disable=SC2034 # steps read `output` and `status`
# Waits for pods for as long as they make progress, and explains why they do not start. Runs on a control plane.
# Facts: the kubelet records an event for each stage of a pod's start, and repeats a Warning for as long as it fails.
# include: unready-pods.awk

# await_progress SECONDS CONDITION PROGRESS: repeats CONDITION until it succeeds, and sets `output` and `status` from
# it. PROGRESS describes the state. It returns 0 if something is starting, 2 if pods are being rejected, otherwise 1.
# Returns 1 after SECONDS without progress, or 30 seconds of rejections. The captain limits the total time.
await_progress() {
    wait_started=$(uptime_seconds) logged_state=''
    progressed=$wait_started inspected=$wait_started
    while :; do
        output=$("$2" 2>&1) && return 0
        status=$?
        sleep 0.5
        [ $(($(uptime_seconds) - inspected)) -ge 5 ] || continue
        progress=0
        progress_state=$("$3") || progress=$?
        inspected=$(uptime_seconds)
        [ "${progress_state:-$logged_state}" = "$logged_state" ] || say "$progress_state"
        logged_state=$progress_state
        case $progress in
            0)
                progressed=$inspected
                # A short attempt lets the run pause or roll back. Ending it on progress leaves no idle time to
                # remember.
                [ $((inspected - wait_started)) -lt 60 ] || keep_waiting "$progress_state"
                ;;
            2) [ $((inspected - progressed)) -lt 30 ] || return 1 ;;
            *) [ $((inspected - progressed)) -lt "$1" ] || return 1 ;;
        esac
    done
}

# unready_pods SELECTOR...: prints `NAMESPACE NAME UID STATE` for each matching pod that should be Ready but is not.
# STATE is image (cannot be pulled), crash, failed, probing (its startup probe has not passed yet) or waiting.
unready_pods() {
    pod_query='{.metadata.namespace} {.metadata.name} {.metadata.uid}'
    pod_query=$pod_query'|{.status.phase}'
    pod_query=$pod_query'|{.metadata.deletionTimestamp}'
    pod_query=$pod_query'|{.status.conditions[?(@.type=="Ready")].status}'
    pod_query=$pod_query'|{.status.initContainerStatuses[*].state.waiting.reason}'
    pod_query=$pod_query' {.status.containerStatuses[*].state.waiting.reason}'
    pod_query=$pod_query'|{.status.initContainerStatuses[?(@.ready==false)].restartCount}'
    pod_query=$pod_query' {.status.containerStatuses[?(@.ready==false)].restartCount}'
    pod_query=$pod_query'|{.status.containerStatuses[?(@.started==false)].state.running.startedAt}'
    k_rows "$pod_query" pods -A "$@" | awk -F '|' "$UNREADY_PODS_AWK"
}
# last_event NAMESPACE FIELD_SELECTOR JSONPATH: prints fields of the latest matching event, or nothing.
last_event() {
    k -n "$1" get events --field-selector "$2" --sort-by=.metadata.resourceVersion \
        -o "jsonpath={range .items[-1:]}$3{end}" 2>/dev/null || :
}
# last_pod_event NAMESPACE UID: prints `TYPE REASON`. The warning about too many name servers is harmless.
last_pod_event() { one_line "$(last_event "$1" "involvedObject.uid=$2,reason!=DNSConfigForming" '{.type} {.reason}')"; }

# starting_pod SELECTOR...: describes a matching pod that is on its way to Ready. Returns 1 if there is none.
starting_pod() {
    unready_pods "$@" | while read -r pod_namespace pod_name pod_uid pod_state; do
        case $pod_state in
            probing) event='startup probe' ;;
            waiting) event=$(last_pod_event "$pod_namespace" "$pod_uid") ;;
            *) continue ;;
        esac
        [ "${event%% *}" != Warning ] || continue
        say "pod $pod_namespace/$pod_name is starting${event:+ (${event#Normal })}"
        break
    done | grep .
}
# pod_hint SELECTOR...: prints the next action for the first matching pod that is not Ready. Returns 1 if there is none.
pod_hint() {
    unready_pods "$@" | awk '{ print ($4 == "waiting" || $4 == "probing"), $0 }' | sort | head -n 1 | {
        read -r _ pod_namespace pod_name pod_uid pod_state || exit 1
        case $pod_state:$(last_pod_event "$pod_namespace" "$pod_uid") in
            image:*) say "check the image's name, and that the node can reach and log in to its registry" ;;
            crash:*) say "see $(as_command kubectl -n "$pod_namespace" logs "$pod_name" --all-containers)" ;;
            *FailedCreatePodSandBox) say 'check the CNI plugins and `journalctl -u containerd` on the server' ;;
            *) say "see $(as_command kubectl -n "$pod_namespace" describe pod "$pod_name")" ;;
        esac
    }
}

# The functions below cover the host-network pods of POOLDECK_NODE, such as those of the CNI and kube-proxy. Their
# argument is a namespace, or empty for all.
daemon_selector() {
    say "--field-selector=spec.nodeName=$POOLDECK_NODE,spec.hostNetwork=true${1:+,metadata.namespace=$1}"
}
# Prints `NAMESPACE NAME` for each DaemonSet that lacks pods and has none on the node.
missing_daemons() {
    owners=$(k get pods -A "$(daemon_selector "$1")" \
        -o 'jsonpath={range .items[*]}{.metadata.namespace}/{.metadata.ownerReferences[*].name} {end}') || return 0
    daemons_query='{range .items[*]}{.metadata.namespace} {.metadata.name}'
    daemons_query=$daemons_query' {.status.currentNumberScheduled} {.status.desiredNumberScheduled}'
    daemons_query=$daemons_query' {.spec.template.spec.hostNetwork}{"\n"}{end}'
    k get daemonsets -A -o "jsonpath=$daemons_query" | awk -v only="$1" -v owners=" $owners" '
        (only == "" || $1 == only) && $5 == "true" && $3 < $4 && !index(owners, " " $1 "/" $2 " ") { print $1, $2 }'
}
# Prints why those DaemonSets cannot create their pods. Returns 1 if none reports an error.
daemon_rejections() {
    missing_daemons "$1" | while read -r set_namespace set_name; do
        event=$(last_event "$set_namespace" \
            "involvedObject.kind=DaemonSet,involvedObject.name=$set_name,reason=FailedCreate" '{.message}')
        [ -z "$event" ] || say "DaemonSet $set_namespace/$set_name: $(one_line "$event")"
    done | grep .
}
# The DaemonSet controller backs off for up to 1000 seconds after rejections, but syncs at once when the object changes.
retry_daemons() {
    missing_daemons "$1" | while read -r set_namespace set_name; do
        for annotation in pooldeck/retry=now pooldeck/retry-; do
            k -n "$set_namespace" annotate daemonset "$set_name" --overwrite "$annotation" >/dev/null 2>&1 || :
        done
    done
}
# A PROGRESS function for await_progress.
daemon_progress() {
    ! starting_pod "$(daemon_selector "$1")" || return 0
    retry_daemons "$1"
    ! daemon_rejections "$1" || return 2
    return 1
}

# Prints the status and message of the node's Ready condition.
readiness() {
    k get node "$POOLDECK_NODE" --ignore-not-found \
        -o 'jsonpath={range .status.conditions[?(@.type=="Ready")]}{.status} {.message}{end}'
}
# Ends the step if an outage of the API server or the node explains a failure. Otherwise sets `condition` to readiness.
require_responsive_node() {
    condition=$(readiness) || retry_later 'cannot read from the API server'
    case $condition in
        '' | Unknown*)
            retry_later "node \`$POOLDECK_NODE\` stopped responding" \
                "check the server's power and network connection, and \`systemctl status kubelet\`"
            ;;
    esac
}
# Prints the resources that the host is short of.
node_pressure() {
    k get node "$POOLDECK_NODE" \
        -o 'jsonpath={range .status.conditions[?(@.status=="True")]}{.type}: {.message}{"\n"}{end}' |
        grep '^[A-Za-z]*Pressure:' || :
}

dns_progress() { starting_pod -l k8s-app=kube-dns; }
# dns_timed_out MESSAGE: ends the step with the reason why CoreDNS is not running.
dns_timed_out() {
    rejection=$(k -n kube-system get deployment coredns --ignore-not-found \
        -o 'jsonpath={.status.conditions[?(@.type=="ReplicaFailure")].message}') ||
        retry_later 'cannot read from the API server'
    [ -z "$rejection" ] ||
        time_out "$1" "Deployment kube-system/coredns: $(one_line "$rejection")" "$(api_hint "$rejection")"

    # The second replica cannot be scheduled until a second node is tested. That must not hide why the first is stuck.
    dns_pods=--field-selector=spec.nodeName!=
    unready_pods -l k8s-app=kube-dns "$dns_pods" | grep -q . || dns_pods=--field-selector=metadata.namespace=kube-system
    time_out "$1" "$(pod_warnings -l k8s-app=kube-dns "$dns_pods")" "$(
        pod_hint -l k8s-app=kube-dns "$dns_pods" || say 'see `kubectl -n kube-system describe deployment coredns`'
    )"
}
