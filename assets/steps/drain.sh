# shellcheck shell=sh
# Drains a node through the eviction API, which honours PodDisruptionBudgets (PDBs). Irreversible.
#
# DaemonSet and mirror pods stay. So do controlled pods that tolerate the cordon and were created after it, because
# they would return after every eviction; they move when the Node is deleted. If any pod would lose data without the
# operator's consent, nothing is evicted.
#
# POOLDECK_MAY_LOSE: workloads (NAMESPACE/KIND/NAME, or `*`) that may lose local data or have no controller. Losing a
# node-local PersistentVolume needs the suffix `/volume`.
# POOLDECK_OVERRIDE: PDBs (NAMESPACE/NAME) that the operator overrode. A pod blocked only by these is deleted with its
# normal grace period.
#
# Facts: a PDB rejects an eviction with HTTP 429. An attempt exits 75 after 20 s without progress. The deadline counts
# from the run's first attempt, which is stored on the Node because a retry may use another control plane. Concurrent
# drains interact only through PDBs.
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
    found=$(k get node "$POOLDECK_NODE" --ignore-not-found -o 'jsonpath={.metadata.name}/{.spec.unschedulable}/{.spec.taints[?(@.key=="node.kubernetes.io/unschedulable")].timeAdded}') || return
    case $found in
        "$POOLDECK_NODE//"*) say schedulable ;;
        */*/?*) say "${found##*/}" ;;
        *) say never ;;
    esac
}

# Prints `NAMESPACE NAME UID STATE KIND OWNER` for each pod to evict. STATE is evict, terminating, volume (node-local
# PersistentVolume), bare (no controller) or local (emptyDir or writable hostPath).
# Kubernetes does not validate owner references, so they are URL-escaped to prevent line injection.
pods() {
    list=$(all_pods) || { say "$list"; return 1; }
    printf '%s\n' "$list" | resolve_workloads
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
    k get pods -A --field-selector="spec.nodeName=$POOLDECK_NODE" -o go-template='{{range .items}}{{$owner := ""}}{{$ownerName := ""}}{{range .metadata.ownerReferences}}{{if .controller}}{{$owner = .kind}}{{$ownerName = .name}}{{end}}{{end -}}
{{$mirror := false}}{{range $key, $_ := .metadata.annotations}}{{if eq $key "kubernetes.io/config.mirror"}}{{$mirror = true}}{{end}}{{end -}}
{{$local := false}}{{$containers := .spec.containers}}{{range .spec.volumes}}{{if .emptyDir}}{{if ne (printf "%v" .emptyDir.medium) "Memory"}}{{$local = true}}{{end}}{{else if eq (printf "%v" .emptyDir) "map[]"}}{{$local = true}}{{end -}}
{{$name := .name}}{{with .hostPath}}{{if and (or (not .type) (eq .type "Directory" "DirectoryOrCreate")) (not (eq .path "/dev" "/etc/localtime" "/proc" "/run/containerd/containerd.sock" "/run/docker.sock" "/sys" "/var/run/docker.sock"))}}{{range $containers}}{{range .volumeMounts}}{{if and (eq .name $name) (not .readOnly)}}{{$local = true}}{{end}}{{end}}{{end}}{{end}}{{end}}{{end -}}
{{$namespace := .metadata.namespace}}{{$pod := .metadata.name}}{{$volume := false}}{{range .spec.volumes}}{{$claim := ""}}{{if .persistentVolumeClaim}}{{$claim = .persistentVolumeClaim.claimName}}{{else if .ephemeral}}{{$claim = print $pod "-" .name}}{{end -}}
{{if eq (print $namespace "/" $claim) ""'"${volumes:-}"'}}{{$volume = true}}{{end}}{{end -}}
{{$returns := false}}{{if and $owner (gt .metadata.creationTimestamp "'"$cordoned"'")}}{{range .spec.tolerations}}{{if and (or (not .key) (eq .key "node.kubernetes.io/unschedulable")) (not .value) (or (not .effect) (eq .effect "NoSchedule"))}}{{$returns = true}}{{end}}{{end}}{{end -}}
{{$hash := ""}}{{range $key, $value := .metadata.labels}}{{if eq $key "pod-template-hash"}}{{$hash = $value}}{{end}}{{end -}}
{{$finished := or (eq .status.phase "Succeeded") (eq .status.phase "Failed") -}}
{{if and (ne $owner "DaemonSet") (not $mirror) (not $returns)}}{{.metadata.namespace}} {{.metadata.name}} {{.metadata.uid}} {{if .metadata.deletionTimestamp}}terminating{{else if $finished}}evict{{else if $volume}}volume{{else if eq $owner ""}}bare{{else if $local}}local{{else}}evict{{end}} {{if $owner}}{{urlquery $owner}} {{urlquery $ownerName}} {{$hash}}{{else}}Pod {{.metadata.name}}{{end}}
{{end}}{{end}}'
}
# Prints the quoted PVC names of node-local volumes. Keep the rule in sync with src/k8s/volumes.rs.
local_claims() {
    k get pv -o go-template='{{range .items}}{{$here := false}}{{if or .spec.hostPath .spec.local}}{{$here = true}}{{end -}}
{{with .spec.nodeAffinity.required.nodeSelectorTerms}}{{if eq (len .) 1}}{{range (index . 0).matchExpressions}}{{if and (eq .operator "In") (eq (print .values) "['"$POOLDECK_NODE"']")}}{{$here = true}}{{end}}{{end}}{{end}}{{end -}}
{{if and $here (eq .status.phase "Bound")}} "{{.spec.claimRef.namespace}}/{{.spec.claimRef.name}}"{{end}}{{end}}'
}

apply() {
    require_same_node
    deadline=$(deadline) || retry_later 'the API server is unreachable'
    volumes=$(local_claims) || retry_later 'failed to list PersistentVolumes'
    idle_since=$(uptime_seconds)
    before=
    reported=
    while :; do
        { cordoned=$(cordon_time) && remaining=$(pods); } || retry_later 'failed to list pods'
        [ "$cordoned" != schedulable ] || retry_later "node \`$POOLDECK_NODE\` was uncordoned outside pooldeck" 'cordon it again to continue the drain'
        [ -n "$remaining" ] || { wait_for_detach; say "node $POOLDECK_NODE is drained"; return 0; }
        [ "$remaining" = "$before" ] || idle_since=$(uptime_seconds)
        before=$remaining
        refused=$(printf '%s\n' "$remaining" | unconfirmed_pods)
        if [ -n "$refused" ]; then
            say "$refused"
            fail "draining node \`$POOLDECK_NODE\` would cause unconfirmed data loss" 'move or delete these pods, or keep the server in the pool'
        fi
        # Evict pods with data loss last, so that reverting a blocked drain loses nothing.
        first=$(printf '%s\n' "$remaining" | grep -E '^[^ ]+ [^ ]+ [^ ]+ evict ') || first=$remaining
        blocked=$(printf '%s\n' "$first" | evict_all)
        if [ "$(date +%s)" -ge "$deadline" ]; then
            say "$blocked"
            fail "drain timed out after ${POOLDECK_DEADLINE}s" 'check the remaining pods and their PodDisruptionBudgets'
        fi
        idle=$(($(uptime_seconds) - idle_since))
        if [ "$idle" -ge 20 ]; then
            say "$blocked"
            # Waiting for pods to terminate or for a PDB is not an error. Any other refused eviction is.
            case $blocked in
                *::blocked::*) ;;
                *) ! printf '%s\n' "$first" | grep -qvE '^[^ ]+ [^ ]+ [^ ]+ terminating ' ||
                    retry_later "cannot evict all pods from node \`$POOLDECK_NODE\`" ;;
            esac
            report progress "node \`$POOLDECK_NODE\` is not drained yet"
            exit 75
        fi
        # Show what blocks the drain without waiting for the attempt to end.
        [ "$idle" -lt 3 ] || [ "$blocked" = "$reported" ] || { reported=$blocked && say "$blocked"; }
        sleep 0.2
    done
}
# If the kubelet stops before its volumes are detached, the attach/detach controller keeps them from other nodes for
# six minutes. DaemonSet volumes never detach, hence the time limit.
wait_for_detach() { wait_until 60 detached || say "volumes are still attached to node $POOLDECK_NODE: $(attached)"; }
attached() { k get volumeattachments -o "jsonpath={range .items[?(@.spec.nodeName==\"$POOLDECK_NODE\")]}{.spec.source.persistentVolumeName} {end}"; }
detached() { [ -z "$(attached)" ]; }

unconfirmed_pods() {
    while read -r namespace name _ state kind owner; do
        workload=$namespace/$kind/$owner
        [ "$state" != volume ] || workload=$workload/volume
        case " ${POOLDECK_MAY_LOSE:-} " in
            ' * ' | *" $workload "*) continue ;;
        esac
        case $state in
            volume) report pod "$namespace/$name not evicted: it uses a node-local PersistentVolume" ;;
            bare) report pod "$namespace/$name not evicted: it has no controller and would not be recreated" ;;
            local) report pod "$namespace/$name not evicted: it has local data (emptyDir or hostPath)" ;;
        esac
    done
}

# Prints the Unix time at which this drain times out.
deadline() {
    since=$(k get node "$POOLDECK_NODE" --ignore-not-found -o 'jsonpath={.metadata.annotations.pooldeck/drain-started}') || return
    case $since in
        "$POOLDECK_RUN."*) since=${since##*.} ;;
        *)
            since=$(date +%s)
            k annotate node "$POOLDECK_NODE" --overwrite "pooldeck/drain-started=$POOLDECK_RUN.$since" >/dev/null || return
            ;;
    esac
    echo $((since + POOLDECK_DEADLINE))
}

# Evicts the pods listed on stdin. Pods that remain are reported on stdout, evicted ones on stderr.
evict_all() {
    while read -r namespace name uid state owner; do
        case $state in
            terminating) report pod "$namespace/$name is terminating" ;;
            *) evict "$namespace" "$name" "$uid" "$owner" ;;
        esac
    done
}
evict() {
    response=$(printf '{"apiVersion":"policy/v1","kind":"Eviction","metadata":{"namespace":"%s","name":"%s"},"deleteOptions":{"preconditions":{"uid":"%s"}}}' "$1" "$2" "$3" |
        k create --raw "/api/v1/namespaces/$1/pods/$2/eviction" -f - 2>&1) && { report pod "$1/$2 evicted" >&2; return 0; }
    case $response in
        *TooManyRequests*"disruption budget"*) handle_blocked "$@" ;;
        *TooManyRequests*) report pod "$1/$2 not evicted: the API server is busy" ;;
        *NotFound* | *Conflict*) ;;
        *) report pod "$1/$2 not evicted: $response" ;;
    esac
}
# Reports the PDBs that block a pod, or deletes the pod if all of them are overridden.
handle_blocked() {
    budgets=$(blocking_pdbs "$1" "$2")
    [ -n "$budgets" ] || { report pod "$1/$2 not evicted: blocked by a PodDisruptionBudget"; return; }
    enforced=$(printf '%s\n' "$budgets" | while read -r budget ready all; do
        case " ${POOLDECK_OVERRIDE:-} " in
            *" $budget "*) ;;
            *)
                report pod "$1/$2 not evicted: PDB $budget allows no disruption ($ready of $all ready)"
                report blocked "pod=$1/$2 budget=$budget ready=$ready all=$all owner=${4%% *}/${4#* }"
                ;;
        esac
    done)
    [ -n "$enforced" ] || { delete "$@"; return; }
    say "$enforced"
}
delete() {
    response=$(printf '{"apiVersion":"v1","kind":"DeleteOptions","preconditions":{"uid":"%s"}}' "$3" |
        k delete --raw "/api/v1/namespaces/$1/pods/$2" -f - 2>&1) && {
        report pod "$1/$2 deleted: PDB overridden by the operator" >&2
        return 0
    }
    case $response in
        *NotFound* | *Conflict*) ;;
        *) report pod "$1/$2 not deleted: $response" ;;
    esac
}
# Prints `NAMESPACE/NAME HEALTHY EXPECTED` for each PDB that blocks the pod.
blocking_pdbs() {
    k get pdb -n "$1" -o go-template='{{range .items}}{{if eq .status.disruptionsAllowed 0}}{{.metadata.name}} {{.status.currentHealthy}} {{.status.expectedPods}} {{range $k, $v := .spec.selector.matchLabels}}{{$k}}={{$v}},{{end -}}
{{range .spec.selector.matchExpressions}}{{if eq .operator "Exists"}}{{.key}}{{else if eq .operator "DoesNotExist"}}!{{.key}}{{else}}{{.key}} {{if eq .operator "In"}}in{{else}}notin{{end}} ({{range $i, $v := .values}}{{if $i}},{{end}}{{$v}}{{end}}){{end}},{{end}}
{{end}}{{end}}' 2>/dev/null | while read -r name ready all selector; do
        # If the selector cannot be evaluated, assume that it matches.
        found=$(k get pod -n "$1" -l "${selector%,}" --field-selector="metadata.name=$2" -o name 2>/dev/null) || found=unknown
        [ -z "$found" ] || say "$1/$name $ready $all"
    done
}
