# shellcheck shell=sh disable=SC2154 # rollout-lib.sh sets `reason`
# Checks a control plane before kubeadm regenerates its static pods. Changes only pooldeck's own records.
# POOLDECK_VERSION: the version that it will run.
# POOLDECK_REMOVED_IN: a minor version such as 1.37. No client may have used an API that this release removes.
# POOLDECK_REMOVED_GATES: the feature gates that POOLDECK_VERSION no longer has. A component does not start with one.
# POOLDECK_MANAGED: flags and mount paths that the inventory sets, so their values in the manifests need not be kept.
# POOLDECK_PENDING: what reconfigure-control-plane.sh has to regenerate. It is recorded before the ConfigMap changes, so
# that a later run finishes a cancelled one.
# Facts: an API server keeps `apiserver_requested_deprecated_apis` at 1 until it restarts.
# See https://kubernetes.io/docs/reference/using-api/deprecation-policy/.
# include: etcd-lib rollout-lib
# include: removed-apis.awk
work=/run/pooldeck/check-control-plane
saved=$STATE/kept/manifests
components='kube-apiserver kube-controller-manager kube-scheduler'

check() { has_marker "checked-$POOLDECK_RUN" || unsatisfied 'this run has not checked the control plane'; }

apply() {
    require_our_cluster
    await 60 control_planes_healthy && await 10 etcd_health ||
        fail "the control plane is unhealthy: $reason" 'repair it, then resume the run'
    running=$(manifest_version kube-apiserver)
    printf '%s\n' "$running" "$POOLDECK_VERSION" | sort -CV ||
        fail "the API server runs $running, which is newer than $POOLDECK_VERSION" \
            "cancel the run, and finish the upgrade to $running first"
    [ -z "${POOLDECK_REMOVED_IN:-}" ] || require_no_removed_apis
    [ -z "${POOLDECK_REMOVED_GATES:-}" ] || require_no_removed_gates
    require_no_manual_edits
    require_space_for_etcd_copy
    [ ! -d "$saved" ] || update_saved_manifests
    clear_marker 'checked-.*'
    for pending in ${POOLDECK_PENDING:-}; do set_marker "regenerate-$pending"; done
    set_marker "checked-$POOLDECK_RUN"
    sync -d "$STATE/made"
}

# Updates the copies that an interrupted reconfiguration has left, so that a rollback returns to each manifest that
# works now. A component that is down keeps its copy, because that reconfiguration may have broken it.
update_saved_manifests() {
    if local_control_plane_ready >/dev/null; then
        rm -rf "$saved"
        return
    fi

    for component in etcd $components; do
        # `apply` has found etcd and the API server healthy. External etcd has no manifest.
        [ -e "$MANIFESTS/$component.yaml" ] || continue
        case $component in kube-controller-manager | kube-scheduler) static_pod_ready "$component" || continue ;; esac
        rewrite "$saved/$component.yaml" cat "$MANIFESTS/$component.yaml"
    done
}

# Reads metrics on stdin, and prints each requested API that POOLDECK_REMOVED_IN no longer serves.
removed_apis() { awk -v target="${POOLDECK_REMOVED_IN#*.}" "$REMOVED_APIS_AWK" | sort -u; }
require_no_removed_apis() {
    metrics=$(k_at "$POOLDECK_NODE_IP" get --raw=/metrics) ||
        retry_later 'failed to read the metrics of the API server'
    removed=$(say "$metrics" | removed_apis)
    [ -n "$removed" ] || return 0
    hint='migrate the clients; the API server counts requests until it restarts,'
    hint="$hint so then cancel the run and pass \`--allow-removed-apis\`"
    fail "clients have used APIs that Kubernetes $POOLDECK_REMOVED_IN removes
$removed" "$hint"
}

# kubeadm generates the new flags and files from these ConfigMaps. A flag has `NAME=true`, and a file `NAME: true`.
require_no_removed_gates() {
    settings=$(k_node -n kube-system get configmap kubeadm-config kubelet-config kube-proxy --ignore-not-found \
        -o 'jsonpath={.items[*].data}') || retry_later 'cannot read from the API server'
    removed=
    for gate in $POOLDECK_REMOVED_GATES; do
        case $settings in *[!A-Za-z0-9]"$gate"[=:]*) removed="$removed $gate" ;; esac
    done
    [ -n "$removed" ] || return 0
    hint='cancel the run, remove them from the inventory and run `pooldeck pool reconfigure`;'
    hint="$hint in an adopted pool, edit the ConfigMaps kubeadm-config, kubelet-config and kube-proxy"
    fail "Kubernetes $POOLDECK_VERSION does not start with these feature gates:$removed" "$hint"
}

# kubeadm copies etcd's data to /etc/kubernetes/tmp first. etcd stops if that fills its disk, so there is a margin.
require_space_for_etcd_copy() {
    [ -d "$(etcd_data_dir)" ] || return 0
    size=$(du -sm "$(etcd_data_dir)" | cut -f 1) free=$(df -BM --output=avail /etc/kubernetes | tr -cd 0-9)
    needed=$((${size:-0} + 500))
    [ -z "$free" ] || [ "$free" -gt "$needed" ] ||
        fail "kubeadm needs $needed MiB in /etc/kubernetes for a copy of etcd's data, but only $free MiB are free" \
            'free space on this server, then resume the run'
}

# Prints the manifest that kubeadm would generate for etcd from the ClusterConfiguration $1. A dry run of
# `kubeadm upgrade` omits it.
generated_etcd_manifest() {
    # The earlier dry run has deleted this directory.
    mkdir -p "$work/etcd"
    # kubeadm reads this annotation too, because `extraArgs` can override the flag.
    address=$(sed -n 's/^.*kube-apiserver.advertise-address.endpoint: \(.*\):.*/\1/p' "$MANIFESTS/kube-apiserver.yaml")
    {
        say "$1" && say --- && say "$1" | grep '^apiVersion:'
        say "kind: InitConfiguration
localAPIEndpoint: {advertiseAddress: '$address'}
nodeRegistration: {name: '$POOLDECK_NODE', criSocket: 'unix:///run/containerd/containerd.sock'}"
        [ ! -d "$PATCHES" ] || say "patches: {directory: $PATCHES}"
    } >"$work/init.yaml"
    KUBEADM_INIT_DRYRUN_DIR=$work/etcd timeout 60 kubeadm init phase etcd local --dry-run --config "$work/init.yaml" \
        >/dev/null 2>&1 </dev/null && cat "$work/etcd/etcd.yaml"
}

# Prints the flags and mount paths of the manifests on stdin. kubeadm mounts whichever CA directories the host has.
manifest_settings() {
    sed -nE '/mountPath: .*(ca-certificates|\/etc\/pki)/d; s/^[[:space:]]*- (mountPath: |(--))/\2/p'
}
# edited_settings COMPONENT GENERATED_MANIFESTS. Only names are printed, because a value may be a secret.
edited_settings() {
    manifest_settings <"$MANIFESTS/$1.yaml" |
        grep -vxF -e "$(say "$2" | manifest_settings)" |
        cut -d = -f 1 |
        grep -vxF -e "$(say "${POOLDECK_MANAGED:--}" | tr ' ' '\n')" |
        sed "s/^/$1: /"
}
require_no_manual_edits() {
    configuration=$(kubeadm_config) || retry_later 'cannot read from the API server'
    configured=$(say "$configuration" | sed -n 's/^kubernetesVersion: //p')
    if has_marker regenerate-manifests ||
        { has_marker 'checked-.*' && [ "$running $(kubeadm version -o short)" != "$configured $configured" ]; }; then
        say 'not comparing the manifests with kubeadm-config, because an earlier change is unfinished'
        return 0
    fi
    mkdir -p "$work"
    # shellcheck disable=SC2046 # no flag, or one word
    generated=$(KUBEADM_UPGRADE_DRYRUN_DIR=$work timeout 60 \
        kubeadm upgrade node phase control-plane --dry-run $(patches_flag) 2>&1 </dev/null) ||
        retry_later "kubeadm cannot generate the static pods
$(say "$generated" | tail -n 3)"
    # The output starts with the objects that kubeadm read, which include the running API server pod.
    generated=$(say "$generated" | sed -n "\\|\"$MANIFESTS/kube-apiserver.yaml\"|,\$p")
    etcd_manifest=
    has_external_etcd || etcd_manifest=$(generated_etcd_manifest "$configuration") ||
        say "not comparing etcd.yaml with kubeadm-config, because kubeadm cannot generate it"
    edited=$(
        for component in $components; do edited_settings "$component" "$generated"; done
        # etcd reads the flags for its initial cluster only while it has no data.
        [ -z "$etcd_manifest" ] || edited_settings etcd "$etcd_manifest" | grep -v -e --initial-cluster || :
    )
    rm -rf "$work"
    [ -n "$edited" ] || return 0
    hint="cancel the run, add them to \`cluster_configuration\` and run \`pooldeck pool reconfigure $POOLDECK_POOL\`;"
    hint="$hint or put patches into $PATCHES and resume"
    fail "kubeadm would discard manual edits in $MANIFESTS
$edited" "$hint"
}
