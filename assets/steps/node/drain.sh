# shellcheck shell=sh
# Drains a node through the eviction API, which honours PodDisruptionBudgets (PDBs). Irreversible.
#
# DaemonSet and mirror pods stay. Any other pod that does not leave is reported with its cause; see
# src/model/src/cluster/blocked_pod.rs. If any pod would lose data without the operator's consent, nothing is evicted.
#
# POOLDECK_MAY_LOSE: workloads (NAMESPACE/KIND/NAME, or `*`) that may lose local data or have no controller. Losing a
# node-local PersistentVolume needs the suffix `/volume`.
# POOLDECK_OVERRIDE: the causes that the operator forced, as CAUSE:SUBJECT.
#
# Facts: one PDB rejects an eviction with HTTP 429, and several with 500. Only the message tells these and webhooks from
# other errors. The kubelet sets a pod's grace period to 0 once its containers have stopped. The deadline counts from
# the run's first attempt, which is stored on the Node because a retry may use another control plane.
# include: detach-lib drain-pods.gotmpl drain-local-claims.gotmpl drain-pdbs.gotmpl drain-next-pods.awk
check() {
    ! pool_is_destroyed || return 0
    found=$(cordon_time 2>&1) || inconclusive "$found"
    cordoned=$found
    [ "$cordoned" != schedulable ] || { unsatisfied "node \`$POOLDECK_NODE\` is not cordoned"; return; }
    found=$(pods 2>&1) || inconclusive "$found"
    left=$(printf '%s' "$found" | grep -c . || :)
    [ "$left" = 0 ] || unsatisfied "$left pods remain on node \`$POOLDECK_NODE\`"
}

# Prints the cordon taint's RFC 3339 timestamp, `schedulable` if the node is not cordoned, or `never` if there is no
# taint. Both words sort after every timestamp.
cordon_time() {
    cordon_taint='.spec.taints[?(@.key=="node.kubernetes.io/unschedulable")]'
    found=$(k get node "$POOLDECK_NODE" --ignore-not-found \
        -o "jsonpath={.metadata.name}/{.spec.unschedulable}/{$cordon_taint.timeAdded}") || return
    case $found in
        "$POOLDECK_NODE//"*) say schedulable ;;
        */*/?*) say "${found##*/}" ;;
        *) say never ;;
    esac
}

# Prints `NAMESPACE NAME UID STATE KIND OWNER` for each pod to evict. programs/drain-pods.gotmpl defines the states.
pods() {
    list=$(all_pods) || { say "$list"; return 1; }
    printf '%s\n' "$list" | mark_local_volumes | resolve_workloads | without_pods_left_behind
}
is_forced() { case " ${POOLDECK_OVERRIDE:-} " in *" $1 "*) ;; *) return 1 ;; esac; }
without_pods_left_behind() {
    while read -r namespace name uid state kind owner; do
        ! is_forced "force-refused:$namespace/$name" || continue
        if [ "$state" = recreated ]; then
            if [ "${POOLDECK_MAY_LOSE:-}" = '*' ] || is_forced "recreated:$namespace/$kind/$owner"; then
                continue
            fi
        fi
        say "$namespace $name $uid $state $kind $owner"
    done
}
# Replaces each pod's claims with the state `volume` if one of them is in `volumes`. That list cannot be passed to the
# template, because it covers the whole cluster and Linux limits an argument to 128 KiB.
mark_local_volumes() {
    while read -r namespace name uid state kind owner hash claims; do
        for claim in $claims; do
            case "${volumes:-} " in *" $namespace/$claim "*) state=volume ;; esac
        done
        say "$namespace $name $uid $state $kind $owner $hash"
    done
}
# Replaces generated ReplicaSet and Job names with their Deployment or CronJob.
resolve_workloads() {
    while read -r namespace name uid state kind owner hash; do
        case $kind/$owner in
            ReplicaSet/*"-$hash") kind=Deployment owner=${owner%"-$hash"} ;;
            Job/*-[0-9][0-9][0-9][0-9][0-9][0-9][0-9][0-9]) kind=CronJob owner=${owner%-*} ;;
        esac
        [ -z "$namespace" ] || say "$namespace $name $uid $state $kind $owner"
    done
}
all_pods() {
    k get pods -A --field-selector="spec.nodeName=$POOLDECK_NODE" \
        -o go-template="{{\$cordonedAt := \"$cordoned\"}}$DRAIN_PODS_GOTMPL"
}
# Prints the PVC names of node-local volumes.
local_claims() { k get pv -o go-template="{{\$node := \"$POOLDECK_NODE\"}}$DRAIN_LOCAL_CLAIMS_GOTMPL"; }

apply() {
    require_same_node
    deadline=$(deadline) || write_failed 'record the start of the drain' "$deadline"
    volumes=$(local_claims) || retry_later 'failed to list PersistentVolumes'
    started=$(uptime_seconds)
    idle_since=$started
    before=
    reported=
    while :; do
        { cordoned=$(cordon_time) && remaining=$(pods); } || retry_later 'failed to list pods'
        [ "$cordoned" != schedulable ] ||
            retry_later "node \`$POOLDECK_NODE\` was uncordoned outside pooldeck" \
                'cordon it again to continue the drain'
        [ -n "$remaining" ] || { wait_for_detach; say "node $POOLDECK_NODE is drained"; return 0; }
        [ "$remaining" = "$before" ] || idle_since=$(uptime_seconds)
        before=$remaining
        # Timestamps have a resolution of one second, and a replacement must be newer than the cordon to be recognized.
        [ "$cordoned" != "$(date -u +%FT%TZ)" ] || sleep 1
        held=$(say "$remaining" | unconfirmed_pods)
        [ -n "$held" ] || held=$(next_pods | evict_all)
        if [ "$(date +%s)" -ge "$deadline" ]; then
            report_held
            fail "drain timed out after ${POOLDECK_DEADLINE}s" 'fix what holds the remaining pods'
        fi
        now=$(uptime_seconds)
        # The captain records the causes when an attempt ends, so pods that keep changing must not prolong it.
        if [ $((now - idle_since)) -ge 20 ] || [ $((now - started)) -ge 60 ]; then
            report_held
            keep_waiting "node \`$POOLDECK_NODE\` is not drained yet"
        fi
        if [ $((now - idle_since)) -lt 3 ]; then sleep 0.2; continue; fi
        [ "$held" = "$reported" ] || { reported=$held && report_held; }
        sleep 1
    done
}
report_held() {
    report pod "pods remaining: $(say "$remaining" | grep -c .)"
    [ -z "$held" ] || say "$held"
}
# Pods with data loss are evicted last, so that skipping a drain with refused evictions loses nothing.
next_pods() { say "$remaining" | awk "$DRAIN_NEXT_PODS_AWK"; }

unconfirmed_pods() {
    while read -r namespace name _ state kind owner; do
        workload=$namespace/$kind/$owner
        [ "$state" != volume ] || workload=$workload/volume
        case " ${POOLDECK_MAY_LOSE:-} " in
            ' * ' | *" $workload "*) continue ;;
        esac
        case $state in
            volume | bare | local) is_forced "data-loss:$namespace/$name" || blocked data-loss "$state" ;;
        esac
    done
}

# Prints the Unix time at which this drain times out, or the error of a rejected write.
deadline() {
    since=$(k get node "$POOLDECK_NODE" --ignore-not-found \
        -o 'jsonpath={.metadata.annotations.pooldeck/drain-started}') || return
    case $since in
        "$POOLDECK_RUN."*) since=${since##*.} ;;
        *)
            since=$(date +%s)
            response=$(k annotate node "$POOLDECK_NODE" --overwrite \
                "pooldeck/drain-started=$POOLDECK_RUN.$since" 2>&1) || {
                say "$response"
                return 1
            }
            ;;
    esac
    echo $((since + POOLDECK_DEADLINE))
}

# Evicts the pods listed on stdin. Blocked pods are reported on stdout, and actions on stderr. The functions below act
# on the pod that this loop has read.
evict_all() {
    node_ready=
    while read -r namespace name uid state kind owner; do
        case $state in
            terminating,*) explain_termination ;;
            recreated) blocked recreated ;;
            *) evict ;;
        esac
    done
}
# blocked CAUSE DETAIL...: details can come from a webhook, so they are cut to one line of printable characters.
blocked() {
    report blocked "$(printf %s "$namespace/$name $kind/$owner $*" | tr -c '[:print:]' ' ' | cut -c -1000)"
}
# held_by FORCE_FUNCTION CAUSE DETAIL...: reports the cause, or calls the function if the operator forced it.
held_by() {
    force=$1 subject=$namespace/$name
    shift
    [ "$1" != pdb ] || subject=$2
    if ! is_forced "$1:$subject"; then
        blocked "$@"
    elif response=$("$force" 2>&1); then
        report pod "$namespace/$name forced by the operator ($1)" >&2
    else
        is_gone || blocked force-refused "$response"
    fi
}
is_gone() {
    case $response in
        *webhook*) return 1 ;;
        *'(NotFound)'* | *'(Conflict)'*) ;;
        *) return 1 ;;
    esac
}
eviction_request() {
    printf '{"apiVersion":"policy/v1","kind":"Eviction",'
    printf '"metadata":{"namespace":"%s","name":"%s"},' "$namespace" "$name"
    printf '"deleteOptions":{"preconditions":{"uid":"%s"}}}' "$uid"
}
evict() {
    if response=$(eviction_request | k create --raw "/api/v1/namespaces/$namespace/pods/$name/eviction" -f - 2>&1); then
        report pod "$namespace/$name evicted" >&2
        return 0
    fi
    case $response in
        *' webhook "'*)
            webhook=${response#*' webhook "'}
            held_by delete webhook "${webhook%%\"*}" "${webhook#*: }"
            return
            ;;
        *'disruption budget'* | *PodDisruptionBudget*) budgets=$(matching_pdbs "$namespace" "$name") ;;
        *) budgets= ;;
    esac
    case $(say "$budgets" | grep -c .) in
        0) is_gone || held_by delete api-error "$response" ;;
        1) held_by delete pdb "${budgets%% *}" "${budgets#* }" ;;
        *) held_by delete multiple-pdbs "$(say "$budgets" | cut -d ' ' -f 1)" ;;
    esac
}
# A pod that is within the default grace period is not reported.
explain_termination() {
    IFS=, read -r _ grace due finalizers <<END
$state
END
    [ -n "$node_ready" ] ||
        node_ready=$(k get node "$POOLDECK_NODE" -o 'jsonpath={.status.conditions[?(@.type=="Ready")].status}') || :
    if [ "$grace" = 0 ] && [ -n "$finalizers" ]; then
        held_by remove_finalizers finalizers "$(say "$finalizers" | tr , ' ')"
    elif [ "$node_ready" = Unknown ]; then
        held_by delete_now kubelet-down
    elif [ "$(date +%s)" -gt $(($(date -d "$due" +%s) + 15)) ]; then
        held_by delete_now stuck-terminating
    elif [ "$grace" -gt 30 ]; then
        held_by delete_now grace-period "$grace"
    fi
}
# delete [OPTIONS]
delete() {
    printf '{"apiVersion":"v1","kind":"DeleteOptions",%s"preconditions":{"uid":"%s"}}' "${1:-}" "$uid" |
        k delete --raw "/api/v1/namespaces/$namespace/pods/$name" -f -
}
delete_now() { delete '"gracePeriodSeconds":0,'; }
# The UID cannot be changed, so it acts as a precondition.
remove_finalizers() {
    k patch pod -n "$namespace" "$name" --type=merge -p "{\"metadata\":{\"uid\":\"$uid\",\"finalizers\":null}}"
}
# matching_pdbs NAMESPACE POD: prints `NAMESPACE/NAME HEALTHY EXPECTED [unhealthy]` for each PDB that selects the pod.
matching_pdbs() {
    k get pdb -n "$1" -o go-template="$DRAIN_PDBS_GOTMPL" 2>/dev/null | while read -r name ready all selector; do
        # If the selector cannot be evaluated, assume that it matches.
        found=$(k get pod -n "$1" -l "${selector%,}" --field-selector="metadata.name=$2" \
            -o 'jsonpath={range .items[*]}ready={.status.conditions[?(@.type=="Ready")].status}{end}' 2>/dev/null) ||
            found=unknown
        case $found in
            ready=False) say "$1/$name $ready $all unhealthy" ;;
            ?*) say "$1/$name $ready $all" ;;
        esac
    done
}
