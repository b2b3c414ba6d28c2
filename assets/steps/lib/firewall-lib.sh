# shellcheck shell=sh
# The firewall interface. ufw and firewalld each implement `missing` (prints the required rules that do not exist),
# `add RULE` and `remove RULE`. Only rules that were missing are recorded and later removed. A firewall is never
# reloaded, which would discard its runtime rules.
# Facts: the ports are from "Ports and Protocols" in the Kubernetes reference. NodePort traffic is translated before it
# is filtered, so the rules for the pod CIDR cover it.
# include: firewalld-zones.awk

# Prints `firewalld`, `ufw`, or nothing if neither is active. systemctl exits 1 if it cannot reach systemd, and
# firewalld may be active then.
firewall_manager() {
    if has firewall-cmd && { systemctl -q is-active firewalld || [ $? = 1 ]; }; then
        say firewalld
    elif has ufw && grep -qsiE '^ENABLED="?yes' /etc/ufw/ufw.conf; then
        say ufw
    fi
}
# Prints `PORT/PROTOCOL [SOURCE]`. Only the API server is open to any source.
firewall_ports() {
    [ "$POOLDECK_ROLE" = worker ] || say 6443/tcp
    [ -z "${POOLDECK_VIP:-}" ] || say 8443/tcp
    for network in $POOLDECK_NODE_NETWORKS; do
        # ufw lists rules in these short forms.
        network=${network%/32} && network=${network#0.0.0.0/0}
        say "10250/tcp $network"
        [ "${POOLDECK_CNI:-flannel}" != flannel ] || say "$(flannel_port)/udp $network"
        for addon_port in ${POOLDECK_ADDON_PORTS:-}; do say "$addon_port $network"; done
        [ "$POOLDECK_ROLE" = worker ] || printf '%s\n' "2379/tcp $network" "2380/tcp $network"
    done
}
firewall_missing() { [ -z "$(firewall_manager)" ] || "$(firewall_manager)_missing"; }
firewall_open() {
    firewall=$(firewall_manager)
    rules=$(firewall_missing) || retry_later "cannot read the rules of $firewall"
    [ -z "$rules" ] || say "$rules" | while read -r rule; do
        remember firewall "$firewall $rule"
        # shellcheck disable=SC2086 # a rule is a list of arguments
        "${firewall}_add" $rule
    done
}
firewall_close() {
    remembered firewall | while read -r firewall rule; do
        # shellcheck disable=SC2086
        ! has "$firewall" || "${firewall}_remove" $rule
    done
    rm -f "$STATE/kept/firewall" /run/pooldeck/firewall.log
}
firewall_run() {
    run_logged 60 "$*" /run/pooldeck/firewall.log "$@" ||
        retry_later "$(with_cause "\`$*\` failed" /run/pooldeck/firewall.log .)" \
            'check the firewall configuration on the server'
}

# ufw overwrites a rule that differs only in its action, logging or comment, so such a rule counts as existing.
ufw_missing() {
    existing=$(timeout 20 ufw show added) || return
    {
        firewall_ports | sed -E 's|^([0-9]+)/(...) (.+)|from \3 to any port \1 proto \2|; s/ $//; s/^/allow /'
        printf '%s\n' "allow from $POOLDECK_POD_CIDR" \
            "route allow from $POOLDECK_POD_CIDR" "route allow to $POOLDECK_POD_CIDR"
        # VRRP's multicast group. Older versions of ufw cannot match its protocol.
        [ -z "${POOLDECK_VIP:-}" ] || say 'allow to 224.0.0.18'
    } | grep -vxF "$(
        say "$existing" | sed -E 's/^ufw //; s/ comment .*//; s/ log(-all)? / /; s/(deny|reject|limit) /allow /'
    )" || :
}
ufw_add() { firewall_run ufw "$@" comment pooldeck; }
ufw_remove() {
    if [ "$1" = route ]; then shift; firewall_run ufw route delete "$@"; else firewall_run ufw delete "$@"; fi
}

# Prints the zones that traffic from other nodes can arrive in: that of the interface that leads to the control plane,
# and those that match by source address.
firewalld_zones() {
    own=$(ip -o route get "${POOLDECK_ENDPOINT_IP%% *}" | sed -n 's/.* src \([^ ]*\).*/\1/p')
    link=$(ip -o addr show to "$own" | awk '{print $2; exit}')
    active=$(timeout 20 firewall-cmd --get-active-zones) || return
    say "$active" | awk -v link=" $link " "$FIREWALLD_ZONES_AWK" || timeout 20 firewall-cmd --get-default-zone
}
# A rule is `ZONE port=PORT|PORT@CIDR|protocol=NAME|source=CIDR [--permanent]`.
firewalld_missing() {
    zones=$(firewalld_zones) || return
    for scope in '' --permanent; do
        for zone in $(say "$zones" | sort -u); do
            existing=$(timeout 20 firewall-cmd ${scope:+"$scope"} --zone="$zone" --list-ports) || return
            rich_rules=$(timeout 20 firewall-cmd ${scope:+"$scope"} --zone="$zone" --list-rich-rules) || return
            if [ -n "${POOLDECK_VIP:-}" ]; then
                timeout 20 firewall-cmd -q ${scope:+"$scope"} --zone="$zone" --query-protocol=vrrp ||
                    say "$zone protocol=vrrp $scope"
            fi
            firewall_ports | while read -r port network; do
                if [ -n "$network" ]; then
                    say "$rich_rules" | grep -qxF "$(firewalld_rich_rule "$port@$network")" ||
                        say "$zone $port@$network $scope"
                    continue
                fi
                # Removing a port later would split a range that contains it.
                say "$existing" | tr ' ' '\n' | awk -F '[-/]' -v port="${port%/*}" -v protocol="${port#*/}" '
                    NF && $NF == protocol && $1 <= port && port <= $(NF - 1) { found = 1 }
                    END { exit !found }' || say "$zone port=$port $scope"
            done
        done
        existing=$(timeout 20 firewall-cmd ${scope:+"$scope"} --zone=trusted --list-sources) || return
        say "$existing" | grep -qwF "$POOLDECK_POD_CIDR" || say "trusted source=$POOLDECK_POD_CIDR $scope"
    done
}
firewalld_rich_rule() {
    say "$1" | sed -E 's|(.*)/(.*)@(.*)|rule family="ipv4" source address="\3" port port="\1" protocol="\2" accept|'
}
firewalld_entry() { case $1 in *@*) say "rich-rule=$(firewalld_rich_rule "$1")" ;; *) say "$1" ;; esac; }
firewalld_add() { firewall_run firewall-cmd ${3:+"$3"} --zone="$1" "--add-$(firewalld_entry "$2")"; }
firewalld_remove() {
    if systemctl -q is-active firewalld; then
        set -- "$1" "$2" firewall-cmd ${3:+"$3"}
    elif [ -n "${3:-}" ]; then
        set -- "$1" "$2" firewall-offline-cmd
    else
        return 0
    fi
    zone=$1 entry=$(firewalld_entry "$2")
    shift 2
    present=0
    timeout 20 "$@" --zone="$zone" "--query-$entry" >/dev/null 2>&1 </dev/null || present=$?
    # 1: no such rule. 112: no such zone.
    case $present in 1 | 112) ;; *) firewall_run "$@" --zone="$zone" "--remove-$entry" ;; esac
}
