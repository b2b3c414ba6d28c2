# shellcheck shell=sh
# Applies the pool's proxy, CA certificates, registry mirrors, credentials and node networks to a member, and pulls
# missing images.
# Facts: containers survive a restart of containerd. A check receives no registry passwords, so it relies on a record of
# the run that wrote them.
# include: containerd-lib firewall-lib sources-lib
needs_proxy() { true; }
work=/run/pooldeck/prepare

check() {
    file_equals "$STATE/kept/prepared" "$POOLDECK_RUN" || { unsatisfied 'the sources are not updated'; return; }
    containerd_serves_cri || { unsatisfied 'containerd is not serving CRI'; return; }
    load_image_list || inconclusive 'kubeadm cannot list its images'
    containerd_load
    missing=$(images_missing) || inconclusive 'containerd is not responding'
    [ -z "$missing" ] || unsatisfied "images are missing: $(printf '%s' "$missing" | tr '\n' ' ')"
}

apply() {
    require_our_cluster
    rm -rf "$work"
    mkdir -p "$work"
    load_image_list ||
        fail "kubeadm cannot list the images of Kubernetes $POOLDECK_VERSION" \
            'install the kubeadm package of that version'
    firewall_open
    trust_ca
    configure_proxy
    containerd_configure "$work" "$(sandbox_image)"
    containerd_start "$work"
    start_pulls
    finish_pulls
    rm -rf "$work"
    write_file "$STATE/kept/prepared" 644 "$POOLDECK_RUN"
}
