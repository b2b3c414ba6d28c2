# shellcheck shell=sh
# Clears etcd's NOSPACE alarms and proves that etcd accepts writes. Runs on a control plane whose member is healthy.
# A CORRUPT alarm is never cleared, because the members' data would still differ.
# POOLDECK_ETCD: the members whose databases must be below POOLDECK_PERCENT of POOLDECK_QUOTA (bytes).
# Facts: granting a lease is a write that the quota applies to, and the lease expires by itself.
# include: etcd-lib
marker=etcd-writable-$POOLDECK_RUN

# Prints `MEMBER_ID ALARM` for each alarm.
alarms() {
    response=$(etcd 127.0.0.1 /v3/maintenance/alarm '{"action":"GET"}' 2>&1) || { say "$response"; return 1; }
    say "$response" | tr '{' '\n' | sed -n 's/.*"memberID": *"\([0-9]*\)", *"alarm": *"\([A-Z]*\)".*/\1 \2/p; t
        s/.*"alarm": *"\([A-Z]*\)".*/0 \1/p'
}
# Prints each member whose database is still too large. Fails if one does not respond.
oversized() {
    for address in $POOLDECK_ETCD; do
        size=$(etcd_status_field dbSize "$address")
        [ -n "$size" ] || { say "etcd on $address does not respond"; return 1; }
        [ $((size * 100)) -lt $((POOLDECK_QUOTA * POOLDECK_PERCENT)) ] ||
            say "$address: $((size * 100 / POOLDECK_QUOTA))% of the quota"
    done
}

check() {
    active=$(alarms) || inconclusive "$active"
    [ -z "$active" ] || { unsatisfied "etcd has the alarm ${active##* }"; return; }
    has_marker "$marker" || unsatisfied 'this run has not tested a write'
}

apply() {
    require_our_cluster
    # `pool reconfigure` cannot raise the quota, because it writes to the cluster and the alarm returns at once.
    hint='delete objects that are not needed, or raise `--quota-backend-bytes` in /etc/kubernetes/manifests/etcd.yaml'
    hint="$hint on one control plane after another and in \`cluster_configuration\`; then repeat the repair"
    active=$(alarms) || retry_later "cannot read etcd's alarms
$active"
    for member in $(say "$active" | sed -n 's/ NOSPACE$//p'); do
        deactivation="{\"action\":\"DEACTIVATE\",\"memberID\":\"$member\",\"alarm\":\"NOSPACE\"}"
        response=$(etcd 127.0.0.1 /v3/maintenance/alarm "$deactivation" 2>&1) ||
            retry_later "failed to clear the NOSPACE alarm
$response"
        say 'cleared a NOSPACE alarm'
    done
    large=$(oversized) || retry_later "cannot read the size of etcd's database
$large" 'check the logs of the etcd pods'
    response=$(etcd 127.0.0.1 /v3/lease/grant '{"TTL":"5"}' 2>&1) || {
        [ -n "$large" ] || retry_later "etcd still rejects writes
$response" 'check the logs of the etcd pods'
        fail "etcd still rejects writes, because its data does not fit its quota
$large" "$hint"
    }
    [ -z "$large" ] || fail "etcd's database is still nearly full, so the alarm may return
$large" "$hint"
    clear_marker 'etcd-writable-.*'
    set_marker "$marker"
}
