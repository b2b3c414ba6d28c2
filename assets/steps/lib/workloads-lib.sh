# shellcheck shell=sh
# Counts the pods of workloads of any kind, which are named NAMESPACE/KIND/NAME. Runs on a control plane.
# include: workload-pods.awk job-counts.awk

# workload_pods KUBECTL_OPTION...: prints the matching pods as in workload-pods.awk.
workload_pods() {
    pod_columns='{.metadata.namespace}|{.metadata.name}|{.spec.nodeName}|{.status.phase}|{.metadata.deletionTimestamp}'
    pod_columns=$pod_columns'|{.status.conditions[?(@.type=="Ready")].status}'
    pod_columns=$pod_columns'|{.status.conditions[?(@.type=="Ready")].lastTransitionTime}'
    pod_columns=$pod_columns'|{.status.conditions[?(@.type=="PodScheduled")].reason}'
    pod_columns=$pod_columns'|{.spec.restartPolicy}|{.metadata.labels.pod-template-hash}|{.metadata.creationTimestamp}'
    pod_columns=$pod_columns'|{.metadata.ownerReferences[?(@.controller==true)]}'
    pod_rows=$(k get pods "$@" -o "jsonpath={range .items[*]}$pod_columns{\"\\n\"}{end}") || return
    say "$pod_rows" | awk -F '|' "$WORKLOAD_PODS_AWK"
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
