# shellcheck shell=sh disable=SC2154 # rollout-lib.sh sets `reason`
# Upgrades those of the distribution's packages in POOLDECK_UPGRADE that are installed, and moves the virtual IP's
# services to their new programs. Irreversible.
# Facts: on SIGUSR2, HAProxy's master executes the new program and lets open connections finish. keepalived hands the
# address to another server when it stops. The link /proc/PID/exe of a replaced program ends in ` (deleted)`.
# include: packages-lib rollout-lib sources-lib
needs_proxy() { true; }
marker=packages-upgraded-$POOLDECK_RUN-$POOLDECK_STEP

services() {
    for name in $POOLDECK_UPGRADE; do
        [ ! -e "/etc/systemd/system/kube-api-$name.service" ] || say "kube-api-$name"
    done
}
# is_current SERVICE: whether it runs the installed program.
is_current() {
    program=$(readlink "/proc/$(systemctl show -p MainPID --value "$1")/exe") && [ -e "$program" ] ||
        unsatisfied "$1 does not run the installed version"
}

check() {
    has_marker "$marker" || { unsatisfied "this run has not upgraded $POOLDECK_UPGRADE"; return; }
    for service in $(services); do is_current "$service" || return; done
    [ -z "$(services)" ] || k get --raw=/readyz >/dev/null 2>&1 || {
        unsatisfied 'the virtual IP does not lead to a ready API server'
        return
    }
    local_node_ready
}

apply() {
    require_our_cluster
    require_other_control_planes
    # shellcheck disable=SC2086 # one word per package
    names=$(packages present $POOLDECK_UPGRADE) || retry_later 'cannot read the package database'
    if [ -n "$names" ] && ! has_marker "$marker"; then
        mkdir -p "$STATE/kept"
        packages_begin_distribution
        # shellcheck disable=SC2086 # one word per package
        packages upgrade_named $names
        packages_end
    fi
    for name in $names; do say "$name $(packages_version "$name") is installed"; done
    clear_marker 'packages-upgraded-.*'
    set_marker "$marker"
    for service in $(services); do
        ! is_current "$service" >/dev/null || continue
        if [ "$service" = kube-api-haproxy ]; then
            systemctl reload-or-restart "$service"
        else
            systemctl restart "$service"
        fi || :
    done
    await 60 check ||
        fail "not healthy after the upgrade: $reason" \
            "check \`journalctl -u kube-api-haproxy -u kube-api-keepalived -u kubelet\` on $POOLDECK_NODE"
    verify_again
}
