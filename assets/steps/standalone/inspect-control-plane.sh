# shellcheck shell=sh
# Reports etcd's members and alarms, the readiness of the API servers in POOLDECK_CONTROL_PLANES, and whether the
# endpoint POOLDECK_API answers, if that is set. With Flannel, also tests the overlay network to each node. Read-only.
# It also reads the counters of etcd and the API servers, and tests the port of each kubelet in POOLDECK_KUBELETS.
# src/model/src/cluster/control_plane.rs parses the output.
# Facts: a member list that is not linearizable needs no quorum. Concurrent writes of up to 4096 bytes to a pipe do not
# mix. Each start of kubectl takes 0.1 s of CPU, and one of openssl a tenth of that.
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

# query_etcd ADDRESS PATH [JSON]: a GET request, or a POST with JSON. kubectl takes over if openssl is missing or fails,
# because it also gives the better error.
query_etcd() {
    method=${3:+POST} body=${3:-} pki=/etc/kubernetes/pki/etcd
    response=$(printf '%s %s HTTP/1.0\r\nContent-Length: %s\r\n\r\n%s' "${method:-GET}" "$2" ${#body} "$body" |
        timeout 5 openssl s_client -quiet -connect "$1:2379" -cert $pki/healthcheck-client.crt \
            -key $pki/healthcheck-client.key -CAfile $pki/ca.crt -no-CApath -verify_return_error 2>/dev/null)
    case $?:$response in
        124:*) say 'no response within 5 s' && false ;;
        *:'HTTP/1.'?' 200 '*) say "$response" | sed '1,/^\r$/d' ;;
        *) if [ -n "$body" ]; then etcd "$@"; else etcd_kubectl "$1" get --raw "$2"; fi ;;
    esac
}

# The next two print the series that src/model/src/cluster/counters.rs reads, separated by semicolons.
etcd_metrics() {
    query_etcd "$1" /metrics | grep -E -e '^process_start_time_seconds ' \
        -e '^etcd_disk_(wal_fsync|backend_commit)_duration_seconds_(count|bucket.le="0.(256|512)")' \
        -e '^etcd_server_(slow_apply|proposals_failed|read_indexes_failed|leader_changes_seen)_total ' \
        -e '^grpc_server_started_total.grpc_method="(Range|Txn)"' | tr '\n' ';'
}
api_metrics() {
    k --server="https://$1:6443" --tls-server-name=kubernetes --request-timeout=5s get --raw=/metrics/slis |
        grep -E '^(process_start_time_seconds |kubernetes_healthchecks_total.name="etcd",)' | tr '\n' ';'
}

inspect_api_server() {
    if record "api/$1" api_is_ready "$1"; then
        record "api-metrics/$1" api_metrics "$1"
    elif checks=$(failed_health_checks); then
        say "api-unready/$1 ok $checks"
    fi
}

# A complete handshake leaves no error in the kubelet's log. One that waits for its serving certificate aborts the
# handshake, although its port is open. Loading the system's CAs would triple the CPU time.
silent_kubelets() {
    for kubelet in $POOLDECK_KUBELETS; do
        case $(timeout 3 openssl s_client -no-CAfile -no-CApath -state -connect "$kubelet:10250" 2>&1 </dev/null) in
            *SSL_connect:*) ;;
            *) say "$kubelet" ;;
        esac &
    done
    wait
}

inspect_etcd() {
    for address in 127.0.0.1 $POOLDECK_CONTROL_PLANES; do
        members=$(record members query_etcd "$address" /v3/cluster/member/list '{}') && break
    done
    say "$members"
    record quota sed -n 's/^ *- --quota-backend-bytes=//p' /etc/kubernetes/manifests/etcd.yaml
    statuses=$(for host in $(peer_hosts); do
        record "member/$host" query_etcd "$host" /v3/maintenance/status '{}' &
    done)
    # One write for each line, so that it cannot mix with other records.
    say "$statuses" | while IFS= read -r status; do say "$status"; done

    # The alarms are listed only if there may be any, which saves a request.
    if shows_no_alarm "$statuses"; then
        say 'alarms ok {}'
    else
        record alarms query_etcd "$address" /v3/maintenance/alarm '{"action":"GET"}'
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
    for address in $POOLDECK_CONTROL_PLANES; do inspect_api_server "$address" & done
    [ -z "${POOLDECK_KUBELETS:-}" ] || ! has openssl || record silent-kubelets silent_kubelets &
    [ -z "$POOLDECK_API" ] ||
        record endpoint k --server="https://$POOLDECK_API" --request-timeout=5s get --raw=/livez/ping &
    [ ! -e /sys/class/net/flannel.1 ] || record overlay inspect_overlay &
    if ! has_external_etcd; then
        for address in $POOLDECK_CONTROL_PLANES; do record "etcd-metrics/$address" etcd_metrics "$address" & done
        inspect_etcd
    fi
    wait
    say end
}
