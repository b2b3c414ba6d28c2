# shellcheck shell=sh
# Inspects certificates without openssl, which may be missing, and tracks the static pods that a renewal restarts.

# Prints the SHA-256 of the cluster's CA certificate, as `openssl x509 -fingerprint -sha256` computes it.
ca_fingerprint() { first_certificate /etc/kubernetes/pki/ca.crt | sha256sum | cut -c -64; }
# first_certificate FILE: prints the first certificate of a PEM file in DER.
first_certificate() { sed '0,/^-----BEGIN CERTIFICATE/d; /^-----END/,$d' "$1" 2>/dev/null | base64 -di; }
# certificate_is_current FILE: whether it exists and has not expired. The validity is two adjacent times, with two-digit
# years until 2049 (RFC 5280, 4.1.2.5).
certificate_is_current() {
    validity=$(first_certificate "$1" | grep -aoE '[0-9]{12}Z..[0-9]{12,14}Z' | head -n 1)
    [ -n "$validity" ] || return 1
    not_after=${validity#*Z??}
    [ "${#not_after}" = 15 ] || not_after=20$not_after
    [ "${not_after%Z}" -gt "$(date -u +%Y%m%d%H%M%S)" ]
}
kubelet_certificate=/var/lib/kubelet/pki/kubelet-client-current.pem
kubelet_certificate_is_current() { certificate_is_current "$kubelet_certificate"; }

# A renewal puts this label on static pods. The changed manifest makes the kubelet replace the pod at once, even one
# that is in CrashLoopBackOff.
renewal_label=pooldeck/certificates renewal_id=${POOLDECK_FLEET:-}-${POOLDECK_RUN:-}
# etcd is not listed: it reads its certificates for every new connection (etcd documentation, "Transport security
# model").
certificate_users='kube-apiserver kube-controller-manager kube-scheduler'
has_renewal_label() { grep -qsE "^ +$renewal_label: \"?$renewal_id\"?\$" "/etc/kubernetes/manifests/$1.yaml"; }
# Whether the pods with the label exist. The kubelet starts a static pod only after its predecessor has stopped.
renewed_pods_exist() {
    for component in $certificate_users; do
        has_renewal_label "$component" || { unsatisfied "$component has not been restarted"; return; }
        renewal_filter="labels.\"$renewal_label\"==\"$renewal_id\",labels.component==\"$component\""
        timeout 10 ctr -n k8s.io containers ls -q "$renewal_filter" 2>/dev/null | grep -q . ||
            { unsatisfied "the kubelet has not replaced the pod of $component"; return; }
    done
}

# api_is_ready ADDRESS [KUBECTL_FLAG...]: readiness includes a read from etcd.
api_is_ready() {
    api_address=$1
    shift
    k --server="https://$api_address:6443" --tls-server-name=kubernetes --request-timeout=5s "$@" get --raw=/readyz 2>&1
}
