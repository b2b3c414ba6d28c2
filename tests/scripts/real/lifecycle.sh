# shellcheck shell=bash disable=SC2154  # variables are defined in `run`
# The lifecycle and timed scenarios. Sourced by `run`.
lifecycle() {
    local s
    declare -A before
    preflight_problems s07
    # Existing firewall rules must survive cleanup.
    on s07 sh -c 'apt-get --version >/dev/null; nft add table ip site; nft add chain ip site input "{ type filter hook input priority 10; }"; nft add rule ip site input ip saddr 203.0.113.9 drop'
    for s in s01 s02 s07; do before[$s]=$(state "$s"); done
    for s in s01 s02 s07; do
        step "$s" claim
        number=$((number + 1)); expect 0 "$s" preflight apply; expect 0 "$s" preflight check
        step "$s" prepare
    done
    step s01 init
    step s01 network
    await_node s01
    for s in s02 s07; do
        step "$s" join
        await_node "$s"
    done
    await_dns
    for s in s07 s02; do
        cluster drain "$s" --ignore-daemonsets --timeout=60s >/dev/null
        step "$s" stop-kubelet
        cluster delete node "$s" >/dev/null
        leave "$s"
    done
    leave s01
    for s in s01 s02 s07; do
        [ "${before[$s]}" = "$(state "$s")" ] || { diff <(echo "${before[$s]}") <(state "$s"); die "$s was not restored"; }
    done
    on s07 nft list table ip site | grep -q 203.0.113.9 || die 'an existing firewall rule was removed'
}
# preflight_problems SERVER: preflight must report every problem at once and change nothing.
preflight_problems() {
    on "$1" sh -c 'mkdir -p /etc/kubernetes; : >/etc/kubernetes/kubelet.conf; sed -i "/127.0.1.1/d" /etc/hosts
        systemd-run -q --unit=taken python3 -m http.server 10250; echo nameserver 127.0.0.1 >>/etc/resolv.conf
        nft "add table inet closed; add chain inet closed input { type filter hook input priority 0; policy drop; }
            add rule inet closed input ct state established accept; add rule inet closed input iif lo accept"'
    expect 0 "$1" claim apply
    variables() { printf '%s\n' "POOLDECK_MIRRORS=http://$LAB_NET.1:8080 http://$LAB_NET.1:9" POOLDECK_VERSION=v1.35.0; }
    until on "$1" python3 -c 'import socket; socket.create_connection(("127.0.0.1", 10250))' 2>/dev/null; do sleep 0.1; done
    expect 1 "$1" preflight check
    assert_output 'port 10250/tcp is in use'; assert_output ':9 is unreachable'; assert_output 'of another Kubernetes'; assert_output 'requires cgroup v2'
    assert_output 'custom firewall'; assert_output 'nameserver 127.0.0.1'
    ! grep -q ':8080' "$log/out" || die 'a reachable mirror was reported'
    expect 1 "$1" preflight apply
    ! on "$1" grep -q pooldeck /etc/hosts || die 'preflight changed /etc/hosts'
    on "$1" sh -c 'systemctl stop taken; rm -rf /etc/kubernetes; nft delete table inet closed; sed -i "\$d" /etc/resolv.conf'
    # shellcheck source-path=SCRIPTDIR
    . "$here/variables.sh"
    expect 0 "$1" preflight check
    expect 0 "$1" claim undo
    on "$1" sh -c 'printf "127.0.1.1\ts07.lab\ts07\n" >>/etc/hosts'
}
# The captain runs the steps on the Kubernetes API itself, so kubectl stands in for them.
await_node() {
    cluster wait "node/$1" --for=create --timeout=120s >/dev/null
    cluster wait "node/$1" --for=condition=Ready --timeout=120s >/dev/null
    cluster annotate "node/$1" --overwrite pooldeck/joined=true >/dev/null
}
await_dns() { cluster -n kube-system wait deployment/coredns --for=condition=Available --timeout=120s >/dev/null; }
leave() {
    step "$1" reset
    step "$1" clean
    expect 0 "$1" verify-clean check
    expect 0 "$1" verify-clean apply
    step "$1" release
}
# Creates a pool as the captain does: check, apply, check, on all servers in parallel.
timed() {
    local s started=${EPOCHREALTIME/./}
    for s in s01 s02 s07; do
        {
            time_step "$s" claim
            time_step "$s" preflight
            time_step "$s" prepare
            : >"$log/ready.$s"
        } &
    done
    wait_for_file "$log/ready.s01"
    time_step s01 init
    time_step s01 network
    for s in s01 s02 s07; do
        {
            if [ "$s" != s01 ]; then
                wait_for_file "$log/ready.$s"
                time_step "$s" join
            fi
            await_node "$s"
        } &
    done
    wait
    await_dns
    say "total: $(((${EPOCHREALTIME/./} - started) / 1000)) ms"
}
wait_for_file() { until [ -e "$1" ]; do sleep 0.05; done; }
# time_step TARGET STEP: prints the milliseconds taken by check, apply and check.
time_step() {
    local verb code times='' before
    for verb in check apply check; do
        before=${EPOCHREALTIME/./} code=0
        execute "$1" "$2" "$verb" >"$log/time_step.$1.$2.$verb" 2>&1 || code=$?
        times="$times $verb $(((${EPOCHREALTIME/./} - before) / 1000))"
        [ "$verb" != apply ] || [ "$code" = 0 ] || [ "$code" = 75 ] || { cat "$log/time_step.$1.$2.$verb"; die "$2 on $1 exited with $code"; }
    done
    [ "$code" = 0 ] || { cat "$log/time_step.$1.$2.check"; die "$2 on $1 failed verification"; }
    printf '%6d  %-4s %-12s%s\n' $(((${EPOCHREALTIME/./} - started) / 1000)) "$1" "$2" "$times"
}
