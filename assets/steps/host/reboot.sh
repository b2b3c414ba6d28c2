# shellcheck shell=sh
# Reboots a drained node and waits until it is Ready again. Irreversible.
#
# Apply runs twice. The first attempt records the boot ID and is ended by the shutdown. The retry finds a different
# boot ID and only waits, so a run never reboots a server twice.
# POOLDECK_ETCD: the addresses of all etcd members. Set only on control planes.
# POOLDECK_UNLESS_READY: the node was NotReady and is not drained, so it is left alone if it has recovered.
#
# Facts: the kernel generates a new boot ID on every boot. A Node stays Ready for 40 to 50 s after its host goes down,
# so Ready counts only together with the current boot ID, which kubelet posts in the same status update. kubelet's
# credentials can read its own Node.
# include: host-settings-lib reboot-lib
boot_id=$(cat /proc/sys/kernel/random/boot_id)
marker=reboot-$POOLDECK_RUN

has_rebooted() { grep -qs "^$marker-" "$STATE/made" && ! has_marker "$marker-$boot_id"; }

check() {
    [ -z "${POOLDECK_UNLESS_READY:-}" ] || ! local_node_ready >/dev/null || return 0
    has_rebooted || { unsatisfied 'the boot ID has not changed'; return; }
    local_node_ready && control_plane_ready && say "node $POOLDECK_NODE is Ready with new boot ID $boot_id"
}

control_plane_ready() {
    for address in ${POOLDECK_ETCD:-}; do
        has_external_etcd || etcd_members "$address" >/dev/null || {
            unsatisfied "etcd on $address is down or has no quorum"
            return
        }
        k --server="https://$address:6443" get --raw=/readyz >/dev/null 2>&1 ||
            { unsatisfied "the API server on $address is not ready"; return; }
    done
}

dns_available() { [ -n "$(k -n kube-system get deployment coredns -o 'jsonpath={.status.availableReplicas}')" ]; }
is_only_node() { others=$(k get nodes "--field-selector=metadata.name!=$POOLDECK_NODE" -o name) && [ -z "$others" ]; }

apply() {
    if has_rebooted; then
        say "rebooted; waiting until node $POOLDECK_NODE is Ready"
        deadline=$(($(uptime_seconds) + 300))
        until reason=$(check); do
            [ "$(uptime_seconds)" -lt "$deadline" ] ||
                fail "not Ready 5 min after the reboot: $reason" "check \`journalctl -b -u kubelet\` on $POOLDECK_NODE"
            sleep 1
        done
        return 0
    fi
    # The shutdown terminates this script. That must lead to a retry, not a failure.
    trap 'exit 75' TERM HUP
    if ! is_shutting_down; then
        require_our_cluster
        # CoreDNS replicas that the drain moved cannot start while the API server is down. In a pool of one node, they
        # cannot start before the uncordon.
        if [ -n "${POOLDECK_ETCD:-}" ] && ! is_only_node; then
            wait_until 120 dns_available || say 'warning: no CoreDNS replica is available'
        fi
        # The preview may be old, so check quorum immediately before taking a member down.
        wait_until 30 control_plane_ready || reason=$(control_plane_ready) ||
            fail "refusing to reboot a control plane: $reason" 'all control planes must be healthy to keep etcd quorum'
        keep_node_name
        set_marker "$marker-$boot_id"
        sync -d "$STATE/made"
        say "rebooting from boot ID $boot_id"
        request_reboot
    fi
    await_shutdown
}
