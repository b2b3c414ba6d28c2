# shellcheck shell=sh
# Brings a restored cluster in line with the pool as it is now. Runs on a restored control plane.
# Deletes the Nodes that are not in POOLDECK_NODES or are no longer in POOLDECK_CONTROL_PLANES, with their pods. Leaves
# only the cordons in POOLDECK_CORDONS (`NODE=RUN` words) of those that pooldeck had set.
# Updates kubeadm's configuration and, with POOLDECK_UPGRADED, what `kubeadm upgrade` changed after the backup.
# POOLDECK_ADDED has the new control planes.
# include: reconcile-cluster-nodes.gotmpl
check() {
    has_marker "restore-reconciled-$POOLDECK_RUN" || { unsatisfied 'the cluster is not reconciled'; return; }
    nodes=$(list_nodes 2>&1) || inconclusive "$nodes"
    # A force-removed server may register again before it is cleaned.
    left=$(say "$nodes" | obsolete_nodes "$POOLDECK_NODES ${POOLDECK_NODES_LOST:-}")
    [ -z "$left" ] || unsatisfied "these Nodes are not members: $(say "$left" | xargs)"
}

# Prints `NAME control-plane|worker CORDON_RUN`.
list_nodes() {
    k_local get nodes -o go-template="$RECONCILE_CLUSTER_NODES_GOTMPL"
}
# obsolete_nodes MEMBERS: filters the output of list_nodes.
obsolete_nodes() {
    awk -v members=" $1 " -v control_planes=" $POOLDECK_CONTROL_PLANES " '
        NF && (!index(members, " " $1 " ") ||
            $2 == "control-plane" && !index(control_planes, " " $1 " ")) { print $1 }'
}

apply() {
    nodes=$(list_nodes) || keep_waiting 'cannot read from the API server'
    for node in $(say "$nodes" | obsolete_nodes "$POOLDECK_NODES"); do
        k_local delete node "$node" --ignore-not-found --timeout=20s || retry_later 'failed to delete a Node'
        # The pod garbage collector would take a minute.
        k_local delete pods -A --field-selector "spec.nodeName=$node" \
            --force --grace-period=0 --wait=false >/dev/null 2>&1 || :
    done
    # A new control plane can have the name of a Node in the backup. The kubelet then trusts the restored pod status and
    # skips init containers, such as the one that installs the CNI configuration.
    for node in ${POOLDECK_ADDED:-}; do
        k_local delete pods -A --field-selector "spec.nodeName=$node" --wait=false >/dev/null ||
            retry_later "failed to delete the old pods of $node"
    done
    reconcile_cordons
    store_cluster_configuration <"$RESTORE/cluster.yaml" || retry_later 'failed to update kubeadm-config'
    [ -z "${POOLDECK_UPGRADED:-}" ] || repeat_upgrade
    # A join may have been in progress during the backup.
    k_local -n kube-system delete secrets -l pooldeck/joins --timeout=20s >/dev/null ||
        retry_later 'failed to delete old bootstrap tokens'
    # A finalizer on the binding of a grant must not hold up the restore.
    k_local delete serviceaccounts,clusterrolebindings,rolebindings --all-namespaces -l pooldeck/grant \
        --wait=false >/dev/null || retry_later 'failed to delete the old grants'
    set_marker "restore-reconciled-$POOLDECK_RUN"
}

reconcile_cordons() {
    nodes=$(list_nodes) || keep_waiting 'cannot read from the API server'
    say "$nodes" | while read -r node _ restored; do
        current=$(for cordon in ${POOLDECK_CORDONS:-}; do [ "${cordon%=*}" != "$node" ] || say "${cordon#*=}"; done)
        case $current in
            "$restored") continue ;;
            '')
                patch='{"spec":{"unschedulable":null},"metadata":{"annotations":'
                patch=$patch'{"pooldeck/cordoned":null,"pooldeck/cordoned-by":null,"pooldeck/drain-started":null}}}'
                ;;
            *)
                patch='{"spec":{"unschedulable":true},"metadata":{"annotations":'
                patch="$patch{\"pooldeck/cordoned\":\"$current\"}}}"
                ;;
        esac
        k_local patch node "$node" --type=merge -p "$patch" || retry_later 'failed to update a cordon'
    done
}

# CoreDNS keeps its version, because a newer one may need another Corefile.
repeat_upgrade() {
    mkdir -p /run/pooldeck/init
    # This phase updates kubeadm's RBAC rules. The token that it also creates is deleted unused.
    kubeadm_run /run/pooldeck/init init phase bootstrap-token --skip-token-print --config "$RESTORE/init.yaml" ||
        kubeadm_failed 'init phase bootstrap-token' retry_later
    rm -rf /run/pooldeck/init
    k_local -n kube-system delete secrets --field-selector=type=bootstrap.kubernetes.io/token \
        --timeout=20s >/dev/null &&
        proxy=$(k_local -n kube-system get daemonset kube-proxy --ignore-not-found -o name) &&
        {
            [ -z "$proxy" ] ||
                k_local -n kube-system set image "$proxy" "kube-proxy=$POOLDECK_IMAGES/kube-proxy:$POOLDECK_VERSION"
        } ||
        retry_later 'failed to update kube-proxy'
}
