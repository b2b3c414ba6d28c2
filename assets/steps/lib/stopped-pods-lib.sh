# shellcheck shell=sh
# Follows the pods that no replica count covers through a shutdown: those of Jobs, and those that no controller
# replaces. Runs on a control plane.
# include: workloads-lib
# include: interrupted-pods.awk missing-pods.awk

# These labels exclude the pods of Deployments, StatefulSets and DaemonSets, which are most of a large pool.
UNREPLICATED='!pod-template-hash,!apps.kubernetes.io/pod-index,!pod-template-generation'

# pods_to_follow [PODS]: prints `WORKLOAD POD STATE` for each such pod that is on a node and has not ended, and for
# those of PODS, which are lines of `NAMESPACE POD`. Static pods are left out.
pods_to_follow() {
    followed=$(workload_pods -A -l "$UNREPLICATED") || return
    printf '%s\n%s\n' "${1:-}" "$followed" | awk '
        NF == 2 { is_wanted[$1 "/" $2] = 1 }
        $1 !~ /\/(Pod|Job)\// || $3 == "-" { next }
        { namespace = substr($1, 1, index($1, "/")) }
        namespace == "kube-system/" && substr($2, length($2) - length($3)) == "-" $3 { next }
        $4 ~ /ready$/ || (namespace $2) in is_wanted { print $1, $2, $4 }'
}

# interrupted_pods [SINCE]: prints the pods as in interrupted-pods.awk.
interrupted_pods() {
    end_columns='{.metadata.namespace}|{.metadata.name}|{.status.phase}'
    end_columns=$end_columns'|{.status.conditions[?(@.type=="ContainersReady")].lastTransitionTime}'
    end_columns=$end_columns'|{.status.containerStatuses[*].state.terminated.reason}'
    end_columns=$end_columns'|{.status.containerStatuses[*].state.terminated.finishedAt}'
    end_rows=$(k get pods -A -l "$UNREPLICATED" --field-selector 'status.phase!=Running' \
        -o "jsonpath={range .items[*]}$end_columns{\"\\n\"}{end}") || return
    say "$end_rows" | awk -F '|' -v since="${1:-}" "$INTERRUPTED_PODS_AWK"
}

# Like pods_to_follow, for a pool that went down without a record. It includes the pods that the outage has ended.
pods_after_outage() {
    booted_at=$(date -u -d "@$(($(date +%s) - $(uptime_seconds)))" +%FT%TZ)
    # A pod can end between the two requests, so the running ones are listed first.
    unfinished=$(pods_to_follow) && ended=$(interrupted_pods "$booted_at") || return
    say "$unfinished"
    [ -z "$ended" ] || pods_to_follow "$ended"
}

# missing_pods DIRECTORY: prints the pods and Jobs of DIRECTORY/stopped that have not returned, as in missing-pods.awk.
missing_pods() {
    grep -q . "$1/stopped" || return 0
    workload_pods -A -l "$UNREPLICATED" >"$1/followed-pods" && interrupted_pods >"$1/interrupted" &&
        job_counts -A >"$1/jobs" || return
    awk -v skipped="${POOLDECK_SKIPPED:-}" "$MISSING_PODS_AWK" "$1/stopped" "$1/interrupted" "$1/jobs" \
        "$1/followed-pods"
}
