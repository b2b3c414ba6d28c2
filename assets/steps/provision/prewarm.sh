# shellcheck shell=sh
# Installs a node's packages and images on a spare. The proxy, CA certificates, mirrors and credentials are configured
# only for the download, so the server is a clean spare afterwards.
# include: cleanup-lib install-lib packages-lib sources-lib
needs_proxy() { true; }
work=/run/pooldeck/prepare

is_restored() { [ ! -e "$STATE/kept" ] && [ ! -s "$STATE/made" ]; }

check() {
    # An undo keeps the packages and images, so only the configuration counts.
    [ "${POOLDECK_UNDONE:-0}" = 0 ] || { ! is_restored || unsatisfied 'the configuration is restored'; return; }
    is_restored || { unsatisfied 'the configuration is not restored'; return; }
    missing=$(missing_packages | xargs)
    [ -z "$missing" ] || { unsatisfied "packages are missing: $missing"; return; }
    load_image_list || { unsatisfied 'kubeadm cannot list its images'; return; }
    missing=$({ kubeadm_images; extra_images; } | without_present_images | xargs)
    [ -z "$missing" ] || unsatisfied "images are missing: $missing"
}

apply() {
    rm -rf "$work"
    mkdir -p "$work" "$STATE/kept"
    exclude_steps_from_needrestart
    install_containerd "$work"
    start_pulls
    install_node
    if must_pull_through_cri; then
        has curl || { packages_begin; packages install curl; }
        for image in $(extra_images | without_present_images); do cri_pull "$image" & done
    fi
    finish_pulls
    undo_prepare
}

undo() { undo_prepare; }
