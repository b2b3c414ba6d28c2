# shellcheck shell=sh
# Moves kube-proxy, CoreDNS and kubeadm's `imageRepository` to POOLDECK_IMAGES, keeping their tags. Runs on a control plane.
# Facts: kubeadm names the CoreDNS image coredns/coredns on registry.k8s.io, and coredns elsewhere. `kubeadm upgrade` reads
# the repository from the kubeadm-config ConfigMap.
workloads='daemonset/kube-proxy deployment/coredns'

# current_image KIND/NAME: prints nothing if the operator has removed the workload.
current_image() { k -n kube-system get "$1" --ignore-not-found -o "jsonpath={.spec.template.spec.containers[?(@.name==\"${1#*/}\")].image}"; }
moved_image() {
    case $POOLDECK_IMAGES/${1##*/} in
        */) ;;
        registry.k8s.io/coredns[:@]*) say "registry.k8s.io/coredns/${1##*/}" ;;
        *) say "$POOLDECK_IMAGES/${1##*/}" ;;
    esac
}

check() {
    config=$(k -n kube-system get configmap kubeadm-config -o 'jsonpath={.data.ClusterConfiguration}') || inconclusive 'the API server is unreachable'
    say "$config" | grep -qxF "imageRepository: $POOLDECK_IMAGES" || { unsatisfied 'kubeadm uses another registry'; return; }
    for workload in $workloads; do
        image=$(current_image "$workload") || inconclusive 'the API server is unreachable'
        [ "$image" = "$(moved_image "$image")" ] || { unsatisfied "$workload uses $image"; return; }
    done
}

apply() {
    for workload in $workloads; do
        image=$(current_image "$workload") || keep_waiting 'the API server is unreachable'
        [ -z "$image" ] || k -n kube-system set image "$workload" "${workload#*/}=$(moved_image "$image")" ||
            retry_later "failed to update $workload"
    done
    k -n kube-system get configmap kubeadm-config -o json | sed 's|\(\\nimageRepository: \)[^\\]*|\1'"$POOLDECK_IMAGES|" | k replace -f - ||
        retry_later 'failed to update the kubeadm-config ConfigMap'
}
