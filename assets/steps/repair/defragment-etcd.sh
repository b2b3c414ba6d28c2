# shellcheck shell=sh
# Compacts etcd's history and defragments this server's member.
# Facts: compaction applies to all members, and fails if the revision is already compacted. Defragmentation blocks the
# member, and writes a copy of its database. Both work during a NOSPACE alarm. See "Maintenance" in the etcd
# documentation.
# include: etcd-lib
marker=defragmented-$POOLDECK_RUN

check() {
    has_marker "$marker" || { unsatisfied 'this run has not defragmented etcd'; return; }
    etcd_healthy 127.0.0.1 || unsatisfied 'etcd is down or has no quorum'
}

apply() {
    require_our_cluster
    has_marker "$marker" || defragment
    wait_until 60 etcd_healthy 127.0.0.1 ||
        fail 'etcd is not healthy after its defragmentation' 'check its log in /var/log/pods'
}

# Whether etcd serves the current revision, but no longer the one before it.
is_compacted() {
    local_etcdctl 20 get health >/dev/null 2>&1 &&
        ! local_etcdctl 20 get --rev=$((revision - 1)) health >/dev/null 2>&1
}

defragment() {
    etcd=$(etcd_process) revision=$(etcd_status_field revision) before=$(etcd_status_field dbSize)
    [ -n "$etcd" ] && [ -n "$revision" ] && [ -n "$before" ] ||
        retry_later 'etcd is not running on this server' 'check its log in /var/log/pods'
    output=$(local_etcdctl 900 compact --physical --command-timeout=15m "$revision" 2>&1) || is_compacted ||
        retry_later "failed to compact etcd
$(say "$output" | tail -n 1)" 'check its log in /var/log/pods'
    needed=$(etcd_status_field dbSizeInUse) free=$(df -B1 --output=avail "$(etcd_data_dir)" | tail -n 1)
    required=$((${needed:-$before} * 2))
    [ "$free" -gt "$required" ] ||
        fail "defragmentation needs $((required / 1000000)) MB, but only $((free / 1000000)) MB are free" \
            'free space on this server'
    output=$(local_etcdctl 900 defrag --command-timeout=15m 2>&1) || retry_later "failed to defragment etcd
$(say "$output" | tail -n 1)" 'check its log in /var/log/pods'
    after=$(etcd_status_field dbSize)
    [ -z "$after" ] || say "the database went from $((before / 1000000)) MB to $((after / 1000000)) MB"
    clear_marker 'defragmented-.*'
    set_marker "$marker"
}
