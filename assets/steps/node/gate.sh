# shellcheck shell=sh disable=SC2154 # rollout-lib.sh sets `waiting` and `hold_started`
# shellcheck disable=SC2030,SC2031 # each_gate calls functions in its subshell
# Waits until the next batch of nodes may be taken out of service, or until the workloads have recovered from the last
# one. Runs on a control plane. Its result lists the workloads that have lost available pods during the run.
#
# POOLDECK_WORKLOAD_GATE=1: each Deployment, StatefulSet and DaemonSet must have as many available pods as when the
# run's previous gate opened, or all that it wants now. POOLDECK_PREDICTED_LOSSES lists exceptions as
# NAMESPACE/KIND/NAME=PODS.
# POOLDECK_FINAL=1: no batch follows. The step waits for the most pods that each workload had at any gate, and ignores
# the pool's own gates. It also succeeds if they keep failing or the time is up, and its result then names them.
# POOLDECK_FORCED=1: an operator has opened this gate. POOLDECK_UNNEEDED=1: its whole batch was skipped.
# POOLDECK_SKIPPED: the nodes that the run leaves out. Their DaemonSet pods need not be available.
#
# The result is stored in the ConfigMap POOLDECK_GATE_STATE, because the next gate may run on another control plane. It
# counts for a minute, so that a run that is resumed later checks again.
# include: gate-lib rollout-lib startup-lib
# include: gate-result.awk gate-unavailable-workloads.awk
work=/run/pooldeck/gate-$POOLDECK_RUN
state_name=${POOLDECK_GATE_STATE:-pooldeck-gate}
stored() { k -n kube-system get configmap "$state_name" --ignore-not-found -o "jsonpath={.data.$1}"; }
is_final() { [ -n "${POOLDECK_FINAL:-}" ]; }
is_first() { ! is_final && [ "${opened%% *}" != "$POOLDECK_RUN" ]; }
# Whether the final check has nothing to compare with: the ConfigMap was deleted, or every gate was skipped.
lacks_record() { is_final && [ "${opened%% *}" != "$POOLDECK_RUN" ]; }

check() {
    [ -z "${POOLDECK_UNNEEDED:-}" ] || return 0
    opened=$(stored opened 2>&1) || inconclusive "$opened"
    [ "${opened% *}" = "$POOLDECK_RUN $POOLDECK_STEP" ] && [ $(($(date +%s) - ${opened##* })) -lt 60 ] ||
        { unsatisfied 'the gate has not opened'; return; }
    result=$(stored result 2>&1) || inconclusive "$result"
    report result "$result"
}

apply() {
    rm -rf "$work"
    mkdir -p "$work"
    trap 'rm -rf "$work"' EXIT
    # hold_until captures the standard output of closed_gates.
    exec 3>&1
    ! is_final || POOLDECK_GATES=
    { opened=$(stored opened) && stored available >"$work/before"; } || keep_waiting 'waiting for the API server'
    [ "${opened%% *}" = "$POOLDECK_RUN" ] || : >"$work/before"
    ! lacks_record || say 'no gate of this run has recorded the available pods, so all pods are expected'
    if [ -n "${POOLDECK_FORCED:-}" ]; then
        say 'the operator has ended the wait'
        observe_workloads || keep_waiting 'waiting for the API server'
    elif ! hold_until closed_gates; then
        is_final && observe_workloads ||
            time_out "timed out $waiting" '' "repair what the gate waits for, or correct the pool's gates"
    fi
    delete_jobs
    awk 'FILENAME ~ /before$/ { most[$1] = $3 > $2 ? $3 : $2; next }
        $3 > most[$1] + 0 { most[$1] = $3 }
        most[$1] > 0 { print $1, $3, most[$1] }' "$work/before" "$work/now" >"$work/available"
    response=$(
        k -n kube-system create configmap "$state_name" --from-file="$work/available" --dry-run=client -o json \
            --from-literal="result=$(cat "$work/result")" \
            --from-literal="opened=$POOLDECK_RUN $POOLDECK_STEP $(date +%s)" |
            k apply --server-side --force-conflicts --validate=false -f - 2>&1
    ) || write_failed 'record the state of the workloads' "$response"
    is_final || say "the gate for $POOLDECK_BATCH is open"
}

# Prints one line for each reason to wait.
closed_gates() {
    closed=$(closed_conditions)
    # Controllers take a moment to report what the previous batch has disrupted, and a crashing pod is briefly Ready.
    for pause in 5 ${POOLDECK_FINAL:+4}; do
        [ -n "$closed" ] || is_first || { sleep "$pause"; closed=$(closed_conditions); }
    done
    [ -n "$closed" ] || { each_gate job job_state; return; }
    # A Job's result would be outdated by the time that the other gates open.
    delete_jobs
    say "$closed"
}
closed_conditions() {
    observe_workloads 2>/dev/null || { say 'the API server'; return; }
    if is_final; then
        keep_failing || describe_workloads 3
    elif [ "${POOLDECK_WORKLOAD_GATE:-0}" = 1 ]; then
        describe_workloads 4
    fi
    # A mistake in a gate must not open it, so every other state holds it.
    { each_gate is object_states; each_gate not object_states; } | sed '/^open /d; s/^[a-z]* //'
}
# describe_workloads COLUMN: prints the workloads that have fewer available pods than that column of `unavailable`.
describe_workloads() {
    while read -r workload available needed required _ reason; do
        [ "$1" = 3 ] || needed=$required
        [ "$available" -ge "$needed" ] || say "$workload ($available of $needed pods available${reason:+; $reason})"
    done <"$work/unavailable"
}
# Whether waiting longer for the workloads is pointless. A crash gets more time, because an application often exits
# until the services that it needs have started, and then waits for the kubelet's restart backoff.
keep_failing() {
    states=$(head -n 3 "$work/unavailable" | cut -d ' ' -f 5 | xargs)
    case $states in '' | *starting*) return 1 ;; *crash*) patience=180 ;; *) patience=60 ;; esac
    waited=$((POOLDECK_LIMIT - ${POOLDECK_REMAINING:-$POOLDECK_LIMIT} + $(uptime_seconds) - hold_started))
    [ "$waited" -ge "$patience" ]
}

# Writes these files, and reports the result if it has changed:
#   now           NAMESPACE/KIND/NAME WANTED AVAILABLE, for each workload
#   unavailable   the input of gate-result.awk, with a reason for the first three
#   result        its output
observe_workloads() {
    columns="{.metadata.namespace}/{.kind}/{.metadata.name} $REPLICA_COUNTS 0{.status.numberMisscheduled}"
    k get deployments,statefulsets,daemonsets -A -o "jsonpath={range .items[*]}$columns{\"\\n\"}{end}" \
        >"$work/list" || return
    for skipped in ${POOLDECK_SKIPPED:-}; do daemon_pods "$skipped" || return; done >"$work/skipped"
    # A pod that does not tolerate its dead node's taints is misscheduled, and so not among the desired ones.
    awk 'FILENAME ~ /skipped$/ { down[$1] += $2 != "True"; next }
        { print $1, $2 - (down[$1] > $4 + 0 ? down[$1] - $4 : 0), $3 + 0 }' "$work/skipped" "$work/list" >"$work/now"
    ! lacks_record || awk '{ print $1, $2, $2 }' "$work/now" >"$work/before"
    awk -v predicted="${POOLDECK_PREDICTED_LOSSES:-}" "$GATE_UNAVAILABLE_WORKLOADS_AWK" "$work/before" "$work/now" |
        sort -k 2,2n -k 1,1 | {
        rank=0
        while read -r workload counts; do
            if [ $((rank += 1)) -le 3 ]; then cause=$(cached_cause "$workload" </dev/null); else cause=starting; fi
            say "$workload $counts $cause"
        done
    } >"$work/unavailable"
    result=$(awk "$GATE_RESULT_AWK" "$work/unavailable")
    file_equals "$work/result" "$result" || { say "$result" >"$work/result"; report result "$result" >&3; }
}
# daemon_pods NODE: prints `NAMESPACE/DaemonSet/NAME READY` for each DaemonSet pod on the node.
daemon_pods() {
    owner='{.metadata.namespace}/{.metadata.ownerReferences[0].kind}/{.metadata.ownerReferences[0].name}'
    pods=$(k get pods -A "--field-selector=spec.nodeName=$1" \
        -o "jsonpath={range .items[*]}$owner {.status.conditions[?(@.type==\"Ready\")].status}{\"\\n\"}{end}") || return
    say "$pods" | grep /DaemonSet/ || :
}
# Finding a cause takes several requests, so it is repeated only every 15 seconds.
cached_cause() {
    cache=$work/cause-$(($(uptime_seconds) / 15))-$(say "$1" | tr / _)
    [ -s "$cache" ] || workload_cause "$1" 2>/dev/null | tr -cd '[:print:]' | cut -c -260 >"$cache"
    grep . "$cache" || say starting
}
# workload_cause NAMESPACE/KIND/NAME: prints `STATE REASON`. STATE is `starting` unless the workload's pods are failing.
workload_cause() {
    workload_namespace=${1%%/*} workload_name=${1##*/} workload_kind=${1#*/}
    workload_kind=${workload_kind%/*}
    labels=$(workload_field '{.spec.selector.matchLabels}' | tr -d '{}"' | tr : =)
    [ -n "$labels" ] || return 0
    unready_pods "--field-selector=metadata.namespace=$workload_namespace" "--selector=$labels" |
        awk '{ print ($4 == "waiting" || $4 == "probing"), $0 }' | sort | head -n 1 | {
        if read -r _ _ pod uid state; then pod_cause; else creation_failure; fi
    }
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
            problem="$problem (see \`kubectl -n $workload_namespace logs --previous $pod\`)"
            ;;
        failed:*) problem='cannot start' ;;
        *::FailedScheduling*) state=unschedulable problem='cannot be scheduled' ;;
        *) state=starting problem='is not Ready' ;;
    esac
    say "$state pod $pod${node:+ on $node} $problem${warning:+: ${warning#* }}"
}

# each_gate KIND FUNCTION: calls the function with the fields of each gate of that kind in variables.
each_gate() {
    # shellcheck disable=SC2034 # object_states reads them
    say "${POOLDECK_GATES:-}" | while read -r kind namespace name type selector path value; do
        [ "$kind" != "$1" ] || "$2" </dev/null
    done
}

job_name() { say "pooldeck-gate-$POOLDECK_RUN-$POOLDECK_STEP-$(say "$name" | cksum | cut -d ' ' -f 1)"; }
# Starts the gate's Job, and prints its state unless it has succeeded. A failed Job is replaced after a minute.
job_state() {
    job=$(job_name) subject="Job $namespace/$(job_name)"
    complete_path='{.status.conditions[?(@.type=="Complete")].status}'
    failed_at_path='{.status.conditions[?(@.type=="Failed")].lastTransitionTime}'
    state=$(k -n "$namespace" get job "$job" --ignore-not-found \
        -o "jsonpath={.metadata.name}|$complete_path|$failed_at_path" 2>/dev/null) || state=unknown
    case $state in
        '')
            if error=$(k -n "$namespace" create job "$job" "--from=cronjob/$name" 2>&1); then
                say "$subject"
            else
                say "$subject ($(one_line "$error"))"
            fi
            ;;
        *'|True|'*) ;;
        *'|'*Z)
            say "$subject (failed)"
            [ $(($(date +%s) - $(date -d "${state##*|}" +%s))) -lt 60 ] || delete_job
            ;;
        *) say "$subject" ;;
    esac
}
delete_job() { k -n "$namespace" delete job "$(job_name)" --ignore-not-found --wait=false >/dev/null 2>&1 || :; }
delete_jobs() { each_gate job delete_job; }
