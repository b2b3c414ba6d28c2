# shellcheck shell=sh
# The pool's first network on this server, for a flat layer-2 room: a bridge for its pods, a route to every other member's, masquerade
# of what leaves the pool, forwarding accepted. It is files and a unit, so it is back after a reboot, and after a cable or a switch
# was gone, without a captain.
# It must never write into a chain that is not ours, but for one jump in FORWARD and one in POSTROUTING, nor touch a route of others.
# Facts: a pod that starts before kube-proxy has written its rules sends what is for a service out of the room, where it dies; the
# connection is tracked without a translation, so each of its retries dies too (CoreDNS sat there for 7 and 20 s after a create).
# What is refused is not tracked and is tried again at once. Routes of ours carry protocol 173, which no routing daemon has;
# kube-proxy puts its own jumps before ours, Docker and ufw drop after them; systemd-networkd removes routes that it does not know
# when it restarts, unless ManageForeignRoutes=no. When a link loses its carrier, networkd and NetworkManager take its addresses
# away, the kernel all routes that lead through it, and only their own ones come back; a reloaded firewall forgets our jumps.
# cloud-init (`manage_etc_hosts`) writes /etc/hosts anew at each boot, and kubelet knows its API by a name in it alone.
conflist=/etc/cni/net.d/10-pooldeck.conflist
unit=pooldeck-network.service

# routes_text prints `RANGE ADDRESS` lines, sorted as `ip route` is compared.
routes_text() { for route in $POOLDECK_ROUTES; do say "${route%%=*} ${route#*=}"; done | sort; }
# Pods get the MTU of the link that the members share.
mtu() {
    peer=${POOLDECK_ROUTES#*=}
    link=$(ip -o route get "${peer%% *}" 2>/dev/null | sed -n 's/.* dev \([^ ]*\).*/\1/p')
    [ -n "$link" ] || link=$(ip -o route show default | sed -n '1s/.* dev \([^ ]*\).*/\1/p')
    cat "/sys/class/net/$link/mtu" 2>/dev/null || echo 1500
}
# Our names in /etc/hosts, as prepare and preflight have put them there.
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
# The unit's script: the same at boot and now; it makes the live state equal to /etc/pooldeck/routes, and puts back the names that
# somebody has taken out of /etc/hosts. `keep` does so again whenever a link or an address changes (but for pods' own links), and once
# a minute, since nobody tells of a firewall's reload.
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
# An /etc/sysctl.conf is read after ours at boot.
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
    file_equals "$conflist" "$(conflist_text)" || { unsatisfied 'the pod network is not configured so'; return; }
    file_equals /etc/pooldeck/network "$(script_text)" && file_equals "/etc/systemd/system/$unit" "$(unit_text)" && file_equals /etc/pooldeck/routes "$(routes_text)" ||
        { unsatisfied 'the network'"'"'s files are otherwise'; return; }
    names=$(names_text)
    [ -z "$names" ] || file_equals /etc/pooldeck/hosts "$names" || { unsatisfied 'our names in /etc/hosts would not survive its being written anew'; return; }
    systemctl -q is-enabled "$unit" && systemctl -q is-active "$unit" || { unsatisfied "$unit is not active"; return; }
    live=$(ip route show proto 173 | awk '{print $1, $3}' | sort) || inconclusive 'routes cannot be read'
    [ "$live" = "$(routes_text)" ] || { unsatisfied 'the routes are otherwise'; return; }
    [ "$(cat /proc/sys/net/ipv4/ip_forward)" = 1 ] || { unsatisfied 'packets are not forwarded'; return; }
    iptables -w 5 -C FORWARD -j POOLDECK-FORWARD 2>/dev/null &&
        iptables -w 5 -C POOLDECK-FORWARD -s "$POOLDECK_POD_CIDR" -d "$POOLDECK_SERVICE_CIDR" -j REJECT 2>/dev/null && iptables -w 5 -C POOLDECK-FORWARD -s "$POOLDECK_POD_CIDR" -j ACCEPT 2>/dev/null &&
        iptables -w 5 -t nat -C POSTROUTING -j POOLDECK-MASQ 2>/dev/null && iptables -w 5 -t nat -C POOLDECK-MASQ -s "$POOLDECK_POD_CIDR" -j MASQUERADE 2>/dev/null ||
        unsatisfied 'the rules are otherwise'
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
    # enable reads the files anew by itself
    if ! systemctl -q is-enabled "$unit" 2>/dev/null; then systemctl -q enable "$unit"; elif [ -n "$changed" ]; then systemctl daemon-reload; fi
    systemctl restart "$unit" || {
        journalctl -q -o cat -n 5 -u "$unit"
        # A cable that is out for a moment is no other network: whether it is one, the step's deadline decides.
        retry_later 'the pod network could not be set up' 'servers of one pool have to be on one layer-2 network'
    }
}

undo() { undo_network; }
