# shellcheck shell=sh
# Stops and disables kubelet. Otherwise a deleted node registers again within about 8 s.
# Never stops another cluster's kubelet.
# Facts: `systemctl --root` reads unit symlinks directly, so an unresponsive systemd cannot make the check pass.
check() {
    ! is_running kubelet || { unsatisfied 'kubelet is running'; return; }
    ! systemctl -q --root=/ is-enabled kubelet 2>/dev/null || unsatisfied 'kubelet is enabled'
}

apply() {
    require_our_cluster
    # systemctl fails if the package is not installed; the check then passes.
    systemctl -q disable --now kubelet || check ||
        retry_later 'failed to stop kubelet' 'check `systemctl status kubelet`'
    say 'kubelet is stopped and disabled'
}
