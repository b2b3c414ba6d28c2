# shellcheck shell=sh
# Removes the cordons and labels of a shutdown, if there was one. Runs on a control plane.
#
# It also tells the run's final check (gate.sh) what to wait for: all pods of each workload, except those that were
# missing before the shutdown. After an unplanned outage there is no such record, so every pod is expected.
# include: gate-lib shutdown-lib

state_name=$(gate_state_name)

# Prints the ID of the run that last wrote the state of the gates.
gate_owner() {
    k -n kube-system get configmap "$state_name" --ignore-not-found -o 'jsonpath={.data.opened}'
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
        trap 'rm -f "$expected"' EXIT
        printf '%s\n%s\n' "$missing" "$workloads" |
            awk 'NF == 2 { missing[$1] = $2 } NF == 3 { pods = $2 - missing[$1]; print $1, pods, pods }' >"$expected"
        store_config_map "$state_name" --from-file="available=$expected" \
            --from-literal="opened=$POOLDECK_RUN $POOLDECK_STEP 0"
    fi
    remove_shutdown_marks
}
