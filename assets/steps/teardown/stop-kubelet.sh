# shellcheck shell=sh
# Stops and disables kubelet. Otherwise a deleted node registers again within about 8 s.
# Never stops another cluster's kubelet.
# Facts: `systemctl --root` reads unit symlinks directly, so an unresponsive systemd cannot make the check pass.
# `is-enabled` exits 1 for a disabled unit and for an error. Before systemd 253, a missing unit is an error.
check() {
    ! is_running kubelet || { unsatisfied 'kubelet is running'; return; }
    ! unit_state=$(systemctl --root=/ is-enabled kubelet 2>&1) || { unsatisfied 'kubelet is enabled'; return; }
    case $unit_state in
        *disabled* | *masked* | *linked* | *not-found* | *'kubelet.service: No such file'*) ;;
        *) inconclusive "cannot tell whether kubelet is enabled: $unit_state" ;;
    esac
}

apply() {
    require_our_cluster
    # systemctl fails if the package is not installed; the check then passes.
    systemctl -q disable --now kubelet || (check) ||
        retry_later 'failed to stop kubelet' 'check `systemctl status kubelet`'
    say 'kubelet is stopped and disabled'
}
