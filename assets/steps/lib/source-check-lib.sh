# shellcheck shell=sh
# Checks that a server can get a node's packages and images, and reports problems through the caller's `finding`.
# `check_connections` is cheap and needs no credentials. `verify_sources` also checks signatures, versions and images.
# Neither changes anything outside a temporary directory.
# POOLDECK_MIRRORS has the URLs of the Kubernetes repository and of kubeadm's registry.
# include: containerd-lib install-lib packages-lib registry-lib signing-key-lib sources-lib

has_kubeadm_images() {
    [ -n "$(present_images)" ] && load_image_list && [ -z "$(kubeadm_images | without_present_images)" ]
}
# Whether the server must download anything before it can join. A warm spare need not.
needs_sources() { needs_kubernetes_repository || needs_images; }
needs_images() { ! has_kubeadm_images || [ -n "$(extra_images | without_present_images)" ]; }

# Checks the connections to the sources of whatever is not installed yet.
check_connections() {
    [ -n "${POOLDECK_MIRRORS:-}" ] || return 0
    # Outside a run the pool is not known. It may not use the extra images, and a spare that has other software than the
    # inventory names may be warm for it.
    if [ -n "${POOLDECK_POOL:-}" ]; then extra=error; else extra=warning; fi
    case $(present_images) in */kube-proxy:*) severity=$extra ;; *) severity=error ;; esac
    # In parallel, so that all connection timeouts fit into the captain's time limit.
    { ! needs_kubernetes_repository || check_connection "${POOLDECK_MIRRORS%% *}" "$severity"; } &
    { ! needs_containerd || check_connection "${POOLDECK_CONTAINERD_PACKAGES:-}" "$severity"; } &
    { has_kubeadm_images || check_connection "${POOLDECK_MIRRORS##* }" "$severity"; } &
    for registry in $(extra_images | without_present_images | registries_of); do
        [ "$registry" = "${POOLDECK_IMAGES%%/*}" ] || check_connection "$(registry_url "$registry")" "$extra" &
    done
    wait
}
# Prints the distinct registries of the images on stdin.
registries_of() { cut -d / -f 1 | sort -u; }
# registry_url REGISTRY: prints the URL of the registry, or of its first mirror.
registry_url() {
    [ "$1" != "${POOLDECK_IMAGES%%/*}" ] || { say "${POOLDECK_MIRRORS##* }"; return; }
    say "${POOLDECK_REGISTRY_MIRRORS:-}" | awk -v host="$1" '$1 == host {print $2}' | grep . ||
        say "https://$1" | sed 's|//docker.io$|//registry-1.docker.io|'
}
# check_connection URL SEVERITY: reports a finding and fails if the URL's host, or else the proxy, is unreachable.
check_connection() {
    url=${1%% *}
    case $url in
        https:*) proxy=${https_proxy:-${HTTPS_PROXY:-}} ;;
        http:*) proxy=${http_proxy:-${HTTP_PROXY:-}} ;;
        *) return 0 ;;
    esac
    if [ -n "$proxy" ]; then
        # no_proxy may exempt the URL.
        ! { connect "$proxy" || (connect "$url"); } || return 0
        finding "$2" source-unreachable "proxy $address is unreachable: $cause" \
            'check `proxy` in `pooldeck_kubernetes`, and /etc/environment'
        return 1
    fi
    # The package manager and containerd may have proxy settings of their own.
    ! sets_proxy /etc/apt/apt.conf /etc/apt/apt.conf.d /etc/dnf/dnf.conf /etc/systemd/system/containerd.service.d ||
        return 0
    ! connect "$url" || return 0
    # An insecure registry may still serve only HTTPS.
    case $url in http://*/v2/) ! (connect "https://${url#http://}") || return 0 ;; esac
    finding "$2" source-unreachable "$address is unreachable: $cause" \
        'check DNS and the firewall, or set a mirror or `proxy` in `pooldeck_kubernetes`'
    return 1
}
sets_proxy() { grep -rqsiE '^[^#/]*proxy[ ="]+(http|socks)' "$@"; }
# url_address URL: prints HOST:PORT, without credentials.
url_address() {
    host=${1#*://} && host=${host%%/*} && host=${host##*@}
    case ${host##*]}/$1 in
        *:*/"$1") say "$host" ;;
        */https:*) say "$host:443" ;;
        *) say "$host:80" ;;
    esac
}
# connect URL: opens a TCP connection. On failure, sets `cause`.
connect() {
    address=$(url_address "$1")
    # An IPv6 address is in brackets.
    case $address in '['*) address=${address#?} address=${address%]*}${address##*]} ;; esac
    # shellcheck disable=SC2016 # for the inner shell
    cause=$(timeout 6 bash --norc -c ': <"/dev/tcp/$1/$2"' - "${address%:*}" "${address##*:}" 2>&1) && return 0
    cause=$(say "${cause:-Connection timed out}" | sed 's/.*: //; q')
    return 1
}

# verify_sources all|missing: verifies all sources, or those of what is not installed yet. Besides findings, prints
# `package NAME VERSION` for each version that a node would have, and `image NAME` for each image that exists.
# It sets traps, so call it in a subshell.
verify_sources() {
    scope=$1
    if uses_https && ! has_trust_store; then
        finding warning sources-unverified 'cannot verify the sources, because ca-certificates is not installed' \
            'install ca-certificates; otherwise pooldeck installs it when the server joins a pool'
        check_connections
        return 0
    fi
    if ! directory=$(mktemp -d); then
        finding error incomplete 'cannot create a temporary directory' 'make /tmp writable, or free up space'
        return 0
    fi
    trap 'rm -rf "$directory"' EXIT
    trap 'exit 1' HUP PIPE TERM
    # On a full disk, every download would fail without saying why.
    if ! error=$(head -c 1048576 /dev/zero 2>&1 >"$directory/space"); then
        finding error incomplete "cannot write to ${directory%/*}: ${error##*: }" 'free up space there'
        return 0
    fi
    rm "$directory/space"
    # apt verifies signatures as its own user, but a log may quote the proxy's password.
    chmod 755 "$directory"
    mkdir -m 700 "$directory/logs"
    trust_ca_temporarily
    start_check verify_if needs_kubernetes_repository verify_repository packages
    start_check verify_if needs_containerd verify_repository containerd_packages
    start_check verify_if needs_images verify_images
    await_checks
}
# verify_if CONDITION COMMAND...: a problem with a source is an error only if the server needs that source.
verify_if() {
    if "$1"; then severity=error; elif [ "$scope" = all ]; then severity=warning; else return 0; fi
    shift
    "$@"
}
# start_check COMMAND...: runs a check in the background. It reports problems as findings, whatever it returns.
start_check() {
    run_check "$@" &
    started_checks="${started_checks:-} $!"
}
run_check() {
    started_checks=
    "$@" || :
}
await_checks() {
    for check_pid in ${started_checks:-}; do
        wait "$check_pid" ||
            finding error incomplete 'a check of the sources ended early' 'check the free memory of the server'
    done
}
# Makes the downloads of this process trust the inventory's CA certificates as well as the system's.
trust_ca_temporarily() {
    [ -n "${POOLDECK_CA_CERTIFICATES:-}" ] || return 0
    ca_bundle=$directory/ca.pem
    {
        cat /etc/ssl/certs/ca-certificates.crt /etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem 2>/dev/null
        say "$POOLDECK_CA_CERTIFICATES"
    } >"$ca_bundle"
    say "Acquire::https::CaInfo \"$ca_bundle\";" >"$directory/apt-ca.conf"
    export APT_CONFIG="$directory/apt-ca.conf" CURL_CA_BUNDLE="$ca_bundle"
}

# verify_repository packages|containerd_packages: runs the installation's own code up to the choice of versions.
verify_repository() {
    export PACKAGE_DIR="$directory/$1" PACKAGE_LOG="$directory/logs/$1" PACKAGES_READ_ONLY=1
    setting=$1 report_versions=report_kubernetes_versions
    if [ "$1" != packages ]; then
        report_versions=report_containerd_version
        has_containerd_repository || setting=packages
    fi
    load_repository "$setting"
    check_connection "${repository_source:?}" "$severity" || return 0
    packages_begin
    as_finding signing-key packages_add_repository "$setting" || return 0
    # shellcheck disable=SC2034 # for signing-key-lib.sh
    [ -z "${key_url:-}" ] || key_expiry=$(pgp_expiry "$PACKAGE_DIR/$setting.asc.selected")
    as_finding package-version "$report_versions" || return 0
    [ ! -e "$PACKAGE_DIR/selected" ] || as_finding signing-key verify_package || return 0
    [ -z "$key_url" ] || ! key_expires_soon || finding warning signing-key "$(describe_key_expiry)" "$(key_remedy)"
}
verify_package() {
    packages verify "$setting" "$(cat "$PACKAGE_DIR/selected")" ||
        finding warning sources-unverified "cannot check the signature of a package from \`$setting\` in time" \
            'the download is slow; a mirror would speed up the installation'
}
# as_finding ID COMMAND...: prints the command's findings and versions. If it ends the step, reports that and fails.
as_finding() {
    id=$1
    shift
    output=$("$@" 2>&1) && { say "$output" | grep -E '^(::finding::|package) ' || :; return; }
    [ $? != 75 ] || id=source-unreachable
    message=$(say "$output" | sed -n 's/^::error:: //p' | grep . || say "$output" | tail -n 1)
    finding "$severity" "$id" "$(say "$message" | sed '$!s/$/;/' | tr -s '\t' ' ')" \
        "$(say "$output" | sed -n 's/^::hint:: //p' | grep . || say 'run `pooldeck server check` again')"
    return 1
}
# report_selection NAME: prints the selected version, and saves it as the package whose signature is checked.
report_selection() {
    say "package $1 ${selected_version:?}"
    say "${selected_spec:?}" >"$PACKAGE_DIR/selected"
}
report_kubernetes_versions() {
    missing=$(missing_packages)
    for package in kubernetes-cni kubelet kubeadm kubectl; do
        case $missing in
            *"$package"*) ;;
            *) say "package $package $(packages_version $package)" && continue ;;
        esac
        if [ $package = kubernetes-cni ]; then prefix=; else prefix=${node_version:?}-; fi
        packages_select $package "$prefix"
        report_selection $package
    done
}
report_containerd_version() {
    select_containerd_version
    if needs_containerd; then
        report_selection containerd.io
        return 0
    fi
    installed=$(containerd_version)
    say "package containerd $installed"
    printf '%s\n' "$selected_version" "$installed" | cut -d . -f -2 | sort -CV ||
        finding warning containerd-outdated \
            "the installed containerd $installed is kept, although the repository has $selected_version" \
            'older series may get no security updates; remove it, or use `pooldeck pool upgrade --containerd` later'
}

# POOLDECK_KUBEADM_IMAGES has kubeadm's images. Those that are also in POOLDECK_PRESUMED_IMAGES have the tags of another
# patch release, so they may not be needed.
verify_images() {
    images=$(
        extra_images
        [ "$scope" = all ] || ! has_kubeadm_images || exit 0
        # The workers of a new pool must not be prepared if its control plane cannot be.
        [ "$scope" != all ] && [ -z "${POOLDECK_CREATES_POOL:-}" ] || export POOLDECK_ROLE=control-plane
        # shellcheck disable=SC2034 # for kubeadm_images
        listed=$(say "${POOLDECK_KUBEADM_IMAGES:-}" | tr ' ' '\n')
        kubeadm_images | grep .
    )
    [ "$scope" = all ] || images=$(say "$images" | without_present_images)
    [ -n "$images" ] || return 0
    if ! has curl && ! has wget; then
        finding warning sources-unverified 'cannot look up the images without curl or wget' 'install curl'
    fi
    caveat=
    ! has_own_registry_settings || severity=warning caveat=" (without this server's own containerd settings)"
    for registry in $(say "$images" | registries_of); do start_check verify_registry "$registry"; done
    await_checks
}
# Whether containerd has mirrors, credentials, certificates or a proxy that pooldeck did not give it.
has_own_registry_settings() {
    containerd_load
    # shellcheck disable=SC2046 # a list of directories
    find $(registry_config_path | tr : ' ') -type f 2>/dev/null | grep -q . ||
        grep -qsE '^ *\[.*registry\.(mirrors|configs)\.' "$(containerd_file)" ||
        containerd_has "${cri_images:?}.registry." || sets_proxy /etc/systemd/system/containerd.service.d
}
verify_registry() {
    if ! has curl && ! has wget; then check_connection "$(registry_url "$1")" "$severity"; return; fi
    # shellcheck disable=SC2046 # one word per image
    set -- $(say "$images" | awk -F / -v registry="$1" '$1 == registry')
    find_image_endpoints "${1%%/*}"
    # The first image goes alone, because a registry may lock an account after a few rejected logins.
    verify_image "$1" || return 0
    shift
    for image; do start_check verify_image "$image"; done
    await_checks
}
# verify_image IMAGE: fails if the problem affects every image of its registry.
verify_image() {
    # shellcheck disable=SC2034 # for resolve_image
    http_log=$(mktemp -p "$directory/logs")
    ! resolve_image "$1" || { say "image $1"; return 0; }
    image_severity=$severity hint='check its name in `pooldeck_kubernetes`, or copy it to the mirror'
    case " ${POOLDECK_PRESUMED_IMAGES:-} " in
        *" $1 "*) image_severity=warning hint='`kubeadm config images list` shows whether this version needs it' ;;
    esac
    case ${problem:?} in
        missing) finding "$image_severity" image "${problem_host:?} does not have the image $1$caveat" "$hint" ;;
        denied)
            finding "$image_severity" image "$problem_host denies access to the image $1$caveat: ${problem_cause:?}" \
                "$hint; a private image needs \`registry_credentials\` for $problem_host"
            ;;
        login)
            finding "$severity" registry-login "$problem_host rejected the login$caveat: $problem_cause" \
                "check the user name and password for $problem_host in \`registry_credentials\`"
            return 1
            ;;
        *)
            check_connection "$(registry_url "${1%%/*}")" "$image_severity" || return 1
            hint='`registry_mirrors`, `ca_certificates`, `proxy` and, without TLS, `insecure_registry`'
            ! has_proxy || problem_cause="$problem_cause (a proxy is configured, and may be what failed)"
            finding "$image_severity" source-unreachable "cannot look up $1 at $problem_host$caveat: $problem_cause" \
                "check $hint in \`pooldeck_kubernetes\`, and the firewall"
            return 1
            ;;
    esac
}
