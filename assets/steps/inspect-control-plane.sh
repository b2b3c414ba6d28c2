# shellcheck shell=sh
# Reports etcd's members and alarms, the readiness of the API servers in POOLDECK_CONTROL_PLANES, and whether the endpoint
# POOLDECK_API answers, if that is set. Read-only. src/model/control_plane.rs parses the output.
# Facts: a member list that is not linearizable needs no quorum. Concurrent writes of up to 4096 bytes to a pipe do not mix.

# record SUBJECT COMMAND...: prints `SUBJECT ok|failed OUTPUT` as one line. Of an error, it keeps the innermost cause.
record() {
    subject=$1
    shift
    if output=$("$@" 2>&1); then
        # shellcheck disable=SC2086 # joins the lines
        (set -f && set -- $output && say "$subject ok $*")
    else
        say "$subject failed $(say "$output" | grep -o '\[-\][a-z0-9/-]* failed' | cut -c 4- | paste -sd , | grep . ||
            say "$output" | tail -n 1 | sed 's/ - did you specify.*//; s/^.*connect: //; s/^Unable to connect to the server: //' | cut -c -200)"
        return 1
    fi
}

inspect_etcd() {
    for address in 127.0.0.1 $POOLDECK_CONTROL_PLANES; do
        members=$(record members etcd "$address" /v3/cluster/member/list '{}') && break
    done
    say "$members"
    record quota sed -n 's/^ *- --quota-backend-bytes=//p' /etc/kubernetes/manifests/etcd.yaml
    record alarms etcd "$address" /v3/maintenance/alarm '{"action":"GET"}' &
    for host in $(say "$members" | grep -o '"peerURLs": *\[ *"[^"]*' | sed 's|.*://||; s/:[0-9]*$//' | sort -u | head -n 16); do
        record "member/$host" etcd "$host" /v3/maintenance/status '{}' &
    done
    wait
}

check() {
    [ -r /etc/kubernetes/admin.conf ] || inconclusive 'cannot read /etc/kubernetes/admin.conf'
    for address in $POOLDECK_CONTROL_PLANES; do record "api/$address" api_is_ready "$address" & done
    [ -z "$POOLDECK_API" ] || record endpoint k --server="https://$POOLDECK_API" --request-timeout=5s get --raw=/livez/ping &
    has_external_etcd || inspect_etcd
    wait
    say end
}
