# shellcheck shell=sh
# Removes the etcd member POOLDECK_MEMBER (a decimal ID) at POOLDECK_MEMBER_HOST, unless it has come back. Runs on a
# control plane whose member is healthy.
# Facts: removing a member that is down never lowers the number of failures that etcd tolerates.
check() {
    members=$(etcd 127.0.0.1 /v3/cluster/member/list '{"linearizable":true}' 2>&1) || inconclusive "$members"
    case $members in *"\"$POOLDECK_MEMBER\""*) unsatisfied "etcd still has the member at $POOLDECK_MEMBER_HOST" ;; esac
}

apply() {
    require_our_cluster
    # One failed request does not show that the member is down.
    ! { member_responds || { sleep 2; member_responds; }; } ||
        fail "the etcd member at $POOLDECK_MEMBER_HOST is running again" \
            'find out which server that is before you remove it'
    # etcd refuses for five seconds after an election or a new member. `etcd_remove` recognizes only peers on port 2380.
    wait_until 15 remove || response=$(remove 2>&1) || retry_later "failed to remove the etcd member
$response" 'check the logs of the etcd pods'
    say "removed the etcd member at $POOLDECK_MEMBER_HOST"
}
member_responds() {
    etcd "$POOLDECK_MEMBER_HOST" /v3/maintenance/status '{}' 2>/dev/null |
        grep -q "\"member_id\": *\"$POOLDECK_MEMBER\""
}
remove() { (check) || etcd 127.0.0.1 /v3/cluster/member/remove "{\"ID\":\"$POOLDECK_MEMBER\"}"; }
