# shellcheck shell=sh
# Edits the document in the ConfigMap POOLDECK_CONFIG_MAP, `kubeadm-config` or `kube-proxy`, and keeps the settings that
# the edit does not name. Runs on a control plane.
# Facts: kube-proxy reads its configuration only at startup, so its pod template gets a checksum of it. It has no
# readiness probe, so only `minReadySeconds` stops a rollout at the first pod that crashes.
# include: config-patch-lib
# include: update-config-map-value.gotmpl
case ${POOLDECK_CONFIG_MAP:-} in
    kube-proxy) key=config.conf ;;
    *) key=ClusterConfiguration ;;
esac

stored() {
    k -n kube-system get configmap "$POOLDECK_CONFIG_MAP" --ignore-not-found \
        -o go-template="{{\$key := \"$key\"}}$UPDATE_CONFIG_MAP_VALUE_GOTMPL"
}
checksum() { say "$1" | cksum | cut -d ' ' -f 1; }

check() {
    current=$(stored 2>&1) || inconclusive "$current"
    [ -n "$current" ] && wanted=$(edited "$current") && [ "$current" = "$wanted" ] || {
        unsatisfied "$POOLDECK_CONFIG_MAP has other settings"
        return
    }
    [ "$POOLDECK_CONFIG_MAP" = kube-proxy ] || return 0
    loaded=$(k -n kube-system get daemonset kube-proxy \
        -o 'jsonpath={.spec.template.metadata.annotations.pooldeck/config}' 2>&1) || inconclusive "$loaded"
    [ "$loaded" = "$(checksum "$wanted")" ] || unsatisfied 'kube-proxy has not been restarted'
}

apply() {
    current=$(stored) || keep_waiting 'cannot read from the API server'
    case $current in
        '' | '<no value>')
            fail "the cluster has no ConfigMap kube-system/$POOLDECK_CONFIG_MAP" \
                'cancel the run and remove the override'
            ;;
    esac
    wanted=$(edited "$current") ||
        fail "failed to edit the ConfigMap $POOLDECK_CONFIG_MAP" 'check that it contains one valid YAML document'
    if [ "$key" = ClusterConfiguration ]; then
        problems=$(say "$wanted" | kubeadm config validate --config /dev/stdin 2>&1) ||
            fail "kubeadm rejects the new configuration
$problems" 'cancel the run, correct `cluster_configuration` and repeat the command'
    fi
    data=$(say "$wanted" |
        k create configmap edited --from-file="$key=/dev/stdin" --dry-run=client -o 'jsonpath={.data}') &&
        say "{\"data\":$data}" |
        k -n kube-system patch configmap "$POOLDECK_CONFIG_MAP" --type=merge --patch-file=/dev/stdin ||
        retry_later "failed to update the ConfigMap $POOLDECK_CONFIG_MAP"
    [ "$POOLDECK_CONFIG_MAP" = kube-proxy ] || return 0
    pod_template="{\"metadata\":{\"annotations\":{\"pooldeck/config\":\"$(checksum "$wanted")\"}}}"
    k -n kube-system patch daemonset kube-proxy -p "{\"spec\":{\"minReadySeconds\":5,\"template\":$pod_template}}" ||
        retry_later 'failed to restart kube-proxy'
}
