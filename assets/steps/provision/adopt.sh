# shellcheck shell=sh
# Claims a node of an existing cluster, and writes the markers that init or join would have left. Undo removes both.
# Neither verb changes Kubernetes, a package or a service.
# POOLDECK_CA: the fingerprint of the cluster's CA. POOLDECK_API: its endpoint, as HOST:PORT.
# POOLDECK_EXTERNAL_ETCD: set if etcd is not a static pod of the control planes.
# include: certificates-lib
may_run_unclaimed() { true; }

check() {
    [ "$(claim_value fleet) $(claim_value pool) $(claim_value run) $(claim_value origin)" = \
        "$POOLDECK_FLEET $POOLDECK_POOL $POOLDECK_RUN adopted" ] ||
        { unsatisfied 'not claimed by this run'; return; }
    # The markers of an interrupted attempt must be gone before an undo counts as done.
    [ "${POOLDECK_UNDONE:-0}" = 1 ] || has_marker kubernetes || unsatisfied 'the markers are missing'
}

apply() {
    [ ! -e "$STATE/claim" ] || [ "$(claim_value pool) $(claim_value origin)" = "$POOLDECK_POOL adopted" ] ||
        fail "this server is in pool \`$(claim_value pool)\` of this fleet" 'create a new plan'
    require_compatible_node
    # The claim comes first, so that markers never exist without one.
    write_claim "origin=adopted${POOLDECK_EXTERNAL_ETCD:+
etcd=external}"
    for endpoint in "$POOLDECK_API" \
        $(sed -n 's/^ *server: *//p' /etc/kubernetes/admin.conf /etc/kubernetes/kubelet.conf 2>/dev/null); do
        accept_api "$endpoint"
    done
    set_marker joined
    [ "$POOLDECK_ROLE" = worker ] || has_external_etcd || set_marker etcd
    set_marker kubernetes
    sync -d "$STATE/made"
    say "adopted into pool $POOLDECK_POOL"
}

# The plan rests on what one control plane reported, so every host confirms its own part.
require_compatible_node() {
    [ -s /etc/kubernetes/kubelet.conf ] && [ "$(ca_fingerprint)" = "$POOLDECK_CA" ] ||
        fail 'this server is not a node of that cluster: /etc/kubernetes/pki/ca.crt is missing or differs' \
            'if its Node is obsolete, delete it with `kubectl delete node`'
    for program in kubeadm kubectl ctr; do
        has "$program" ||
            fail "$program is not installed" "install $program on this server, then adopt the cluster again"
    done
    [ -S /run/containerd/containerd.sock ] ||
        fail '/run/containerd/containerd.sock does not exist' "pooldeck requires containerd's default socket"
    [ -e /var/lib/kubelet/pki/kubelet-client-current.pem ] ||
        fail '/var/lib/kubelet/pki/kubelet-client-current.pem does not exist' \
            "pooldeck requires the kubelet's default directories and \`rotateCertificates: true\`"
    if [ "$POOLDECK_ROLE" = worker ]; then
        [ ! -e /etc/kubernetes/manifests/kube-apiserver.yaml ] ||
            fail 'this server runs an API server, but its Node is not labelled as a control plane' \
                'add the label `node-role.kubernetes.io/control-plane`'
        return 0
    fi
    for file in admin.conf manifests/kube-apiserver.yaml; do
        [ -s "/etc/kubernetes/$file" ] ||
            fail "/etc/kubernetes/$file does not exist" 'restore it with `kubeadm init phase`'
    done
}

undo() {
    [ -e "$STATE/claim" ] || { say 'not claimed'; return 0; }
    if [ "$(claim_value pool) $(claim_value origin)" != "$POOLDECK_POOL adopted" ]; then
        say 'claimed by another run'
        return 0
    fi
    # The claim goes last, so that an interrupted undo is repeated.
    remove_state_copies
    rm -f "$STATE/made" /etc/motd.d/pooldeck
    rmdir /etc/motd.d 2>/dev/null || :
    rm -f "$STATE/claim"
    say 'claim removed; the node is unchanged'
}
