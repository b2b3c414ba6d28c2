# shellcheck shell=sh
# Reboots a cleaned server if its pod network has left state in the kernel. Irreversible.
# The reboot also removes the record of that state, so a retry does not reboot the server again.
# include: network-state-lib reboot-lib
check() {
    ! awaits_reboot || unsatisfied 'the server has not rebooted since it left its pool'
}

apply() {
    awaits_reboot || return 0

    # The shutdown terminates this script. That must lead to a retry, not a failure.
    trap 'exit 75' TERM HUP
    if ! is_shutting_down; then
        # The cleanup stopped the kubelet, so a running one means that the server has joined another cluster.
        ! is_running kubelet ||
            fail 'refusing to reboot a server that runs a kubelet' 'find out who started it, and stop it'
        # The cleanup leaves an external etcd running, and nothing here knows whether its quorum can lose this member.
        ! is_running etcd ||
            fail 'refusing to reboot a server that runs etcd' 'reboot it yourself, then run `pooldeck server clean`'

        say "rebooting to remove the pod network's state from the kernel"
        request_reboot
    fi
    await_shutdown
}
