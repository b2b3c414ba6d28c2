# shellcheck shell=sh
# Renews a control plane's certificates with kubeadm, and replaces the static pods that use them. Needs no API server.
# verify-certs waits for the result, which after an expiry takes a majority of the control planes.
# POOLDECK_PEERS: the other control planes whose API servers must be ready before this one restarts.
# POOLDECK_KUBEADM: the ClusterConfiguration to use if the cluster's own cannot be read.
# Facts: `kubeadm certs renew` copies the subject and SANs from the old certificate, exits 0 if it lacks the CA's key,
# and leaves the kubelet's certificate alone. The kubelet ignores manifests whose name starts with a dot.
# include: certificates-lib
work=/run/pooldeck/renew-certs

check() { renewed_pods_exist; }

apply() {
    require_our_cluster
    certificate_is_current /etc/kubernetes/pki/ca.crt ||
        fail 'the cluster CA has expired' 'see "Manual Rotation of CA Certificates" in the Kubernetes documentation'
    mkdir -p "$work"
    trap 'rm -rf "$work"' EXIT
    api_is_down=
    cluster_configuration >"$work/kubeadm.yaml" 2>/dev/null && [ -s "$work/kubeadm.yaml" ] || {
        api_is_down=yes
        say "cannot read the cluster's configuration; using the pool's settings"
        say "$POOLDECK_KUBEADM" >"$work/kubeadm.yaml"
    }
    kubelet_certificate_is_current || renew_kubelet_certificate
    # The API server is labelled first, and only after every certificate was renewed.
    if ! has_renewal_label kube-apiserver; then
        wait_until 60 peers_are_ready || reason=$(peers_are_ready) ||
            fail "refusing to restart a control plane: $reason" \
                'repair it; if its certificates have expired, cancel this run and plan again'
        renew_certificates
    fi
    for name in ${certificate_users:?}; do restart_pod "$name"; done
    # A member that has been failing its probes would otherwise wait out a back-off of up to five minutes. Without
    # quorum, a restart costs nothing.
    [ ! -e /etc/kubernetes/manifests/etcd.yaml ] || is_running etcd || restart_pod etcd
    [ -z "$api_is_down" ] || check >/dev/null || stop_old_pods
    systemctl -q start kubelet
    wait_until 180 check || reason=$(check) || retry_later "$reason" 'check `journalctl -u kubelet` on this server'
}

# A kubelet that has not reached an API server since it started removes no pod, and so never starts a changed one.
stop_old_pods() {
    say 'stopping the old control-plane pods'
    systemctl -q stop kubelet
    for name in $certificate_users; do
        filter='labels."io.kubernetes.pod.namespace"==kube-system'
        filter="$filter,labels.\"io.kubernetes.pod.name\"==\"$name-$POOLDECK_NODE\""
        for container in $(ctr -n k8s.io containers ls -q "$filter" 2>/dev/null); do
            ctr -n k8s.io tasks kill -s SIGKILL --all "$container" 2>/dev/null || :
        done
    done
}

peers_are_ready() {
    for address in ${POOLDECK_PEERS:-}; do
        api_is_ready "$address" >/dev/null || { unsatisfied "the API server on $address is not ready"; return; }
    done
}

renew_certificates() {
    names='apiserver apiserver-kubelet-client front-proxy-client'
    names="$names admin.conf super-admin.conf controller-manager.conf scheduler.conf"
    has_external_etcd || names="$names apiserver-etcd-client etcd-server etcd-peer etcd-healthcheck-client"
    for name in $names; do
        case $name in
            *.conf) file=/etc/kubernetes/$name ;;
            etcd-*) file=/etc/kubernetes/pki/etcd/${name#etcd-}.crt ;;
            *) file=/etc/kubernetes/pki/$name.crt ;;
        esac
        # Only the control plane that ran `kubeadm init` has one.
        [ "$name" != super-admin.conf ] || [ -e "$file" ] || continue
        before=$(sha256sum "$file" 2>&1) || fail "$file does not exist" 'restore it with `kubeadm init phase`'
        timeout 60 kubeadm certs renew "$name" --config "$work/kubeadm.yaml" >"$work/output" 2>&1 </dev/null &&
            [ "$(sha256sum "$file")" != "$before" ] ||
            fail "$(with_cause "kubeadm did not renew $name" "$work/output" 'rror|external')" \
                'check `kubeadm certs check-expiration` on this server'
        say "renewed $name"
    done
    sync -f /etc/kubernetes/pki
}

restart_pod() {
    ! has_renewal_label "$1" || return 0
    manifest=/etc/kubernetes/manifests/$1.yaml staged=/etc/kubernetes/manifests/.$1.yaml
    text=$(kubectl --kubeconfig=/dev/null label --local --overwrite -f "$manifest" \
        "${renewal_label:?}=${renewal_id:?}" -o yaml) ||
        fail "cannot parse $manifest" 'repair the manifest'
    write_file "$staged" 600 "$text"
    mv -f "$staged" "$manifest"
    say "restarting $1"
}

# A kubelet with an expired certificate does not start, and without it there is no API server to request a new one from.
renew_kubelet_certificate() {
    say "the kubelet's client certificate has expired; issuing a new one"
    kubeconfig=$(timeout 60 kubeadm kubeconfig user --config "$work/kubeadm.yaml" \
        --org system:nodes --client-name "system:node:$POOLDECK_NODE" 2>"$work/output") ||
        fail "$(with_cause "cannot issue the kubelet's certificate" "$work/output" rror)" \
            'check that /etc/kubernetes/pki/ca.key exists'
    pem=/var/lib/kubelet/pki/kubelet-client-$(date -u +%Y-%m-%d-%H-%M-%S).pem
    write_file "$pem" 600 "$(
        for key in certificate key; do
            say "$kubeconfig" | sed -n "s/^ *client-$key-data: //p" | base64 -d
        done
    )"
    systemctl -q stop kubelet
    ln -sf "$pem" "${kubelet_certificate:?}"
    systemctl -q start kubelet
}
