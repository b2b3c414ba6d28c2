# shellcheck shell=sh disable=SC2154 # the step sets `work`
# Gives a server access to the pool's sources: repository URLs, proxy, CA certificates and image pulls.
# include: containerd-lib packages-lib signing-key-lib

# Resolves the pool's sources for this server. See src/planner/src/plan/config/repos.rs and
# src/external/src/ssh/secrets.rs.
load_sources() {
    read_credentials
    export_proxy
    resolve_repositories /etc/os-release
}
# Sets proxy_login (`USER:PASSWORD@`) and registry_auth (lines of `HOST BASE64`) from stdin.
read_credentials() {
    proxy_login='' registry_auth='' credentials=''
    [ -z "${POOLDECK_PROXY_CREDENTIALS:-}${POOLDECK_REGISTRY_CREDENTIALS:-}" ] || read -r credentials || :
    for credential in $credentials; do
        login=${credential#*=}
        case $credential in
            proxy=*) proxy_login=$login@ ;;
            registry=*)
                registry_auth=$([ -z "$registry_auth" ] || say "$registry_auth"; say "${login%%=*} ${login#*=}")
                ;;
        esac
    done
}
# The inventory's proxy replaces the server's own. The pool's addresses bypass either.
export_proxy() {
    if [ -n "${POOLDECK_PROXY:-}" ]; then
        http_proxy=${POOLDECK_PROXY%%://*}://$proxy_login${POOLDECK_PROXY#*://}
        export http_proxy https_proxy="$http_proxy" HTTP_PROXY="$http_proxy" HTTPS_PROXY="$http_proxy"
    fi
    [ -n "${http_proxy:-}${https_proxy:-}${HTTP_PROXY:-}${HTTPS_PROXY:-}" ] || return 0
    no_proxy=${no_proxy:-${NO_PROXY:-}}
    for direct in "${POOLDECK_NO_PROXY:-}" localhost,127.0.0.1,.svc,.cluster.local "${POOLDECK_POOL_NO_PROXY:-}"; do
        [ -z "$direct" ] || no_proxy=${no_proxy:+$no_proxy,}$direct
    done
    export no_proxy NO_PROXY="$no_proxy"
}
# os_placeholders OS_RELEASE_FILE: prints `FORMAT DISTRIBUTION RELEASE CODENAME`. A derivative counts as its base.
os_placeholders() (
    # shellcheck disable=SC1090
    [ ! -r "$1" ] || . "$1"
    case " ${ID:-} ${ID_LIKE:-} " in
        *' ubuntu '*) family='deb ubuntu' ;;
        ' centos '* | ' fedora '*) family="rpm $ID" ;;
        *' rhel '* | *' fedora '*) family='rpm rhel' ;;
        *) family='deb debian' ;;
    esac
    os_version=${VERSION_ID:-unknown}
    say "$family ${os_version%%.*} ${UBUNTU_CODENAME:-${VERSION_CODENAME:-unknown}}"
)
# resolve_repositories OS_RELEASE_FILE: selects the deb or rpm value of each variable and expands its placeholders.
resolve_repositories() {
    # shellcheck disable=SC2046 # word splitting is intended
    set -- $(os_placeholders "$1")
    for setting in MIRRORS PACKAGES PACKAGES_KEY PACKAGES_KEY_FINGERPRINT PACKAGES_KEY_COPIES PACKAGES_KEY_ORIGINAL \
        CONTAINERD_PACKAGES CONTAINERD_PACKAGES_KEY CONTAINERD_PACKAGES_KEY_FINGERPRINT \
        CONTAINERD_PACKAGES_KEY_ORIGINAL; do
        eval "resolved=\${POOLDECK_$setting:-}"
        [ "$1" = deb ] || eval "resolved=\${POOLDECK_${setting}_RPM:-\$resolved}"
        # dnf has no suites or components.
        case $1:$setting in rpm:*PACKAGES) resolved=${resolved%% *} ;; esac
        case $resolved in
            *'{'*)
                resolved=$(say "$resolved" | sed -e "s|{format}|$1|g; s|{distribution}|$2|g; s|{release}|$3|g" \
                    -e "s|{codename}|$4|g; s|{arch}|$(uname -m)|g")
                ;;
        esac
        export "POOLDECK_$setting=$resolved"
    done
}

uses_https() {
    source_urls="$POOLDECK_PACKAGES ${POOLDECK_PACKAGES_KEY:-} ${POOLDECK_CONTAINERD_PACKAGES:-}"
    case "$source_urls ${POOLDECK_REGISTRY_MIRRORS:-}" in *https:*) return 0 ;; esac
    [ "${POOLDECK_INSECURE_REGISTRY:-}" != 1 ] || [ -n "${POOLDECK_CA_CERTIFICATES:-}" ]
}
has_trust_store() { has update-ca-trust || has update-ca-certificates; }
trust_ca() {
    if [ -z "${POOLDECK_CA_CERTIFICATES:-}" ] && has_marker ca; then set_marker containerd-restart; remove_ca; fi
    # HTTPS needs ca-certificates, and none of the other packages depends on it.
    uses_https || return 0
    has_trust_store || { packages_begin; packages install ca-certificates; }
    [ -n "${POOLDECK_CA_CERTIFICATES:-}" ] || return 0
    set_marker ca
    # containerd reads the trust store only once.
    containerd_write "$(ca_file)" 644 "# $MARK
$(say "$POOLDECK_CA_CERTIFICATES" | grep .)"
    update_trust_store
}

has_proxy() { [ -n "${http_proxy:-}${https_proxy:-}${HTTP_PROXY:-}${HTTPS_PROXY:-}" ]; }
# A root-only file: a proxy URL may contain a password, and any user can read unit properties.
proxy_env=$STATE/kept/proxy
proxy_variables() {
    say "# $MARK"
    has_proxy || return 0
    for name in http_proxy https_proxy HTTP_PROXY HTTPS_PROXY; do
        ! value=$(printenv "$name") || say "$name=$value"
    done
    # The server's own proxy settings do not exempt the pool.
    pool_addresses=${POOLDECK_ENDPOINT:+$POOLDECK_ENDPOINT $POOLDECK_ENDPOINT_IP $POOLDECK_POD_CIDR }
    direct=$(say "$pool_addresses${no_proxy:-${NO_PROXY:-localhost}}" | tr ' ' ,)
    printf '%s\n' "no_proxy=$direct" "NO_PROXY=$direct"
}
configure_proxy() {
    has_proxy || [ -e "$proxy_env" ] || return 0
    containerd_write "$proxy_env" 600 "$(proxy_variables)"
    containerd_write /etc/systemd/system/containerd.service.d/pooldeck-proxy.conf 644 "# $MARK
[Service]
EnvironmentFile=-$proxy_env"
    systemctl daemon-reload
}

# Caches the list, because kubeadm takes at least 0.1 s to start.
load_image_list() {
    listed=$(timeout 20 kubeadm config images list --kubernetes-version "$POOLDECK_VERSION" \
        --image-repository "$POOLDECK_IMAGES" 2>/dev/null)
}
sandbox_image() { say "$listed" | grep '/pause:'; }
# ctr ignores CRI's credentials, inline mirrors and snapshotter. If any is configured, kubeadm's images are pulled
# through CRI, and the kubelet pulls the others on first use.
must_pull_through_cri() {
    containerd_has "${cri_images:?}.registry." ||
        ! containerd_has "$cri_images snapshotter = 'overlayfs'" ||
        case $(registry_config_path) in *:*) true ;; *) false ;; esac
}
kubeadm_images() {
    if [ "${POOLDECK_ROLE:-worker}" = worker ]; then
        say "$listed" | grep -E '/(pause|kube-proxy|coredns):'
    else
        say "$listed"
    fi
}
extra_images() { for image in ${POOLDECK_EXTRA_IMAGES:-}; do say "$image"; done; }
wanted_images() {
    kubeadm_images
    must_pull_through_cri || extra_images
}
present_images() { has ctr && timeout 3 ctr -n k8s.io images ls -q 2>/dev/null </dev/null; }
# Filters the images on stdin. If containerd does not respond, none counts as present.
without_present_images() { grep -vxF "$(present_images)" || :; }
images_missing() {
    present=$(timeout 20 ctr -n k8s.io images ls -q) || return
    wanted_images | grep -vxF "${present:--}" || :
}
# pull DESCRIPTION PROGRAM...: appends a failure to $work/pull-errors.
pull() {
    pulled=$1 pull_log=$(mktemp -p "${work:?}")
    shift
    run_logged 1200 "pulling $pulled" "$pull_log" "$@" ||
        with_cause "$pulled:" "$pull_log" '^(ctr:|error|failed to pull)' | paste -sd ' ' >>"$work/pull-errors"
}
# cri_pull IMAGE: pulls with the credentials and mirrors of CRI, and appends a failure to $work/pull-errors.
# ctr accepts a password only in argv and a mirror need not have crictl, so this sends the gRPC request itself: a
# five-byte frame header and `PullImageRequest { 1: ImageSpec { 1: IMAGE } }` (k8s.io/cri-api, runtime/v1/api.proto).
cri_pull() {
    pull_request=$(mktemp -p "${work:?}") pull_log=$(mktemp -p "$work")
    {
        printf '\0\0'
        three_bytes $((${#1} + 6))
        first_field $((${#1} + 3))
        first_field ${#1}
        printf %s "$1"
    } >"$pull_request"
    run_logged 1200 "pulling $1" "$pull_log" \
        curl -q -sS --noproxy '*' --http2-prior-knowledge --unix-socket /run/containerd/containerd.sock \
        -H 'content-type: application/grpc' -H 'te: trailers' --data-binary "@$pull_request" -D - -o /dev/null \
        http://localhost/runtime.v1.ImageService/PullImage || :
    [ -z "$(say "$1" | without_present_images)" ] ||
        with_cause "$1:" "$pull_log" '^(grpc-message|curl):' | tr -d '\r' | paste -sd ' ' >>"$work/pull-errors"
}
# first_field LENGTH: prints the protobuf tag of field 1, and its length as a two-byte varint.
first_field() { three_bytes $((0x0a8000 | ($1 & 127) << 8 | $1 >> 7)); }
start_pulls() {
    images=$(images_missing) || retry_later 'containerd is not responding' 'check `journalctl -u containerd`'
    [ -n "$images" ] || return 0
    if must_pull_through_cri && has curl; then
        for image in $images; do cri_pull "$image" & done
    elif must_pull_through_cri; then
        # kubeadm cannot skip the control plane's images, which a worker does not need.
        pull "the images in $POOLDECK_IMAGES" kubeadm config images pull --kubernetes-version "$POOLDECK_VERSION" \
            --image-repository "$POOLDECK_IMAGES" --cri-socket unix:///run/containerd/containerd.sock &
    else
        hosts_dir=$(registry_config_path)
        for image in $images; do pull "$image" ctr -n k8s.io images pull --hosts-dir "$hosts_dir" "$image" & done
    fi
}
finish_pulls() {
    wait
    [ -s "$work/pull-errors" ] || return 0
    pull_settings='`registry_credentials`, `registry_mirrors`, `ca_certificates` and `proxy`'
    retry_later "$(with_cause 'failed to pull images' "$work/pull-errors" .)" \
        "check the image names, and $pull_settings in \`pooldeck_kubernetes\`"
}
