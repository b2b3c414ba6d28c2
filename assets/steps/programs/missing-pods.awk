# Prints `WORKLOAD 0 1 1 STATE REASON`, like the input of gate-result.awk, for each pod or Job that has not returned
# after a shutdown. STATE is `ended` if it never will. Otherwise the line ends before STATE, or STATE is `failed`.
#
# Input, in this order:
#   stopped       `WORKLOAD POD STATE` for each pod before the shutdown
#   interrupted   the output of interrupted-pods.awk
#   jobs          the output of job-counts.awk
#   pods          the output of workload-pods.awk
# Parameter `skipped`: the nodes that were not started, separated by spaces.

function pod_key(workload, pod) { return substr(workload, 1, index(workload, "/") - 1) " " pod }
function report(workload, cause) { if (!reported[workload]++) print workload, 0, 1, 1, cause }

function judge_pod(workload, pod, was_ready) {
    if (!(pod in state)) report(workload, "ended it was deleted while the pool was down or starting")
    else if (state[pod] == "failed") report(workload, "ended it has failed and does not start again; recreate it")
    else if (state[pod] == "succeeded" || state[pod] == "terminating") return
    else if (index(" " skipped " ", " " node[pod] " ")) report(workload, "failed its node " node[pod] " is down")
    else if (was_ready && state[pod] != "ready") report(workload, "")
}
# A Job replaces a pod that has failed, for as long as it has retries.
# `ttlSecondsAfterFinished` also deletes a failed Job.
function judge_job(job, was_ready) {
    if (!(job in job_state)) report(job, "ended the Job was deleted, so its work may be unfinished")
    else if (job_state[job] == "failed") report(job, "ended the Job failed after its pod was stopped; recreate it")
    else if (was_ready && job_lacks_pods[job]) report(job, "")
}

!NF { next }
FILENAME ~ /stopped$/ {
    workloads[++count] = $1
    pods[count] = pod_key($1, $2)
    states_before[count] = $3
}
FILENAME ~ /interrupted$/ { is_interrupted[$1 " " $2] = 1 }
FILENAME ~ /jobs$/ {
    job_state[$1] = $6
    job_lacks_pods[$1] = $2 > 0 && $3 == 0
}
FILENAME ~ /pods$/ {
    node[pod_key($1, $2)] = $3
    state[pod_key($1, $2)] = $4
}
END {
    for (i = 1; i <= count; i++) {
        if ((pods[i] in is_interrupted) && (pods[i] in state) && state[pods[i]] == "succeeded") {
            report(workloads[i], "ended it exited with status 0 during the shutdown, so its work may be unfinished")
        }
    }
    for (i = 1; i <= count; i++) {
        if (workloads[i] ~ /\/Job\//) judge_job(workloads[i], states_before[i] == "ready")
        else judge_pod(workloads[i], pods[i], states_before[i] == "ready")
    }
}
