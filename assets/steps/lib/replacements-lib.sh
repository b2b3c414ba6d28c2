# shellcheck shell=sh disable=SC2154 # drain.sh sets `work` and `remaining`
# Follows the workloads that drain.sh evicts, and decides when waiting for them is pointless.
#
# A retry may use another control plane, so the drain keeps a record in the ConfigMap kube-system/pooldeck-drain-NODE.
# The run's gates read it, and its final check or its rollback deletes it. It has these lines:
#   started TIME                        the drain may have evicted pods since this RFC 3339 time
#   workload WORKLOAD READY SUCCEEDED   its pods before the first eviction
#   job WORKLOAD UNSEEN FAILED          a pod of this Job was evicted; see drain-next-pods.awk
#   interrupted WORKLOAD                the Job has counted that pod as a success
#   wanted WORKLOAD PODS                it was scaled down or deleted
#   waiting SUBJECT CLASS SINCE         an attempt ended in this wait, which began at that Unix time
#   released WORKLOAD                   evictions no longer wait for it
#   unordered WORKLOAD                  its eviction no longer waits for another node of the batch
#   data                                a pod with local data was evicted
#   done                                the drain is complete
# include: workloads-lib workload-cause-lib
# include: evicted-jobs.awk

is_paced() { [ -n "${POOLDECK_PACED:-}" ]; }

load_record() {
    for table in stored peers pods jobs evicted-jobs; do : >"$work/$table"; done
    ! is_paced || drain_records "$POOLDECK_NODE" >"$work/stored" || return
    sed '/^done$/d' "$work/stored" >"$work/record"
    [ -s "$work/record" ] || add_to_record started "$(date -u +%FT%TZ)"
}
add_to_record() { say "$*" >>"$work/record"; }
# Stores the record if it has changed.
save_record() {
    is_paced || return 0
    record_text=$(awk '!seen[$0]++' "$work/record")
    ! file_equals "$work/stored" "$record_text" || return 0

    response=$(k apply --server-side --force-conflicts --validate=false -f - 2>&1 <<END
apiVersion: v1
kind: ConfigMap
metadata:
  namespace: kube-system
  name: pooldeck-drain-$POOLDECK_NODE
  labels: {pooldeck/drain: "$POOLDECK_RUN"}
data:
  node: "$POOLDECK_NODE"
  record: |
$(say "$record_text" | sed 's/^/    /')
END
    ) || write_failed 'record the evicted workloads' "$response"
    say "$record_text" >"$work/stored"
}

# Writes the input of drain-next-pods.awk. It counts pods, because a controller's status lags behind an eviction.
observe_replacements() {
    is_paced || return 0

    # Jobs are read before pods, so that each success that a Job has counted is visible in its pod.
    if say "$remaining" | grep -qE '[ /](Cron)?Job[ /]' - "$work/record"; then
        job_counts -A >"$work/jobs" || return
    fi
    affected_pods "$work/record" "$remaining" >"$work/pods" || return
    # A Job's own count of Ready pods may still include the evicted one.
    awk 'FILENAME ~ /pods$/ { ready[$1] += $4 == "ready"; next } { $3 = ready[$1] + 0; print }' \
        "$work/pods" "$work/jobs" | awk "$EVICTED_JOBS_AWK" "$work/record" - >"$work/evicted-jobs"

    # Another drain writes its record before it evicts, so this order cannot miss a pod that it took.
    # The predicted losses of a removal cover all its drains, so they count from the first one.
    case ${POOLDECK_REMOVES:-}:${POOLDECK_BATCH:-} in
        1:*) drain_records >"$work/peers" ;;
        *' '*) drain_records "$POOLDECK_BATCH" >"$work/peers" ;;
    esac
}

# note_wait SUBJECT CLASS: records a wait, and sets `waited` to the seconds since an attempt first ended in it.
note_wait() {
    noted_at=$(date +%s)
    wait_began=$(awk -v wait="waiting $1 $2 " 'index($0, wait) == 1 { print $4 + 0; exit }' "$work/stored")
    waited=$((noted_at - ${wait_began:-$noted_at}))
    add_to_record waiting "$1" "$2" "${wait_began:-$noted_at}"
}
forget_waits() { sed -i '/^waiting /d' "$work/record"; }

# Reads the `wait` lines of drain-next-pods.awk, without that word. Prints `VERDICT WORKLOAD DESCRIPTION` for each
# workload that the drain still waits for. VERDICT is starting, slow, failing or failed.
judge_waits() {
    while read -r workload available needed why; do judge_wait </dev/null; done
}
judge_wait() {
    if [ "$why" = turn ]; then
        # The other drain may be blocked, or may not have started.
        note_wait "$workload" turn
        [ "$waited" -lt 20 ] || add_to_record unordered "$workload"
        return
    fi
    # The terminating pod is reported with its own cause.
    [ "$why" != leaving ] || return 0
    ! was_scaled_down || return 0

    cause=$(workload_cause "$workload" "$work/record" "$work/pods")
    cause_state=${cause%% *}
    [ "$cause_state" != rejected ] || retry_creation >/dev/null 2>&1 || :

    if may_need_the_drain; then
        note_wait "$workload" dependent
        [ "$waited" -lt 40 ] || add_to_record released "$workload"
        verdict=starting
    elif [ "$cause_state" = starting ]; then
        note_wait "$workload" starting
        if [ "$waited" -lt 40 ]; then verdict=starting; else verdict=slow; fi
    else
        note_wait "$workload" failing
        if [ "$waited" -lt "$(failure_timeout)" ]; then verdict=failing; else verdict=failed; fi
    fi
    cause=${cause#"$cause_state"}
    say "$verdict $workload $available of $needed pods are Ready${cause:+;$cause}"
}
# A controller backs off for up to 1000 seconds after rejections, and reports the last one until then. It syncs at once
# when its object changes.
retry_creation() {
    case $workload in
        */Deployment/*)
            labels=$(k -n "${workload%%/*}" get "${workload#*/}" -o 'jsonpath={.spec.selector.matchLabels}')
            [ -n "$labels" ] || return 0
            set -- replicasets -l "$(say "$labels" | tr -d '{}"' | tr : =)"
            ;;
        */ReplicaSet/* | */StatefulSet/*) set -- "${workload#*/}" ;;
        *) return 0 ;;
    esac
    for annotation in pooldeck/retry=now pooldeck/retry-; do
        k -n "${workload%%/*}" annotate "$@" --overwrite "$annotation"
    done
}
was_scaled_down() {
    case $workload in */Job/*) return 1 ;; esac
    wanted=$(wanted_pods "$workload" 2>/dev/null) && [ -n "$wanted" ] || return 1
    # An autoscaler can return to an earlier size, and the record keeps each line only once.
    sed -i "\\|^wanted $workload |d" "$work/record"
    add_to_record wanted "$workload" "$wanted"
    [ "$wanted" -le "$available" ]
}
# Whether the replacement may be unable to start until the drain continues, or until the node returns.
may_need_the_drain() {
    [ -n "$remaining" ] || return 1
    case $why:$cause_state in
        stranded:* | *:dependent) ;;
        *:missing) [ -z "${POOLDECK_REMOVES:-}" ] ;;
        *) return 1 ;;
    esac
}
# Prints for how many seconds a failure must last. An application often exits until the services that it needs have
# started, and operators and volumes take their time.
failure_timeout() {
    case $cause_state in
        ended) say 0 ;;
        crash | dependent | missing) say 100 ;;
        # The pod needs another minute to show that it has stopped crashing.
        restarted) say 180 ;;
        *) say 40 ;;
    esac
}
