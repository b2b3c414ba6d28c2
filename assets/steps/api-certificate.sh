# shellcheck shell=sh
# Reissues this control plane's API server certificate with POOLDECK_ENDPOINT, and keeps the names in POOLDECK_SANS.
# Facts: kubeadm derives the names from ClusterConfiguration and issues a certificate only if none exists.
# kube-apiserver reloads its certificate within a minute, without a restart.
work=/run/pooldeck/api-certificate

is_served() { k_local --tls-server-name="$POOLDECK_ENDPOINT" get --raw=/version >/dev/null 2>&1; }

check() {
    response=$(k_local get --raw=/version 2>&1) || inconclusive "$response"
    is_served || unsatisfied "the certificate is not valid for $POOLDECK_ENDPOINT"
}

apply() {
    require_our_cluster
    [ -e /etc/kubernetes/pki/ca.key ] ||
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
    ln -s /etc/kubernetes/pki/ca.crt /etc/kubernetes/pki/ca.key "$work"
    {
        overrides="\"certificatesDir\":\"$work\",\"controlPlaneEndpoint\":\"$POOLDECK_API\""
        say "$config" | patch_yaml "{$overrides,\"apiServer\":{\"certSANs\":[$names]}}"
        say ---
        say "{\"apiVersion\":\"$(say "$config" | yaml_query '{.apiVersion}')\",\"kind\":\"InitConfiguration\",
\"localAPIEndpoint\":{\"advertiseAddress\":\"$POOLDECK_NODE_IP\"},\"nodeRegistration\":{\"name\":\"$POOLDECK_SERVER\"}}"
    } >"$work/kubeadm.yaml"
    kubeadm_run "$work" init phase certs apiserver --config "$work/kubeadm.yaml" ||
        kubeadm_failed 'init phase certs' fail
    # Both files are staged first, because an API server cannot start with half of the pair.
    for file in apiserver.key apiserver.crt; do
        cp -p "$work/$file" "/etc/kubernetes/pki/$file.new" && sync -d "/etc/kubernetes/pki/$file.new" ||
            fail "cannot write /etc/kubernetes/pki/$file.new" 'free space on this server'
    done
    for file in apiserver.key apiserver.crt; do
        mv -f "/etc/kubernetes/pki/$file.new" "/etc/kubernetes/pki/$file"
    done
    wait_until 90 is_served ||
        retry_later 'the API server has not loaded its new certificate' 'check the log of kube-apiserver'
}
