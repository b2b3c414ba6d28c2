# shellcheck shell=sh
# Drains a node through the eviction API, which honours PodDisruptionBudgets (PDBs). Irreversible.
#
# DaemonSet and mirror pods stay. Any other pod that does not leave is reported with its cause; see
# src/model/src/cluster/blocked_pod.rs. If any pod would lose data without the operator's consent, nothing is evicted.
#
# POOLDECK_MAY_LOSE: workloads (NAMESPACE/KIND/NAME, or `*`) that may lose local data or have no controller. Losing a
# node-local PersistentVolume needs the suffix `/volume`.
# POOLDECK_OVERRIDE: the causes that the operator forced, as CAUSE:SUBJECT.
# POOLDECK_PACED=1: evictions wait for replacements, as drain-next-pods.awk decides, and the step fails if those do.
# POOLDECK_BATCH: the nodes that are drained together.
# POOLDECK_REMOVES=1: the node will not return. The step also waits until all evicted workloads are back, and for up to
# POOLDECK_GATE_TIMEOUT seconds until the pool's own gates are open.
# POOLDECK_PREDICTED_LOSSES, POOLDECK_PREDICTED_WAITS: the pods that need no replacement, as NAMESPACE/KIND/NAME=PODS.
#
# Facts: one PDB rejects an eviction with HTTP 429, and several with 500. Only the message tells these and webhooks from
# other errors. The kubelet sets a pod's grace period to 0 once its containers have stopped. The deadline counts from
# the run's first attempt, which is stored on the Node because a retry may use another control plane.
# include: detach-lib gate-lib replacements-lib workloads-lib
# include: drain-pods.gotmpl drain-local-claims.gotmpl drain-pdbs.gotmpl drain-next-pods.awk
work=/run/pooldeck/drain-$POOLDECK_RUN-$POOLDECK_NODE

check() {
    ! pool_is_destroyed || return 0
    found=$(cordon_time 2>&1) || inconclusive "$found"
    cordoned=$found
    [ "$cordoned" != schedulable ] || { unsatisfied "node \`$POOLDECK_NODE\` is not cordoned"; return; }
    found=$(pods 2>&1) || inconclusive "$found"
    left=$(printf '%s' "$found" | grep -c . || :)
    [ "$left" = 0 ] || { unsatisfied "$left pods remain on node \`$POOLDECK_NODE\`"; return; }

    # Without a record, the run has evicted nothing.
    is_paced || return 0
    found=$(drain_records "$POOLDECK_NODE" 2>&1) || inconclusive "$found"
    [ -z "$found" ] || say "$found" | grep -qx 'done' || unsatisfied 'the evicted workloads are not verified yet'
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

# Prints `NAMESPACE NAME UID STATE KIND OWNER HAS_CLAIMS` for each pod to evict. drain-pods.gotmpl defines the states.
pods() {
    list=$(all_pods) || { say "$list"; return 1; }
    printf '%s\n' "$list" | mark_local_volumes | resolve_workloads | without_pods_left_behind
}
is_forced() { case " ${POOLDECK_OVERRIDE:-} " in *" $1 "*) ;; *) return 1 ;; esac; }
without_pods_left_behind() {
    while read -r namespace name uid state kind owner has_claims; do
        ! is_forced "force-refused:$namespace/$name" || continue
        if [ "$state" = recreated ]; then
            if [ "${POOLDECK_MAY_LOSE:-}" = '*' ] || is_forced "recreated:$namespace/$kind/$owner"; then
                continue
            fi
        fi
        say "$namespace $name $uid $state $kind $owner $has_claims"
    done
}
# Replaces each pod's claims with the state `volume` if one of them is in `volumes`. That list cannot be passed to the
# template, because it covers the whole cluster and Linux limits an argument to 128 KiB.
mark_local_volumes() {
    while read -r namespace name uid state kind owner hash claims; do
        for claim in $claims; do
            case "${volumes:-} " in *" $namespace/$claim "*) state=volume ;; esac
        done
        say "$namespace $name $uid $state $kind $owner $hash ${claims:+yes}"
    done
}
# Replaces generated ReplicaSet and Job names with their Deployment or CronJob.
resolve_workloads() {
    while read -r namespace name uid state kind owner hash has_claims; do
        case $kind/$owner in
            ReplicaSet/*"-$hash") kind=Deployment owner=${owner%"-$hash"} ;;
            Job/*-[0-9][0-9][0-9][0-9][0-9][0-9][0-9][0-9]) kind=CronJob owner=${owner%-*} ;;
        esac
        [ -z "$namespace" ] || say "$namespace $name $uid $state $kind $owner ${has_claims:-no}"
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
    rm -rf "$work"
    mkdir -p "$work"
    trap 'rm -rf "$work"' EXIT
    load_record || retry_later 'failed to read the record of the drain'

    started=$(uptime_seconds)
    idle_since=$started
    before=
    reported=
    while :; do
        { cordoned=$(cordon_time) && remaining=$(pods); } || retry_later 'failed to list pods'
        [ "$cordoned" != schedulable ] ||
            retry_later "node \`$POOLDECK_NODE\` was uncordoned outside pooldeck" \
                'cordon it again to continue the drain'
        [ "$remaining" = "$before" ] || idle_since=$(uptime_seconds)
        before=$remaining
        # Timestamps have a resolution of one second, and a replacement must be newer than the cordon to be recognized.
        [ "$cordoned" != "$(date -u +%FT%TZ)" ] || sleep 1

        awaited=
        held=$(say "$remaining" | unconfirmed_pods)
        [ -n "$held" ] || evict_next_pods
        [ -n "$remaining$awaited" ] || break

        now=$(uptime_seconds)
        # The captain records the causes when an attempt ends, so pods that keep changing must not prolong it.
        if is_overdue || [ $((now - idle_since)) -ge 20 ] || [ $((now - started)) -ge 60 ]; then end_attempt; fi
        if [ $((now - idle_since)) -lt 3 ]; then sleep 0.2; continue; fi
        [ "$held" = "$reported" ] || { reported=$held && report_held; }
        sleep 1
    done

    grep -q '^waiting gates ' "$work/record" || wait_for_detach
    [ -z "${POOLDECK_REMOVES:-}" ] || require_open_gates
    add_to_record 'done'
    save_record
    say "node $POOLDECK_NODE is drained"
}
is_overdue() { [ "$(date +%s)" -ge "$deadline" ]; }

# Evicts the pods whose turn it is. Sets `held` to the reports of blocked pods, and `awaited` to the waits.
evict_next_pods() {
    say "$remaining" >"$work/remaining"
    [ -e "$work/protected" ] || protected_pods >"$work/protected" || retry_later 'failed to list PodDisruptionBudgets'
    decide_next_pods
    # An interrupted Job counts as short only once the record has it.
    ! grep -q '^record interrupted ' "$work/next" || decide_next_pods
    awaited=$(sed -n 's/^wait //p' "$work/next" | sort)

    save_record
    held=$(grep '^evict' "$work/next" | evict_all)
    save_record
}
decide_next_pods() {
    observe_replacements || retry_later 'failed to list the pods of the evicted workloads'
    observed_at=$(date +%s)
    awk -v node="$POOLDECK_NODE" -v batch="${POOLDECK_BATCH:-}" -v removes="${POOLDECK_REMOVES:-}" \
        -v predicted="${POOLDECK_PREDICTED_LOSSES:-} ${POOLDECK_PREDICTED_WAITS:-}" \
        -v overrides="${POOLDECK_OVERRIDE:-}" -v recently="$(date -u -d "@$((observed_at - 3))" +%FT%TZ)" \
        -v now="$(date -u -d "@$((observed_at + 1))" +%FT%TZ)" "$DRAIN_NEXT_PODS_AWK" "$work/record" "$work/peers" \
        "$work/pods" "$work/jobs" "$work/evicted-jobs" "$work/protected" "$work/remaining" >"$work/next"
    sed -n 's/^record //p' "$work/next" >>"$work/record"
}
# Prints NAMESPACE/NAME for each pod on the node that a PDB selects.
protected_pods() {
    namespaces=$(k get pdb -A -o 'jsonpath={range .items[*]}{.metadata.namespace}{"\n"}{end}') || return
    for namespace in $(say "$namespaces" | sort -u); do
        grep -q "^$namespace " "$work/remaining" || continue
        budgets=$(k get pdb -n "$namespace" -o go-template="$DRAIN_PDBS_GOTMPL") || return
        say "$budgets" | while read -r name _ _ selector; do
            # A selector that kubectl rejects affects only the order, and must not end the drain.
            [ -z "$name" ] ||
                k get pods -n "$namespace" -l "${selector%,}" --field-selector="spec.nodeName=$POOLDECK_NODE" \
                    -o 'jsonpath={range .items[*]}{.metadata.namespace}/{.metadata.name}{"\n"}{end}' || :
        done
    done
}

# Reports what the drain waits for, and ends the attempt. Fails the step if waiting longer is pointless.
end_attempt() {
    forget_waits
    # Finding a cause takes several requests.
    verdicts=$(say "$awaited" | grep . | head -n 30 | judge_waits)
    report_held

    failure=$(say "$verdicts" | sed -n 's/^failed //p' | head -n 1)
    if [ -n "$failure" ]; then
        report_workloads 'failing|failed'
        stop_drain "${failure%% *} did not recover from the drain
${failure#* }" 'repair the workload'
    fi
    if is_overdue; then
        report_workloads 'slow|failing'
        stop_drain "drain timed out after ${POOLDECK_DEADLINE}s" 'fix what holds the remaining pods'
    fi

    report_workloads 'slow|failing'
    save_record
    [ -z "$awaited" ] || keep_waiting "waiting for the pods of ${awaited%% *}"
    keep_waiting "node \`$POOLDECK_NODE\` is not drained yet"
}
# stop_drain MESSAGE HINT: fails the step. If the run is resumed, each wait starts again.
stop_drain() {
    forget_waits
    save_record
    fail "$@"
}
# report_workloads PATTERN: reports the workloads whose verdict matches.
report_workloads() {
    say "$verdicts" | sed -nE "s,^($1) ([^/]*)/([^/]*)/,\\2 \\3 ,p" | while read -r namespace kind name description; do
        owner=$name
        blocked replacement "$description"
    done
}

# Ends the attempt unless the pool's own gates are open, and stay so until their objects can reflect the drain.
require_open_gates() {
    [ -n "${POOLDECK_GATES:-}" ] || return 0
    ! is_forced "closed-gate:$POOLDECK_NODE" || { delete_jobs; return; }

    # Storage daemons have local data, and Rook updates the health of Ceph only once a minute.
    status_delay=10
    ! grep -qx data "$work/record" || status_delay=75
    # A gate that has closed since the drain is up to date.
    ! grep -q '^waiting gates ' "$work/record" || status_delay=0

    say "checking the pool's gates"
    gates_started=$(uptime_seconds)
    while :; do
        elapsed=$(($(uptime_seconds) - gates_started))
        closed=$(closed_object_gates)
        if [ -z "$closed" ] && [ "$elapsed" -ge "$status_delay" ]; then
            closed=$(each_gate job job_state)
            [ -n "$closed" ] || { delete_jobs; return; }
            elapsed=$((elapsed - status_delay))
        fi
        [ -z "$closed" ] || [ "$elapsed" -lt 20 ] || report_closed_gate
        sleep 3
    done
}
report_closed_gate() {
    closed=$(say "$closed" | head -n 1 | tr -cd '[:print:]' | cut -c -300)
    report_held
    report blocked "$POOLDECK_NODE Node/$POOLDECK_NODE closed-gate $closed"

    forget_waits
    note_wait gates closed
    # shellcheck disable=SC2154 # note_wait sets it
    if is_overdue || [ "$waited" -ge "$POOLDECK_GATE_TIMEOUT" ]; then
        delete_jobs
        stop_drain "a gate of the pool is closed after the drain
$closed" 'repair what the gate waits for'
    fi
    save_record
    keep_waiting "waiting for $closed"
}

report_held() {
    report pod "pods remaining: $(say "$remaining" | grep -c .)"
    [ -z "$held" ] || say "$held"
}

unconfirmed_pods() {
    while read -r namespace name _ state kind owner _; do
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
    # A kubelet can annotate its Node, and Bash runs commands in arithmetic.
    case ${since#*.} in '' | 0* | *[!0-9]* | ????????????*) since= ;; esac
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
    paced=
    while read -r action namespace name uid state kind owner _; do
        if [ "$action" = evict-one ]; then
            evict_one
            continue
        fi
        case $state in
            terminating,*) explain_termination ;;
            recreated) blocked recreated ;;
            *) evict ;;
        esac
    done
}
# Evicts the pod unless another of its workload has left in this round. Only a PDB's refusal proves that a pod stays.
# The next one is then tried, because an operator may protect its primary until a replica has moved.
evict_one() {
    case "$paced " in *" $namespace/$kind/$owner "*) return ;; esac
    budgets='' has_left=''
    evict
    [ -n "$budgets" ] && [ -z "$has_left" ] || paced="$paced $namespace/$kind/$owner"
}
note_eviction() {
    has_left=yes
    case $kind in
        Job | CronJob) sed -n "s|^if-evicted $namespace/$name ||p" "$work/next" >>"$work/record" ;;
    esac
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
        note_eviction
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
        note_eviction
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
