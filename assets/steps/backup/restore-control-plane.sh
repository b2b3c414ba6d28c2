# shellcheck shell=sh
# Starts a control plane from what load-backup.sh prepared, and waits until its API server is ready. That needs a
# quorum, so all control planes run this at the same time. Never replaces etcd data that it did not put there.
# Only the CAs and the service account key are reused. kubeadm issues all other certificates, because those in the
# backup name another server and may have expired.
# The API server starts only once the grants in the backup are deleted, because some may have been revoked since.
# include: etcd-lib security-lib
work=/run/pooldeck/init

check() {
    has_marker "restore-done-$POOLDECK_RUN" || { unsatisfied 'the control plane is not restored'; return; }
    response=$(k_local get --raw=/readyz 2>&1) || inconclusive "the API server is unreachable: $response"
}

apply() {
    require_our_cluster
    [ "$(head -n 1 "$RESTORE/loaded" 2>/dev/null)" = "$POOLDECK_RUN" ] ||
        fail "the backup is missing from $RESTORE" 'cancel the run and restore again'
    mkdir -p "$work"
    if ! has_marker "restore-installed-$POOLDECK_RUN"; then
        systemctl stop kubelet
        install_data
        install_control_plane
        sync -f /etc
        set_marker "restore-installed-$POOLDECK_RUN"
    fi
    systemctl -q enable kubelet
    if [ -e /var/lib/kubelet/config.yaml ]; then systemctl start kubelet; else phase kubelet-start; fi
    restrict_kubelet_files
    has_marker "restore-revoked-$POOLDECK_RUN" || revoke_grants
    say 'waiting for the API server'
    wait_until 120 k_local get --raw=/readyz ||
        keep_waiting 'the API server is not ready yet' 'check the logs in /var/log/pods'
    wait_until 120 k_local get node "$POOLDECK_SERVER" ||
        retry_later 'the node has not registered' 'check `journalctl -u kubelet`'
    mark_node
    wait_until 120 test -e /var/lib/kubelet/pki/kubelet-client-current.pem ||
        retry_later 'the kubelet has no client certificate yet' 'check `kubectl get csr`'
    phase kubelet-finalize all
    rm -rf "$work"
    set_marker joined
    set_marker "restore-done-$POOLDECK_RUN"
}

phase() { kubeadm_run "$work" init phase "$@" --config "$RESTORE/init.yaml" || kubeadm_failed "init phase $*" fail; }

install_data() {
    data=$(etcd_data_dir)
    if [ -e "$data/member" ]; then
        has_marker "restore-data-$POOLDECK_RUN" ||
            fail "$data/member already exists" 'move it away if it is no longer needed, then resume the run'
        return 0
    fi
    for marker in kubernetes etcd "restore-data-$POOLDECK_RUN"; do set_marker "$marker"; done
    accept_api "$POOLDECK_API"
    mkdir -p "$data"
    chmod 700 "$data"
    rm -rf "$data/member.new"
    cp -a --reflink=auto "$RESTORE/etcd/member" "$data/member.new" && sync -f "$data" &&
        mv "$data/member.new" "$data/member" ||
        fail "cannot write $data" 'free space on this server'
    ! has restorecon || restorecon -R "$data" || :
}

install_control_plane() {
    rm -rf /etc/kubernetes/pki /var/lib/kubelet/pki/kubelet-client-*
    for name in admin super-admin kubelet bootstrap-kubelet controller-manager scheduler; do
        rm -f "/etc/kubernetes/$name.conf"
    done
    mkdir -p /etc/kubernetes/patches
    cp -r --preserve=mode,timestamps "$RESTORE/pki" /etc/kubernetes/pki
    for name in apiserver apiserver-kubelet-client apiserver-etcd-client front-proxy-client \
        etcd/server etcd/peer etcd/healthcheck-client; do
        rm -f "/etc/kubernetes/pki/$name.crt" "/etc/kubernetes/pki/$name.key"
    done
    install_control_plane_files "$RESTORE/files"
    # A backup lacks this directory if none of its flags named a file there.
    ! grep -qF /etc/kubernetes/apiserver/ "$RESTORE/init.yaml" || install -d -m 700 /etc/kubernetes/apiserver
    write_security_files
    [ -e /var/lib/kubelet/config.yaml ] ||
        write_file /etc/kubernetes/kubelet.conf.d/50-pooldeck.conf 600 "$POOLDECK_KUBELET_PATCH"
    phase certs all
    phase kubeconfig all
    phase etcd local
}

# Deleting a ServiceAccount invalidates its tokens. reconcile-cluster.sh deletes the bindings.
revoke_grants() {
    say 'waiting for etcd quorum'
    accounts=/registry/serviceaccounts/pooldeck-access
    range="\"key\":\"$(printf %s/ $accounts | base64)\",\"range_end\":\"$(printf %s0 $accounts | base64)\""
    wait_until 120 etcd 127.0.0.1 /v3/kv/deleterange "{$range}" ||
        keep_waiting 'etcd has no quorum yet' \
            'check that the control planes reach each other on port 2380, and the logs in /var/log/pods'
    phase control-plane all
    sync -f /etc
    set_marker "restore-revoked-$POOLDECK_RUN"
}

# A Node that was a control plane in the backup keeps its taints, which the operator may have removed. Another gets
# kubeadm's taint, unless the pool runs workloads on its control planes (POOLDECK_SCHEDULABLE=1).
mark_node() {
    role=node-role.kubernetes.io/control-plane
    marked=$(k_local get nodes -l "$role" --field-selector "metadata.name=$POOLDECK_SERVER" -o name) && {
        if [ -z "$marked" ] && [ "${POOLDECK_SCHEDULABLE:-}" = 1 ]; then
            k_local label node "$POOLDECK_SERVER" --overwrite "$role="
        elif [ -z "$marked" ]; then
            k_local taint node "$POOLDECK_SERVER" --overwrite "$role:NoSchedule" &&
                k_local label node "$POOLDECK_SERVER" --overwrite "$role=" \
                    node.kubernetes.io/exclude-from-external-load-balancers=
        fi
    } || retry_later 'failed to mark the node as a control plane'
}
