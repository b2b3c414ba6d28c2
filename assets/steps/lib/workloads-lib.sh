# shellcheck shell=sh
# Counts the pods of workloads of any kind, which are named NAMESPACE/KIND/NAME. Runs on a control plane.
# include: restarted-pods.awk workload-pods.awk job-counts.awk

# workload_pods KUBECTL_OPTION...: prints the matching pods as in workload-pods.awk.
workload_pods() {
    pod_columns='{.metadata.namespace}|{.metadata.name}|{.spec.nodeName}|{.status.phase}|{.metadata.deletionTimestamp}'
    pod_columns=$pod_columns'|{.status.conditions[?(@.type=="Ready")].status}'
    pod_columns=$pod_columns'|{.status.conditions[?(@.type=="Ready")].lastTransitionTime}'
    pod_columns=$pod_columns'|{.status.conditions[?(@.type=="PodScheduled")].reason}'
    pod_columns=$pod_columns'|{.spec.restartPolicy}|{.metadata.labels.pod-template-hash}|{.metadata.creationTimestamp}'
    pod_columns=$pod_columns'|{.status.containerStatuses[*].restartCount}'
    pod_columns=$pod_columns'|{.metadata.ownerReferences[?(@.controller==true)]}'
    pod_rows=$(k_rows "$pod_columns" pods "$@") || return
    say "$pod_rows" | awk -F '|' "$WORKLOAD_PODS_AWK"
}

# affected_pods RECORD [LINES]: prints, as in restarted-pods.awk, at least the pods in the namespaces of the evicted
# workloads, and in those with which LINES start. RECORD is a file with the output of drain_records.
affected_pods() {
    record_file=$1
    # shellcheck disable=SC2046 # namespaces are single words
    set -- $({ say "${2:-}"; sed -n 's|^workload \([^/]*\)/.*|\1|p' "$record_file"; } | cut -d ' ' -f 1 | sort -u)
    [ $# -gt 0 ] || return 0

    # One request is faster, but kubectl would need gigabytes for all pods of a large pool.
    if [ $# -gt 1 ] && [ "${POOLDECK_POOL_SIZE:-0}" -le 20 ]; then
        listed_pods=$(workload_pods -A) || return
    else
        listed_pods=$(for affected_namespace; do workload_pods -n "$affected_namespace" || exit; done) || return
    fi

    stable_since=$(date -u -d "@$(($(date +%s) - 60))" +%FT%TZ)
    say "$listed_pods" |
        awk -v node="${POOLDECK_NODE:-}" -v stable_since="$stable_since" "$RESTARTED_PODS_AWK" "$record_file" -
}

# job_counts KUBECTL_OPTION...: prints the matching Jobs as in job-counts.awk.
job_counts() {
    job_columns='{.metadata.namespace}/Job/{.metadata.name}|{.spec.parallelism}|{.spec.completions}'
    job_columns=$job_columns'|{.status.ready}|{.status.succeeded}|{.status.failed}'
    job_columns=$job_columns'|{.status.uncountedTerminatedPods.succeeded[*]}'
    job_columns=$job_columns'|{.status.uncountedTerminatedPods.failed[*]}'
    job_columns=$job_columns'|{.status.conditions[?(@.status=="True")].type}'
    job_rows=$(k get jobs "$@" -o "jsonpath={range .items[*]}$job_columns{\"\\n\"}{end}") || return
    say "$job_rows" | awk -F '|' "$JOB_COUNTS_AWK"
}

# operator_budgets KUBECTL_OPTION...: prints `WORKLOAD WANTED HEALTHY` for each PodDisruptionBudget that has an owner.
# Others are left out, because they often select pods that finish or are scaled down.
operator_budgets() {
    budget_columns='{.metadata.namespace}/PodDisruptionBudget/{.metadata.name} 0{.status.expectedPods}'
    budget_columns=$budget_columns' 0{.status.desiredHealthy} 0{.status.currentHealthy} {.metadata.ownerReferences}'
    budget_rows=$(k get pdb "$@" -o "jsonpath={range .items[*]}$budget_columns{\"\\n\"}{end}") || return
    say "$budget_rows" |
        awk 'NF > 4 && !/"kind":"[A-Za-z]*(Job|Workflow)"/ { print $1, ($2 > $3 ? $2 : $3) + 0, $4 + 0 }'
}

# wanted_pods WORKLOAD: prints how many pods its controller wants: 0 if it is deleted, and nothing if it does not say.
wanted_pods() {
    owner_kind=${1#*/}
    owner_kind=${owner_kind%/*}
    case $owner_kind in
        Deployment | ReplicaSet) owner_types=$owner_kind ;;
        *) owner_types=$(resource_types "$owner_kind") || return ;;
    esac
    [ -n "$owner_types" ] || { say 0; return; }

    owner_size=$(k -n "${1%%/*}" get "$owner_types" "--field-selector=metadata.name=${1##*/}" \
        -o 'jsonpath={range .items[*]}={.spec.replicas}{.spec.instances}{end}') || return
    case $owner_size in
        '') say 0 ;;
        = | =*[!0-9]* | =???????*) ;;
        *) say "${owner_size#=}" ;;
    esac
}
# resource_types KIND: prints the types of that kind, with commas. Several API groups have a `Cluster`, for example.
resource_types() {
    # kubectl fails if one aggregated API is down, but still lists the others.
    { k api-resources --no-headers 2>/dev/null || :; } | awk -v kind="$1" '
        $NF == kind { printf "%s%s", (found++ ? "," : ""), $1 (sub("/.*", "", $(NF - 2)) ? "." $(NF - 2) : "") }
        END { exit NR == 0 }'
}

# drain_records [NODE...]: prints what the run's drains have recorded, or only those of these nodes. See
# replacements-lib.sh.
drain_records() {
    all_records=$(k -n kube-system get configmaps -l "pooldeck/drain=$POOLDECK_RUN" \
        -o 'jsonpath={range .items[*]}node {.data.node}{"\n"}{.data.record}{"\n"}{end}') || return
    say "$all_records" | awk -v nodes="$*" '
        $1 == "node" { is_selected = nodes == "" || index(" " nodes " ", " " $2 " "); next }
        NF && is_selected'
}
