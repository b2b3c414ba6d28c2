# shellcheck shell=sh
# Stops the remaining containers and shuts the server down. Irreversible.
#
# The check is never satisfied, because it needs a running server. The captain decides the result from the BMC and from
# SSH (src/captain/src/runs/step_task/power.rs).
# POOLDECK_GRACE: the longest that a container may take to exit, in seconds. It is unset on a spare.
# include: host-settings-lib shutdown-lib

may_run_unclaimed() { true; }

# A step that hangs must not keep a member running until its power fails.
take_lock() {
    exec 9>>"$STATE/lock" || fail "cannot write $STATE/lock" 'free up disk space on this server'
    flock -w 5 9 || [ -n "${POOLDECK_GRACE:-}" ] || keep_waiting 'another step holds the lock on this server'
}

check() { unsatisfied 'the server is running'; }

apply() {
    # The shutdown terminates this script.
    trap 'exit 75' TERM HUP
    [ "$(systemctl is-system-running)" != stopping ] || return 0
    require_confirmed_boot
    if [ -z "${POOLDECK_GRACE:-}" ]; then
        [ ! -e "$STATE/claim" ] || fail "this server is claimed for pool \`$(claim_value pool)\`" 'create a new plan'
    else
        require_our_cluster
        # A full disk must not prevent the shutdown.
        (keep_node_name) >/dev/null 2>&1 || :
        systemctl stop kubelet || :
        # The API server needs etcd to finish its requests. It would then wait a minute for open watches.
        stop_containers 5 "$(running_containers 'labels."io.kubernetes.container.name"==kube-apiserver')"
        stop_containers "$POOLDECK_GRACE" "$(running_containers)"
        # The captain must read the result before the connection ends.
        if report_unclean_stops | grep .; then sleep 2; fi
    fi
    say 'powering off'
    systemctl poweroff || [ "$(systemctl is-system-running)" = stopping ] ||
        fail '`systemctl poweroff` failed' 'check `systemd-inhibit --list`, or shut the server down manually'
}
