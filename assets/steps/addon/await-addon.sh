# shellcheck shell=sh disable=SC2154 # rollout-lib.sh sets `reason`, and addon-lib.sh `addon_run`
# Waits until an add-on's workloads are rolled out, applies POOLDECK_CONFIGURE, and waits for POOLDECK_CONDITIONS, which
# has lines of `NAMESPACE TYPE/NAME CONDITION` for `kubectl wait`.
# Each attempt is short, so that the run can be paused or cancelled. The step fails POOLDECK_DEADLINE seconds after the
# first.
# include: addon-lib rollout-lib
# include: addon-rollout.awk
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

# Prints each workload that is not rolled out, and fails if there is one.
rolled_out() {
    rollout_fields='{.kind} {.metadata.namespace}/{.metadata.name}|{.metadata.generation}|{.status.observedGeneration}'
    rollout_fields="$rollout_fields|{.spec.replicas}{.status.desiredNumberScheduled}"
    rollout_fields="$rollout_fields|{.status.updatedReplicas}{.status.updatedNumberScheduled}"
    rollout_fields="$rollout_fields|{.status.availableReplicas}{.status.numberAvailable}"
    rollout_fields="$rollout_fields|{.status.replicas}|{.spec.updateStrategy.type}"
    expected=$(addon_field workloads) &&
        nodes=$(k_rows '{.status.conditions[?(@.type=="Ready")].status}' nodes) &&
        found=$(k get deployments,daemonsets,statefulsets -A -l "pooldeck/addon=$POOLDECK_ADDON" \
            -o "jsonpath={range .items[*]}$rollout_fields{\"\\n\"}{end}") || return
    { say "$found"; say "$expected"; } | awk -F '|' -v down="$(say "$nodes" | grep -cvx True)" "$ADDON_ROLLOUT_AWK"
}
configure() { say "$POOLDECK_CONFIGURE" | apply_addon_objects - >/dev/null; }
conditions_met() {
    say "$POOLDECK_CONDITIONS" | while read -r namespace resource condition; do
        [ -n "$resource" ] || continue
        k -n "$namespace" wait "$resource" --for="$condition" --timeout=0 >/dev/null </dev/null ||
            { say "$resource does not meet \`$condition\`"; exit 1; }
    done
}

not_ready() {
    summary="$POOLDECK_ADDON is not ready: $(say "$reason" | tail -n 1 | cut -c -300)"
    warnings=$(
        say "$reason" | sed -nE 's,^(Deployment|DaemonSet|StatefulSet) ([^/]*)/.*,\2,p' | sort -u |
            while read -r namespace; do
                pod_warnings --field-selector "metadata.namespace=$namespace" </dev/null | tail -n 2
            done
    ) || :
    if [ $(($(uptime_seconds) - $(cat "$started"))) -lt "$POOLDECK_DEADLINE" ]; then
        [ -z "$warnings" ] || say "$warnings"
        keep_waiting "$summary"
    fi
    rm -f "$started"
    fail "$summary${warnings:+
$warnings}" \
        "check its pods with kubectl; then run \`pooldeck addon enable $POOLDECK_POOL $POOLDECK_ADDON\`, or disable it"
}
