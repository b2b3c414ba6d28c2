# shellcheck shell=sh
# Verifies that no lost control plane in POOLDECK_ADDRESSES answers on the ports of etcd or the API server. Read-only.
# The captain may have lost only SSH access to one, and two clusters with the same CA would both serve the nodes.
check() {
    answers=$(for address in $POOLDECK_ADDRESSES; do
        for port in 2379 2380 6443; do
            { ! timeout 3 bash -c ": </dev/tcp/$address/$port" 2>/dev/null || say "$address:$port"; } &
        done
    done; wait)
    [ -z "$answers" ] || unsatisfied "an old control plane still answers on $(say "$answers" | sort | xargs)"
}

apply() { reason=$(check) || fail "$reason" 'power it off, then resume the run'; }
