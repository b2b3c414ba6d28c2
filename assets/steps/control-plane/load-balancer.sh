# shellcheck shell=sh
# Runs keepalived for the address POOLDECK_VIP, and HAProxy in front of the API servers in POOLDECK_ENDPOINT_IP.
# Removes both if POOLDECK_VIP is empty. They have their own units and files, so a site's configuration is not touched.
# Earlier addresses stay, because nodes may still use them, unless POOLDECK_RELEASE=1.
# POOLDECK_NEW_VIP: an address that no host may answer on yet.
# Facts: a VRRP backup takes over after three missed advertisements (RFC 3768), so in under four seconds. Every HAProxy
# forwards to all healthy API servers, so the address need not follow them. Under the RHEL family's SELinux policy,
# keepalived may run systemctl only from a script in /usr/libexec/keepalived, and HAProxy needs a boolean to connect to
# port 6443.
# include: cleanup-lib firewall-lib packages-lib sources-lib
needs_proxy() { true; }

interface=$(ip -o addr show to "$POOLDECK_NODE_IP" | awk '{ print $2; exit }')
addresses=$({
    say "$POOLDECK_VIP"
    [ -n "${POOLDECK_RELEASE:-}" ] || sed -n 's|^ *\([0-9.]*\)/32$|\1|p' /etc/keepalived/pooldeck.conf 2>/dev/null
} | sort -u)

# A 401 comes from a running API server that does not allow anonymous requests, and a 403 from one that cannot read its
# RBAC rules. A regular expression would need `execmem` in SELinux.
#
# Each API server is checked twice. The fast check in `ready` chooses where new connections go. The slow one closes
# existing connections after 12 to 24 seconds: requests hang on an API server whose etcd member is down, a kubelet does
# not reconnect by itself, and its Node becomes NotReady after 40 seconds. A slow etcd makes every API server unready at
# once. The backup servers then accept connections, and keep them, because reconnecting clients add to the load.
haproxy_config() {
    cat <<END
# $MARK
global
    user haproxy
    group haproxy
    log /dev/log daemon notice
    hard-stop-after 10m

defaults
    mode tcp
    log global
    timeout connect 1s
    timeout check 5s
    timeout client 4h
    timeout server 4h
    option httpchk GET /readyz
    http-check expect status 200,401

backend ready
    default-server check inter 1s fastinter 500ms rise 1 fall 3
$(for address in $POOLDECK_ENDPOINT_IP; do say "    server $address $address:6443 check-ssl verify none"; done)

listen kube-apiserver
    bind :8443
    balance roundrobin
    retries 3
    option redispatch 1
    option tcpka
    option allbackups
    default-server check inter 2s rise 1 fall 6 tcp-ut 10s
END
    left=0
    for address in $POOLDECK_ENDPOINT_IP; do
        say "    server $address $address:6443 check-ssl verify none on-marked-down shutdown-sessions"
        say "    server $address-unready $address:6443 backup no-check"
        left=$((left + 1))
    done
    # The first rules choose among the ready servers at random. The others apply if the last server is not ready.
    for address in $POOLDECK_ENDPOINT_IP; do
        say "    use-server $address if { srv_is_up(ready/$address) } { rand($left) eq 0 }"
        left=$((left - 1))
    done
    for address in $POOLDECK_ENDPOINT_IP; do say "    use-server $address if { srv_is_up(ready/$address) }"; done
}
keepalived_config() {
    cat <<END
# $MARK
global_defs {
    enable_script_security
    script_user root
    vrrp_garp_master_refresh 60
}
vrrp_script haproxy {
    script $HAPROXY_CHECK
    interval 2
    timeout 10
    fall 2
}
vrrp_instance kube_api {
    state BACKUP
    nopreempt
    interface $interface
    virtual_router_id $POOLDECK_ROUTER_ID
    advert_int 1
    track_script {
        haproxy
    }
    virtual_ipaddress {
$(for address in $addresses; do say "        $address/32"; done)
    }
}
END
}
# unit DESCRIPTION LINE...: prints a service with these lines.
unit() {
    printf '%s\n' "# $MARK" '[Unit]' "Description=$1" Wants=network-online.target After=network-online.target \
        '[Service]' Restart=always RestartSec=1
    shift
    printf '%s\n' "$@" KillMode=mixed '[Install]' WantedBy=multi-user.target
}

check() {
    if [ -z "$POOLDECK_VIP" ]; then
        ! has_marker load-balancer || unsatisfied 'keepalived and HAProxy are still configured'
        return
    fi
    file_equals /etc/haproxy/pooldeck.cfg "$(haproxy_config)" &&
        file_equals /etc/keepalived/pooldeck.conf "$(keepalived_config)" &&
        ! has_marker 'load-balancer-reload-.*' ||
        { unsatisfied 'keepalived and HAProxy are not configured'; return; }
    missing=$(firewall_missing) || inconclusive 'cannot read the firewall rules'
    [ -z "$missing" ] || { unsatisfied "firewall rules are missing: $missing"; return; }
    [ -z "$(blocking_booleans)" ] ||
        { unsatisfied 'SELinux does not allow HAProxy to connect to the API servers'; return; }
    is_serving || { unsatisfied 'keepalived or HAProxy is not running'; return; }
    is_held || unsatisfied "no server holds $POOLDECK_VIP"
}
# Succeeds if this server is the VRRP master and has the virtual IP, or if another server answers on any configured
# address. An earlier address counts in that case, because the master may be reconfigured later in the run.
is_held() {
    for address in $addresses; do
        ! is_own_address "$address" || { is_own_address "$POOLDECK_VIP"; return; }
    done
    for address in $addresses; do
        ! timeout 2 bash -c ": </dev/tcp/$address/8443" 2>/dev/null || return 0
    done
    return 1
}
# Prints the SELinux booleans that keep HAProxy from connecting to port 6443. Each policy has only one of them.
blocking_booleans() {
    for boolean in $HAPROXY_BOOLEANS; do
        ! getsebool "$boolean" 2>/dev/null | grep -q ' off$' || say "$boolean"
    done
}
allow_haproxy_in_selinux() {
    for boolean in $(blocking_booleans); do
        set_marker "selinux-$boolean"
        error=$(setsebool -P "$boolean" on 2>&1) || fail "failed to set the SELinux boolean $boolean
$error" "run $(as_command setsebool -P "$boolean" on) on the server"
    done
}
is_serving() {
    for name in haproxy keepalived; do
        systemctl -q is-active "kube-api-$name" && systemctl -q is-enabled "kube-api-$name" || return
    done
    timeout 3 bash -c ': </dev/tcp/127.0.0.1/8443' 2>/dev/null
}

# Sending a datagram makes the kernel resolve the address with ARP, which even a host that drops all traffic answers.
require_unused_address() {
    ! grep -qsF " $1/32" /etc/keepalived/pooldeck.conf || return 0
    assigned=$(ip -o addr show to "$1") || cannot_check_address "$1"
    [ -z "$assigned" ] || fail "$1 is already an address of this server" 'choose an unused address for `--vip`'
    ip neigh del "$1" dev "$interface" 2>/dev/null || :
    bash -c "echo >/dev/udp/$1/9" 2>/dev/null || :
    ! wait_until 4 neighbor "$1" ||
        fail "$1 is in use by the host with MAC address $(neighbor "$1")" 'choose an unused address for `--vip`'
    # `neighbor` also fails if `ip` does.
    ip neigh show to "$1" dev "$interface" nud reachable >/dev/null || cannot_check_address "$1"
}
cannot_check_address() { retry_later "cannot check whether $1 is in use" 'check that `ip` works on this server'; }
neighbor() { ip neigh show to "$1" dev "$interface" nud reachable | awk '{ print $3 }' | grep .; }

install_packages() {
    missing=$(for name in haproxy keepalived; do has "$name" || say "$name"; done)
    unfinished=$(for name in haproxy keepalived; do ! is_partly_installed "$name" || say "$name"; done)
    for name in $missing; do set_marker "installing-$name"; done
    # shellcheck disable=SC2086 # one word per package
    [ -z "$missing$unfinished" ] || install_distribution_packages $missing $unfinished
    # A new package enables its own unit. That of a package which the site installed is left alone.
    for name in haproxy keepalived; do
        has_marker "installing-$name" || continue
        systemctl -q disable --now "$name" || retry_later "failed to disable $name.service"
        clear_marker "installing-$name"
    done
}
# An interrupted dpkg can leave the program without its user account.
is_partly_installed() { has "$1" && [ -z "$(packages_version "$1")" ] && [ -n "$(packages present "$1")" ]; }
# configure NAME FILE TEXT: the marker makes the reload happen even if the step is interrupted.
configure() {
    file_equals "$2" "$3" || set_marker "load-balancer-reload-$1"
    write_file "$2" 644 "$3"
    systemctl -q enable --now "kube-api-$1" || not_running
    if has_marker "load-balancer-reload-$1" && [ -n "$was_serving" ]; then
        systemctl reload "kube-api-$1" || not_running
    fi
    clear_marker "load-balancer-reload-$1"
}
# `systemctl stop` also fails if the units do not exist yet. A service that kept running would not be reloaded.
stop_services() {
    systemctl -q stop kube-api-keepalived kube-api-haproxy 2>/dev/null && return 0
    for name in keepalived haproxy; do
        ! systemctl -q is-active "kube-api-$name" ||
            retry_later "failed to stop kube-api-$name" "check $(as_command journalctl -u "kube-api-$name")"
    done
}
not_running() {
    fail "keepalived or HAProxy failed to start
$(journalctl -q -o cat -n 6 -p warning -u kube-api-haproxy -u kube-api-keepalived)" \
        'check that port 8443 is free, and `journalctl -u kube-api-haproxy -u kube-api-keepalived`'
}

apply() {
    require_our_cluster
    [ -n "$POOLDECK_VIP" ] || { remove_load_balancer; return; }
    [ -n "$interface" ] ||
        fail "no interface has the address $POOLDECK_NODE_IP" 'check the network configuration of this server'
    [ -z "${POOLDECK_NEW_VIP:-}" ] || require_unused_address "$POOLDECK_NEW_VIP"
    mkdir -p "$STATE/kept"
    install_packages
    set_marker load-balancer
    firewall_open
    allow_haproxy_in_selinux
    write_file "$HAPROXY_CHECK" 755 "#!/bin/sh
# $MARK
exec systemctl -q is-active kube-api-haproxy"
    was_serving=yes
    is_serving || { was_serving=''; stop_services; }
    write_file /etc/systemd/system/kube-api-haproxy.service 644 "$(
        unit 'HAProxy for the Kubernetes API' Type=notify LimitNOFILE=65536 \
            "ExecStart=$(command -v haproxy) -Ws -f /etc/haproxy/pooldeck.cfg" \
            'ExecReload=/bin/kill -USR2 $MAINPID' SuccessExitStatus=143
    )"
    pid_options='-p /run/kube-api-keepalived.pid -r /run/kube-api-vrrp.pid'
    write_file /etc/systemd/system/kube-api-keepalived.service 644 "$(
        unit 'keepalived for the Kubernetes API' \
            "ExecStart=$(command -v keepalived) --dont-fork --vrrp -f /etc/keepalived/pooldeck.conf $pid_options" \
            'ExecReload=/bin/kill -HUP $MAINPID'
    )"
    systemctl daemon-reload
    configure haproxy /etc/haproxy/pooldeck.cfg "$(haproxy_config)"
    configure keepalived /etc/keepalived/pooldeck.conf "$(keepalived_config)"
    wait_until 20 is_serving || not_running
    if ! wait_until 30 is_held; then
        hint="check that no other cluster on this network uses the VRRP router ID $POOLDECK_ROUTER_ID,"
        hint="$hint and look for SELinux denials with \`ausearch -m avc\`"
        retry_later "keepalived is running, but no server holds $POOLDECK_VIP
$(journalctl -q -o cat -n 4 -u kube-api-keepalived)" "$hint"
    fi
    say "balancing $POOLDECK_VIP over $POOLDECK_ENDPOINT_IP"
}

undo() { remove_load_balancer; }
