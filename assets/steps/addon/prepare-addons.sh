# shellcheck shell=sh disable=SC2154 # rollout-lib.sh sets `reason`
# Gives a node what the pool's add-ons need. Runs before a server joins, and on members when add-ons change.
# POOLDECK_ADDON_PORTS, POOLDECK_ADDON_PACKAGES[_RPM]: these stay until the server leaves the pool, and packages beyond.
# POOLDECK_SERVING_CERTIFICATE=1: the kubelet requests its serving certificate from the cluster, and the captain
# approves it.
# POOLDECK_NFS_EXPORTS: `SERVER:/PATH` words that this node must be able to write to.
# POOLDECK_REMOVE_POLICY_RULES=1: removes the rules that kube-router leaves behind, which would keep blocking traffic.
# include: cleanup-lib firewall-lib install-lib packages-lib rollout-lib sources-lib
needs_proxy() { true; }
done_marker="addons-$POOLDECK_RUN"

check() { has_marker "$done_marker" || unsatisfied 'this run has not prepared the node for its add-ons'; }

apply() {
    require_our_cluster
    mkdir -p "$STATE/kept"
    install_packages
    for export in ${POOLDECK_NFS_EXPORTS:-}; do check_nfs_export "$export"; done
    firewall_open
    if [ -n "${POOLDECK_REMOVE_POLICY_RULES:-}" ]; then
        if wait_until 90 eval '! is_running kube-router'; then
            remove_policy_rules
        else
            say 'kept the policy rules, because another kube-router runs on this node'
        fi
    fi
    configure_serving_certificate
    clear_marker 'addons-.*'
    set_marker "$done_marker"
}

install_packages() {
    names=$POOLDECK_ADDON_PACKAGES
    [ "$(package_manager)" != dnf ] || names=$POOLDECK_ADDON_PACKAGES_RPM
    missing=$(for name in $names; do [ -n "$(packages_version "$name")" ] || say "$name"; done)
    # shellcheck disable=SC2086 # one word per package
    [ -z "$missing" ] || install_distribution_packages $missing
}

# Mounts the export as the CSI driver does, and creates a directory as it does for each volume. `soft` ends the attempt
# if the server stops responding.
check_nfs_export() {
    modprobe -q nfsv4 2>/dev/null || :
    grep -qw nfs4 /proc/filesystems ||
        fail 'the kernel of this server has no NFS 4 client' 'install the modules package for the running kernel'
    mount_point=/run/pooldeck/nfs-check
    mkdir -p "$mount_point"
    umount -l "$mount_point" 2>/dev/null || :
    problem=$(timeout 40 mount -t nfs -o nfsvers=4.1,soft,timeo=50,retrans=1,retry=0 "$1" "$mount_point" 2>&1) ||
        fail "cannot mount $1
${problem:-timed out}" 'check that the server exports this path to every node with NFS 4.1, and allows TCP port 2049'
    problem=$({ directory=$(mktemp -d "$mount_point/.pooldeck-check.XXXXXX") && rmdir "$directory"; } 2>&1) ||
        problem=${problem:-failed}
    umount -l "$mount_point"
    rmdir "$mount_point"
    [ -z "$problem" ] || fail "cannot write to $1
$problem" 'export it with `rw`, and either with `no_root_squash` or writable for the anonymous user'
    say "mounted $1 and wrote to it"
}

configure_serving_certificate() {
    directory=$(kubelet_config_dir)
    drop_in=${directory:-$KUBELET_CONFIG_DIR}/60-pooldeck-serving.conf
    wanted="# $MARK
{\"apiVersion\":\"kubelet.config.k8s.io/v1beta1\",\"kind\":\"KubeletConfiguration\",\"serverTLSBootstrap\":true}"
    if [ "$POOLDECK_SERVING_CERTIFICATE" = 1 ] && ! file_equals "$drop_in" "$wanted"; then
        ! is_node || set_marker kubelet-serving-restart
        replace_file "$drop_in" 600 "$wanted"
    elif [ "$POOLDECK_SERVING_CERTIFICATE" != 1 ] && [ -e "$drop_in" ]; then
        ! is_node || set_marker kubelet-serving-restart
        rm -f "$drop_in"
    fi
    if has_marker kubelet-serving-restart; then
        enable_kubelet_config_dir
        if ! restart_kubelet; then
            problem=$reason
            rm -f "$drop_in"
            systemctl restart kubelet || :
            fail "the kubelet did not restart
$problem" "check \`journalctl -u kubelet\`; $drop_in has been removed"
        fi
        clear_marker kubelet-serving-restart
    fi
    # The smoke test proves the certificate of a node that has yet to join.
    [ "$POOLDECK_SERVING_CERTIFICATE" != 1 ] || ! systemctl -q is-active kubelet ||
        wait_until 90 test -e /var/lib/kubelet/pki/kubelet-server-current.pem ||
        retry_later 'the kubelet has no approved serving certificate' 'see `pooldeck alert list` and `kubectl get csr`'
}
