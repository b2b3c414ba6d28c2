# shellcheck shell=sh
# Reissues this control plane's API server certificate with POOLDECK_ENDPOINT, and keeps the names in POOLDECK_SANS.
# Facts: kubeadm derives the names from ClusterConfiguration and issues a certificate only if none exists.
# kube-apiserver reloads its certificate within a minute, without a restart.
work=/run/pooldeck/api-certificate
pki=/etc/kubernetes/pki

is_served() { k_local --tls-server-name="$POOLDECK_ENDPOINT" get --raw=/version >/dev/null 2>&1; }
# staged_certificate KEY_FILE: prints the path at which the certificate for that key is staged.
staged_certificate() { say "$pki/apiserver.crt.for-$(sha256sum <"$1" | cut -c -16)"; }
# Whether an attempt was interrupted after it replaced the key. A restarted API server is then down.
is_half_installed() { [ -e "$(staged_certificate "$pki/apiserver.key")" ]; }

check() {
    ! is_half_installed || { unsatisfied 'the new key is installed without its certificate'; return; }
    response=$(k_local get --raw=/version 2>&1) || inconclusive "$response"
    is_served || unsatisfied "the certificate is not valid for $POOLDECK_ENDPOINT"
}

apply() {
    require_our_cluster
    if ! is_half_installed; then
        stage_pair
        mv -f "$pki/apiserver.key.new" "$pki/apiserver.key"
    fi
    mv -f "$(staged_certificate "$pki/apiserver.key")" "$pki/apiserver.crt"
    wait_until 90 is_served ||
        retry_later 'the API server has not loaded its new certificate' 'check the log of kube-apiserver'
}

# Stages both files before either is installed, because an API server cannot start with half of the pair.
stage_pair() {
    [ -e "$pki/ca.key" ] ||
        fail 'the CA key is not on this server' \
            "add $POOLDECK_ENDPOINT to apiserver.crt with your external CA, then resume the run"
    config=$(cluster_configuration) || retry_later 'cannot read from the API server'
    configured=$(say "$config" | yaml_query '{.apiServer.certSANs[*]}') ||
        retry_later 'cannot read certSANs from kubeadm-config'
    names=$(
        for name in $configured $POOLDECK_SANS; do
            printf '"%s"\n' "$name"
        done | sort -u | paste -sd ,
    )
    trap 'rm -rf "$work"' EXIT
    rm -rf "$work"
    mkdir -m 700 "$work"
    ln -s "$pki/ca.crt" "$pki/ca.key" "$work"
    {
        overrides="\"certificatesDir\":\"$work\",\"controlPlaneEndpoint\":\"$POOLDECK_API\""
        say "$config" | patch_yaml "{$overrides,\"apiServer\":{\"certSANs\":[$names]}}"
        say ---
        say "{\"apiVersion\":\"$(say "$config" | yaml_query '{.apiVersion}')\",\"kind\":\"InitConfiguration\",
\"localAPIEndpoint\":{\"advertiseAddress\":\"$POOLDECK_NODE_IP\"},\"nodeRegistration\":{\"name\":\"$POOLDECK_SERVER\"}}"
    } >"$work/kubeadm.yaml"
    kubeadm_run "$work" init phase certs apiserver --config "$work/kubeadm.yaml" ||
        kubeadm_failed 'init phase certs' fail
    rm -f "$pki"/apiserver.crt.for-*
    staged=$(staged_certificate "$work/apiserver.key")
    cp -p "$work/apiserver.key" "$pki/apiserver.key.new" && cp -p "$work/apiserver.crt" "$staged" &&
        sync -d "$pki/apiserver.key.new" "$staged" ||
        fail "cannot write to $pki" 'free space on this server'
}
