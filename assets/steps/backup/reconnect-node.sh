# shellcheck shell=sh
# Restarts a worker's kubelet after a restore, and waits until it reports to the restored cluster. Pods keep running.
# Facts: a restored Node still has the status of the backup, so only a renewed Lease proves that its kubelet is
# connected. The kubelet sets the Lease's time from its own clock.
# include: cleanup-lib
own() { kubectl --kubeconfig /etc/kubernetes/kubelet.conf --request-timeout=5s "$@"; }

check() {
    has_marker "restore-reconnected-$POOLDECK_RUN" || { unsatisfied 'the kubelet has not reconnected'; return; }
    response=$(own get node "$POOLDECK_SERVER" -o name 2>&1) || inconclusive "$response"
}

apply() {
    require_our_cluster
    [ "$(sha256sum </etc/kubernetes/pki/ca.crt | cut -c -64)" = "$POOLDECK_CLUSTER_CA" ] ||
        fail 'this node belongs to another cluster than the backup' \
            "replace it with \`pooldeck server replace $POOLDECK_SERVER\`"
    restarted=$(date +%s)
    systemctl restart kubelet || retry_later 'failed to restart the kubelet' 'check `journalctl -u kubelet`'
    wait_until 90 is_connected || retry_later "the kubelet has not reported to the restored cluster
$(kubelet_errors "$restarted")" 'check `journalctl -u kubelet`, and that this server reaches the API endpoint'
    [ "$POOLDECK_CNI" != flannel ] || match_pod_cidr
    set_marker "restore-reconnected-$POOLDECK_RUN"
}

is_connected() {
    renewed=$(own -n kube-node-lease get lease "$POOLDECK_SERVER" -o 'jsonpath={.spec.renewTime}') &&
        [ "$(date -d "$renewed" +%s)" -ge "$restarted" ] && own get node "$POOLDECK_SERVER" -o name
}

pod_cidr() { own get node "$POOLDECK_SERVER" -o 'jsonpath={.spec.podCIDR}' | grep .; }
# A node that joined after the backup registers again and may get another pod CIDR, which the bridge plugin rejects.
# The restored cluster knows none of that node's pods, so the kubelet would stop them anyway.
match_pod_cidr() {
    wait_until 90 pod_cidr && cidr=$(pod_cidr) ||
        retry_later 'the Node has no pod CIDR yet' 'check the log of kube-controller-manager'
    if [ -z "$(ip -o -4 addr show dev cni0 to "$cidr" 2>/dev/null)" ] && [ -e /sys/class/net/cni0 ]; then
        say "the pod CIDR is now $cidr; restarting this node's pods"
        systemctl stop kubelet
        remove_containers
        remove_interfaces
        rm -rf /var/lib/cni/networks /run/flannel/subnet.env
        # containerd caches the containers that were just removed.
        systemctl restart containerd
        systemctl start kubelet
    fi
}
