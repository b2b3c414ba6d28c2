# shellcheck shell=sh disable=SC2154 # rollout-lib.sh sets `waiting`
# shellcheck disable=SC2030,SC2031 # each_gate calls functions in its subshell
# Waits until the next batch of nodes may be taken out of service. Runs on a control plane.
#
# POOLDECK_WORKLOAD_GATE=1: each Deployment, StatefulSet and DaemonSet must have as many available pods as when the
# run's previous gate opened, or all that it wants now. POOLDECK_IGNORED_WORKLOADS lists exceptions as
# NAMESPACE/KIND/NAME.
# POOLDECK_GATES: the pool's own gates, one per line; see src/model/gate.rs.
# POOLDECK_FORCED=1: an operator has opened this gate. POOLDECK_UNNEEDED=1: its whole batch was skipped.
#
# The result is stored in a ConfigMap, because the next gate may run on another control plane. It counts for a minute,
# so that a run that is resumed later checks again.
# include: rollout-lib
# include: gate-degraded-workloads.awk
work=/run/pooldeck/gate-$POOLDECK_RUN
stored() { k -n kube-system get configmap pooldeck-gate --ignore-not-found -o "jsonpath={.data.$1}"; }

check() {
    [ -z "${POOLDECK_UNNEEDED:-}" ] || return 0
    opened=$(stored opened 2>&1) || inconclusive "$opened"
    [ "${opened% *}" = "$POOLDECK_RUN $POOLDECK_STEP" ] && [ $(($(date +%s) - ${opened##* })) -lt 60 ] ||
        unsatisfied 'the gate has not opened'
}

apply() {
    mkdir -p "$work"
    trap 'rm -rf "$work"' EXIT
    { opened=$(stored opened) && stored available >"$work/before"; } || keep_waiting 'waiting for the API server'
    [ "${opened%% *}" = "$POOLDECK_RUN" ] || : >"$work/before"
    if [ -n "${POOLDECK_FORCED:-}" ]; then
        say 'the operator has opened this gate'
        workloads >"$work/now" || keep_waiting 'waiting for the API server'
    else
        hold_until closed_gates ||
            time_out "timed out $waiting" '' "repair what the gate waits for, or correct the pool's gates"
    fi
    delete_jobs
    awk '$3 > 0 { print $1, $3 }' "$work/now" >"$work/available"
    response=$(
        k -n kube-system create configmap pooldeck-gate --from-file="$work/available" --dry-run=client -o json \
            --from-literal="opened=$POOLDECK_RUN $POOLDECK_STEP $(date +%s)" |
            k apply --server-side --force-conflicts --validate=false -f - 2>&1
    ) || write_failed 'record the state of the workloads' "$response"
    say "the gate for $POOLDECK_BATCH is open"
}

# Prints one line for each reason to wait.
closed_gates() {
    closed=$(closed_conditions)
    # Controllers take a moment to report what the previous batch has disrupted.
    [ -n "$closed" ] || [ "${opened%% *}" != "$POOLDECK_RUN" ] || { sleep 5; closed=$(closed_conditions); }
    [ -n "$closed" ] || { each_gate job job_state; return; }
    # A Job's result would be outdated by the time that the other gates open.
    delete_jobs
    say "$closed"
}
closed_conditions() {
    workloads >"$work/now" 2>/dev/null || { say 'the API server'; return; }
    awk -v ignored=" ${POOLDECK_IGNORED_WORKLOADS:-} " "$GATE_DEGRADED_WORKLOADS_AWK" "$work/before" "$work/now"
    each_gate is object_state
    each_gate not object_state
}
# Prints `NAMESPACE/KIND/NAME WANTED AVAILABLE` for each workload. A count of zero is missing from the status.
workloads() {
    [ "${POOLDECK_WORKLOAD_GATE:-0}" = 1 ] || return 0
    workload_fields='{.metadata.namespace}/{.kind}/{.metadata.name}'
    workload_fields="$workload_fields 0{.spec.replicas}{.status.desiredNumberScheduled}"
    workload_fields="$workload_fields 0{.status.availableReplicas}{.status.numberAvailable}"
    k get deployments,statefulsets,daemonsets -A \
        -o "jsonpath={range .items[*]}$workload_fields{\"\\n\"}{end}" >"$work/list" &&
        awk '{ print $1, $2 + 0, $3 + 0 }' "$work/list"
}

# each_gate KIND FUNCTION: calls the function with the fields of each gate of that kind in variables.
each_gate() {
    say "${POOLDECK_GATES:-}" | while read -r kind namespace name type selector path value; do
        [ "$kind" != "$1" ] || "$2" </dev/null
    done
}
# Prints the objects that do not pass the gate. A mistake in the gate must not open it, so it passes only if it selects
# an object, and its path leads to a single plain value in each.
object_state() {
    if [ "$namespace" = - ]; then set -- -A; else set -- -n "$namespace"; fi
    [ "$name" = - ] || set -- "$@" "--field-selector=metadata.name=$name"
    [ "$selector" = - ] || set -- "$@" "--selector=$selector"
    # kubectl joins values with spaces, which a single value can also contain, so this prints a dot for each.
    fields="{.metadata.name} ={range ${path#?}.{end} $path"
    k get "$type" "$@" -o "jsonpath={range .items[*]}$fields{\"\\n\"}{end}" >"$work/objects" 2>"$work/error" || {
        say "$type ($(tail -n 1 "$work/error"))"
        return 0
    }
    scope=
    [ "$namespace" = - ] || scope=" in namespace $namespace"
    [ "$selector" = - ] || scope="$scope with labels $selector"
    [ -s "$work/objects" ] || say "$type/${name#-} (not found$scope)" | sed 's|/ | |'
    while read -r object dots actual; do
        case $dots:$kind:$actual in
            "=:$kind:" | "=.:$kind:") say "$type/$object ($path is not set)" ;;
            =..*) say "$type/$object ($path has $((${#dots} - 1)) values, not one)" ;;
            "=.:$kind:["* | "=.:$kind:{"*) say "$type/$object ($path is a list or an object)" ;;
            "=.:is:$value") ;;
            =.:is:*) say "$type/$object ($actual, not $value)" ;;
            "=.:not:$value") say "$type/$object ($actual)" ;;
            =.:not:*) ;;
            *) say "$type ($path has several lines)" ;;
        esac
    done <"$work/objects"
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
