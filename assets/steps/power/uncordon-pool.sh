# shellcheck shell=sh
# Removes the cordons and labels of a shutdown, if there was one. Runs on a control plane.
#
# It also tells the run's final check (gate.sh) what to wait for: all pods of each workload, except those that were
# missing before the shutdown. After an unplanned outage there is no such record, so every pod is expected. The final
# check also gets the pods that no replica count covers.
# include: gate-lib shutdown-lib stopped-pods-lib

state_name=$(gate_state_name)

# Prints the ID of the run that last wrote the state of the gates.
gate_owner() {
    k -n kube-system get configmap "$state_name" --ignore-not-found -o 'jsonpath={.data.opened}'
}

# Prints the pods that the shutdown recorded, or else those that can still be found.
stopped_pods() {
    record=$(k -n kube-system get configmap "$SHUTDOWN_RECORD" --ignore-not-found \
        -o 'jsonpath={.metadata.name}{"\n"}{.data.stopped}') || return
    if [ -n "$record" ]; then say "$record" | sed 1d; else pods_after_outage; fi
}

check() {
    marks=$(shutdown_marks 2>&1) || inconclusive "$marks"
    [ -z "$marks" ] || { unsatisfied 'the nodes are still cordoned'; return; }
    opened=$(gate_owner 2>&1) || inconclusive "$opened"
    [ "${opened%% *}" = "$POOLDECK_RUN" ] || unsatisfied 'the expected pods are not recorded'
}

apply() {
    opened=$(gate_owner) || keep_waiting 'waiting for the API server'
    if [ "${opened%% *}" != "$POOLDECK_RUN" ]; then
        missing=$(k -n kube-system get configmap "$SHUTDOWN_RECORD" --ignore-not-found -o 'jsonpath={.data.missing}') &&
            workloads=$(replica_counts) || keep_waiting 'waiting for the API server'
        # A file, because a large cluster's list would exceed the limit on the size of an argument.
        expected=/run/pooldeck/expected-$POOLDECK_RUN
        trap 'rm -f "$expected" "$expected.stopped"' EXIT
        stopped_pods >"$expected.stopped" || keep_waiting 'waiting for the API server'
        printf '%s\n%s\n' "$missing" "$workloads" |
            awk 'NF == 2 { missing[$1] = $2 } NF == 3 { pods = $2 - missing[$1]; print $1, pods, pods }' >"$expected"
        store_config_map "$state_name" --from-file="available=$expected" --from-file="stopped=$expected.stopped" \
            --from-literal="opened=$POOLDECK_RUN $POOLDECK_STEP 0"
    fi
    remove_shutdown_marks
}
