# shellcheck shell=sh
# Installs a worker's packages and images on a spare. The proxy, CA certificates, mirrors and credentials are configured
# only for the download, so the server is a clean spare afterwards.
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

# cri_pull IMAGE: pulls with the credentials and mirrors of CRI. ctr accepts a password only in argv, kubeadm pulls only
# its own images and a mirror need not have crictl, so this sends the gRPC request itself: a five-byte frame header and
# `PullImageRequest { 1: ImageSpec { 1: IMAGE } }` (k8s.io/cri-api, runtime/v1/api.proto).
cri_pull() {
    { printf '\0\0'; three_bytes $((${#1} + 6)); first_field $((${#1} + 3)); first_field ${#1}; printf %s "$1"; } >"$work/request"
    run_logged 1200 "pulling $1" "$work/response" curl -q -sS --noproxy '*' --http2-prior-knowledge --unix-socket /run/containerd/containerd.sock \
        -H 'content-type: application/grpc' -H 'te: trailers' --data-binary "@$work/request" -D - -o /dev/null http://localhost/runtime.v1.ImageService/PullImage || :
    [ -z "$(say "$1" | without_present_images)" ] ||
        with_cause "$1:" "$work/response" '^(grpc-message|curl):' | tr -d '\r' | paste -sd ' ' >>"$work/pull-errors"
}
# first_field LENGTH: prints the protobuf tag of field 1, and its length as a two-byte varint.
first_field() { three_bytes $((0x0a8000 | ($1 & 127) << 8 | $1 >> 7)); }

apply() {
    rm -rf "$work"
    mkdir -p "$work" "$STATE/kept"
    install_containerd "$work"
    start_pulls
    install_node
    if must_pull_through_cri; then
        has curl || { packages_begin; packages install curl; }
        for image in $(extra_images | without_present_images); do cri_pull "$image"; done
    fi
    finish_pulls
    undo_prepare
}

undo() { undo_prepare; }
