# shellcheck shell=sh disable=SC2154 # rollout-lib.sh sets `waiting` and `hold_started`
# Waits until the next batch of nodes may be taken out of service, or until the workloads have recovered from the last
# one. Runs on a control plane. Its result lists the workloads that have lost available pods during the run.
#
# The workloads are the controllers of any kind, operators' PodDisruptionBudgets, and the Jobs that the run has evicted.
# After a shutdown, they also include the pods that uncordon-pool.sh has stored as `stopped`.
#
# POOLDECK_WORKLOAD_GATE=1: each workload must have as many available pods as when the run's previous gate opened, or
# all that it wants now. POOLDECK_PREDICTED_LOSSES lists exceptions as NAMESPACE/KIND/NAME=PODS.
# POOLDECK_FINAL=1: no batch follows. The step waits for the most pods that each workload had at any gate. It also
# succeeds if they keep failing or the time is up, and its result then names them and the pool's closed gates.
# POOLDECK_REPORT_GATES=1: the final check does not wait for the pool's own gates.
# POOLDECK_FORCED=1: an operator has opened this gate. POOLDECK_UNNEEDED=1: its whole batch was skipped.
# POOLDECK_OVERRIDE: the causes that the operator has forced in earlier drains; see drain.sh.
# POOLDECK_SKIPPED: the nodes that the run leaves out. Their DaemonSet pods need not be available.
# POOLDECK_PASSED_RUNS: the earlier runs that are still open. The final check deletes the state of all others.
#
# The result is stored in a ConfigMap of this run, because the next gate may run on another control plane. It
# counts for a minute, so that a run that is resumed later checks again.
# include: gate-lib rollout-lib stopped-pods-lib workload-cause-lib workloads-lib
# include: evicted-jobs.awk gate-other-controllers.awk gate-result.awk gate-unavailable-workloads.awk
work=/run/pooldeck/gate-$POOLDECK_RUN
state_name=$(gate_state_name)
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
    : >"$work/closed"
    # shellcheck disable=SC2119 # of all nodes
    drain_records >"$work/record" || keep_waiting 'waiting for the API server'
    { opened=$(stored opened) && stored available >"$work/before"; } || keep_waiting 'waiting for the API server'
    [ "${opened%% *}" = "$POOLDECK_RUN" ] || : >"$work/before"
    : >"$work/stopped"
    ! is_final || lacks_record || stored stopped >"$work/stopped" || keep_waiting 'waiting for the API server'
    ! lacks_record || say 'no gate of this run has recorded the available pods, so all pods are expected'
    if [ -n "${POOLDECK_FORCED:-}" ]; then
        say 'the operator has ended the wait'
        observe_workloads || keep_waiting 'waiting for the API server'
        ! is_final || closed_object_gates >"$work/closed"
    elif ! hold_until closed_gates; then
        is_final && observe_workloads ||
            time_out "timed out $waiting" '' "repair what the gate waits for, or correct the pool's gates"
    fi
    delete_jobs
    # The result has room for only some of them.
    sed -n 's/ 0 1 1 ended /: /p' "$work/missing"
    ! is_final || awk "$GATE_RESULT_AWK" "$work/closed" "$work/unavailable" >"$work/result"
    awk 'FILENAME ~ /before$/ { most[$1] = $3 > $2 ? $3 : $2; next }
        $3 > most[$1] + 0 { most[$1] = $3 }
        most[$1] > 0 || $1 ~ /\/Job\// { print $1, $3, most[$1] }' "$work/before" "$work/now" >"$work/available"
    response=$(
        k -n kube-system create configmap "$state_name" --from-file="$work/available" --dry-run=client -o json \
            --from-file="$work/stopped" --from-literal="result=$(cat "$work/result")" \
            --from-literal="opened=$POOLDECK_RUN $POOLDECK_STEP $(date +%s)" |
            k apply --server-side --force-conflicts --validate=false -f - 2>&1
    ) || write_failed 'record the state of the workloads' "$response"
    if is_final; then delete_ended_states; else say "the gate for $POOLDECK_BATCH is open"; fi

    # After a failure the records stay, because a repeated check must find the same Jobs.
    if is_final && [ -s "$work/record" ] && ! grep -q '^[^ ]*/Job/' "$work/unavailable"; then
        k -n kube-system delete configmaps -l "pooldeck/drain=$POOLDECK_RUN" --wait=false >/dev/null 2>&1 || :
    fi
}

# Deletes the ConfigMaps of runs that have ended. A run cannot delete its own, because its last check reads that. Later
# runs are left alone, because one may have passed this run. If this fails, the next run tries again.
delete_ended_states() {
    states=$(k -n kube-system get configmaps -o name 2>/dev/null) || return 0
    for state in $states; do
        owner=${state#"configmap/$GATE_STATE_PREFIX"}
        case $owner in '' | *[!0-9]*) continue ;; esac
        case " ${POOLDECK_PASSED_RUNS:-} " in *" $owner "*) continue ;; esac
        [ "$owner" -lt "$POOLDECK_RUN" ] || continue
        # A cancelled run also leaves the records of its drains. They are deleted before its gate state, because a
        # later attempt finds the run by that state.
        k -n kube-system delete configmaps -l "pooldeck/drain=$owner" --wait=false >/dev/null 2>&1 || return 0
        k -n kube-system delete "$state" --ignore-not-found --wait=false >/dev/null 2>&1 || return 0
    done
}

# Prints one line for each reason to wait.
closed_gates() {
    closed=$(closed_conditions)
    # Controllers take a moment to report what the previous batch has disrupted, and a crashing pod is briefly Ready.
    for pause in 5 ${POOLDECK_FINAL:+4}; do
        [ -n "$closed" ] || is_first || { sleep "$pause"; closed=$(closed_conditions); }
    done
    if [ -z "$closed" ]; then
        [ -n "${POOLDECK_REPORT_GATES:-}" ] || each_gate job job_state | tee "$work/closed"
        return 0
    fi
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
    closed_object_gates >"$work/closed"
    [ -n "${POOLDECK_REPORT_GATES:-}" ] || cat "$work/closed"
}
# describe_workloads COLUMN: prints the workloads that have fewer available pods than that column of `unavailable`.
describe_workloads() {
    while read -r workload available needed required _ reason; do
        case " ${POOLDECK_OVERRIDE:-} " in *" replacement:$workload "*) continue ;; esac
        [ "$1" = 3 ] || needed=$required
        [ "$available" -ge "$needed" ] || say "$workload ($available of $needed pods available${reason:+; $reason})"
    done <"$work/unavailable"
}
# Whether waiting longer for the workloads is pointless. A crash gets more time, because an application often exits
# until the services that it needs have started, and then waits for the kubelet's restart backoff.
keep_failing() {
    # The pods that a shutdown has ended must not hide those that are starting.
    states=$(grep -vxF -f "$work/missing" "$work/unavailable" | head -n 3 | cut -d ' ' -f 5 | xargs)
    [ -n "$states" ] || [ ! -s "$work/unavailable" ] || return 0
    case $states in
        '' | *starting*) return 1 ;;
        *crash* | *restarted* | *dependent* | *missing*) patience=180 ;;
        *) patience=60 ;;
    esac
    waited=$((POOLDECK_LIMIT - ${POOLDECK_REMAINING:-$POOLDECK_LIMIT} + $(uptime_seconds) - hold_started))
    [ "$waited" -ge "$patience" ]
}

# Writes these files, and reports the result if it has changed:
#   now           NAMESPACE/KIND/NAME WANTED AVAILABLE, for each workload
#   missing       the output of missing_pods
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
    { other_controllers && operator_budgets -A && evicted_jobs; } >>"$work/now" || return
    ! is_final || discount_restarted_pods || return
    ! lacks_record || awk '{ print $1, $2, $2 }' "$work/now" >"$work/before"
    missing_pods "$work" >"$work/missing" || return
    awk -v predicted="${POOLDECK_PREDICTED_LOSSES:-}" "$GATE_UNAVAILABLE_WORKLOADS_AWK" "$work/before" "$work/now" |
        cat - "$work/missing" | sort -k 2,2n -k 1,1 | {
        rank=0
        while read -r workload available needed required cause; do
            [ -n "$cause" ] || [ $((rank += 1)) -gt 3 ] || cause=$(cached_cause "$workload" </dev/null)
            say "$workload $available $needed $required ${cause:-starting}"
        done
    } >"$work/unavailable"
    result=$(awk "$GATE_RESULT_AWK" "$work/unavailable")
    file_equals "$work/result" "$result" || { say "$result" >"$work/result"; report result "$result" >&3; }
}
# Subtracts from `now` the replacements that may only be between two crashes.
discount_restarted_pods() {
    affected_pods "$work/record" >"$work/affected" || return
    awk 'FILENAME ~ /affected$/ { restarted[$1] += $4 == "restarted"; next }
        { print $1, $2, ($3 > restarted[$1] ? $3 - restarted[$1] : 0) }' "$work/affected" "$work/now" >"$work/stable"
    cat "$work/stable" >"$work/now"
}
# Prints `WORKLOAD WANTED READY` for the controllers that have no standard status, such as those of operators.
other_controllers() {
    # These labels exclude the pods of Deployments, StatefulSets, DaemonSets and Jobs, which are most of a large pool.
    others='!pod-template-hash,!apps.kubernetes.io/pod-index,!pod-template-generation,!batch.kubernetes.io/job-name'
    workload_pods -A -l "$others" >"$work/pods" || return
    awk "$GATE_OTHER_CONTROLLERS_AWK" "$work/before" "$work/pods" | while read -r workload most ready; do
        wanted=$most
        # An owner that cannot be read is assumed to want its pods.
        [ "$ready" -ge "$most" ] || wanted=$(wanted_pods "$workload" </dev/null) || :
        [ "$wanted" = 0 ] || say "$workload ${wanted:-$most} $ready"
    done
}
evicted_jobs() {
    grep -q /Job/ "$work/record" || return 0
    job_counts -A >"$work/jobs" && awk "$EVICTED_JOBS_AWK" "$work/record" "$work/jobs"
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
    if [ -s "$work/affected" ] && describe_restart "$1" <"$work/affected" | grep .; then return; fi
    cache=$work/cause-$(($(uptime_seconds) / 15))-$(say "$1" | tr / _)
    [ -s "$cache" ] || workload_cause "$1" "$work/record" >"$cache"
    cat "$cache"
}
