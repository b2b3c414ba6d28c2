# shellcheck shell=sh disable=SC2154 # rollout-lib.sh sets `reason`, and addon-lib.sh `addon_run`
# Waits until an add-on's workloads are rolled out, applies POOLDECK_CONFIGURE, and waits for POOLDECK_CONDITIONS, which
# has lines of `NAMESPACE TYPE/NAME CONDITION` for `kubectl wait`.
# Each attempt is short, so that the run can be paused or cancelled. The step fails POOLDECK_DEADLINE seconds after the first.
started=/run/pooldeck/await-addon-$POOLDECK_RUN-$POOLDECK_STEP

check() {
    ready=$(addon_field ready 2>&1) || inconclusive "$ready"
    [ "$ready" = "$addon_run" ] || unsatisfied "$POOLDECK_ADDON is not ready yet"
}

apply() {
    [ -e "$started" ] || uptime_seconds >"$started"
    await 20 rolled_out || not_ready
    # An admission webhook may refuse connections for a moment after its pod is Ready.
    [ -z "$POOLDECK_CONFIGURE" ] || await 20 configure || not_ready
    await 20 conditions_met || not_ready
    set_addon_field ready "$addon_run"
    rm -f "$started"
    say "$POOLDECK_ADDON is ready"
}

# A DaemonSet may lack its pods on nodes that are not Ready, but must have at least one if it wants any.
rolled_out() {
    expected=$(addon_field workloads) &&
        nodes=$(k get nodes -o 'jsonpath={range .items[*]}{.status.conditions[?(@.type=="Ready")].status}{"\n"}{end}') &&
        found=$(k get deployments,daemonsets,statefulsets -A -l "pooldeck/addon=$POOLDECK_ADDON" -o "jsonpath={range .items[*]}{.kind} {.metadata.namespace}/{.metadata.name}|\
{.metadata.generation}|{.status.observedGeneration}|{.spec.replicas}{.status.desiredNumberScheduled}|{.status.updatedReplicas}{.status.updatedNumberScheduled}|\
{.status.availableReplicas}{.status.numberAvailable}|{.status.replicas}|{.spec.updateStrategy.type}{\"\n\"}{end}") || return
    { say "$found"; say "$expected"; } | awk -F '|' -v down="$(say "$nodes" | grep -cvx True)" '
        NF > 1 {
            exempt = $1 ~ /^DaemonSet/ ? down : 0
            desired = $4 - exempt
            if (desired < 1 && $4 > 0) desired = 1
            problems[$1] = ""
            if ($6 + 0 < desired) problems[$1] = "has " $6 + 0 " of " $4 " pods ready"
            else if ($3 + 0 < $2 + 0 || $8 != "OnDelete" && ($5 + 0 < desired || $7 + 0 > $5 + 0)) problems[$1] = "is being updated"
        }
        NF == 1 && (!($1 in problems) || problems[$1] != "") { print $1, ($1 in problems ? problems[$1] : "is missing"); failed = 1 }
        END { exit failed }'
}
configure() { say "$POOLDECK_CONFIGURE" | apply_addon_objects - >/dev/null; }
conditions_met() {
    say "$POOLDECK_CONDITIONS" | while read -r namespace resource condition; do
        [ -z "$resource" ] || k -n "$namespace" wait "$resource" --for="$condition" --timeout=0 >/dev/null </dev/null ||
            { say "$resource does not meet \`$condition\`"; exit 1; }
    done
}

not_ready() {
    summary="$POOLDECK_ADDON is not ready: $(say "$reason" | tail -n 1 | cut -c -300)"
    warnings=$(say "$reason" | sed -nE 's,^(Deployment|DaemonSet|StatefulSet) ([^/]*)/.*,\2,p' | sort -u | while read -r namespace; do
        pod_warnings --field-selector "metadata.namespace=$namespace" </dev/null | tail -n 2
    done) || :
    if [ $(($(uptime_seconds) - $(cat "$started"))) -lt "$POOLDECK_DEADLINE" ]; then
        [ -z "$warnings" ] || say "$warnings"
        keep_waiting "$summary"
    fi
    rm -f "$started"
    fail "$summary${warnings:+
$warnings}" "check its pods with kubectl; then run \`pooldeck addon enable $POOLDECK_POOL $POOLDECK_ADDON\`, or disable it"
}
