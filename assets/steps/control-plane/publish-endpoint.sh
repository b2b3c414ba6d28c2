# shellcheck shell=sh
# Writes the endpoint POOLDECK_API to kubeadm-config, cluster-info, kube-proxy and pooldeck's Flannel, and restarts the
# pods of the last two. POOLDECK_REVISION changes whenever they must restart.
# Facts: a host-network pod keeps the /etc/hosts that it started with. A DaemonSet rollout waits forever for a NotReady
# node, so outdated pods on Ready nodes are also deleted here.
annotation=pooldeck/api-endpoint

# Prints `NAMESPACE DAEMONSET POD_SELECTOR` for those that exist.
daemon_sets() {
    proxy=$(k -n kube-system get daemonset kube-proxy --ignore-not-found -o name) &&
        flannel=$(k -n kube-flannel get daemonsets -l app.kubernetes.io/managed-by=pooldeck -o name) || return
    [ -z "$proxy" ] || say "kube-system $proxy k8s-app=kube-proxy"
    [ -z "$flannel" ] || say "kube-flannel $flannel app=flannel"
}
# unfinished_pods NAMESPACE SELECTOR: prints `outdated|starting POD` for the pods on Ready nodes.
unfinished_pods() {
    ready_status='{.status.conditions[?(@.type=="Ready")].status}'
    columns="{.metadata.name}|{.spec.nodeName}|{.metadata.annotations.$annotation}|$ready_status"
    nodes=$(ready_node_names) && pods=$(k_rows "$columns" pods -n "$1" -l "$2") || return
    say "$pods" | awk -F '|' -v ready=" $nodes " -v revision="$POOLDECK_REVISION" '
        $2 == "" || !index(ready, " " $2 " ") { next }
        $3 != revision { print "outdated", $1; next }
        $4 != "True" { print "starting", $1 }'
}
# The ConfigMaps embed YAML in JSON strings, where a value ends at `\n`.
with_endpoint() { sed -E "s|(\\\\n *server: )https://[^\\\\]*|\\1https://$POOLDECK_API|g"; }
kubeconfig_maps='kube-public/cluster-info kube-system/kube-proxy'
config_map() { k -n "${1%/*}" get configmap "${1#*/}" --ignore-not-found -o json; }

check() {
    config=$(cluster_configuration 2>&1) || inconclusive "$config"
    say "$config" | grep -qxF "controlPlaneEndpoint: $POOLDECK_API" || {
        unsatisfied 'kubeadm-config has another endpoint'
        return
    }
    for map in $kubeconfig_maps; do
        json=$(config_map "$map" 2>&1) || inconclusive "$json"
        [ "$json" = "$(say "$json" | with_endpoint)" ] || { unsatisfied "$map has another endpoint"; return; }
    done
    sets=$(daemon_sets 2>&1) || inconclusive "$sets"
    [ -z "$sets" ] || say "$sets" | while read -r namespace _ selector; do
        unfinished=$(unfinished_pods "$namespace" "$selector" 2>&1) || inconclusive "$unfinished"
        [ -z "$unfinished" ] || {
            say "$(say "$unfinished" | wc -l) pods in $namespace are not restarted and Ready"
            exit 1
        }
    done
}

apply() {
    config=$(cluster_configuration) || keep_waiting 'cannot read from the API server'
    say "$config" | patch_yaml "{\"controlPlaneEndpoint\":\"$POOLDECK_API\"}" | store_cluster_configuration ||
        retry_later 'failed to update kubeadm-config'
    for map in $kubeconfig_maps; do
        json=$(config_map "$map") || keep_waiting 'cannot read from the API server'
        [ -z "$json" ] || say "$json" | with_endpoint | k replace -f - || retry_later "failed to update $map"
    done
    sets=$(daemon_sets) || keep_waiting 'cannot read from the API server'
    [ -z "$sets" ] || say "$sets" | while read -r namespace name selector; do
        containers=
        if [ "$namespace" = kube-flannel ]; then
            host_variable="{\"name\":\"KUBERNETES_SERVICE_HOST\",\"value\":\"${POOLDECK_API%:*}\"}"
            port_variable="{\"name\":\"KUBERNETES_SERVICE_PORT\",\"value\":\"${POOLDECK_API##*:}\"}"
            containers=",\"spec\":{\"containers\":[{\"name\":\"kube-flannel\",\"env\":[
$host_variable,$port_variable]}]}"
        fi
        pod_metadata="{\"annotations\":{\"$annotation\":\"$POOLDECK_REVISION\"}}"
        k -n "$namespace" patch "$name" -p "{\"spec\":{\"template\":{\"metadata\":$pod_metadata$containers}}}" ||
            retry_later "failed to update $name"
        restart_pods "$namespace" "$selector"
    done
    # The check that follows decides. Exit 75 makes a pod that is only now created a retry instead of a failure.
    keep_waiting 'waiting for kube-proxy and Flannel'
}
# restart_pods NAMESPACE SELECTOR: ten at a time, and only while the restarted ones are Ready.
restart_pods() {
    deadline=$(($(uptime_seconds) + 120))
    while sleep 2; do
        unfinished=$(unfinished_pods "$1" "$2") || keep_waiting 'cannot read from the API server'
        [ -n "$unfinished" ] || return 0
        starting=$(say "$unfinished" | sed -n 's/^starting //p' | head -n 1)
        if [ -z "$starting" ]; then
            # shellcheck disable=SC2046 # one word per pod
            k -n "$1" delete pod --ignore-not-found --timeout=60s $(say "$unfinished" | head -n 10 | cut -d ' ' -f 2) ||
                keep_waiting 'pods are still terminating'
            deadline=$(($(uptime_seconds) + 120))
        elif [ "$deadline" -lt "$(uptime_seconds)" ]; then
            retry_later "pod $starting is not Ready
$(pod_warnings --field-selector "metadata.name=$starting")" "check that its node reaches $POOLDECK_API"
        fi
    done
}
