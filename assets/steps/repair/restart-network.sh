# shellcheck shell=sh disable=SC2154 # rollout-lib.sh sets `reason`
# Recreates the node's CNI and kube-proxy pods, which write the CNI's binary, configuration and subnet file again. With
# Flannel (POOLDECK_CNI), it first removes interfaces from an earlier pod CIDR, and addresses that no sandbox uses.
# POOLDECK_NETWORK_PODS: how many such pods the node should have, or 0 if that is unknown.
# Facts: a kubelet's credentials can list and delete the pods of its node. When a pod's sandbox exits, the kubelet stops
# its containers gracefully and starts them in a new one.
# host-local stores each address in a file that names the sandbox.
# include: cleanup-lib rollout-lib
marker=network-restarted-$POOLDECK_RUN

# Prints `NAMESPACE NAME READY COMPONENT` for each CNI and kube-proxy pod of this node that is not terminating.
network_pods() {
    columns='{.metadata.namespace} {.metadata.name} ready={.status.conditions[?(@.type=="Ready")].status}'
    columns="$columns {.metadata.labels.app}/{.metadata.labels.k8s-app} {.metadata.deletionTimestamp}"
    pods=$(k_node get pods -A --field-selector "spec.nodeName=$POOLDECK_NODE" \
        -o "jsonpath={range .items[*]}$columns{\"\\n\"}{end}") || return
    say "$pods" | awk '
        NF == 4 && $1 ~ /^(kube-system|kube-flannel|calico-system)$/ &&
            $4 ~ /^flannel\/|\/(calico-node|canal|cilium|kube-proxy)$/'
}
# network_is_ready COUNT: whether there are at least that many such pods, all of them Ready.
network_is_ready() {
    found=$(network_pods) || return
    [ "$(say "$found" | grep -c .)" -ge "$1" ] || {
        unsatisfied 'a CNI or kube-proxy pod has not been created'
        return
    }
    waiting=$(say "$found" | awk 'NF && $3 != "ready=True" { print $1 "/" $2; exit }')
    [ -z "$waiting" ] || { unsatisfied "pod $waiting is not Ready"; return; }
    [ "$POOLDECK_CNI" != flannel ] || [ -s /run/flannel/subnet.env ] || {
        unsatisfied 'Flannel has not written /run/flannel/subnet.env'
        return
    }
    local_node_ready
}

check() { has_marker "$marker" || unsatisfied 'this run has not restarted the pod network'; }

apply() {
    require_our_cluster
    enable_sysctl net/ipv4/ip_forward
    if [ "$POOLDECK_CNI" = flannel ]; then
        enable_sysctl net/bridge/bridge-nf-call-iptables
        remove_stale_interfaces
        release_unused_addresses
    fi
    before=$(network_pods 2>&1) || retry_later "cannot list the node's pods
$before"
    say "$before" | while read -r namespace pod _; do
        [ -z "$pod" ] || k_node -n "$namespace" delete pod "$pod" --ignore-not-found --wait=false || exit
    done || retry_later "failed to delete the node's network pods"
    say 'waiting for the CNI and kube-proxy pods'
    count=$(say "$before" | grep -c . || :)
    await 180 network_is_ready $((count > POOLDECK_NETWORK_PODS ? count : POOLDECK_NETWORK_PODS)) ||
        fail "the pod network has not started: $reason" \
            "see \`kubectl get events -A --field-selector type=Warning\` and the logs of that pod"
    clear_marker 'network-restarted-.*'
    set_marker "$marker"
}

enable_sysctl() {
    [ -e "/proc/sys/$1" ] && [ "$(cat "/proc/sys/$1")" != 1 ] || return 0
    say "enabling sysctl $1"
    echo 1 >"/proc/sys/$1"
}

read_pod_cidr() { k_node get node "$POOLDECK_NODE" -o 'jsonpath={.spec.podCIDR}'; }
pod_cidr() { read_pod_cidr | grep .; }
sandboxes() { timeout 10 ctr -n k8s.io containers ls -q 'labels."io.cri-containerd.kind"==sandbox'; }

# Pods on the host's network, such as etcd, keep running.
remove_stale_interfaces() {
    wait_until 90 pod_cidr || :
    cidr=$(read_pod_cidr 2>&1) || write_failed "read the Node's pod CIDR" "$cidr"
    [ -n "$cidr" ] || retry_later 'the Node has no pod CIDR yet' 'check the log of kube-controller-manager'
    for link in cni0 flannel.1; do
        [ -e "/sys/class/net/$link" ] || continue
        addresses=$(ip -o -4 addr show dev "$link") && in_cidr=$(ip -o -4 addr show dev "$link" to "$cidr") ||
            retry_later "cannot read the addresses of $link" "run $(as_command ip addr show dev "$link") on the server"
        [ "$addresses" = "$in_cidr" ] || is_stale=yes
    done
    [ -n "${is_stale:-}" ] || return 0
    say "the pod CIDR is now $cidr; restarting this node's pods"
    # Without this file, no sandbox can create the bridge with the old address again.
    rm -f /run/flannel/subnet.env
    tasks=$(timeout 10 ctr -n k8s.io tasks ls) && sandbox_ids=$(sandboxes) ||
        retry_later 'containerd is not responding' 'check `journalctl -u containerd`'
    for sandbox in $sandbox_ids; do
        pid=$(say "$tasks" | awk -v own="$sandbox" '$1 == own && $3 == "RUNNING" { print $2 }')
        [ -z "$pid" ] || [ "$(readlink "/proc/$pid/ns/net")" = "$(readlink /proc/self/ns/net)" ] ||
            timeout 10 ctr -n k8s.io tasks kill -s SIGKILL "$sandbox" || [ ! -e "/proc/$pid" ] ||
            retry_later "failed to stop the sandbox $sandbox" 'check `journalctl -u containerd`'
    done
    remove_interfaces
}

# A sandbox is listed only after it has its address, so recent files are left alone.
release_unused_addresses() {
    known=$(sandboxes) && [ -n "$known" ] || return 0
    find /var/lib/cni/networks/cbr0 -type f -name '[0-9]*' -mmin +1 2>/dev/null | while read -r file; do
        say "$known" | grep -qxF "$(head -n 1 "$file" | tr -d '\r')" || {
            rm -f "$file" && say "released the unused address ${file##*/}"
        }
    done
}
