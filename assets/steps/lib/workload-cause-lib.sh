# shellcheck shell=sh
# Explains why a workload lacks pods. Runs on a control plane.
# include: startup-lib workloads-lib

# workload_cause NAMESPACE/KIND/NAME RECORD [PODS]: prints `STATE REASON`, cut to one line of printable characters.
# RECORD and PODS are files with the output of drain_records and workload_pods. STATE is one of:
#   starting    nothing is known to be wrong
#   ended       the Job will not run again
#   rejected    the API server refuses its pods
#   missing     its controller has created no pod, and reports no error
#   dependent   its pod may be waiting for another pod to move
#   restarted   its new pod has crashed, and is Ready again for now
#   unschedulable, image, crash, failed
workload_cause() { find_cause "$@" 2>/dev/null | tr -cd '[:print:]' | cut -c -400 | grep . || say starting; }
find_cause() {
    workload_namespace=${1%%/*} workload_name=${1##*/} workload_kind=${1#*/}
    workload_kind=${workload_kind%/*}
    case $workload_kind in
        PodDisruptionBudget) return ;;
        Job) ! job_failure "$1" "$2" || return 0 ;;
    esac

    # The newest pod is the replacement. An older one may have been failing before the run.
    candidates=$(if [ -n "${3:-}" ]; then cat "$3"; else workload_pods -n "$workload_namespace"; fi) || return 0
    ! say "$candidates" | describe_restart "$1" | grep . || return 0
    pod=$(say "$candidates" | awk -v workload="$1" '
        $1 == workload && $4 ~ /^(unready|unschedulable)$/ && $5 >= newest { newest = $5; pod = $2 }
        END { print pod }')
    of_pod=
    [ -z "$pod" ] || of_pod=$(pod_cause)
    case $of_pod in starting*) say "$of_pod" && return ;; esac

    ! creation_failure | grep . || return 0
    case $pod:$workload_kind in
        # These report their errors. They can also wait, for a Job's backoff or for minReadySeconds.
        :Deployment | :StatefulSet | :DaemonSet | :Job) ;;
        # A pod without an owner has no controller to blame.
        :Pod) ;;
        :*) say 'missing its controller has not created a new pod' ;;
        *) say "$of_pod" ;;
    esac
}
# describe_restart WORKLOAD: reads the output of affected_pods, and prints a cause if a replacement has restarted.
describe_restart() {
    awk -v workload="$1" '
        $1 == workload && $4 == "restarted" { pod = $2 " on " $3 }
        END { if (pod) print "restarted pod " pod " has restarted, and has been Ready for less than a minute" }'
}
# job_failure WORKLOAD RECORD: prints why the Job will not finish its work. Returns 1 if it still may.
job_failure() {
    if grep -qxF "interrupted $1" "$2"; then
        say 'ended its evicted pod exited with status 0, so the Job may count unfinished work as complete'
        return
    fi
    failure=$(workload_field '{range .status.conditions[?(@.status=="True")]}{.type} {.reason}: {.message}{"\n"}{end}' |
        sed -nE 's/^(Failed|FailureTarget) //p' | head -n 1)
    [ -n "$failure" ] && say "ended the Job failed after its pod was evicted: $failure"
}
workload_field() { k -n "$workload_namespace" get "$workload_kind" "$workload_name" -o "jsonpath=$1"; }
# Prints why the workload's controller cannot create pods, if it reports that. A Deployment's events belong to its
# ReplicaSets.
creation_failure() {
    if [ "$workload_kind" = Deployment ]; then
        failure=$(workload_field '{.status.conditions[?(@.type=="ReplicaFailure")].message}')
    else
        failure=$(last_event "$workload_namespace" \
            "involvedObject.kind=$workload_kind,involvedObject.name=$workload_name" '{.reason} {.message}' |
            sed -n 's/^FailedCreate //p')
    fi
    [ -z "$failure" ] || say "rejected its pods cannot be created: $(one_line "$failure")"
}
pod_cause() {
    read -r _ _ uid state <<END
$(unready_pods "--field-selector=metadata.namespace=$workload_namespace,metadata.name=$pod")
END
    [ -n "$uid" ] || return 0

    placement=$(k -n "$workload_namespace" get pod "$pod" \
        -o 'jsonpath={.spec.nodeName}|{.status.containerStatuses[?(@.ready==false)].lastState.terminated.exitCode}')
    node=${placement%|*} exit_status=${placement#*|}
    # The first warning has the details. Later ones only report the backoff.
    warning=$(k -n "$workload_namespace" get events \
        --field-selector "type=Warning,involvedObject.uid=$uid,reason!=BackOff,reason!=DNSConfigForming" \
        -o 'jsonpath={range .items[*]}{.reason} {.message}{"\n"}{end}' |
        awk -v bound="$node" 'bound == "" || $1 != "FailedScheduling"' | head -n 1)
    case $state:$node:$warning in
        image:*) problem='cannot pull its image' ;;
        crash:*)
            # Its log is not quoted, because it can contain secrets.
            problem="keeps crashing${exit_status:+ with exit status ${exit_status%% *}}"
            problem="$problem (see $(as_command kubectl -n "$workload_namespace" logs --previous "$pod"))"
            ;;
        failed:*) problem='cannot start' ;;
        *::FailedScheduling*)
            state=unschedulable problem='cannot be scheduled'
            ! has_pod_affinity || state=dependent
            ;;
        *) explain_waiting_pod ;;
    esac
    say "$state pod $pod${node:+ on $node} $problem${warning:+: ${warning#* }}"
}
# Sets `state` and `problem` for a pod whose containers report no error.
explain_waiting_pod() {
    case $(last_pod_event "$workload_namespace" "$uid") in
        *FailedAttachVolume) state=dependent problem='cannot attach a volume' ;;
        *FailedMount | *FailedCreatePodSandBox) state=failed problem='cannot start' ;;
        *) state=starting problem='is not Ready' ;;
    esac
}
has_pod_affinity() {
    k -n "$workload_namespace" get pod "$pod" \
        -o 'jsonpath={.spec.affinity.podAffinity.requiredDuringSchedulingIgnoredDuringExecution}' | grep -q .
}
