# shellcheck shell=sh
# Moves kube-proxy, CoreDNS and kubeadm's `imageRepository` to POOLDECK_IMAGES, keeping their tags.
# Runs on a control plane.
# Then waits until they and Flannel have rolled out on the Ready nodes.
# Facts: kubeadm names the CoreDNS image coredns/coredns on registry.k8s.io, and coredns elsewhere. `kubeadm upgrade`
# reads the repository from the kubeadm-config ConfigMap.
# include: rollout-lib
workloads='daemonset/kube-proxy deployment/coredns'

# current_image KIND/NAME: prints nothing if the operator has removed the workload.
current_image() {
    k -n kube-system get "$1" --ignore-not-found \
        -o "jsonpath={.spec.template.spec.containers[?(@.name==\"${1#*/}\")].image}"
}
moved_image() {
    case $POOLDECK_IMAGES/${1##*/} in
        */) ;;
        registry.k8s.io/coredns[:@]*) say "registry.k8s.io/coredns/${1##*/}" ;;
        *) say "$POOLDECK_IMAGES/${1##*/}" ;;
    esac
}

# unfinished_pods NAMESPACE KIND/NAME SELECTOR: prints `POD [REASON...]` for each pod on ready_nodes that is outdated or
# not Ready, or is about to be scheduled. Prints KIND/NAME for each pod that has ended and has no replacement yet.
# `kubectl rollout status` would also wait for pods on other nodes, and for a CoreDNS replica that cannot be scheduled.
unfinished_pods() {
    fields='{.spec.template.spec.initContainers[*].image} {.spec.template.spec.containers[*].image}'
    fields="$fields {.spec.template.metadata.annotations.pooldeck/routing}"
    fields="$fields|{.status.desiredNumberScheduled}{.spec.replicas}"
    wanted=$(k -n "$1" get "$2" --ignore-not-found -o "jsonpath=$fields") || return
    [ -n "$wanted" ] || return 0
    fields='{.metadata.name}|{.spec.nodeName}'
    fields="$fields|{.spec.initContainers[*].image} {.spec.containers[*].image}"
    fields="$fields {.metadata.annotations.pooldeck/routing}"
    fields="$fields|{.status.conditions[?(@.type==\"Ready\")].status}"
    fields="$fields|{.status.conditions[?(@.type==\"PodScheduled\")].status}"
    reasons='{.status.initContainerStatuses[*].state.waiting.reason}'
    reasons="$reasons {.status.containerStatuses[*].state.waiting.reason}"
    pods=$(k_rows "$fields|$reasons" pods -n "$1" -l "$3" \
        --field-selector 'status.phase!=Failed,status.phase!=Succeeded') || return
    say "$pods" | awk -F '|' -v nodes=" $ready_nodes " -v owner="$2" \
        -v wanted="${wanted%|*}" -v missing="${wanted##*|}" '
        NF == 0 { next }
        { missing-- }
        $2 == "" ? $5 != "False" : index(nodes, " " $2 " ") && ($3 != wanted || $4 != "True") { print $1, $6 }
        END { while (missing-- > 0) print owner, "" }'
}
list_unfinished() {
    ready_nodes=$(ready_node_names) || return
    unfinished_pods kube-flannel daemonset/kube-flannel-ds app=flannel &&
        unfinished_pods kube-system daemonset/kube-proxy k8s-app=kube-proxy &&
        unfinished_pods kube-system deployment/coredns k8s-app=kube-dns
}
await_rollouts() {
    deadline=$(($(uptime_seconds) + ${POOLDECK_DEADLINE:-45}))
    say 'waiting for Flannel, kube-proxy and CoreDNS'
    while :; do
        unfinished=$(list_unfinished) || keep_waiting 'cannot read from the API server'
        [ -n "$unfinished" ] || return 0
        [ "$(uptime_seconds)" -lt "$deadline" ] || break
        sleep 2
    done
    broken=$(say "$unfinished" |
        awk '/ (ErrImagePull|ImagePullBackOff|InvalidImageName|CrashLoopBackOff)/ {print $1; exit}')
    [ -z "$broken" ] ||
        retry_later "pod $broken cannot start
$(pod_warnings --field-selector "metadata.name=$broken")" \
            'cancel the run, correct the images or credentials in `pooldeck_kubernetes`, and repeat the command'
    keep_waiting "pods that are not updated and Ready: $(say "$unfinished" | wc -l)" \
        'a NotReady node can block a rollout; repair or remove it'
}

check() {
    config=$(k -n kube-system get configmap kubeadm-config -o 'jsonpath={.data.ClusterConfiguration}') ||
        inconclusive 'cannot read from the API server'
    say "$config" | grep -qxF "imageRepository: $POOLDECK_IMAGES" || {
        unsatisfied 'kubeadm uses another registry'
        return
    }
    for workload in $workloads; do
        image=$(current_image "$workload") || inconclusive 'cannot read from the API server'
        [ "$image" = "$(moved_image "$image")" ] || { unsatisfied "$workload uses $image"; return; }
    done
    unfinished=$(list_unfinished) || inconclusive 'cannot read from the API server'
    [ -z "$unfinished" ] || unsatisfied "${unfinished%% *} is not updated and Ready"
}

apply() {
    for workload in $workloads; do
        image=$(current_image "$workload") || keep_waiting 'cannot read from the API server'
        [ -z "$image" ] || k -n kube-system set image "$workload" "${workload#*/}=$(moved_image "$image")" ||
            retry_later "failed to update $workload"
    done
    k -n kube-system get configmap kubeadm-config -o json |
        sed 's|\(\\nimageRepository: \)[^\\]*|\1'"$POOLDECK_IMAGES|" |
        k replace -f - ||
        retry_later 'failed to update the kubeadm-config ConfigMap'
    await_rollouts
    verify_again
}
