# shellcheck shell=sh
# Lets a worker whose kubelet client certificate has expired request a new one. Any other worker is left alone.
# The bootstrap token arrives on stdin as for join.sh, and exists only in a 0600 file on tmpfs.
# Facts: the kubelet rotates its certificate only while that is valid. If it has expired at startup, the kubelet uses
# bootstrap-kubelet.conf, and replaces kubelet.conf with one for the same server. Containers outlive the kubelet.
# include: certificates-lib
work=/run/pooldeck/renew-kubelet-cert
bootstrap=/etc/kubernetes/bootstrap-kubelet.conf

check() {
    kubelet_certificate_is_current || { unsatisfied "the kubelet's client certificate has expired"; return; }
    [ ! -L "$bootstrap" ] || unsatisfied 'the bootstrap credentials are not removed'
}

apply() {
    secret=$(cat)
    require_our_cluster
    trap 'rm -rf "$work" "$bootstrap"' EXIT
    ! kubelet_certificate_is_current || return 0
    token=$(say "$secret" | sed -n 's/.*"token" *: *"\([^"]*\)".*/\1/p')
    write_file "$work/bootstrap.conf" 600 "{\"apiVersion\":\"v1\",\"kind\":\"Config\",\"current-context\":\"renew\",
\"clusters\":[{\"name\":\"pool\",\"cluster\":{\"server\":\"$(local_api_url)\",\
\"certificate-authority-data\":\"$(base64 -w 0 /etc/kubernetes/pki/ca.crt)\"}}],
\"users\":[{\"name\":\"renew\",\"user\":{\"token\":\"$token\"}}],
\"contexts\":[{\"name\":\"renew\",\"context\":{\"cluster\":\"pool\",\"user\":\"renew\"}}]}"
    ln -sf "$work/bootstrap.conf" "$bootstrap"
    restarted=$(date +%s)
    say 'restarting the kubelet to request a new client certificate'
    systemctl restart kubelet
    wait_until 120 kubelet_certificate_is_current || retry_later "the kubelet did not receive a new certificate
$(kubelet_errors "$restarted")" 'check `kubectl get csr`, and `journalctl -u kubelet` on this server'
}
