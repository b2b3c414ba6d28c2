# shellcheck shell=bash
# Failure scenarios: foreign claims, stale epochs, interrupted steps and power loss. Sourced by `run`.

# assert_output TEXT: the last script's output must contain TEXT.
assert_output() { grep -qF -- "$1" "$log/out" || { cat "$log/out"; die "the output does not contain \`$1\`"; }; }
# state SERVER: prints the host state that cleanup must restore.
state() {
    on "$1" sh -c 'cat /etc/hosts /etc/fstab; cat /proc/swaps; ip route; ip -br link | cut -d " " -f 1; iptables-save 2>/dev/null | grep -E "^(-A|:[A-Z]+-)"
        cat /proc/sys/net/ipv4/ip_forward; lsmod; systemctl list-unit-files --state=masked --no-legend; find /etc /run /var/lib -xdev -name "*pooldeck*" ! -path "/run/pooldeck*" ! -path "*/systemd/*" ! -path "/var/lib/pooldeck"
        cat /etc/apt/sources.list.d/* 2>/dev/null; dpkg --get-selections | grep -w hold; findmnt -rno TARGET | grep -E "kubelet/|netns/cni"' 2>/dev/null || :
}

# Foreign claims, stale epochs and the host lock.
fencing() {
    number=1
    expect 1 s07 preflight apply; assert_output 'no fleet has claimed this server'
    fleet=91c2aaaa expect 0 s07 claim apply
    expect 1 s07 claim check
    expect 78 s07 claim apply; assert_output 'claimed by fleet 91c2, ops1 on jump1, 12:40'
    expect 78 s07 clean apply
    expect 78 s07 release apply
    expect 78 s07 fence apply
    fleet=91c2aaaa expect 0 s07 claim undo
    epoch=6 expect 0 s07 claim apply
    epoch=5 expect 79 s07 preflight apply; assert_output 'a newer captain (epoch 6) has taken over'
    epoch=7 expect 1 s07 fence check
    epoch=7 expect 0 s07 fence apply
    epoch=7 expect 0 s07 fence check
    epoch=6 expect 79 s07 preflight apply
    epoch=7
    expect 0 s07 preflight apply
    expect 0 s07 prepare apply
    on s07 flock -n /var/lib/pooldeck/lock true || die 'a child process inherited the lock'
    # A unit from an older epoch holds the lock. The fence step must outlast or stop it.
    on s07 sh -c 'mkdir -p /run/pooldeck/pooldeck-5f2a91c2-1-9-1-apply; echo "export POOLDECK_EPOCH='"'7'"'" >/run/pooldeck/pooldeck-5f2a91c2-1-9-1-apply/script
        systemd-run -q --remain-after-exit --unit=pooldeck-5f2a91c2-1-9-1-apply flock /var/lib/pooldeck/lock sleep 5'
    sleep 0.3
    epoch=8 expect 1 s07 fence check
    epoch=8 expect 0 s07 fence apply; assert_output 'of an older captain'
    epoch=8
    expect 0 s07 prepare undo
    expect 1 s07 prepare check
    expect 0 s07 claim undo
}

# Another process holds the dpkg lock. Steps must report it and wait.
apt_lock() {
    number=1
    expect 0 s07 claim apply
    on s07 sh -c 'systemd-run -q --unit=holder python3 -c "import fcntl, time; f = open(\"/var/lib/dpkg/lock-frontend\", \"w\"); fcntl.lockf(f, fcntl.LOCK_EX); time.sleep(25)"'
    sleep 1
    expect 0 s07 prepare apply; assert_output 'waiting for apt (pid '
    expect 0 s07 prepare check
}

# interrupt TARGET STEP SECONDS: starts apply and kills it after SECONDS.
interrupt() {
    local unit=pooldeck-cut-$RANDOM
    render "$1" "$2" target | on "$1" sh -c 'mkdir -p -m 700 /run/pooldeck/cut && cat >/run/pooldeck/cut/script'
    if [ "$2" = join ]; then execute "$1" token fetch; else :; fi 2>/dev/null | on "$1" sh -c 'cat >/run/pooldeck/cut/in; systemd-run -q --unit="$1" -p StandardInput=file:/run/pooldeck/cut/in sh /run/pooldeck/cut/script apply' - "$unit"
    sleep "$3"
    on "$1" systemctl kill -s KILL "$unit" 2>/dev/null || say "$2 on $1 had ended before $3 s"
    on "$1" sh -c 'rm -rf /run/pooldeck/cut' - "$unit"
    say "killed $2 on $1 after $3 s ($SECONDS)"
}
# Both clean and a retry must work wherever prepare is killed.
interrupted_prepare() {
    local seconds before
    number=1
    before=$(state s07)
    for seconds in 0.3 1.5 4 7; do
        expect 0 s07 claim apply
        interrupt s07 prepare "$seconds"
        expect 0 s07 clean apply
        expect 0 s07 verify-clean check
        expect 0 s07 release apply
        [ "$before" = "$(state s07)" ] || { diff <(echo "$before") <(state s07); die "not restored after interrupting prepare at $seconds s"; }
    done
    expect 0 s07 claim apply
    interrupt s07 prepare 3
    expect 0 s07 prepare apply
    expect 0 s07 prepare check
    ! on s07 dpkg --audit | grep . || die 'dpkg reports broken packages'
    # apt considers a half-installed package up to date.
    on s07 wget -qO /root/kubectl.deb "http://$LAB_NET.1:8080/kubectl_${version#v}-1.1_amd64.deb"
    on s07 sh -c 'apt-get -q -y remove --allow-change-held-packages kubectl >/dev/null
        systemd-run -q --unit=unpack apt-get -q -y install --allow-change-held-packages /root/kubectl.deb
        until tail -n 1 /var/log/dpkg.log | grep -q "half-installed kubectl"; do :; done
        systemctl kill -s KILL unpack; dpkg-query -W -f "\${db:Status-Status}" kubectl' | grep -qx half-installed || die 'kubectl is not half unpacked'
    expect 1 s07 prepare check
    expect 0 s07 prepare apply
    expect 0 s07 prepare check
    ! on s07 dpkg --audit | grep . || die 'dpkg reports broken packages'
}
# Both clean and a retry must work wherever init or join is killed.
interrupted_join() {
    local seconds s
    number=1
    for s in s01 s07; do for step in claim preflight prepare; do expect 0 $s $step apply; done & done; wait
    for seconds in 0.5 2 5; do
        interrupt s01 init "$seconds"
    done
    expect 0 s01 init apply
    expect 0 s01 init check
    expect 0 s01 network apply
    for seconds in 0.4 0.8 1.6 2.5; do
        interrupt s07 join "$seconds"
    done
    expect 0 s07 join apply
    expect 0 s07 join check
    await_node s07
    cluster delete node s07 >/dev/null
    expect 0 s07 join undo
    expect 1 s07 join check
    interrupt s07 join 1
    expect 0 s07 reset apply
    expect 0 s07 clean apply
    expect 0 s07 verify-clean check
    expect 0 s07 release apply
    interrupt s01 init 4
    expect 0 s01 reset apply
    expect 0 s01 reset check
    expect 0 s01 clean apply
    expect 0 s01 verify-clean check
}

workloads() {
    on s01 kubectl --kubeconfig /etc/kubernetes/admin.conf apply -f - >/dev/null <<J
{"apiVersion":"v1","kind":"List","items":[
{"apiVersion":"apps/v1","kind":"Deployment","metadata":{"name":"web"},"spec":{"replicas":4,"selector":{"matchLabels":{"app":"web"}},"template":{"metadata":{"labels":{"app":"web"}},
 "spec":{"terminationGracePeriodSeconds":1,"containers":[{"name":"web","image":"$LAB_NET.1:5000/busybox:1","command":["/bin/busybox","httpd","-f","-p","8080","-h","/www"]}]}}}},
{"apiVersion":"v1","kind":"Service","metadata":{"name":"web"},"spec":{"selector":{"app":"web"},"ports":[{"port":80,"targetPort":8080}]}},
{"apiVersion":"apps/v1","kind":"DaemonSet","metadata":{"name":"client"},"spec":{"selector":{"matchLabels":{"app":"client"}},"template":{"metadata":{"labels":{"app":"client"}},
 "spec":{"terminationGracePeriodSeconds":1,"containers":[{"name":"client","image":"$LAB_NET.1:5000/busybox:1","command":["/bin/busybox","sleep","9999"]}]}}}}]}
J
    cluster wait --for=condition=Available deployment/web --timeout=60s
    cluster rollout status daemonset/client --timeout=60s
}
cluster() { on s01 kubectl --kubeconfig /etc/kubernetes/admin.conf "$@"; }
# Pods on every worker must resolve and reach a Service and an external host.
# Static busybox can resolve names only with nslookup, not with wget.
assert_connectivity() {
    local pod name
    SECONDS=0
    for pod in $(cluster get pods -l app=client -o name); do
        for name in web.default.svc.cluster.local:80 external.lab:80; do
            until can_reach "$pod" "$name"; do [ "$SECONDS" -lt 60 ] || die "$pod does not reach $name"; done
        done
    done
    say 'pod connectivity: ok'
}
can_reach() {
    cluster exec "$1" -- /bin/busybox sh -c 'ip=$(busybox nslookup "${1%:*}" | busybox awk "/^Address: /{print \$2}")
        printf "GET / HTTP/1.0\r\n\r\n" | busybox nc -w 3 "$ip" "${1#*:}"' - "$2" 2>/dev/null | grep -q '200 OK'
}
# Pod networking before and after a power loss.
power_loss() {
    timed
    workloads
    assert_connectivity
    for s in s01 s02 s07; do "$lab" off "$s"; done
    for s in s01 s02 s07; do "$lab" on "$s"; done
    SECONDS=0
    until cluster get --raw=/readyz >/dev/null 2>&1; do sleep 0.5; [ "$SECONDS" -lt 90 ] || die 'no API after the reboot'; done
    for s in s01 s02 s07; do expect 0 $s prepare check; done
    await_dns
    cluster wait --for=condition=Ready pod -l app=client --timeout=60s >/dev/null
    cluster wait --for=condition=Available deployment/web --timeout=60s >/dev/null
    assert_connectivity
}

# Undoes every step in reverse order and verifies that the servers are clean.
rollback() {
    local s step
    timed
    workloads
    for s in s02 s07 s01; do
        cluster delete node "$s" >/dev/null
        for step in join init prepare claim; do
            case $step/${role[$s]} in
                join/control-plane | init/worker) continue ;;
            esac
            expect 0 "$s" "$step" undo
            expect 1 "$s" "$step" check
            [ "$step" = claim ] || expect 0 "$s" "$step" undo
        done
        expect 0 "$s" verify-clean check
    done
}
