# shellcheck shell=sh
# Prints the last POOLDECK_BYTES bytes that the log POOLDECK_SOURCE received in the last POOLDECK_SECONDS, in base64.
# With POOLDECK_LINES, it prints what follows POOLDECK_CURSOR instead, and then a line `-- cursor: CURSOR`.
# Read-only. The output may contain secrets, which the captain redacts.
# Facts: the kubelet keeps container logs in /var/log/pods/NAMESPACE_POD_UID/CONTAINER, also while the API server is
# down, and gzips old ones. containerd starts each line with the local time in RFC 3339 format. Events have UTC times.
# include: events.gotmpl
POD_LOGS=/var/log/pods

# A server that was rolled back has no claim, but its logs explain the failure.
may_run_unclaimed() { [ -n "${POOLDECK_OUTSIDE_POOL:-}" ]; }

# newer_than TIME: prints the lines whose first field sorts at or after TIME.
newer_than() { awk -v time="$1" '$1 >= time'; }

journal() { journalctl "$@" --since "@$since" --utc --output short-iso-precise --quiet --no-pager; }

static_pod_log() {
    set -- "$POD_LOGS/kube-system_$1"-*/"$1"
    [ -d "$1" ] || { say "no log directory matches $1" >&2; return 1; }
    files=$(find "$@" -type f ! -name '*.tmp' -newermt "@$since" -printf '%T@ %p\n') || return
    # The note about an unreadable file passes the filter, because letters sort after digits.
    say "$files" | sort -n | while read -r _ file; do
        [ -z "$file" ] || gzip -cdf "$file" || say "pooldeck: failed to read $file"
    done | newer_than "$(date -d "@$since" +%FT%T)"
}

# Prints what AppArmor and SELinux denied. The kernel logs these unless auditd runs, whose records have Unix times.
denials() {
    # The pipeline would hide an unreadable journal.
    journal --lines 1 >/dev/null || return
    {
        journal _TRANSPORT=kernel _TRANSPORT=audit
        [ ! -e /var/log/audit/audit.log ] ||
            awk -F 'audit[(]' -v since="$since" '$2 + 0 >= since' /var/log/audit/audit.log
    } | grep -aE 'apparmor="DENIED"|avc: +denied' || :
}

# Prints the package manager's recent output, and then the versions of the node's software.
packages_log() {
    for file in /var/log/apt/term.log /var/log/dnf.log; do
        [ -z "$(find "$file" -newermt "@$since" 2>/dev/null)" ] || tail -n 300 "$file"
    done
    say '--- installed versions'
    uname -srm
    set -- kubelet kubeadm kubectl kubernetes-cni containerd.io containerd runc iptables systemd apt dnf rpm
    if has dpkg-query; then dpkg-query -W "$@" 2>/dev/null; else rpm -q "$@"; fi || :
}

events() {
    # kubectl would otherwise write its discovery cache.
    lines=$(k_local --cache-dir=/dev/null get events --all-namespaces -o "go-template=$EVENTS_GOTMPL") || return
    say "$lines" | newer_than "$(date -u -d "@$since" +%FT%T)" | sort
}

# Prints the journal entries after the cursor, or else the last ones. journalctl may omit the cursor if there are none.
tail_journal() {
    if [ -n "$POOLDECK_CURSOR" ]; then
        set -- "$@" --after-cursor "$POOLDECK_CURSOR"
    else
        set -- "$@" --lines "$POOLDECK_LINES"
    fi
    journalctl "$@" --utc --output short-iso-precise --no-hostname --show-cursor --quiet --no-pager
}

# Prints the log of a container of POOLDECK_POD (NAMESPACE_NAME), by default of the one that wrote last.
# POOLDECK_INSTANCE is 1 for its latest run and 2 for the one before. The cursor is FILE:OFFSET, and is followed by
# the selected container and all containers.
tail_container() {
    files=$(find "$POD_LOGS/$POOLDECK_POD"_* -mindepth 2 -maxdepth 2 -type f -name '*.log' -printf '%T@ %p\n' \
        2>/dev/null | sort -rn | cut -d ' ' -f 2)
    [ -n "$files" ] || { say "no container of this pod has started on this server" >&2; return 1; }
    containers=$(say "$files" | awk -F / '!seen[$(NF - 1)]++ { printf "%s ", $(NF - 1) }')
    container=${POOLDECK_CONTAINER:-${containers%% *}}
    case " $containers" in
        *" $container "*) ;;
        *) say "the pod has logs only of these containers: $containers" >&2; return 1 ;;
    esac
    file=$(say "$files" | awk -F / -v name="$container" '$(NF - 1) == name' | sed -n "${POOLDECK_INSTANCE}p")
    [ -n "$file" ] || { say "the kubelet has kept no log of a previous container" >&2; return 1; }
    position=$(find "$file" -printf '%i-%f:%s') || return
    size=${position##*:} offset=0
    [ "${POOLDECK_CURSOR%:*}" != "${position%:*}" ] || offset=${POOLDECK_CURSOR##*:}
    [ "$offset" -le "$size" ] || offset=0
    [ $((size - offset)) -le "$POOLDECK_BYTES" ] || offset=$((size - POOLDECK_BYTES))
    tail -c "+$((offset + 1))" "$file" | head -c "$((size - offset))"
    printf '\n-- cursor: %s %s %s\n' "$position" "$container" "$containers"
}

tail_log() {
    case $POOLDECK_SOURCE in
        kubelet | containerd) tail_journal --unit "$POOLDECK_SOURCE" ;;
        kernel) tail_journal _TRANSPORT=kernel ;;
        *) tail_container ;;
    esac
}

read_log() {
    if [ -n "${POOLDECK_LINES:-}" ]; then
        tail_log
        return
    fi
    since=$(($(date +%s) - POOLDECK_SECONDS))
    case $POOLDECK_SOURCE in
        kubelet | containerd) journal --unit "$POOLDECK_SOURCE" ;;
        events) events ;;
        kernel) journal _TRANSPORT=kernel ;;
        denials) denials ;;
        'packages') packages_log ;;
        *) static_pod_log "$POOLDECK_SOURCE" ;;
    esac
}

fetch() {
    # sh has no pipefail, so the status of read_log follows its error output.
    { errors=$({ { read_log; say "status $?" >&2; } | tail -c "$POOLDECK_BYTES" | base64 -w 0 >&5; } 2>&1); } 5>&1
    case $errors in
        *'status 0') ;;
        'status '?) report error 'the log is empty or does not exist yet' >&2; return 1 ;;
        *) report error "$(say "$errors" | tail -n 2 | head -n 1)" >&2; return 1 ;;
    esac
}
