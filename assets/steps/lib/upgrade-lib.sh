# shellcheck shell=sh
# Selects and installs the packages of `pool upgrade`.
# include: containerd-lib install-lib packages-lib

# outdated_packages NAME...: prints those that are not at POOLDECK_VERSION.
outdated_packages() {
    for name; do
        case $(packages_version "$name") in "${POOLDECK_VERSION#v}-"*) ;; *) say "$name" ;; esac
    done
}
open_kubernetes_repository() {
    mkdir -p "$STATE/kept"
    packages_begin
    packages_add_repository packages
}
# upgrade_packages NAME...: installs POOLDECK_VERSION from the open repository.
upgrade_packages() {
    specs=
    for package in $(outdated_packages "$@"); do
        packages_select "$package" "${POOLDECK_VERSION#v}-"
        specs="$specs ${selected_spec:?}"
    done
    # shellcheck disable=SC2086 # one word per package
    [ -z "$specs" ] || packages install $specs
    packages hold
}

# Sets selected_spec to the containerd.io package of an upgrade. POOLDECK_CONTAINERD is `default`, or a version with an
# optional package revision. The Kubernetes repository must be open.
select_containerd_upgrade() {
    packages owns "$(command -v containerd)" ||
        fail 'containerd was not installed by a package' 'upgrade it the way that it was installed'
    case $POOLDECK_CONTAINERD in
        default) select_containerd_package ;;
        *-*) select_containerd_package "$POOLDECK_CONTAINERD" ;;
        *) select_containerd_package "$POOLDECK_CONTAINERD-" ;;
    esac
    current_version=$(containerd_version | grep . || packages_version containerd.io)
    printf '%s\n' "$current_version" "${selected_version:?}" | sort -CV ||
        fail "containerd $current_version is newer than ${selected_version:?}" 'create a new plan'
}
