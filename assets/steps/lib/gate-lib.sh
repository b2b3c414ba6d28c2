# shellcheck shell=sh disable=SC2154 # the caller sets the fields of the gate
# shellcheck disable=SC2030,SC2031 # each_gate calls functions in its subshell
# Evaluates the pool's own gates, and reads the availability of workloads. Runs on a control plane.
# POOLDECK_GATES: the gates, one per line; see src/model/src/pool/gate.rs.

GATE_STATE_PREFIX=pooldeck-gate-run-
# Prints the name of the ConfigMap in kube-system in which the run's gates record the available pods. Only a run from
# before store format 22 has POOLDECK_GATE_STATE.
gate_state_name() { say "${POOLDECK_GATE_STATE:-$GATE_STATE_PREFIX$POOLDECK_RUN}"; }

# Prints the state of each object that the gate in `kind namespace name type selector path value` selects:
#   open|closed TEXT   the object passes the gate, or does not
#   unset TEXT         the object has no value at the gate's path
#   invalid TEXT       the gate selects no object, or its path does not lead to a single plain value
#   failed TEXT        the request failed
object_states() {
    if [ "$namespace" = - ]; then set -- -A; else set -- -n "$namespace"; fi
    [ "$name" = - ] || set -- "$@" "--field-selector=metadata.name=$name"
    [ "$selector" = - ] || set -- "$@" "--selector=$selector"
    # kubectl joins values with spaces, which a single value can also contain, so this prints a dot for each.
    fields="{.metadata.name} ={range ${path#?}.{end} $path"
    objects=$(k get "$type" "$@" -o "jsonpath={range .items[*]}$fields{\"\\n\"}{end}" 2>&1) || {
        say "failed $type ($(say "$objects" | tail -n 1))"
        return 0
    }
    # The API server warns about deprecated types.
    objects=$(say "$objects" | sed '/^Warning: /d')
    scope=
    [ "$namespace" = - ] || scope=" in namespace $namespace"
    [ "$selector" = - ] || scope="$scope with labels $selector"
    [ -n "$objects" ] || { say "invalid $type/${name#-} (not found$scope)" | sed 's|/ | |'; return 0; }
    say "$objects" | while read -r object dots actual; do
        case $dots:$kind:$actual in
            "=:$kind:" | "=.:$kind:") say "unset $type/$object ($path is not set)" ;;
            =..*) say "invalid $type/$object ($path has $((${#dots} - 1)) values, not one)" ;;
            "=.:$kind:["* | "=.:$kind:{"*) say "invalid $type/$object ($path is a list or an object)" ;;
            "=.:is:$value") say "open $type/$object ($actual)" ;;
            =.:is:*) say "closed $type/$object ($actual, not $value)" ;;
            "=.:not:$value") say "closed $type/$object ($actual)" ;;
            =.:not:*) say "open $type/$object ($actual)" ;;
            *) say "invalid $type ($path has several lines)" ;;
        esac
    done
}

# A JSONPath template for `WANTED AVAILABLE` of a Deployment, StatefulSet or DaemonSet. A count of zero is missing from
# the status, so each number gets a leading zero.
REPLICA_COUNTS='0{.spec.replicas}{.status.desiredNumberScheduled}'
REPLICA_COUNTS=$REPLICA_COUNTS' 0{.status.availableReplicas}{.status.numberAvailable}'

# Prints `NAMESPACE/KIND/NAME WANTED AVAILABLE` for each Deployment, StatefulSet and DaemonSet.
replica_counts() {
    k get deployments,statefulsets,daemonsets -A \
        -o "jsonpath={range .items[*]}{.metadata.namespace}/{.kind}/{.metadata.name} $REPLICA_COUNTS{\"\\n\"}{end}"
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

# Prints why the gates on objects are closed. A mistake in a gate must not open it, so every other state holds it.
closed_object_gates() { { each_gate is object_states; each_gate not object_states; } | sed '/^open /d; s/^[a-z]* //'; }
