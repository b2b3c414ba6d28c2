# Decides what a drain does next. Prints these lines:
#   evict POD_LINE                    handle this pod now
#   evict-one POD_LINE                the same, but evict only one such pod of each workload
#   record LINE                       add this to the drain's record before any eviction
#   if-evicted NAMESPACE/POD LINE     add this once the pod is evicted
#   wait WORKLOAD READY NEEDED WHY    the drain waits for this workload; see why_waiting
#
# Input: files with these names, in this order. Only the last two have content in a drain that is not paced.
#   record, peers   the records of this drain and of the others in its batch; see replacements-lib.sh
#   pods            the output of workload-pods.awk
#   jobs            the output of job-counts.awk
#   evicted-jobs    the output of evicted-jobs.awk
#   protected       NAMESPACE/POD for each pod that has a PodDisruptionBudget (PDB)
#   remaining       a POD_LINE for each pod on the node: `NAMESPACE NAME UID STATE KIND OWNER HAS_CLAIMS`
#
# Parameters: `node`, `batch`, `removes`, `predicted` and `overrides` are the step's variables. A pod that became Ready
# between the RFC 3339 times `recently` and `now` does not count yet, because a crashing pod is briefly Ready.

function has_word(words, word) { return index(" " words " ", " " word " ") > 0 }
function is_job(workload) { return workload ~ /\/(Cron)?Job\// }
function max(a, b) { return a + 0 > b + 0 ? a + 0 : b + 0 }

# Returns how many Ready pods the workload must have.
function needed(workload,    pods) {
    if (has_word(overrides, "replacement:" workload)) return 0
    if (is_job(workload)) return job_needs[workload] + 0

    pods = (workload in before) ? before[workload] : ready[workload] + 0
    if ((workload in wanted) && wanted[workload] < pods) pods = wanted[workload]
    return pods - excused[workload]
}
function available(workload) { return is_job(workload) ? job_has[workload] + 0 : ready[workload] + 0 }
function is_short(workload) { return available(workload) < needed(workload) }

# Whether further evictions may wait for the workload. A pod that finds no other node can return with this one.
function may_hold(workload) { return !(workload in released) && (removes || !unschedulable[workload]) }

# Whether the batch has all Ready pods of a workload that had several.
function is_paced(workload) {
    if (is_job(workload) || ready_elsewhere[workload] || !may_hold(workload)) return 0
    return needed(workload) > 0 && (ready[workload] > 1 || ((workload in before) && before[workload] > 1))
}

# Returns when a pod is evicted. The less of an eviction an uncordon can undo, the later it comes.
function stage(pod,    is_lost) {
    if (pod_state[pod] ~ /succeeded|failed/ || drain_state[pod] == "recreated") return 0

    # Longhorn releases its PDB only after the pods that use its volumes have left, so those must precede it.
    if (pod in may_serve_volumes) return 4

    is_lost = drain_state[pod] ~ /volume|bare/ || excused[preview_name[pod]] || workload_of[pod] ~ /\/(Pod|Job)\//
    if (!is_lost && drain_state[pod] != "local") return 0

    # A PDB can block the drain for good, which must show before anything else is lost.
    if (pod in protected) return 1
    if (has_volume_server && has_claims[pod]) return is_lost ? 3 : 2
    return is_lost ? 6 : 5
}

function evict(action, pod,    workload) {
    print action, line[pod]
    if (drain_state[pod] ~ /volume|local/) print "record data"

    workload = workload_of[pod]
    if (workload ~ /\/Pod\//) return
    if (is_job(workload)) {
        if (pod_state[pod] !~ /ready/ || excused[preview_name[pod]]) return
        print "if-evicted", pod, "job", workload, unseen_successes(workload), failures[workload] + 0
    } else if (pod_state[pod] != "ready") {
        return
    }

    if (workload in evicted) return
    print "record workload", workload, max(ready[workload], (workload in before) ? before[workload] : 0),
        successes[workload] + 0
}

# Returns how many of a Job's successes belong to no pod on another node.
function unseen_successes(job) { return successes[job] - succeeded_elsewhere[job] }

# Returns one of:
#   turn       another node of the batch evicts its replica first
#   leaving    an evicted pod still holds its name, quota and volumes
#   stranded   other pods are down until the node returns, and this workload may need them
#   short      none of these
function why_waiting(workload) {
    if (!is_short(workload)) return "turn"
    if (leaving[workload]) return "leaving"
    return has_stranded_pods ? "stranded" : "short"
}

BEGIN {
    count = split(predicted, words, " ")
    for (i = 1; i <= count; i++) {
        split(words[i], pair, "=")
        excused[pair[1]] += pair[2]
    }
}
FILENAME ~ /\/(record|peers)$/ && $1 == "workload" { before[$2] = max(before[$2], $3) }
FILENAME ~ /\/record$/ {
    if ($1 == "workload") evicted[$2] = 1
    if ($1 == "wanted") wanted[$2] = $3 + 0
    if ($1 == "released") released[$2] = 1
    if ($1 == "unordered") unordered[$2] = 1
    if ($1 == "job") {
        unseen_before[$2] = $3 + 0
        failures_before[$2] = $4 + 0
    }
}
FILENAME ~ /\/pods$/ {
    pod = substr($1, 1, index($1, "/")) $2
    workload_of[pod] = $1
    pod_state[pod] = $4

    if ($4 == "unschedulable") unschedulable[$1]++
    if ($4 == "succeeded" && $3 != node) succeeded_elsewhere[$1]++
    if ($3 == node || has_word(batch, $3)) {
        if ($4 == "terminating") leaving[$1]++
        if ($4 == "ready") ready[$1]++
        if ($4 == "ready" && (!($1 in first_node) || $3 < first_node[$1])) first_node[$1] = $3
    } else if ($4 == "ready" && ($6 <= recently || $6 > now)) {
        ready[$1]++
        ready_elsewhere[$1]++
    }
}
FILENAME ~ /\/jobs$/ {
    successes[$1] = $4
    failures[$1] = $5
}
FILENAME ~ /\/evicted-jobs$/ {
    job_needs[$1] = $2
    job_has[$1] = $3
}
FILENAME ~ /\/protected$/ { protected[$1] = 1 }
FILENAME ~ /\/remaining$/ && NF {
    if ($4 ~ /^terminating/) {
        print "evict", $0
        next
    }

    pod = $1 "/" $2
    pods[++pod_count] = pod
    line[pod] = $0
    drain_state[pod] = $4
    preview_name[pod] = $1 "/" $5 "/" $6
    has_claims[pod] = $7 == "yes"
    if ((pod in protected) && !has_claims[pod] && $5 !~ /^(Deployment|ReplicaSet|StatefulSet|Job|CronJob|Pod)$/) {
        may_serve_volumes[pod] = 1
        has_volume_server = 1
    }
}
END {
    # An evicted pod that exits with status 0 counts as a success, although it may not have finished its work.
    for (job in unseen_before) {
        # A CronJob's pod often does finish within its grace period, and its work is repeated anyway.
        if (job ~ /-[0-9][0-9][0-9][0-9][0-9][0-9][0-9][0-9]$/) continue
        if ((job in successes) && unseen_successes(job) > unseen_before[job] && failures[job] == failures_before[job])
            print "record interrupted", job
    }

    for (i = 1; i <= pod_count; i++) {
        if (i == 1 || stage(pods[i]) < current_stage) current_stage = stage(pods[i])
    }

    for (workload in evicted) {
        if (!removes && ready[workload] < before[workload] && (unschedulable[workload] || excused[workload]))
            has_stranded_pods = 1
        if (!is_short(workload)) continue

        if (current_stage > 0 && may_hold(workload)) {
            awaited[workload] = 1
            is_stage_held = 1
        }
        if (removes && (pod_count == 0 || may_hold(workload))) awaited[workload] = 1
    }

    for (i = 1; i <= pod_count && !is_stage_held; i++) {
        pod = pods[i]
        if (stage(pod) != current_stage) continue

        workload = workload_of[pod]
        if (pod_state[pod] != "ready" || drain_state[pod] == "recreated" || !is_paced(workload))
            evict("evict", pod)
        else if (!is_short(workload) && (first_node[workload] == node || (workload in unordered)))
            evict("evict-one", pod)
        else
            awaited[workload] = 1
    }

    for (workload in awaited) print "wait", workload, available(workload), needed(workload), why_waiting(workload)
}
