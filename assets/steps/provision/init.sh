# shellcheck shell=sh
# Runs `kubeadm init` on the pool's first control plane.
# Never reinitializes a finished control plane: if it does not respond, the check result is unknown.
# Facts: POOLDECK_KUBEADM holds JSON documents that refer to /etc/kubernetes/patches; kubeadm starts kubelet itself,
# so it is only enabled here; `kubeadm init` creates a default bootstrap token, which is deleted unused.
# include: cleanup-lib encryption-lib rollout-lib security-lib
work=/run/pooldeck/init
manifests='etcd kube-apiserver kube-controller-manager kube-scheduler'

check() {
    # The API server is ready before kubeadm has uploaded its configuration and installed kube-proxy and CoreDNS.
    has_marker initialised || { unsatisfied 'the control plane is not initialized'; return; }
    for name in $manifests; do
        [ -e "/etc/kubernetes/manifests/$name.yaml" ] || inconclusive "the manifest of $name is missing"
    done
    response=$(k get --raw=/readyz 2>&1) || inconclusive "the API server is unreachable: $response"
    k get node "$POOLDECK_SERVER" -o name >/dev/null 2>&1 || inconclusive "node \`$POOLDECK_SERVER\` not found"
}

apply() {
    if has_marker initialised && check; then return 0; fi
    ! has_marker initialised ||
        fail 'this control plane is already initialized but does not respond' \
            'check `journalctl -u kubelet` on this server; pooldeck does not reinitialize existing data'
    reset_partial_init
    set_marker kubernetes
    [ -z "${POOLDECK_API:-}" ] || accept_api "$POOLDECK_API"
    [ -e /var/lib/etcd/member ] || set_marker etcd
    write_file "$work/kubeadm.yaml" 600 "$POOLDECK_KUBEADM"
    write_file /etc/kubernetes/kubelet.conf.d/50-pooldeck.conf 600 "$POOLDECK_KUBELET_PATCH"
    write_coredns_patch
    write_api_server_files
    systemctl -q --no-reload enable kubelet # kubeadm runs daemon-reload before starting kubelet
    kubeadm_run "$work" init --config "$work/kubeadm.yaml" --skip-token-print \
        --ignore-preflight-errors="$(ignored_checks)" || failed=1
    rm -rf "$work"
    [ -z "${failed:-}" ] || kubeadm_failed init fail
    wait_until 60 k get --raw=/readyz ||
        retry_later 'the API is not ready yet' 'check the logs in /var/log/pods on the server'
    k -n kube-system delete secrets --field-selector=type=bootstrap.kubernetes.io/token --timeout=20s >/dev/null || :
    restrict_kubelet_files
    set_marker initialised
    sync -d "$STATE/made"
}

# The files that src/planner/src/plan/config/kubeadm.rs names in the API server's flags. Other control planes get them
# when they join.
write_api_server_files() {
    files=/etc/kubernetes/apiserver
    write_keys "$(new_key key1)"
    write_security_files
    frequent_resources='{group: coordination.k8s.io, resources: [leases]}'
    frequent_resources="$frequent_resources, {group: \"\", resources: [events]}, {group: events.k8s.io}"
    # The Metadata level records who did what, and never the body of a request, which may be a Secret.
    write_file $files/audit-policy.yaml 600 'apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [RequestReceived]
rules:
  - level: Metadata
    resources: [{group: "", resources: [secrets]}]
  - level: None
    nonResourceURLs: ["/healthz*", "/livez*", "/readyz*", /version, /metrics, /api, /apis, "/openapi/*"]
  - level: None
    verbs: [get, create, update, patch]
    resources: ['"$frequent_resources"']
  # Reads by Kubernetes itself, and the polls of the captain.
  - level: None
    verbs: [get, list, watch]
    users: [system:apiserver, system:kube-controller-manager, system:kube-scheduler]
  - level: None
    verbs: [get, list, watch]
    userGroups: [system:nodes, "system:serviceaccounts:kube-system"]
  - level: None
    verbs: [list, watch]
    users: [kubernetes-admin]
  - level: Metadata'
}

# Resets an interrupted init. Deleting its etcd data is safe because the pool was never ready.
reset_partial_init() {
    { has_marker etcd && [ -e /var/lib/etcd/member ]; } ||
        [ -e /etc/kubernetes/admin.conf ] ||
        [ -e /etc/kubernetes/manifests/etcd.yaml ] ||
        [ -e /etc/kubernetes/pki/ca.crt ] ||
        return 0
    has_marker kubernetes ||
        fail 'this server has a control plane that pooldeck did not create' \
            'choose another server, or reset this one manually'
    say 'resetting the previous attempt'
    reset_kubernetes
    # The directory is missing if the attempt stopped before etcd started.
    [ ! -d /var/lib/etcd ] || ! has_marker etcd || find /var/lib/etcd/ -mindepth 1 -delete
}

undo() {
    has_marker kubernetes || { say 'no control plane to remove'; return 0; }
    reset_kubernetes
    remove_kubernetes
}
