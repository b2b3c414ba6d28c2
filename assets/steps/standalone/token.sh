# shellcheck shell=sh
# Creates a bootstrap token for one join and prints {token, ca, server, key, files} as one JSON line. For a control
# plane it also uploads the encrypted cluster certificates; `key` decrypts them. `files` is then a base64 tar.gz of the
# files that the control plane's flags name, such as the EncryptionConfiguration, which kubeadm does not distribute.
# The token must never reach argv, a log or a disk. It has no signing usage, so a join does not wait for the bootstrap
# signer or need a public cluster-info.
# Facts: POOLDECK_TTL is in seconds; await-ready deletes the Secrets, or they expire; kubeadm looks up a version on the
# internet unless its configuration has one.
certificate_key() {
    printf '{"apiVersion":"kubeadm.k8s.io/v1beta4","kind":"ClusterConfiguration","kubernetesVersion":"%s"}' \
        "$(kubeadm version -o short)" |
        kubeadm init phase upload-certs --upload-certs --config /dev/stdin 2>/dev/null | grep -xE '[0-9a-f]{64}'
}

# A new API server gets its flags from kubeadm-config. Without this one, it could not read any Secret.
require_shared_encryption() {
    [ -n "$(encryption_config /etc/kubernetes/manifests/kube-apiserver.yaml)" ] || return 0
    configured=$(cluster_configuration) || retry_later 'cannot read from the API server'
    say "$configured" | grep -q 'encryption-provider-config' ||
        fail 'encryption at rest is only in the manifest of kube-apiserver' \
            'add its flag and volume to `cluster_configuration`, and run `pooldeck pool reconfigure`'
}

fetch() {
    id=$(tr -dc a-z0-9 </dev/urandom | head -c 6)
    secret=$(tr -dc a-z0-9 </dev/urandom | head -c 16)
    ca=$(base64 -w 0 /etc/kubernetes/pki/ca.crt) || {
        say 'CA certificate not found: this server is not a control plane' >&2
        return 1
    }
    server=$(sed -n 's/^ *server: *//p' /etc/kubernetes/admin.conf)
    key='' files=''
    if [ "${POOLDECK_ROLE:-}" = control-plane ]; then
        require_shared_encryption >&2
        paths=$(control_plane_files) || {
            say 'cannot read a static pod manifest in /etc/kubernetes/manifests' >&2
            return 75
        }
        # Trailing text makes the test below fail.
        # The other patches may hold one host's addresses. CoreDNS's is for the whole cluster.
        files=$(
            say "$paths" |
                sed '/^$/d; \,^/etc/kubernetes/patches/,{/corednsdeployment/!d}' |
                { tar -C / -czhf - -T - 2>/dev/null || say failed; } |
                base64 -w 0
        )
        say "$files" | base64 -d | gzip -t || {
            say "failed to read the files that the control plane's flags name" >&2
            return 75
        }
        key=$(certificate_key) || { say 'failed to upload the cluster certificates' >&2; return 75; }
    fi
    # printf is a shell builtin, so the token never appears in a process's argv.
    # Validation would download the OpenAPI schema.
    {
        printf '{"apiVersion":"v1","kind":"Secret","type":"bootstrap.kubernetes.io/token",'
        printf '"metadata":{"namespace":"kube-system","name":"bootstrap-token-%s",' "$id"
        printf '"labels":{"pooldeck/joins":"%s"}},' "$POOLDECK_SERVER"
        printf '"stringData":{"token-id":"%s","token-secret":"%s",' "$id" "$secret"
        printf '"description":"pooldeck run %s",' "$POOLDECK_RUN"
        printf '"expiration":"%s",' "$(date -u -d "+${POOLDECK_TTL:-900} seconds" +%Y-%m-%dT%H:%M:%SZ)"
        printf '"usage-bootstrap-authentication":"true",'
        printf '"auth-extra-groups":"system:bootstrappers:kubeadm:default-node-token"}}\n'
    } | k create --validate=false -f - >&2 || return 75
    printf '{"token":"%s.%s","ca":"%s","server":"%s","key":"%s","files":"%s"}\n' \
        "$id" "$secret" "$ca" "$server" "$key" "$files"
}
