# shellcheck shell=sh
# Health and membership of a stacked etcd cluster, from any control plane. Builds on `etcd` in lib.sh.
# POOLDECK_ETCD lists the members that must be healthy voters. POOLDECK_ETCD_OPTIONAL lists those that may also exist.
# Facts: a linearizable read succeeds only on a member that is in contact with a quorum. A learner rejects it. etcd
# refuses writes while an alarm, such as NOSPACE, is active.

# etcd_healthy ADDRESS: whether that member serves linearizable reads. External etcd is left to the API server's
# /readyz.
etcd_healthy() {
    has_external_etcd || etcd "$1" /v3/kv/range '{"key":"aGVhbHRo","count_only":true}' >/dev/null 2>&1
}

# Like etcd_members, but fails unless all of POOLDECK_ETCD are voters. Members are identified by their peer address, so
# nothing can be concluded about a cluster that uses other addresses than its nodes.
etcd_known_members() {
    etcd_list=$(etcd_members 127.0.0.1) || { say "$etcd_list"; return 1; }
    for etcd_address in $POOLDECK_ETCD; do
        say "$etcd_list" |
            awk -v address="$etcd_address" '$1 == address && $2 == "voter" { found = 1 } END { exit !found }' ||
            { say "etcd has no voter with the peer address $etcd_address"; return 1; }
    done
    say "$etcd_list"
}
# Prints `ADDRESS voter|learner ID` for each member that is in neither list.
etcd_unexpected() {
    etcd_list=$(etcd_known_members) || { say "$etcd_list"; return 1; }
    say "$etcd_list" | awk -v known=" $POOLDECK_ETCD ${POOLDECK_ETCD_OPTIONAL:-} " '!index(known, " " $1 " ")'
}

# Succeeds if the members of POOLDECK_ETCD are healthy and no alarm is active. Otherwise prints the reason.
etcd_health() {
    ! has_external_etcd || return 0
    for etcd_address in $POOLDECK_ETCD; do
        etcd_healthy "$etcd_address" || { say "etcd on $etcd_address is down or has no quorum"; return 1; }
    done
    if ! etcd_alarms=$(etcd 127.0.0.1 /v3/maintenance/alarm '{"action":"GET"}' 2>&1); then
        say "cannot read etcd's alarms"
        return 1
    fi
    etcd_alarms=$(say "$etcd_alarms" | sed -n 's/.*"alarm": *"\([A-Z]*\)".*/\1/p')
    [ -z "$etcd_alarms" ] || { say "etcd has the alarm $etcd_alarms"; return 1; }
}

# Ends the step unless it is safe to add or remove a member now. A member in POOLDECK_ETCD_ABANDONED is left from a join
# that could not be undone. If it does not respond, it is removed, because etcd accepts no new member beside it. A
# cleanup (POOLDECK_CLEANUP=1) leaves all other members alone.
require_healthy_etcd() {
    wait_until "${POOLDECK_DEADLINE:-30}" etcd_health || etcd_reason=$(etcd_health) ||
        fail "refusing to change etcd membership: $etcd_reason" \
            'repair that control plane first; etcd could lose quorum otherwise'
    etcd_others=$(etcd_unexpected) || retry_later "cannot verify etcd's membership
$etcd_others" 'compare `etcdctl member list` with the node addresses'
    if [ -z "$etcd_others" ] || [ -n "${POOLDECK_CLEANUP:-}" ]; then return 0; fi
    say "$etcd_others" | while read -r etcd_address _ etcd_id; do
        say " ${POOLDECK_ETCD_ABANDONED:-} " | grep -qF " $etcd_address " && ! etcd_healthy "$etcd_address" ||
            fail "etcd has a member at $etcd_address that the plan does not expect" \
                "see \`pooldeck pool show $POOLDECK_POOL\`"
        etcd_remove "$etcd_id"
        say "removed the abandoned etcd member $etcd_address"
    done
}

# etcd_remove ID. A new leader, or one that has just gained a member, refuses this for five seconds.
etcd_remove() {
    wait_until 15 etcd_try_remove "$1" || etcd_reason=$(etcd_try_remove "$1" 2>&1) ||
        retry_later "failed to remove the etcd member
$etcd_reason" 'check the logs of the etcd pods'
}
etcd_try_remove() {
    etcd_list=$(etcd_members 127.0.0.1) || return
    ! say "$etcd_list" | grep -q " $1\$" || etcd 127.0.0.1 /v3/cluster/member/remove "{\"ID\":\"$1\"}"
}

# Prints etcd's data directory: from its manifest or, while a restore has removed that, from the loaded backup.
etcd_data_dir() {
    sed -n 's/^ *- --data-dir=//p; s/^ *dataDir: //p' \
        /etc/kubernetes/manifests/etcd.yaml "$RESTORE/cluster.yaml" 2>/dev/null |
        head -n 1 | grep . || say /var/lib/etcd
}

# Prints the PID of the pool's etcd, found by kubelet's container labels. A process name can be forged, and root runs
# binaries from this process's file system.
etcd_process() {
    etcd_filter='labels."io.kubernetes.container.name"==etcd,labels."io.kubernetes.pod.namespace"==kube-system'
    for container in $(ctr -n k8s.io containers ls -q "$etcd_filter"); do
        ctr -n k8s.io tasks ls | awk -v own="$container" '$1 == own && $3 == "RUNNING" {print $2}'
    done | head -n 1
}

# local_etcdctl TIMEOUT_SECONDS ARGS...: runs etcdctl against the local member. Set `etcd` to its PID first.
# shellcheck disable=SC2154
local_etcdctl() {
    seconds=$1
    shift
    timeout "$seconds" "/proc/$etcd/root/usr/local/bin/etcdctl" --endpoints=https://127.0.0.1:2379 \
        --cacert=/etc/kubernetes/pki/etcd/ca.crt \
        --cert=/etc/kubernetes/pki/etcd/healthcheck-client.crt \
        --key=/etc/kubernetes/pki/etcd/healthcheck-client.key \
        "$@" </dev/null
}

# etcd_status_field NAME [ADDRESS]: prints a number from a member's status, or nothing if it does not respond.
etcd_status_field() {
    etcd "${2:-127.0.0.1}" /v3/maintenance/status '{}' 2>/dev/null | sed -n "s/.*\"$1\": *\"\([0-9]*\)\".*/\1/p"
}
