# shellcheck shell=sh
# Installs kubeadm POOLDECK_VERSION on a node, and downloads that version's packages and images. Restarts nothing.
# The images are those of the cluster's own ClusterConfiguration, which may differ from the pool's sources if it was
# adopted. POOLDECK_KEEPS_KUBERNETES=1 skips that.
# With POOLDECK_CONTAINERD, it downloads that version. It also pulls POOLDECK_FLANNEL_IMAGES.
# POOLDECK_UPDATES_OS=1: checks that the server's own package sources respond, and downloads the updates.
# include: containerd-lib packages-lib rollout-lib sources-lib upgrade-lib
needs_proxy() { true; }
work=/run/pooldeck/prepare-upgrade

check() {
    [ -n "${POOLDECK_KEEPS_KUBERNETES:-}" ] || [ -z "$(outdated_packages kubeadm)" ] || {
        unsatisfied "kubeadm $POOLDECK_VERSION is not installed"
        return
    }
    has_marker "pulled-$POOLDECK_RUN" || unsatisfied 'this run has not prepared the upgrade'
}

apply() {
    require_our_cluster
    rm -rf "$work"
    mkdir -p "$work"
    # A missing package must fail now, not when the node is drained.
    if [ -n "${POOLDECK_CONTAINERD:-}" ] || [ -z "${POOLDECK_KEEPS_KUBERNETES:-}" ]; then prepare_packages; fi
    if [ -n "${POOLDECK_UPDATES_OS:-}" ]; then
        refresh_host_sources
        download_ahead prefetch_upgrade
    fi

    [ -n "${POOLDECK_KEEPS_KUBERNETES:-}" ] || pull_images
    pull_flannel
    finish_pulls
    [ -n "${POOLDECK_KEEPS_KUBERNETES:-}" ] || [ -z "${POOLDECK_ETCD:-}" ] || require_valid_etcd_flags
    rm -rf "$work"
    clear_marker 'pulled-.*'
    set_marker "pulled-$POOLDECK_RUN"
}

# Finds every package of the upgrade, installs kubeadm, and downloads the others.
prepare_packages() {
    [ -n "${POOLDECK_KEEPS_KUBERNETES:-}" ] || require_upgradable_host
    open_kubernetes_repository
    later_specs=
    if [ -n "${POOLDECK_CONTAINERD:-}" ]; then
        select_containerd_upgrade
        later_specs=${selected_spec:?}
    fi
    if [ -z "${POOLDECK_KEEPS_KUBERNETES:-}" ]; then
        for package in kubelet kubectl; do
            packages_select "$package" "${POOLDECK_VERSION#v}-"
            later_specs="$later_specs ${selected_spec:?}"
        done
        upgrade_packages kubeadm
    fi

    # This comes last, because some hosts empty the package cache after each installation.
    # shellcheck disable=SC2086 # one word per package
    download_ahead prefetch $later_specs
    packages_end
}

require_upgradable_host() {
    for program in kubeadm kubelet kubectl; do
        packages owns "$(command -v "$program")" ||
            fail "$program was not installed by a package" \
                'install the kubeadm, kubelet and kubectl packages of the current version'
    done
    # shellcheck disable=SC2119 # the installed version
    [ -n "${POOLDECK_CONTAINERD:-}" ] || ! has containerd || containerd_is_compatible ||
        fail "Kubernetes $POOLDECK_VERSION needs containerd $POOLDECK_CONTAINERD_MIN, not $(containerd_version)" \
            'cancel the run and create a new plan'
}

# With registry credentials, only the kubelet can pull them.
pull_flannel() {
    [ -n "${POOLDECK_FLANNEL_IMAGES:-}" ] || return 0
    containerd_load
    containerd_has ' = ' || say "cannot read containerd's configuration; the kubelet will pull Flannel's images later"
    must_pull_through_cri || for image in $POOLDECK_FLANNEL_IMAGES; do
        pull "$image" ctr -n k8s.io images pull --hosts-dir "$(registry_config_path)" "$image" &
    done
}

# A minor version of etcd can remove flags. With --version, the new binary parses the cluster's own and exits.
require_valid_etcd_flags() {
    flags=$(yaml_query '{range .etcd.local.extraArgs[*]}--{.name}={.value}{"\n"}{end}' <"$work/kubeadm.yaml") ||
        retry_later "cannot read etcd's flags"
    [ -n "$flags" ] || return 0
    new_etcd >/dev/null 2>&1 || { say "cannot start the new etcd to check its flags" && return 0; }

    # Only names are printed, because a value may be a secret. A timeout says nothing about the flag.
    rejected=$(say "$flags" | while IFS= read -r flag; do
        new_etcd "$flag" >/dev/null 2>&1 || [ $? = 124 ] || say "${flag%%=*}"
    done)
    [ -n "$rejected" ] || return 0
    hint="cancel the run, replace them in \`cluster_configuration\`, and run"
    hint="$hint \`pooldeck pool reconfigure $POOLDECK_POOL\`; in an adopted pool, edit the ConfigMap kubeadm-config"
    fail "the etcd of Kubernetes $POOLDECK_VERSION does not start with these flags
$rejected" "$hint"
}
new_etcd() {
    timeout 60 ctr -n k8s.io run --rm "$(say "$listed" | grep '/etcd:')" "pooldeck-etcd-flags-$(date +%s%N)" \
        /usr/local/bin/etcd "$@" --version </dev/null
}

pull_images() {
    # Installing kubeadm on a control plane can slow its API server down for longer than three attempts take.
    config=$(kubeadm_config) ||
        keep_waiting 'cannot read from the API server' \
            "check the control planes with \`pooldeck pool show $POOLDECK_POOL\`"
    say "$config" | sed "s/^kubernetesVersion: .*/kubernetesVersion: $POOLDECK_VERSION/" >"$work/kubeadm.yaml"
    listed=$(timeout 20 kubeadm config images list --config "$work/kubeadm.yaml" 2>"$work/log") ||
        fail "$(with_cause "kubeadm $POOLDECK_VERSION rejects the cluster's configuration" "$work/log" '^error')" \
            'check the ConfigMap kube-system/kubeadm-config'
    export listed
    containerd_load
    # Only the runtime knows the proxy and credentials of an adopted node.
    if [ "${POOLDECK_ADOPTED:-0}" = 1 ] || must_pull_through_cri; then
        pull "the images of Kubernetes $POOLDECK_VERSION" kubeadm config images pull --config "$work/kubeadm.yaml"
    else
        start_pulls
    fi
}
