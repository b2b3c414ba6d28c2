# shellcheck shell=sh
# Collects evidence on why a node fails. Read-only, and bounded in time and size. src/model/src/host/evidence.rs parses
# the output and describes its lines.
# POOLDECK_POD_CIDRS: the pod CIDRs of the other nodes, to which Flannel must have routes.
# POOLDECK_THOROUGH=1: also inspects the services, the system containers, the configuration and the host.
# POOLDECK_COMPONENTS: the static pods that this node must run. POOLDECK_ETCD: the other etcd members.
# POOLDECK_RESTARTING: the containers whose last error is wanted, even if they run again.
# POOLDECK_UPSTREAMS: the DNS resolvers that CoreDNS cannot reach, as ADDRESS/PORT.
# Facts: containerd keeps each container's exit status in a JSON file. The kubelet links each container's log to
# /var/log/containers/POD_NAMESPACE_CONTAINER-ID.log, and keeps the previous container of a pod that restarts.
# include: etcd-lib firewall-lib installed-lib next-boot-lib overlay-lib
# include: crashed-containers.awk failed-plugin.awk last-error.awk
manifests=/etc/kubernetes/manifests
recently() { say $(($(date +%s) - 400)); }

# section FUNCTION: prints its output with one write, so that it does not mix with that of other sections.
# The query of a URL can be a signature.
section() {
    text=$("$1" 2>/dev/null </dev/null | redact_urls | sed 's,\(://[^ ?"]*\)?[^ "\\]*,\1,g' | cut -c -800 |
        head -c 4000) && say "$text"
}

overlay() {
    [ -n "${POOLDECK_POD_CIDRS:-}" ] && routes=$(ip -4 route show) || return 0
    expected=$(say "$POOLDECK_POD_CIDRS" | tr ' ' '\n')
    routed=$(say "$routes" | cut -d ' ' -f 1 | grep -xF "$expected")
    say "$expected" | grep -vxF "${routed:-none}" | head -n 20 | sed 's/^/unrouted /'
    [ ! -e /sys/class/net/flannel.1 ] ||
        silent_nodes "$(say "$routed" | cut -d / -f 1)" | grep . | head -n 20 | sed 's/^/silent /'
}
# Prints the rules that drop packets, except those of Kubernetes and its CNI. Rules for a node's ports come first.
firewall() {
    drops=$({ timeout 3 iptables-save; timeout 3 nft list ruleset; } |
        grep -E -- '-j (DROP|REJECT)|^:INPUT DROP|[[:space:]](drop|reject)\b' |
        grep -viE 'kube|flannel|cali-|cilium|docker|hook forward|invalid|mark|127\.0\.0\.0' |
        sed 's/^[[:space:]]*//; s/ \[[0-9]*:[0-9]*\]$//')
    { say "$drops" | grep -wE "$(flannel_port)|10250|6443|2379|2380"; say "$drops"; } | awk 'NF && !seen[$0]++' |
        head -n 2 | sed 's/^/firewall /'
    firewall_manager | sed 's/^/firewall-manager /'
}

unit_state() {
    case $(timeout 3 systemctl show "$1" -p LoadState -p ActiveState -p SubState) in
        *LoadState=masked*) say masked ;;
        *SubState=auto-restart* | *ActiveState=failed*)
            # systemd gives the number of a signal as the status. A container's status is 128 more.
            case $(timeout 3 systemctl show "$1" -p ExecMainCode --value):$(main_status "$1") in
                2:9) say exited:137 ;;
                *) say "exited:$(main_status "$1")" ;;
            esac
            ;;
        *ActiveState=inactive*) say stopped ;;
        *ActiveState=*) say running ;;
    esac
}
main_status() { timeout 3 systemctl show "$1" -p ExecMainStatus --value; }
# unit NAME ERRORS_FUNCTION PROBE...: reports a service, and then its latest errors.
unit() {
    name=$1 errors=$2
    shift 2
    state=$(unit_state "$name")
    if [ "$state" = running ]; then
        timeout 4 "$@" >/dev/null
        # A service that does not listen yet may be about to exit again.
        case $? in 0) ;; 124) state=hung ;; *) sleep 2 && state=$(unit_state "$name") ;; esac
    fi
    [ -z "$state" ] || say "unit $name $state"
    "$errors" "$(recently)" | sed "s/^/log $name /"
}
containerd_errors() {
    timeout 10 journalctl -qrt containerd --since "@$1" -n 300 -o cat |
        sed -nE 's/^time="[^"]*" level=(error|fatal) //p; t; /^(containerd|panic):/p' | awk '!seen[$0]++ && count++ < 2'
}
containerd_unit() { unit containerd containerd_errors ctr version; }
# containerd keeps running if plugins fail to load. It lists them in the order of their dependencies.
cri() {
    plugins=$(timeout 4 ctr plugins ls -d) || return 0
    say "$plugins" | awk "$FAILED_PLUGIN_AWK"
}
kubelet_unit() {
    # The kubelet of a server that has not joined yet always exits.
    [ ! -e /var/lib/kubelet/kubeadm-flags.env ] && [ ! -e /etc/kubernetes/kubelet.conf ] ||
        unit kubelet kubelet_errors kubectl --kubeconfig=/dev/null --server=http://127.0.0.1:10248 get --raw=/healthz
}

system_namespaces='kube-system kube-flannel calico-system'
# Sets `statuses` to the directory with the status of each container.
find_statuses() {
    root=$(sed -nE "s/^root *= *[\"']([^\"']*).*/\\1/p" /etc/containerd/config.toml)
    statuses=${root:-/var/lib/containerd}/io.containerd.grpc.v1.cri/containers
    [ -d "$statuses" ]
}
containers() {
    find_statuses || return 0
    states=$(for namespace in $system_namespaces; do
        for log in /var/log/containers/*_"$namespace"_*.log; do
            id=${log##*-} name=${log##*_"$namespace"_}
            [ ! -e "$statuses/${id%.log}/status" ] || say "${name%-*} $log $(cat "$statuses/${id%.log}/status")"
        done
    done | awk -v now="$(date +%s)" "$CRASHED_CONTAINERS_AWK")
    say "$states" | grep -v '^[^ ]* running$' | head -n 8 | while read -r name status log message; do
        [ -z "$name" ] ||
            say "container $name $status $({ say "- - - $message"; tail -n 400 "$log"; } | awk "$LAST_ERROR_AWK")"
    done
    for name in ${POOLDECK_COMPONENTS:-}; do
        say "$states" | grep -q "^$name " || say "container $name absent $(start_error "$name")"
    done
}
# Prints the last error of the instance that has exited last, for each container in POOLDECK_RESTARTING.
last_exits() {
    [ -n "${POOLDECK_RESTARTING:-}" ] && find_statuses || return 0
    for name in $POOLDECK_RESTARTING; do
        log=$(for namespace in $system_namespaces; do
            for log in /var/log/containers/*_"${namespace}_$name"-*.log; do
                id=${log##*_"${namespace}_$name"-}
                sed -n "s|.*\"FinishedAt\":\([1-9][0-9]*\).*|\1 $log\n|p" "$statuses/${id%.log}/status"
            done
        done | sort -n | tail -n 1)
        [ -z "$log" ] || tail -n 400 "${log#* }" | awk "$LAST_ERROR_AWK" | sed "/^$/d; s/^/log $name /"
    done
}
# start_error COMPONENT: prints the kubelet's last error about a static pod or its manifest.
start_error() {
    timeout 4 journalctl -qru kubelet --since "@$(recently)" -n 1000 -o cat |
        sed -nE "\\,pod=\"kube-system/$1-|/$1\\.yaml,s/^E[0-9]{4} [^]]*\\] //p" |
        grep -vE 'mirror pod|[Ee]vent|status for pod' | head -n 1
}

# Values in `env` can be secrets. The captain masks the other kinds.
drift() {
    has_installed_copies || say untracked
    drifted_files | head -n 8 | while read -r change file; do
        say "$change $file"
        [ "$change" != changed ] || diff "$INSTALLED$file" "$file" |
            sed -nE 's/value: .*/value: (redacted)/; s/^<[[:space:]]*(- )?/- /p; s/^>[[:space:]]*(- )?/+ /p' |
            head -n 6 | sed "s|^|diff $file |"
    done
}

# Prints what keeps a component from starting, whatever its configuration and data are.
obstacles() {
    for directory in /var/lib/kubelet /var/lib/containerd "$(etcd_data_dir)"; do
        timeout 2 df --output=avail,itotal,iavail,target "$directory" | awk '
            NR == 2 && $1 < 20000 { print "obstacle host " $4 " has no free space" }
            NR == 2 && $2 > 0 && $3 < 100 { print "obstacle host " $4 " has no free inodes" }'
        timeout 2 findmnt -n -o OPTIONS,TARGET -T "$directory" | tail -n 1 |
            sed -n 's/^ro\(,[^ ]*\)\?  *\(.*\)/obstacle host \2 is read-only/p'
    done | sort -u
    listeners=$(timeout 3 ss -Hltnp)
    for entry in kubelet:10250 etcd:2379 etcd:2380 etcd:2381 kube-apiserver:6443 kube-controller-manager:10257 \
        kube-scheduler:10259; do
        process=$(say "$listeners" |
            sed -n "s/^[^:]*:\\([^ ]*:\\)\\?${entry#*:} .*((\"\\([^\"]*\\).*/\\2/p" | head -n 1)
        # The kernel truncates process names.
        case ${entry%:*} in
            "$process"*) ;;
            *) say "obstacle ${entry%:*} $process listens on its port ${entry#*:}" ;;
        esac
    done
    for name in ${POOLDECK_COMPONENTS:-}; do
        sed -nE 's,^ *- --[a-z0-9-]*=(/etc/kubernetes/(pki/[A-Za-z0-9_./-]*|[a-z-]*\.conf))$,\1,p' \
            "$manifests/$name.yaml" | sort -u | while read -r file; do
            [ -s "$file" ] || say "obstacle $name $file is missing or empty"
        done
    done
}
host() {
    [ "$(wc -l </proc/swaps)" -le 1 ] || allows_swap || say swap
    if was_prepared; then
        grep -qw overlay /proc/filesystems || say 'module overlay'
        [ -e /proc/sys/net/bridge ] || say 'module br_netfilter'
    fi
    read -r hostname </proc/sys/kernel/hostname
    [ "$(say "$hostname" | tr '[:upper:]' '[:lower:]')" = "$POOLDECK_NODE" ] || ! kubelet_uses_hostname ||
        say "hostname $hostname"
    ! grep -s . "$STATE/kept/hosts" | grep -qvxFf /etc/hosts || say hosts
}
# The running kubelet decides, because its unit may not read the file that has the flag.
kubelet_uses_hostname() {
    [ -e /etc/kubernetes/kubelet.conf ] || return 1
    pid=$(timeout 3 systemctl show kubelet -p MainPID --value)
    if [ "${pid:-0}" = 0 ]; then
        ! has_hostname_override
    else
        ! grep -qaF -e --hostname-override "/proc/$pid/cmdline"
    fi
}
# The kubelet reads this file for each new sandbox, also on the host's network. A flag overrides the drop-ins, which
# override the main configuration. An empty value means that no file is read.
# Sets `file`.
find_resolv_conf() {
    setting=$(sed -nE 's/^[^#]*(resolvConf"? *:|--resolv-conf[= ]) *["'\'']?([^"'\'', }]*).*/=\2/p' \
        /var/lib/kubelet/config.yaml /etc/kubernetes/kubelet-config.yaml /etc/kubernetes/kubelet.conf.d/*.conf \
        /var/lib/kubelet/kubeadm-flags.env /etc/default/kubelet /etc/sysconfig/kubelet | tail -n 1)
    file=/etc/resolv.conf
    [ -z "$setting" ] || file=${setting#=}
}
resolver() {
    find_resolv_conf
    [ -z "$file" ] || [ -e "$file" ] || say "resolv-conf $file"
}
upstreams() {
    find_resolv_conf
    [ -z "$file" ] || awk '$1 == "nameserver" { print $1, $2 }' "$file" | head -n 8
    for upstream in $POOLDECK_UPSTREAMS; do say "resolver ${upstream%/*} $(resolver_state "$upstream")" & done
    wait
}
# resolver_state ADDRESS/PORT: see ResolverState in evidence.rs.
resolver_state() {
    if answers_root_query "$1" 1; then
        say answers
    elif answers_root_query "$1" 0; then
        say cannot-recurse
    else
        say silent
    fi
}
# answers_root_query ADDRESS/PORT RECURSE: sends the query `. IN NS` (RFC 1035) with the flag RD set to 1 or 0.
answers_root_query() {
    # shellcheck disable=SC2016 # for the inner shell
    timeout 2 bash --norc -c 'exec 3<>"/dev/udp/$0" && printf "$1" >&3 && head -c 2 <&3' \
        "$1" "id\\x0$2"'\0\0\1\0\0\0\0\0\0\0\0\2\0\1' | grep -q id
}
# Prints what keeps Flannel's plugin from attaching pods.
flannel_files() {
    is_running flanneld || return 0
    for file in /run/flannel/subnet.env /opt/cni/bin/flannel /etc/cni/net.d/10-flannel.conflist; do
        [ -s "$file" ] || say "flannel-file $file"
    done
    for plugin in loopback bridge host-local portmap; do [ -x "/opt/cni/bin/$plugin" ] || say "cni-plugin $plugin"; done
    # A node's /24 has 253 addresses for pods.
    set -- /var/lib/cni/networks/cbr0/[0-9]*
    [ $# -lt 253 ] || say no-pod-addresses
}
api() {
    [ -s /etc/kubernetes/kubelet.conf ] || return 0
    response=$(timeout 6 kubectl --kubeconfig /etc/kubernetes/kubelet.conf --request-timeout=4s \
        get --raw "/api/v1/nodes/$POOLDECK_NODE" 2>&1 >/dev/null) && return 0
    # A missing Node has a remedy of its own.
    say "api ${response:-no response}" | tail -n 1 | sed '/(NotFound)/d; s/ - did you specify.*//'
}
# A member that has lost its data directory starts a new, empty cluster if it was the first one.
etcd_identity() {
    own=$(etcd_status_field cluster_id)
    if [ -z "$own" ]; then
        ls "$(etcd_data_dir)"/member/wal/*.wal >/dev/null || say no-etcd-data
        return
    fi
    others=$(for address in ${POOLDECK_ETCD:-}; do etcd_status_field cluster_id "$address" & done | grep .)
    [ "$(say "$others" | grep -cvx "$own")" -lt 2 ] || say separate-etcd
}

check() {
    section overlay &
    [ -z "${POOLDECK_UPSTREAMS:-}" ] || section upstreams &
    [ -z "${POOLDECK_THOROUGH:-}" ] ||
        for part in containerd_unit cri kubelet_unit containers last_exits drift obstacles host resolver \
            flannel_files api firewall ${POOLDECK_ETCD:+etcd_identity}; do
            section "$part" &
        done
    wait
    say end
}
