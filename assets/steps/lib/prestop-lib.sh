# shellcheck shell=sh
# Runs a container's preStop hook as the kubelet would. It needs neither the kubelet nor the API server.
#
# Facts: `ctr tasks exec` uses the container's user, environment and directory. The kubelet accepts any HTTP status, and
# does not verify a certificate. A server may lack curl, which would also need the headers in its arguments.

# metadata_values FILE KEY: prints the values of a key in the output of container-metadata.awk.
metadata_values() { sed -n "s/^$2 //p" "$1"; }

# run_prestop_hook ID FILE SECONDS [POD_IP]: fails if the hook fails or takes longer. FILE has the container's metadata.
# The hook's output is discarded, because it can contain secrets.
run_prestop_hook() {
    case $(metadata_values "$2" hook) in
        '') ;;
        exec) run_exec_hook "$@" ;;
        http | https) run_http_hook "$@" ;;
        sleep)
            hook_seconds=$(metadata_values "$2" seconds)
            sleep $((hook_seconds < $3 ? hook_seconds : $3))
            ;;
        *) false ;;
    esac >/dev/null 2>&1
}

run_exec_hook() {
    metadata_values "$2" argument | {
        # A repeated attempt must not reuse the ID of a hook that is still running.
        set -- "$3" ctr -n k8s.io tasks exec --exec-id "pooldeck-prestop-$(uptime_seconds)" "$1"
        while IFS= read -r hook_argument; do
            # The dot keeps trailing line breaks.
            hook_argument=$(printf %b. "$hook_argument")
            set -- "$@" "${hook_argument%.}"
        done
        timeout -k 1 "$@" </dev/null
    }
}

run_http_hook() {
    hook_host=$(metadata_values "$2" host) hook_port=$(metadata_values "$2" port)
    [ -n "$hook_host" ] || hook_host=${4:-$(container_address "$1")}
    [ -n "$hook_host" ] && [ -n "$hook_port" ] || return 1
    case $hook_host in
        *:*) hook_address=[$hook_host]:$hook_port ;;
        *) hook_address=$hook_host:$hook_port ;;
    esac

    http_request "$2" "$hook_address" | if [ "$(metadata_values "$2" hook)" = https ]; then
        timeout -k 1 "$3" openssl s_client -quiet -connect "$hook_address"
    else
        # shellcheck disable=SC2016 # for bash
        timeout -k 1 "$3" bash -c 'exec 3<>"/dev/tcp/$0/$1" && cat >&3 && cat <&3' "$hook_host" "$hook_port"
    fi | head -c 10240 | grep -ac '^HTTP/1'
}
# http_request FILE ADDRESS
http_request() {
    {
        say "GET $(metadata_values "$1" path) HTTP/1.1"
        grep -qi '^header host:' "$1" || say "Host: $2"
        metadata_values "$1" header
        printf 'Connection: close\n\n'
    } | awk '{ printf "%s\r\n", $0 }'
}
# container_address ID: prints the first address in the container's network namespace.
container_address() {
    task_pid=$(ctr -n k8s.io tasks ls | awk -v id="$1" '$1 == id { print $2 }')
    nsenter -t "$task_pid" -n ip -o addr show scope global | awk 'NR == 1 { sub("/.*", "", $4); print $4 }'
}
