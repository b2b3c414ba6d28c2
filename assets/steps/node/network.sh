# shellcheck shell=sh
# Installs Flannel from the objects in POOLDECK_MANIFEST (src/planner/src/plan/config/flannel.rs). Runs on a control
# plane.
# `pool set-sources` applies them again only if POOLDECK_FLANNEL_IMAGES or POOLDECK_FLANNEL_ROUTING changes. The latter
# names the backend's settings that differ from the defaults.
# POOLDECK_FLANNEL_STRATEGY is the DaemonSet's update strategy, which is OnDelete during `pool upgrade --flannel`.
check() {
    flannel_fields='{.metadata.annotations.pooldeck/images}|{.spec.template.metadata.annotations.pooldeck/routing}'
    applied=$(k -n kube-flannel get daemonset kube-flannel-ds --ignore-not-found \
        -o "jsonpath=$flannel_fields|{.spec.updateStrategy.type}" 2>&1) || inconclusive "$applied"
    [ "$applied" = "$POOLDECK_FLANNEL_IMAGES|$POOLDECK_FLANNEL_ROUTING|${POOLDECK_FLANNEL_STRATEGY:-RollingUpdate}" ] ||
        unsatisfied 'Flannel is not installed with the configured images and routing'
}

apply() {
    # The DaemonSet is last. Its annotation satisfies the check, so it must not exist without the other objects.
    printf '%s\n' "$POOLDECK_MANIFEST" | sed '$d' | apply_objects
    printf '%s\n' "$POOLDECK_MANIFEST" | tail -n 1 | apply_objects
}
# Without validation, kubectl does not download the OpenAPI schema from an API server that has just started.
apply_objects() {
    k_write 'install Flannel' apply --server-side --force-conflicts --field-manager=pooldeck --validate=false -f -
}
