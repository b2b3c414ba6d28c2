# shellcheck shell=sh
# Waits until a control plane serves its renewed certificates and is healthy. Changes nothing.
# Facts: Go accepts a leaf certificate as a trust root, so passing the file on disk as the only CA proves that the
# server presents exactly that certificate.
# include: certificates-lib
pki=/etc/kubernetes/pki

check() {
    renewed_pods_exist || return
    if ! has_external_etcd; then
        response=$(etcd_get peer 2380/version) || {
            unsatisfied "etcd does not serve its new peer certificate: $response"
            return
        }
        # This is a linearizable read, so it needs quorum.
        response=$(etcd_get server 2379/health) || {
            unsatisfied "etcd has no quorum or does not serve its new certificate: $response"
            return
        }
    fi
    response=$(api_is_ready "$POOLDECK_NODE_IP" --certificate-authority=$pki/apiserver.crt) ||
        { unsatisfied "the API server is not ready with its new certificate: $(say "$response" | tail -n 1)"; return; }
    for user in controller-manager scheduler; do
        api_is_ready "$POOLDECK_NODE_IP" --kubeconfig="/etc/kubernetes/$user.conf" >/dev/null || {
            unsatisfied "the API server rejects $user.conf"
            return
        }
    done
    for process in kube-controller kube-scheduler; do
        is_running "$process" || { unsatisfied "$process is not running"; return; }
    done
    say 'the control plane is healthy and serves its new certificates'
}

# etcd_get CERTIFICATE PORT/PATH
etcd_get() {
    # The peer port offers HTTP/2 during the handshake, but then answers in HTTP/1.1.
    DISABLE_HTTP2=1 kubectl --kubeconfig=/dev/null --server="https://$POOLDECK_NODE_IP:${2%/*}" \
        --certificate-authority="$pki/etcd/$1.crt" --request-timeout=5s \
        --client-certificate=$pki/etcd/healthcheck-client.crt --client-key=$pki/etcd/healthcheck-client.key \
        get --raw "/${2#*/}" 2>&1
}

apply() {
    say 'waiting for the control plane'
    # Longer than the kubelet's back-off, which an API server can reach while etcd has no quorum.
    deadline=$(($(uptime_seconds) + 420))
    until reason=$(check); do
        [ "$(uptime_seconds)" -lt "$deadline" ] ||
            fail "$reason" 'check `journalctl -u kubelet` and /var/log/pods on this server'
        sleep 1
    done
    # The check that follows decides. Exit 75 makes a flapping API server a retry instead of a failure.
    return 75
}
