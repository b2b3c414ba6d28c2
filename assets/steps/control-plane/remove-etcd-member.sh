# shellcheck shell=sh
# Removes the etcd member at POOLDECK_NODE_IP, if all members in POOLDECK_ETCD are healthy.
# Runs on another control plane.
# POOLDECK_LOST=1: the member was down at the preview and its node is not drained, so it is kept if it has recovered.
# Facts: a removed member stops, and its peers reject it from then on, so it cannot cause split brain.
# include: etcd-lib
member_id() { say "$members" | awk -v address="$1" '$1 == address { print $3 }'; }

check() {
    members=$(etcd_members 127.0.0.1) || inconclusive "$members"
    [ -z "$(member_id "$POOLDECK_NODE_IP")" ] || { unsatisfied "$POOLDECK_NODE_IP is still an etcd member"; return; }
    # The server could be a member under another address.
    others=$(etcd_unexpected) || { unsatisfied "$others"; return; }
    [ -z "$others" ] || [ -n "${POOLDECK_CLEANUP:-}" ] || unsatisfied "etcd has unexpected members: $others"
}

# The endpoint of an adopted cluster can be a DNS name for this server, or an address that only its kube-vip holds.
require_other_endpoint() {
    host=$(local_api_url) host=${host#https://} host=${host%:*}
    hint="cancel the run, then run \`pooldeck pool set-endpoint $POOLDECK_POOL --vip ADDRESS\`"
    addresses=$(getent ahostsv4 "$host") ||
        retry_later "cannot resolve the API endpoint $host" 'check DNS and /etc/hosts on the control planes'
    [ "$(say "$addresses" | cut -d ' ' -f 1 | sort -u)" != "$POOLDECK_NODE_IP" ] ||
        fail "the API endpoint $host leads only to $POOLDECK_NODE" "$hint"
    holders=$(k_local -n kube-system get pods \
        -o 'jsonpath={range .items[*]}{.metadata.name} {.spec.nodeName}{"\n"}{end}') ||
        retry_later 'cannot read from the API server'
    [ "$(say "$holders" | awk '$1 ~ /^kube-vip/ { print $2 }' | sort -u)" != "$POOLDECK_NODE" ] ||
        fail "kube-vip runs only on $POOLDECK_NODE" \
            'copy its manifest to a control plane that stays, then resume the run'
}

apply() {
    own_address=$(ip -o addr show to "$POOLDECK_NODE_IP") ||
        retry_later 'cannot list the addresses of this server' 'run `ip addr` on the server, and fix its error'
    [ -z "$own_address" ] || keep_waiting 'no other control plane is available to remove this member'
    if [ -n "${POOLDECK_LOST:-}" ]; then
        ready=$(k_local get node "$POOLDECK_NODE" --ignore-not-found \
            -o 'jsonpath={.status.conditions[?(@.type=="Ready")].status}') ||
            retry_later 'cannot read from the API server'
        [ "$ready" != True ] || fail "node \`$POOLDECK_NODE\` is Ready again" 'nothing needs to be replaced'
    elif [ -z "${POOLDECK_CLEANUP:-}" ]; then
        require_other_endpoint
    fi
    require_healthy_etcd
    members=$(etcd_members 127.0.0.1) || retry_later 'failed to list the etcd members'
    id=$(member_id "$POOLDECK_NODE_IP")
    [ -n "$id" ] || return 0
    # Avoids an election. The call fails unless the member is the leader.
    [ -n "${POOLDECK_LOST:-}" ] ||
        etcd "$POOLDECK_NODE_IP" /v3/maintenance/transfer-leadership \
            "{\"targetID\":\"$(member_id "${POOLDECK_ETCD%% *}")\"}" >/dev/null 2>&1 || :
    etcd_remove "$id"
    say "removed etcd member $POOLDECK_NODE_IP"
}
