# shellcheck shell=sh
# Connects the captain to the pool's API for a step that it runs itself. Prints `::session:: TIME UPTIME KUBECONFIG`
# (seconds and base64), and then relays stdin and stdout to the API server until either side closes. That is a secret.
#
# `check` only reads. `apply` and `undo` pass the checks of every step in lib.sh, and `fetch` opens a further connection
# for them. These three hold a file open, by which fence.sh finds them. They open it before they check the epoch, and
# fence.sh records its epoch before it searches, so no session of an older captain escapes.
# include: shutdown-lib

check() { relay; }
apply() {
    require_confirmed_boot
    fetch
}
undo() { fetch; }
fetch() {
    mkdir -p "$API_SESSIONS" && command exec 8>>"$API_SESSIONS/$POOLDECK_FLEET.$POOLDECK_EPOCH" ||
        retry_later "cannot write to $API_SESSIONS" 'free up space in /run on this server'
    require_claim
    relay
}

relay() {
    ! pool_is_destroyed || exit_with 80 'the cluster no longer exists'
    [ -r /etc/kubernetes/admin.conf ] || inconclusive 'cannot read /etc/kubernetes/admin.conf'

    # Like kubectl, it uses the pool's endpoint, which also works while this host's API server is down.
    endpoint=$(local_api_url) endpoint=${endpoint#https://} endpoint=${endpoint%%/*}
    host=${endpoint%:*} port=${endpoint##*:}
    [ "$port" != "$endpoint" ] || port=443
    address=$(responding_address) || inconclusive "the API server at $endpoint does not accept connections"

    # Without --norc, a bash started by sshd would read ~/.bashrc, which may print. `wait -n` is not an option: it
    # misses a job that has already exited, and the relay would then never end.
    # shellcheck disable=SC2016 # bash expands them
    exec bash --norc -c '
        exec 3<>"/dev/tcp/$1/$2" 4<&0 || exit 3
        echo "::session:: $(date +%s.%N) $3 $(base64 -w 0 /etc/kubernetes/admin.conf)"
        cat <&3 2>&- &
        download=$!
        { cat; kill "$download"; } <&4 >&3 2>&- &
        wait "$download" 2>&-
        kill "$!" 2>&-' relay "$address" "$port" "$(uptime_seconds)"
}
# Prints the first address of `host` that accepts a connection. bash itself would wait minutes for one that is down.
responding_address() {
    for candidate in $(getent ahostsv4 "$host" | awk '!seen[$1]++ { print $1 }'); do
        timeout 3 bash --norc -c ": </dev/tcp/$candidate/$port" 2>/dev/null </dev/null || continue
        say "$candidate"
        return 0
    done
    return 1
}
