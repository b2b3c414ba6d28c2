# shellcheck shell=sh disable=SC2154 # rollout-lib.sh sets `reason`
# Regenerates the static pods and certificates that check-control-plane.sh marked, from the kubeadm-config ConfigMap.
# If the control plane does not become healthy, its previous manifests are restored.
# Facts: this kubeadm phase restarts only the components whose manifests differ. Renewing a certificate keeps its names,
# so new names need a new one. kube-apiserver and etcd reload their certificates without a restart.
# include: etcd-lib rollout-lib
work=/run/pooldeck/reconfigure
previous=$STATE/kept/manifests
pki=/etc/kubernetes/pki

check() { ! has_marker 'regenerate-.*' || unsatisfied 'the control plane has not loaded the new configuration'; }

apply() {
    require_our_cluster
    mkdir -p "$work" "$STATE/kept"
    for file in apiserver etcd/server etcd/peer; do complete_key_pair "$pki/$file"; done
    require_other_control_planes
    for certificate in apiserver etcd-server etcd-peer; do
        ! has_marker "regenerate-$certificate" || regenerate_certificate "$certificate"
    done
    # An interrupted attempt has already saved the working manifests.
    [ -d "$previous" ] || {
        rm -rf "$previous.new" &&
            cp -a "$MANIFESTS" "$previous.new" &&
            sync -d "$previous.new"/* &&
            mv "$previous.new" "$previous"
    } || fail "cannot copy $MANIFESTS to $previous" 'free up disk space on this server'
    kubeadm_upgrade "$work" node phase control-plane --certificate-renewal=false || roll_back "${kubeadm_errors:?}"
    await 120 local_control_plane_ready || roll_back "$reason"
    rm -rf "$work" "$previous"
    clear_marker 'regenerate-.*'
}

# roll_back CAUSE
roll_back() {
    cause=$(
        say "$1"
        find /var/log/pods -path '*/kube-system_*' \( -path '*/etcd/*' -o -path '*/kube-*/*' \) \
            -name '*.log' -newer "$work/started" \
            -exec grep -ahE -m 1 ' (Error:|flag provided but not defined)|"command failed"' {} + |
            cut -d ' ' -f 4- | sort -u | head -n 3
    )
    unrestored=
    for component in etcd kube-apiserver kube-controller-manager kube-scheduler; do
        # External etcd has no manifest.
        [ -e "$previous/$component.yaml" ] || continue
        [ "$component" != etcd ] || ! runs_new_etcd || continue
        # The kubelet ignores files whose names start with a dot.
        cp -p "$previous/$component.yaml" "$MANIFESTS/.restored" &&
            mv -f "$MANIFESTS/.restored" "$MANIFESTS/$component.yaml" ||
            unrestored="$unrestored $component.yaml"
    done
    [ -z "$unrestored" ] || fail "the control plane failed with the new configuration; cannot restore$unrestored
$cause" "free up disk space and resume the run, or copy the files from $previous to $MANIFESTS"
    rm -rf "$previous"
    await 300 local_control_plane_ready || cause=$(say "$cause"; say "still unhealthy: $reason")
    fail "the control plane failed with the new configuration; restored its previous manifests
$cause" 'cancel the run, correct `cluster_configuration` and repeat the command'
}

# Whether etcd works with another image. It may have migrated its data, which the previous version cannot read.
runs_new_etcd() {
    ! grep -qxF -e "$(grep ' image: ' "$previous/etcd.yaml")" "$MANIFESTS/etcd.yaml" &&
        etcd_healthy "$POOLDECK_NODE_IP"
}

# regenerate_certificate apiserver|etcd-server|etcd-peer.
# kubeadm keeps an existing file, so it writes to another directory.
regenerate_certificate() {
    file=$(say "$1" | tr - /)
    rm -rf "$work/pki"
    mkdir -p "$work/pki/etcd"
    for ca in ca.crt ca.key etcd/ca.crt etcd/ca.key; do ln -s "$pki/$ca" "$work/pki/$ca"; done
    config=$(kubeadm_config) || keep_waiting 'cannot read from the API server'
    cat >"$work/kubeadm.yaml" <<END
$(say "$config" | sed "s|^certificatesDir: .*|certificatesDir: $work/pki|")
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: {advertiseAddress: "$POOLDECK_NODE_IP"}
nodeRegistration: {name: "$POOLDECK_NODE"}
END
    kubeadm_run "$work" init phase certs "$1" --config "$work/kubeadm.yaml" ||
        fail "failed to generate the certificate $1
${kubeadm_errors:?}" "check the names in \`cluster_configuration\`, and that $pki has the keys of the CAs"
    write_file "$pki/$file.key.staged" 600 "$(cat "$work/pki/$file.key")"
    write_file "$pki/$file.crt.staged" 644 "$(cat "$work/pki/$file.crt")"
    write_file "$pki/$file.key" 600 "$(cat "$work/pki/$file.key")"
    complete_key_pair "$pki/$file"
    rm -rf "$work/pki"
    clear_marker "regenerate-$1"
}
# complete_key_pair PATH: installs the staged certificate if its key is in use. A server cannot start with half of a
# pair, and generating another one needs the API server.
complete_key_pair() {
    if [ -e "$1.crt.staged" ] && file_equals "$1.key.staged" "$(cat "$1.key")"; then
        write_file "$1.crt" 644 "$(cat "$1.crt.staged")"
    fi
    rm -f "$1.crt.staged" "$1.key.staged"
}
