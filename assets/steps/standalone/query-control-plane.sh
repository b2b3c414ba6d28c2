# shellcheck shell=sh
# Answers the question in POOLDECK_QUERY, for a step that the captain runs itself. Read-only, and decides nothing.
# src/external/src/k8s/session/host.rs parses the output.
fetch() {
    case $POOLDECK_QUERY in
        gate) select_objects 3>&1 ;;
        etcd) etcd_members "$POOLDECK_ADDRESS" || say 'error: it does not respond, or has no quorum' ;;
        names) resolve_names ;;
    esac
}

# Prints two JSON arrays for each object of a gate: its name, and the values at the gate's path. If kubectl fails,
# prints `error: TEXT` instead.
select_objects() {
    if [ -n "$POOLDECK_NAMESPACE" ]; then set -- -n "$POOLDECK_NAMESPACE"; else set -- -A; fi
    [ -z "$POOLDECK_NAME" ] || set -- "$@" "--field-selector=metadata.name=$POOLDECK_NAME"
    [ -z "$POOLDECK_SELECTOR" ] || set -- "$@" "--selector=$POOLDECK_SELECTOR"
    query="jsonpath-as-json={range .items[*]}{.metadata.name}$POOLDECK_PATH{end}"
    # An error of the path goes on to quote the objects.
    error=$(k get "$POOLDECK_TYPE" "$@" -o "$query" 2>&1 >&3) ||
        say "error: $(say "$error" | grep -v '^Warning: ' | grep -vE '^[EWI][0-9]{4} ' | head -n 1 | cut -c -400)"
}

# Prints the full names of those POOLDECK_HOSTS that this host's DNS servers know.
resolve_names() {
    read -r own_name </proc/sys/kernel/hostname
    for short_name in $POOLDECK_HOSTS; do
        full_name=$(timeout 2 getent -s dns ahostsv4 "$short_name" | awk 'NR == 1 { print $3 }')
        # An address resolves to itself. systemd-resolved also answers for the host's own name, and from /etc/hosts.
        case $full_name in
            "$own_name") ;;
            *.*[a-z]) grep -qswF "$full_name" /etc/hosts || say "$full_name" ;;
        esac
    done
}
