# shellcheck shell=sh
# Verifies that etcd consists of exactly the healthy members in POOLDECK_ETCD, immediately before another one joins.
check() {
    reason=$(etcd_health) || { unsatisfied "$reason"; return; }
    others=$(etcd_unexpected) || inconclusive 'failed to list the etcd members'
    [ -z "$others" ] || { unsatisfied "etcd has unexpected members: $others"; return; }
    say "etcd is healthy on $POOLDECK_ETCD"
}

apply() { require_healthy_etcd; }
