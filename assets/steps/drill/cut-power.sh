# shellcheck shell=sh
# Waits until a node is Ready after a power cut. Runs on another control plane. Irreversible.
#
# The captain turns the power off and on before `apply` (src/captain/src/runs/power_cut.rs), so this script changes
# nothing.
# POOLDECK_BOOT_ID: the node's boot ID before the cut.
# POOLDECK_ETCD: the addresses of all control planes. Set only if the node is one of them.
#
# Facts: a Node stays Ready for 40 to 50 s after its host goes down, so Ready counts only with a new boot ID.
check() {
    node=$(k get node "$POOLDECK_NODE" \
        -o 'jsonpath={.status.nodeInfo.bootID} {.status.conditions[?(@.type=="Ready")].status}' 2>&1) ||
        inconclusive "$node"
    case $node in
        "$POOLDECK_BOOT_ID "*) unsatisfied "node $POOLDECK_NODE has not reported a new boot ID"; return ;;
        *' True') ;;
        *) unsatisfied "node $POOLDECK_NODE is NotReady"; return ;;
    esac
    for address in ${POOLDECK_ETCD:-}; do
        k --server="https://$address:6443" get --raw=/readyz >/dev/null 2>&1 ||
            { unsatisfied "the API server on $address is not ready"; return; }
    done
    say "node $POOLDECK_NODE is Ready with new boot ID $(one_line "${node% *}")"
}

apply() {
    say "waiting until node $POOLDECK_NODE is Ready after its power cycle"
    deadline=$(($(uptime_seconds) + 60))
    until reason=$(check); do
        [ "$(uptime_seconds)" -lt "$deadline" ] ||
            keep_waiting "$reason" "check the server's console and \`pooldeck server power $POOLDECK_NODE status\`"
        sleep 1
    done
}
