# shellcheck shell=sh
# Runs the kubectl commands that replace a step of the captain in a manual procedure, on a control plane.
# src/state/src/run/manual_kubectl.rs writes them, and defines the conditions.
#
# POOLDECK_APPLY_COMMANDS, POOLDECK_UNDO_COMMANDS: one command per line. POOLDECK_NOTES: what `apply` does not check.
# POOLDECK_APPLY_IF, POOLDECK_UNDO_IF: a condition on the Node, or empty. POOLDECK_DRAIN_FLAGS: the operator's flags.
# include: shutdown-lib

apply() {
    require_confirmed_boot
    [ -z "$POOLDECK_NOTES" ] || say "$POOLDECK_NOTES"
    run_commands apply "$POOLDECK_APPLY_IF" "$POOLDECK_APPLY_COMMANDS"
}
undo() { run_commands undo "$POOLDECK_UNDO_IF" "$POOLDECK_UNDO_COMMANDS"; }

# run_commands VERB CONDITION COMMANDS
run_commands() {
    ! pool_is_destroyed || nothing_to_do 'the cluster no longer exists'
    [ -z "$2" ] || require_condition "$1" "$2"

    export KUBECONFIG=/etc/kubernetes/admin.conf
    say "$3" | while IFS= read -r line; do
        case $line in
            '') continue ;;
            'kubectl drain '*) line=$line${POOLDECK_DRAIN_FLAGS:-} ;;
        esac
        say "\$ $line"
        run_command "$line" </dev/null
    done
}
run_command() {
    case $1 in
        'kubectl wait '* | 'kubectl -n kube-system wait '*) eval "$1" || exit 75 ;;
        # kubectl fails if a taint is already gone.
        'kubectl taint '*-)
            response=$(eval "$1" 2>&1) || case $response in
                'error: taint '*' not found') ;;
                *) say "$response" && exit 1 ;;
            esac
            ;;
        *) eval "$1" || exit 1 ;;
    esac
}

# require_condition VERB CONDITION: ends the step unless the Node meets the condition.
require_condition() {
    fields='{.metadata.name}/{.status.nodeInfo.machineID}/{.spec.unschedulable}'
    fields=$fields'/{.status.conditions[?(@.type=="Ready")].status}/{.metadata.annotations.pooldeck/cordoned}'
    state=$(k get node "$POOLDECK_NODE" --ignore-not-found -o "jsonpath=$fields") ||
        retry_later 'cannot read from the API server'
    [ -n "$state" ] || nothing_to_do "node \`$POOLDECK_NODE\` does not exist"
    IFS=/ read -r _ machine unschedulable ready cordoned_by <<END
$state
END

    if [ "$machine" != "$POOLDECK_MACHINE_ID" ]; then
        [ "$1" = apply ] || nothing_to_do "node \`$POOLDECK_NODE\` is another machine"
        fail "node \`$POOLDECK_NODE\` has a different machine ID" \
            'the node was replaced outside pooldeck; create a new plan'
    fi
    case $2 in
        schedulable) [ "$unschedulable" != true ] || nothing_to_do 'the node is already cordoned' ;;
        cordoned)
            [ "$unschedulable" = true ] ||
                fail "node \`$POOLDECK_NODE\` is not cordoned" 'apply its cordon step first'
            ;;
        own-cordon)
            owner=${POOLDECK_CORDONED:-$POOLDECK_RUN}
            [ "$cordoned_by" = "$owner" ] || nothing_to_do "the node has no cordon of run $owner"
            ;;
        not-ready)
            [ "$ready" != True ] ||
                fail "node \`$POOLDECK_NODE\` is Ready again" 'repeat the request; the node can now be drained'
            ;;
    esac
}
nothing_to_do() {
    say "$1; nothing was changed"
    exit 0
}
