# shellcheck shell=sh
# Configures the pod network for a flat layer-2 network: a bridge, a route to each other member's node CIDR, forwarding
# and masquerading. A systemd unit restores it after a reboot or link loss, without a captain.
# Other routes and chains must stay untouched, except for one jump each in FORWARD and POSTROUTING.
# Facts:
# - Service traffic sent before kube-proxy has written its rules is tracked without NAT, so its retries fail too (this
#   delayed CoreDNS by up to 20 s). Rejected packets are not tracked.
# - No routing daemon uses protocol 173, so it identifies our routes.
# - kube-proxy inserts its jumps before ours; Docker and ufw drop after them. A firewall reload removes ours.
# - systemd-networkd removes unknown routes on restart unless ManageForeignRoutes=no.
# - After a carrier loss, networkd and NetworkManager restore only their own routes.
# - cloud-init (`manage_etc_hosts`) rewrites /etc/hosts at boot, and the kubelet needs it to resolve the API endpoint.
conflist=/etc/cni/net.d/10-pooldeck.conflist
unit=pooldeck-network.service

# Prints sorted `CIDR ADDRESS` lines for comparison with `ip route`.
routes_text() { for route in $POOLDECK_ROUTES; do say "${route%%=*} ${route#*=}"; done | sort; }
# Pods get the MTU of the link that the members share.
mtu() {
    peer=${POOLDECK_ROUTES#*=}
    link=$(ip -o route get "${peer%% *}" 2>/dev/null | sed -n 's/.* dev \([^ ]*\).*/\1/p')
    [ -n "$link" ] || link=$(ip -o route show default | sed -n '1s/.* dev \([^ ]*\).*/\1/p')
    cat "/sys/class/net/$link/mtu" 2>/dev/null || echo 1500
}
# Prints the /etc/hosts entries written by prepare and preflight.
names_text() { sed -n '/^# pooldeck-begin /,/^# pooldeck-end /p' /etc/hosts; }
conflist_text() {
    printf '{"cniVersion":"1.0.0","name":"pooldeck","plugins":[
{"type":"bridge","bridge":"cni0","isGateway":true,"hairpinMode":true,"mtu":%s,"ipam":{"type":"host-local","ranges":[[{"subnet":"%s"}]],"routes":[{"dst":"0.0.0.0/0"}]}},
{"type":"portmap","capabilities":{"portMappings":true}}]}' "$(mtu)" "$POOLDECK_NODE_CIDR"
}
unit_text() {
    cat <<EOT
# $MARK
[Unit]
Description=Pod network of pool $POOLDECK_POOL (pooldeck)
After=network-online.target nftables.service netfilter-persistent.service
After=ufw.service firewalld.service docker.service
Before=kubelet.service
StartLimitIntervalSec=0
[Service]
Type=exec
ExecStartPre=/bin/sh /etc/pooldeck/network
ExecStart=/bin/sh /etc/pooldeck/network keep
Restart=always
RestartSec=2
[Install]
WantedBy=multi-user.target
EOT
}
# Prints the unit's script, which restores the routes, firewall rules and /etc/hosts entries. `keep` repeats it when a
# non-pod link or address changes, and every minute because firewall reloads raise no event.
script_text() {
    cat <<EOT
# $MARK; run by $unit
pods=$POOLDECK_POD_CIDR
services=$POOLDECK_SERVICE_CIDR
EOT
    cat <<'EOT'
set -eu
PATH=/usr/sbin:/usr/bin:/sbin:/bin
if [ "${1-}" = keep ]; then
    { ip -o monitor link address & while sleep 60; do echo; done; } |
        while read -r event; do
            case $event in *veth*) ;; *) sh "$0" || : ;; esac
        done
    exit
fi
if [ -e /etc/pooldeck/hosts ] &&
    ! grep -qs '^# pooldeck-begin endpoint' /etc/hosts; then
    touch /etc/hosts &&
        awk 1 /etc/hosts /etc/pooldeck/hosts >/etc/pooldeck/new &&
        mv /etc/pooldeck/new /etc/hosts || echo '/etc/hosts cannot be written'
fi
echo 1 >/proc/sys/net/ipv4/ip_forward
# /etc/sysctl.conf can override our setting at boot.
[ ! -e /proc/sys/net/bridge/bridge-nf-call-iptables ] ||
    echo 1 >/proc/sys/net/bridge/bridge-nf-call-iptables
iptables-restore -w 10 --noflush <<RULES
*filter
:POOLDECK-FORWARD - [0:0]
-A POOLDECK-FORWARD -s $pods -d $services -j REJECT
-A POOLDECK-FORWARD -s $pods -j ACCEPT
-A POOLDECK-FORWARD -d $pods -j ACCEPT
COMMIT
*nat
:POOLDECK-MASQ - [0:0]
-A POOLDECK-MASQ -d $pods -j RETURN
-A POOLDECK-MASQ -d 224.0.0.0/4 -j RETURN
-A POOLDECK-MASQ -s $pods -j MASQUERADE
COMMIT
RULES
iptables -w 10 -C FORWARD -j POOLDECK-FORWARD 2>/dev/null ||
    iptables -w 10 -I FORWARD -j POOLDECK-FORWARD
iptables -w 10 -t nat -C POSTROUTING -j POOLDECK-MASQ 2>/dev/null ||
    iptables -w 10 -t nat -I POSTROUTING -j POOLDECK-MASQ
ip route show proto 173 | while read -r range _; do
    grep -q "^$range " /etc/pooldeck/routes || ip route del "$range" proto 173
done
while read -r range member; do
    for try in 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 17 18 19 20 last; do
        ip route replace "$range" via "$member" proto 173 2>/dev/null && break
        [ "$try" != last ] || {
            echo "no route to $range: $member is not on a link of this server"
            exit 1
        }
        sleep 0.2
    done
done </etc/pooldeck/routes
EOT
}

check() {
    file_equals "$conflist" "$(conflist_text)" || { unsatisfied 'the CNI configuration is missing or outdated'; return; }
    file_equals /etc/pooldeck/network "$(script_text)" && file_equals "/etc/systemd/system/$unit" "$(unit_text)" && file_equals /etc/pooldeck/routes "$(routes_text)" ||
        { unsatisfied 'the pod network files are missing or outdated'; return; }
    names=$(names_text)
    [ -z "$names" ] || file_equals /etc/pooldeck/hosts "$names" || { unsatisfied 'the saved /etc/hosts entries are missing or outdated'; return; }
    systemctl -q is-enabled "$unit" && systemctl -q is-active "$unit" || { unsatisfied "$unit is not active"; return; }
    live=$(ip route show proto 173 | awk '{print $1, $3}' | sort) || inconclusive 'routes cannot be read'
    [ "$live" = "$(routes_text)" ] || { unsatisfied 'pod routes are missing or outdated'; return; }
    [ "$(cat /proc/sys/net/ipv4/ip_forward)" = 1 ] || { unsatisfied 'IP forwarding is disabled'; return; }
    iptables -w 5 -C FORWARD -j POOLDECK-FORWARD 2>/dev/null &&
        iptables -w 5 -C POOLDECK-FORWARD -s "$POOLDECK_POD_CIDR" -d "$POOLDECK_SERVICE_CIDR" -j REJECT 2>/dev/null && iptables -w 5 -C POOLDECK-FORWARD -s "$POOLDECK_POD_CIDR" -j ACCEPT 2>/dev/null &&
        iptables -w 5 -t nat -C POSTROUTING -j POOLDECK-MASQ 2>/dev/null && iptables -w 5 -t nat -C POOLDECK-MASQ -s "$POOLDECK_POD_CIDR" -j MASQUERADE 2>/dev/null ||
        unsatisfied 'iptables rules are missing'
}

apply() {
    write_file "$conflist" 644 "$(conflist_text)"
    write_file /etc/pooldeck/routes 644 "$(routes_text)"
    names=$(names_text)
    [ -z "$names" ] || write_file /etc/pooldeck/hosts 644 "$names"
    write_file /etc/systemd/networkd.conf.d/pooldeck.conf 644 "# $MARK
[Network]
ManageForeignRoutes=no"
    changed=
    write_file /etc/pooldeck/network 755 "$(script_text)"
    write_file "/etc/systemd/system/$unit" 644 "$(unit_text)"
    # `enable` implies a daemon-reload.
    if ! systemctl -q is-enabled "$unit" 2>/dev/null; then systemctl -q enable "$unit"; elif [ -n "$changed" ]; then systemctl daemon-reload; fi
    systemctl restart "$unit" || {
        journalctl -q -o cat -n 5 -u "$unit"
        # A brief link loss looks like a routed network, so retry until the step's deadline.
        retry_later 'the pod network could not be set up' 'servers of one pool have to be on one layer-2 network'
    }
}

undo() { undo_network; }
