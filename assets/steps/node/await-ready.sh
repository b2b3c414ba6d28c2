# shellcheck shell=sh disable=SC2154 # startup-lib.sh sets `condition`
# Sets a new node's labels and taints, waits until it is Ready, and verifies its machine ID, address and version. For
# an additional control plane, every etcd member in POOLDECK_ETCD must also list all of them as voters.
# With POOLDECK_AWAITS_CNI=1 no node can be Ready yet, so one that lacks only its network is accepted.
# The annotation `pooldeck/joined` tells recovery that kubeadm has finished.
# Facts: `kubectl wait --for=create` exists since 1.31.
# include: labels-lib startup-lib
# include: node-summary.gotmpl
check() {
    if [ "${POOLDECK_UNDONE:-0}" = 1 ] && pool_is_destroyed; then
        unsatisfied 'the cluster no longer exists'
        return
    fi
    found=$(node_summary 2>&1) || inconclusive "$found"
    [ -n "$found" ] || { unsatisfied "node \`$POOLDECK_NODE\` has not registered"; return; }
    # The undo is complete when this machine has no Node object, whatever its readiness.
    if [ "${POOLDECK_UNDONE:-0}" = 1 ]; then
        [ "${found%% *}" = "$POOLDECK_MACHINE_ID" ] || unsatisfied "node \`$POOLDECK_NODE\` has a different machine ID"
        return
    fi
    expected="$POOLDECK_MACHINE_ID $POOLDECK_NODE_IP $POOLDECK_VERSION true True"
    [ "${POOLDECK_AWAITS_CNI:-0}" != 1 ] || ! is_ready_for_cni || found="${found% *} True"
    [ "$found" = "$expected" ] ||
        { unsatisfied "node \`$POOLDECK_NODE\` is \`$found\`, expected \`$expected\`"; return; }
    has_labels || return
    all_members_vote
}

# Returns 3 (unknown) if a member does not respond.
all_members_vote() {
    voters=$(for address in ${POOLDECK_ETCD:-}; do say "$address voter"; done | sort)
    for address in ${POOLDECK_ETCD:-}; do
        members=$(etcd_members "$address") || { say "etcd on $address: $members"; return 3; }
        members=$(printf '%s\n' "$members" | cut -d ' ' -f 1,2 | sort)
        [ "$members" = "$voters" ] ||
            { unsatisfied "etcd on $address lists \`$members\`, expected \`$voters\`"; return; }
    done
}

# Prints machine ID, address, version, annotation and readiness; nothing if the node is missing.
node_summary() { k get node "$POOLDECK_NODE" --ignore-not-found -o go-template="$NODE_SUMMARY_GOTMPL"; }

apply() {
    limit=120
    found=$(node_summary) || retry_later 'cannot read from the API server'
    if [ -n "$found" ] && [ "${POOLDECK_REJOIN:-0}" = 1 ]; then
        # The Node has kept the status of the old installation until the new kubelet reports.
        wait_for "jsonpath={.status.nodeInfo.machineID}=$POOLDECK_MACHINE_ID" 60 || :
        found=$(node_summary) || retry_later 'cannot read from the API server'
    elif [ -z "$found" ]; then
        say "waiting for node $POOLDECK_NODE"
        wait_for create "$limit" ||
            retry_later "node \`$POOLDECK_NODE\` has not registered within $limit s" \
                'check `journalctl -u kubelet` on that server'
        found=$(node_summary) || retry_later 'cannot read from the API server'
    fi
    machine=${found%% *}
    [ "$machine" = "$POOLDECK_MACHINE_ID" ] ||
        fail "node \`$POOLDECK_NODE\` has a different machine ID ($machine)" \
            'check for two servers with the same name or a cloned /etc/machine-id'
    set_labels '"pooldeck/joined":"true"'
    # A registered node no longer needs its bootstrap token. Delete it while waiting for Ready.
    if [ "$POOLDECK_ROLE" != control-plane ]; then
        k -n kube-system delete secrets -l "pooldeck/joins=$POOLDECK_NODE" --ignore-not-found --timeout=20s >/dev/null &
        token=$!
    fi
    [ -z "${POOLDECK_ETCD:-}" ] || delete_join_secrets
    case ${POOLDECK_AWAITS_CNI:-0}:$found in
        *' True') ;;
        1:*) await_progress "$limit" is_ready_for_cni false || not_ready ;;
        *)
            say "waiting until node $POOLDECK_NODE is Ready"
            await_progress "$limit" is_ready cni_progress || not_ready
            ;;
    esac
    wait_until "$limit" all_members_vote ||
        retry_later "not all etcd members became voters within $limit s: $(all_members_vote)" \
            'check the etcd log in /var/log/pods on that server'
    [ -z "${token:-}" ] || wait "$token" || retry_later 'failed to delete the bootstrap token'
}
# Deletes a control-plane join's bootstrap token, the uploaded certificates and the token that would expire them.
delete_join_secrets() {
    # shellcheck disable=SC2086 # none, or one word
    expiry=$(k -n kube-system get secret kubeadm-certs --ignore-not-found \
        -o 'jsonpath={.metadata.ownerReferences[0].name}') &&
        k -n kube-system delete secret kubeadm-certs $expiry --ignore-not-found --timeout=20s >/dev/null &&
        k -n kube-system delete secrets -l "pooldeck/joins=$POOLDECK_NODE" --timeout=20s >/dev/null ||
        retry_later 'failed to delete the bootstrap token and uploaded certificates'
}
# wait_for CONDITION SECONDS
wait_for() {
    kubectl --kubeconfig /etc/kubernetes/admin.conf wait --for="$1" "node/$POOLDECK_NODE" --timeout="$2s" \
        >/dev/null 2>&1
}
# A node normally becomes Ready within one wait. Each timeout costs several kubectl calls, which look for the cause.
is_ready() { wait_for condition=Ready 15; }
# The runtime's reason code appears only inside the message.
is_ready_for_cni() { readiness | grep -qE '^(True|False .*NetworkPluginNotReady)'; }
# Another CNI can be in any namespace, and may need kube-proxy.
cni_namespace() { [ "$POOLDECK_CNI" != flannel ] || say kube-flannel; }
cni_progress() { is_ready_for_cni && daemon_progress "$(cni_namespace)"; }

# Ends the step with the cause: the host, the CNI's pod, or its DaemonSet.
not_ready() {
    require_responsive_node
    message="node \`$POOLDECK_NODE\` is not Ready" pods=$(daemon_selector "$(cni_namespace)")
    case $condition in
        True*) keep_waiting "node $POOLDECK_NODE has just become Ready" ;;
        # The kubelet puts several errors in brackets.
        'False ['*) host_failed ;;
        *NetworkPluginNotReady*) ;;
        *) host_failed ;;
    esac
    rejections=$(daemon_rejections "$(cni_namespace)") || :
    if hint=$(pod_hint "$pods"); then
        time_out "$message" \
            "$({ pod_warnings "$pods"; say "$rejections"; node_pressure; say "${condition#* }"; } | grep .)" \
            "$hint"
    fi
    [ -z "$rejections" ] || time_out "$message" "$rejections" "$(api_hint "$rejections")"
    if [ "$POOLDECK_CNI" = flannel ] && [ -n "$(k get pods -A "$pods" -o name)" ]; then
        time_out "$message" "${condition#* }" \
            "Flannel's pod is Ready; check /etc/cni/net.d and \`journalctl -u containerd\` on the server"
    fi
    hint="check that the CNI's DaemonSet has a pod on the node:"
    hint="$hint its selector and tolerations, kube-controller-manager and kube-scheduler"
    time_out "$message" "${condition#* }" "$hint"
}
host_failed() {
    time_out "$message" "$(say "${condition#* }"; node_pressure)" \
        'check `journalctl -u containerd -u kubelet` on the server'
}

undo() {
    ! pool_is_destroyed || { say 'the cluster no longer exists'; return 0; }
    machine=$(k get node "$POOLDECK_NODE" --ignore-not-found -o 'jsonpath={.status.nodeInfo.machineID}') ||
        retry_later 'cannot read from the API server'
    [ "$machine" = "$POOLDECK_MACHINE_ID" ] || { say "this machine has no Node object"; return 0; }
    k_write 'delete the node' delete node "$POOLDECK_NODE" --ignore-not-found --timeout=20s
    # The pod garbage collector would take a minute to remove them, including the pod of an interrupted smoke test.
    k -n kube-system delete pods --field-selector "spec.nodeName=$POOLDECK_NODE" \
        --force --grace-period=0 --wait=false >/dev/null 2>&1 || :
}
