# shellcheck shell=sh
# Cleanup functions shared by reset, clean, verify-clean and the undo verbs.
# They remove only what pooldeck or its cluster created, never flush a firewall, and refuse to touch a node
# of another cluster.
# Facts: `kubeadm reset` leaves /etc/cni/net.d, cni0, routes, about 130 iptables rules, /etc/kubernetes/pki,
# kubelet mounts and CNI state behind.
# include: containerd-lib firewall-lib network-state-lib packages-lib
# include: remove-chains.awk

# Stops the kubelet, which could otherwise mount a volume while its files are deleted. systemctl also fails if the
# package is not installed.
disable_kubelet() {
    systemctl -q disable --now kubelet 2>/dev/null || ! is_running kubelet ||
        retry_later 'failed to stop kubelet' 'check `systemctl status kubelet`'
}

# Records what the pod network has loaded into the kernel, before the files that show it are deleted.
record_network_state() {
    ! has_other_cni || : >"$OTHER_CNI_FLAG"
    ! proxy_uses_nftables || : >"$NFTABLES_FLAG"
}

# Runs `kubeadm reset` without its etcd phase, which wipes the data even if removing the member fails. Members
# are removed through a healthy control plane instead, and `clean` deletes the data. admin.conf is deleted
# first so that kubeadm does not wait for a dead API server. kubeadm deletes the contents of any mount that it
# overlooks, such as one with a space in its path, so volumes are unmounted first.
reset_kubernetes() {
    require_our_cluster
    disable_kubelet
    record_network_state
    volume_mounts | unmount_all
    require_no_mounts
    rm -f /etc/kubernetes/admin.conf /etc/kubernetes/super-admin.conf
    mkdir -p /run/pooldeck/reset
    if has kubeadm; then
        kubeadm_run /run/pooldeck/reset reset -f --cleanup-tmp-dir --skip-phases=remove-etcd-member \
            --cri-socket=unix:///run/containerd/containerd.sock || :
    fi
    rm -rf /run/pooldeck/reset
    clear_marker joined
    clear_marker initialised
}

# Removes everything that init or join created. Packages stay installed.
remove_kubernetes() {
    require_our_cluster
    disable_kubelet
    record_network_state
    remove_containers
    remove_images
    remove_mounts
    remove_direct_routes
    remove_interfaces
    remove_policy_rules
    remove_chains 'KUBE-|CNI-|FLANNEL-'
    remove_proxy_tables
    remove_cni_files
    # kube-proxy enables this, and its firewall rule that protects loopback services is now gone. An adopted node has no
    # saved value.
    [ "$(claim_value origin)" != adopted ] || echo 0 >/proc/sys/net/ipv4/conf/all/route_localnet
    remove_files
    clear_marker kubernetes
    clear_marker etcd
    clear_marker 'api-.*'
    clear_marker kubelet-restart
}

# ctr_list containers|tasks|images: lists IDs in the k8s.io namespace. Fails if containerd is not responding
# but has content on disk, because that content may belong to the pool.
ctr_list() {
    has ctr || return 0
    timeout 10 ctr -n k8s.io "$1" ls -q 2>/dev/null ||
        [ -z "$(find "$(containerd_root)/io.containerd.content.v1.content/blobs" -type f -print -quit 2>/dev/null)" ]
}
# Removes the containers that `kubeadm reset` left, starting containerd if necessary.
remove_containers() {
    ctr_list containers >/dev/null || {
        systemctl --no-block start containerd || :
        wait_until 30 ctr_list containers ||
            retry_later 'containerd is not responding and still has images' 'check `journalctl -u containerd`'
    }
    for task in $(ctr_list tasks); do
        timeout 30 ctr -n k8s.io tasks kill -s SIGKILL --all "$task" 2>/dev/null || :
        timeout 30 ctr -n k8s.io tasks delete --force "$task" >/dev/null 2>&1 || :
    done
    for container in $(ctr_list containers); do
        timeout 30 ctr -n k8s.io containers delete "$container" >/dev/null 2>&1 || :
    done
    # containerd 2.3 sometimes leaves the shim of a deleted sandbox running, which would fail the next preflight.
    [ -n "$(ctr_list containers || say unknown)" ] || pod_shims | xargs -r kill -KILL 2>/dev/null || :
}
# Prints the PIDs of this containerd's shims in the k8s.io namespace.
pod_shims() {
    grep -lsx containerd-shim /proc/[0-9]*/comm | awk -F / '{ print $(NF - 1) }' | while read -r pid; do
        if grep -qsa -e '-namespace.k8s\.io.*-address./run/containerd/containerd\.sock' "/proc/$pid/cmdline"; then
            say "$pid"
        fi
    done
}
# Private images must not leak to the next pool.
remove_images() {
    images=$(ctr_list images) || retry_later 'failed to list containerd images'
    [ -n "$images" ] || return 0
    say 'removing container images'
    # shellcheck disable=SC2086 # word splitting is intended
    timeout 300 ctr -n k8s.io images rm --sync $images >/dev/null || retry_later 'failed to remove container images'
}
# Prints the mounts below a directory, which may be a symlink or itself a separate disk.
# Like /proc/mounts, it writes a backslash, a space and a tab as octal escapes.
mounts_below() {
    prefix=$(realpath -m "$1" | sed 's/\\/\\134/g; s/ /\\040/g; s/\t/\\011/g')/ \
        awk 'index($2, ENVIRON["prefix"]) == 1 {print $2}' /proc/mounts
}
volume_mounts() { mounts_below /var/lib/kubelet; }
# Directories that cleanup deletes whole.
POOL_DIRS='/etc/kubernetes /var/lib/cni /run/flannel /var/log/pods /var/log/containers /var/log/kube-apiserver'
# The volumes of the add-on local-path are the `pvc-*` directories in here. The site may mount a disk on it.
LOCAL_VOLUMES=/var/lib/pooldeck-volumes
# Stops the step if deleting the pool's files would reach into another file system.
require_no_mounts() {
    mounts=$(
        for dir in /var/lib/kubelet /var/lib/etcd /etc/cni/net.d $POOL_DIRS $LOCAL_VOLUMES; do
            mounts_below "$dir"
        done | head -n 3 | xargs -r -d '\n'
    )
    [ -z "$mounts" ] ||
        retry_later "mounted below a directory that cleanup deletes: $mounts" \
            'unmount it; no files are deleted until then'
}
# Prints the mounts of volumes, sandboxes and containers.
# containerd can leave the root file system of a deleted container mounted.
pod_mounts() {
    volume_mounts
    awk '$2 ~ "^(/run/netns/cni-|/run/containerd/io.containerd.(runtime.v2.task/k8s.io|grpc.v1.cri)/)" {print $2}' \
        /proc/mounts
}
# Unmounts the paths on standard input, deepest first.
unmount_all() {
    sort -r | sed 's/\\/\\0/g' | while read -r mount; do
        mount=$(printf %b "$mount")
        timeout 20 umount "$mount" 2>/dev/null || timeout 20 umount -l "$mount" || say "failed to unmount $mount" >&2
    done
}
remove_mounts() {
    pod_mounts | unmount_all
    require_no_mounts
    rm -f /run/netns/cni-*
}
# Flannel's direct routes use the server's own interface, so they do not go away with flannel.1. The file and the
# routes both end at a reboot.
remove_direct_routes() {
    network=$(sed -n 's/^FLANNEL_NETWORK=//p' /run/flannel/subnet.env 2>/dev/null) && [ -n "$network" ] || return 0
    direct_routes=$(ip -4 route show root "$network") || retry_later "cannot list the routes to $network"
    say "$direct_routes" | awk '$2 == "via" { print $1, $2, $3 }' | xargs -r -n 3 ip route delete
}
remove_interfaces() {
    has ip || return 0
    # Only interfaces attached to cni0: other bridges use the same veth names.
    for link in /sys/class/net/cni0/brif/*; do [ ! -e "$link" ] || ip link delete "${link##*/}" 2>/dev/null || :; done
    for link in cni0 flannel.1 kube-ipvs0; do [ ! -e "/sys/class/net/$link" ] || ip link delete "$link"; done
}
# Removes what the add-on network-policy (kube-router) leaves on a node. Its final ACCEPT rules are in the built-in
# chains.
remove_policy_rules() {
    remove_chains 'KUBE-ROUTER-|KUBE-POD-FW-|KUBE-NWPLCY-' 'to explicitly ACCEPT traffic that compl'
    remove_ip_sets 'KUBE-(SRC|DST)-|kube-router-'
}
# remove_ip_sets PATTERN. Without the `ipset` program they stay, unused, until the next boot.
remove_ip_sets() {
    has ipset || return 0
    ipset list -n 2>/dev/null | grep -E "^(inet6:)?($1)" | while read -r ip_set; do
        ipset destroy "$ip_set" || :
    done
}
# Prints the address family of each of kube-proxy's nftables tables. Fails if `nft` is missing or does not work.
# Fact: Debian 12's nft crashes on the contents of these tables, but can list their names.
proxy_tables() {
    has nft && nft_tables=$(nft list tables 2>/dev/null) || return 1
    say "$nft_tables" | awk '$3 == "kube-proxy" { print $2 }'
}
# Deletes kube-proxy's nftables tables. Unless they are then seen to be gone, the server needs a reboot.
remove_proxy_tables() {
    families=$(proxy_tables) || return 0
    for family in $families; do
        : >"$NFTABLES_FLAG"
        nft delete table "$family" kube-proxy || :
    done
    if families=$(proxy_tables) && [ -z "$families" ]; then rm -f "$NFTABLES_FLAG"; fi
}
# Removes the files of Calico and Cilium. Their rules, interfaces and eBPF maps stay until the reboot, because the
# server may lose its network if only some of them are removed.
remove_cni_files() {
    [ -e "$OTHER_CNI_FLAG" ] || return 0
    rm -rf --one-file-system /var/lib/calico /var/log/calico
    rm -f /opt/cni/bin/calico /opt/cni/bin/calico-ipam /opt/cni/bin/cilium-cni \
        /etc/sysctl.d/99-zzz-override_cilium.conf
}
remove_files() {
    # A directory that is a mount point or a symlink is the site's configuration, and is only emptied.
    for dir in /var/lib/kubelet $POOL_DIRS; do [ ! -d "$dir" ] || find "$dir/" -xdev -mindepth 1 -delete; done
    for dir in $POOL_DIRS; do rmdir "$dir" 2>/dev/null || :; done
    # The CNI plugin leaves its configuration and cluster credentials here. Preflight verified
    # that the directory was empty before the server joined.
    [ ! -d /etc/cni/net.d ] || ! has_marker kubernetes || find /etc/cni/net.d -mindepth 1 -delete
    ! has_marker kubernetes || rm -f /opt/cni/bin/flannel
    if [ -d /var/lib/etcd ] && has_marker etcd; then
        find /var/lib/etcd/ -mindepth 1 -delete
        rmdir /var/lib/etcd 2>/dev/null || :
    fi
    rm -rf /run/pooldeck/init /run/pooldeck/join /run/pooldeck/prepare /run/pooldeck/kubectl /run/pooldeck/backup.*
    rm -rf "$STATE/backed-up" "$STATE/backup" "$STATE/addons"
    clear_marker 'addons-.*'
    clear_marker kubelet-serving-restart
    remembered restored-files | while read -r file; do rm -f "$file" "$file.pooldeck-new"; done
    remove_loaded_backup
}
has_local_volumes() { set -- "$LOCAL_VOLUMES"/pvc-* && [ -e "$1" ]; }
# Deletes the local volumes, unless there are more than the preview listed (POOLDECK_VOLUMES).
remove_local_volumes() {
    require_no_mounts
    set -- "$LOCAL_VOLUMES"/pvc-*
    ! has_local_volumes || [ $# -le "${POOLDECK_VOLUMES:-0}" ] ||
        fail "$LOCAL_VOLUMES has volumes whose deletion was not confirmed" \
            'copy any data that you need, then run `pooldeck server clean`'
    rm -rf --one-file-system "$@"
    rmdir "$LOCAL_VOLUMES" 2>/dev/null || :
}
# Removes what load-backup.sh and the steps that use its files have left.
remove_loaded_backup() {
    rm -rf "$RESTORE" "$STATE/restore.tar.gz"
    clear_marker 'restore-.*'
}

# In the RHEL family's SELinux policy, and in Debian's.
HAPROXY_BOOLEANS='haproxy_connect_any haproxy_connect_kubernetes_port'
HAPROXY_CHECK=/usr/libexec/keepalived/pooldeck-check-haproxy
# Stopping keepalived hands the virtual IP to another control plane at once. Its packages stay installed.
remove_load_balancer() {
    has_marker load-balancer || return 0
    for unit in kube-api-keepalived kube-api-haproxy; do
        if [ -e "/etc/systemd/system/$unit.service" ]; then
            systemctl -q disable --now "$unit" || retry_later "failed to stop $unit"
        fi
    done
    rm -f /etc/systemd/system/kube-api-keepalived.service* /etc/systemd/system/kube-api-haproxy.service* \
        /etc/keepalived/pooldeck.conf* /etc/haproxy/pooldeck.cfg* "$HAPROXY_CHECK"*
    [ "$(package_manager)" = dnf ] || rmdir "${HAPROXY_CHECK%/*}" 2>/dev/null || :
    for boolean in $HAPROXY_BOOLEANS; do
        if has_marker "selinux-$boolean"; then
            setsebool -P "$boolean" off || say "failed to reset the SELinux boolean $boolean"
        fi
        clear_marker "selinux-$boolean"
    done
    systemctl daemon-reload
    clear_marker 'load-balancer.*'
}

# prepare masks the kubelet, until the next boot at most, while installing its package.
unmask_kubelet() { [ ! -L /run/systemd/system/kubelet.service ] || systemctl -q unmask --runtime kubelet; }

# Reverts prepare, except for installed packages. Idempotent, and safe after a partial prepare.
undo_prepare() {
    remove_load_balancer
    unmask_kubelet
    hosts_drop endpoint
    hosts_drop name
    [ -z "$(package_manager)" ] || packages release
    firewall_close
    containerd_begin_restore
    remove_ca
    restore_files
    packages_end
    rm -rf "$PACKAGE_CHECK_DIR"
    clear_marker containerd-install
    rm -rf /etc/modules-load.d/pooldeck.conf* /etc/sysctl.d/90-pooldeck.conf* /etc/*.pooldeck-new \
        /etc/dnf/*.pooldeck-new /run/pooldeck/prepare
    reload_network_manager
    [ ! -s "$STATE/kept/sysctl" ] || while read -r file value; do
        [ ! -e "$file" ] || echo "$value" >"$file" || :
    done <"$STATE/kept/sysctl"
    for module in br_netfilter overlay; do
        ! has_marker "module-$module" || { modprobe -r "$module" 2>/dev/null || :; clear_marker "module-$module"; }
    done
    restore_swap
    systemctl daemon-reload
    containerd_finish_restore
    rm -rf "$STATE/kept"
}
reload_network_manager() { ! systemctl -q is-active NetworkManager || timeout 30 systemctl reload NetworkManager; }
restore_swap() {
    if grep -qs '^# pooldeck-swap ' /etc/fstab; then
        rewrite /etc/fstab sed '/x-pooldeck-swap/d; s/^# pooldeck-swap //' /etc/fstab
    fi
    for unit in $(sort -u "$STATE/kept/swap-units" 2>/dev/null); do systemctl -q unmask "$unit"; done
    systemctl daemon-reload
    for unit in $(sort -u "$STATE/kept/swap-services" 2>/dev/null); do systemctl -q enable --now "$unit" || :; done
    for device in $(sort -u "$STATE/kept/swap" 2>/dev/null); do
        grep -q "^$device " /proc/swaps || swapon "$device" 2>/dev/null || say "failed to re-enable swap on $device"
    done
}

# Lists the installed iptables variants (nft and legacy, IPv4 and IPv6).
iptables_tools() {
    for tool in iptables-nft iptables-legacy ip6tables-nft ip6tables-legacy iptables ip6tables; do
        ! has "$tool-save" || say "$tool"
    done
}
# iptables_rules TOOL: prints the rules of a variant. A variant that the kernel lacks, or denies to root in a container,
# has none.
iptables_rules() {
    { save_error=$("$1-save" 2>&1 >&3); } 3>&1 && return 0
    case $save_error in
        *'not supported'* | *'generation id: Invalid argument'* | *'Permission denied'*) return 0 ;;
        # The site added a rule with nft that iptables cannot translate. Only the site could end this error.
        *'Parsing nftables rule failed'*) return 0 ;;
    esac
    say "$save_error" >&2
    return 1
}
# remove_chains PATTERN [COMMENT]: deletes the matching chains, the rules that jump to them, and the rules whose comment
# contains COMMENT. Nothing else changes.
remove_chains() {
    for tool in $(iptables_tools); do
        ruleset=$(iptables_rules "$tool") ||
            retry_later "cannot read the rules of $tool" "run \`$tool-save\` on the server, and fix its error"
        say "$ruleset" | awk -v own="^($1)" -v comment="${2:-}" "$REMOVE_CHAINS_AWK" >"/run/pooldeck/chains.$tool"
        [ ! -s "/run/pooldeck/chains.$tool" ] || "$tool-restore" -w 10 --noflush <"/run/pooldeck/chains.$tool" ||
            { rm -f "/run/pooldeck/chains.$tool"; retry_later "$tool: failed to remove chains"; }
        rm -f "/run/pooldeck/chains.$tool"
    done
}

# Prints one line per remaining pooldeck or Kubernetes artifact. Fails if the list may be incomplete.
list_leftovers() {
    for name in kubelet kube-proxy kube-apiserver kube-controller kube-scheduler; do
        ! is_running "$name" || say "$name is running"
    done
    has_external_etcd || ! is_running etcd || say 'etcd is running'
    for file in /etc/kubernetes/* /var/lib/kubelet/* /var/lib/cni/* \
        /etc/cni/net.d/10-flannel.conflist /run/flannel /sys/class/net/flannel.1 \
        "$PACKAGE_DIR" "$(ca_file)" "$STATE/kept/firewall" "$STATE/kept/files" \
        /etc/modules-load.d/pooldeck.conf /etc/sysctl.d/90-pooldeck.conf \
        /etc/containerd/*.pooldeck-kept /etc/systemd/system/containerd.service.d/pooldeck-proxy.conf \
        /etc/systemd/system/kube-api-*.service \
        /etc/keepalived/pooldeck.conf /etc/haproxy/pooldeck.cfg "$HAPROXY_CHECK" \
        /run/systemd/system/kubelet.service /sys/class/net/cni0 /sys/class/net/kube-ipvs0 /run/netns/cni-* \
        /run/pooldeck/join /run/pooldeck/init "$STATE/manual.sh" \
        "$STATE/backed-up" "$STATE/backup" "$RESTORE" "$STATE/restore.tar.gz" "$LOCAL_VOLUMES"/pvc-*; do
        [ ! -e "$file" ] || say "$file still exists"
    done
    if [ "${POOLDECK_ROLE:-}" != worker ] || [ "$(claim_value role)" = control-plane ]; then
        has_external_etcd || [ ! -e /var/lib/etcd/member ] || say '/var/lib/etcd contains data'
    fi
    grep -lsE "$MARK|pooldeck-begin|pooldeck-swap|held-by-pooldeck" \
        /etc/dnf/dnf.conf /etc/hosts /etc/fstab /etc/containerd/config.toml |
        sed 's/.*/& still has pooldeck entries/'
    pod_mounts | sed 's/.*/`&` is mounted/'
    for tool in $(iptables_tools); do
        ruleset=$(iptables_rules "$tool") || { say "cannot read the rules of $tool"; return 1; }
        count=$(say "$ruleset" | grep -cE '^:(KUBE|CNI|FLANNEL)-' || :)
        [ "$count" = 0 ] || say "$tool has $count Kubernetes or CNI chains"
    done
    containers=$(ctr_list containers) || { say 'containerd is not responding and still has images'; return 1; }
    [ -z "$containers" ] || say "$(say "$containers" | wc -l) containers remain"
}

# Prints one line for each part of the pod network that only a reboot removes.
list_kernel_leftovers() {
    [ ! -e "$OTHER_CNI_FLAG" ] || say "the CNI's rules, interfaces and eBPF programs stay until the server reboots"
    if families=$(proxy_tables) && [ -n "$families" ]; then
        say "kube-proxy's nftables rules still exist"
    elif [ -e "$NFTABLES_FLAG" ]; then
        say "kube-proxy's nftables rules could not be removed, and stay until the server reboots"
    fi
}
