# shellcheck shell=sh
# Tests Flannel's network between nodes. Each node has the first address of its pod CIDR on flannel.1.

# silent_hosts PORT ADDRESS...: prints those that neither accept nor refuse a TCP connection within two seconds.
silent_hosts() {
    port=$1
    shift
    # shellcheck disable=SC2016 # for the inner shell
    answered=$(timeout 2 bash --norc -c 'for host; do { : <"/dev/tcp/$host/$0"; echo "$host"; } & done; wait' \
        "$port" "$@" 2>/dev/null)
    printf '%s\n' "$@" | grep -vxF "${answered:-none}"
}
# silent_nodes ADDRESSES: prints those that do not answer through the overlay. A closed port is tried first, because the
# kubelet logs each connection without a TLS handshake. SSH comes last, for a firewall that passes pod traffic but drops
# the others.
silent_nodes() {
    peers=$1
    # shellcheck disable=SC2086 # one word per address
    for port in 9 10250 22; do [ -z "$peers" ] || peers=$(silent_hosts $port $peers); done
    say "$peers" | head -n 200
}
