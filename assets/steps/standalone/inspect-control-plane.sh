# shellcheck shell=sh
# Reports etcd's members and alarms, the readiness of the API servers in POOLDECK_CONTROL_PLANES, and whether the
# endpoint POOLDECK_API answers, if that is set. With Flannel, also tests the overlay network to each node. Read-only.
# src/model/src/cluster/control_plane.rs parses the output.
# Facts: a member list that is not linearizable needs no quorum. Concurrent writes of up to 4096 bytes to a pipe do not
# mix.
# include: certificates-lib overlay-lib

# record SUBJECT COMMAND...: prints `SUBJECT ok|failed OUTPUT` as one line. Of an error, it keeps the innermost cause.
record() {
    subject=$1
    shift
    if output=$("$@" 2>&1); then
        # shellcheck disable=SC2086 # joins the lines
        (set -f && set -- $output && say "$subject ok $*")
    else
        say "$subject failed $(failed_health_checks || innermost_cause)"
        return 1
    fi
}
failed_health_checks() { say "$output" | grep -o '\[-\][a-z0-9/-]* failed' | cut -c 4- | paste -sd , | grep .; }
innermost_cause() {
    say "$output" | tail -n 1 |
        sed 's/ - did you specify.*//; s/^.*connect: //; s/^Unable to connect to the server: //' | cut -c -200
}
# Prints the hosts of the etcd members in `members`.
peer_hosts() {
    say "$members" | grep -o '"peerURLs": *\[ *"[^"]*' | sed 's|.*://||; s/:[0-9]*$//' | sort -u | head -n 16
}

inspect_etcd() {
    for address in 127.0.0.1 $POOLDECK_CONTROL_PLANES; do
        members=$(record members etcd "$address" /v3/cluster/member/list '{}') && break
    done
    say "$members"
    record quota sed -n 's/^ *- --quota-backend-bytes=//p' /etc/kubernetes/manifests/etcd.yaml
    statuses=$(for host in $(peer_hosts); do record "member/$host" etcd "$host" /v3/maintenance/status '{}' & done)
    # One write for each line, so that it cannot mix with other records.
    say "$statuses" | while IFS= read -r status; do say "$status"; done

    # Each start of kubectl takes 0.1 s of CPU, so the alarms are listed only if there may be any.
    if shows_no_alarm "$statuses"; then
        say 'alarms ok {}'
    else
        record alarms etcd "$address" /v3/maintenance/alarm '{"action":"GET"}'
    fi
}
# shows_no_alarm STATUSES: a member's status lists all alarms of its cluster in `errors`, which is omitted if it is
# empty (StatusResponse in etcd's rpc.proto).
shows_no_alarm() {
    case $1 in
        *'"errors"'*) false ;;
        *' ok {'*) true ;;
        *) false ;;
    esac
}

# Prints this node's address in the overlay, and then those of the nodes that do not answer through it.
inspect_overlay() {
    ip -o -4 addr show dev flannel.1 | awk '{ sub("/.*", "", $4); print $4; exit }'
    # With direct routing, the routes to some pod CIDRs use another interface.
    network=$(sed -n 's/^FLANNEL_NETWORK=//p' /run/flannel/subnet.env)
    silent_nodes "$(ip -4 route show root "$network" | awk '$2 == "via" { sub("/.*", "", $1); print $1 }')"
}

check() {
    [ -r /etc/kubernetes/admin.conf ] || inconclusive 'cannot read /etc/kubernetes/admin.conf'
    for address in $POOLDECK_CONTROL_PLANES; do record "api/$address" api_is_ready "$address" & done
    [ -z "$POOLDECK_API" ] ||
        record endpoint k --server="https://$POOLDECK_API" --request-timeout=5s get --raw=/livez/ping &
    [ ! -e /sys/class/net/flannel.1 ] || record overlay inspect_overlay &
    has_external_etcd || inspect_etcd
    wait
    say end
}
