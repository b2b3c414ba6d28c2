# shellcheck shell=sh
# Prepares a server for kubeadm: /etc/hosts, swap, kernel modules, sysctls, firewall, packages, containerd and images.
# Undo reverts everything except installed packages. The kubelet is never started, and containerd is restarted
# only if it or its configuration changed.
# Facts: a kubelet enabled before its configuration exists waits out RestartSec=10, so it is kept disabled.
# `ctr` ships with containerd, but `crictl` may be missing.
# include: cleanup-lib containerd-lib firewall-lib host-settings-lib install-lib packages-lib sources-lib
needs_proxy() { true; }

work=/run/pooldeck/prepare

# If the server cannot resolve its own name, the kubelet waits 10 s before each pod and `kubeadm init` times out.
add_host_names() {
    names=
    for name in $(printf '%s\n' "$(uname -n)" "$POOLDECK_SERVER" | sort -u); do
        timeout 2 getent hosts "$name" >/dev/null || names="$names $name"
    done
    [ -z "$names" ] || { hosts_put name "127.0.1.1$names"; say "added$names to /etc/hosts"; }
}

# On cgroup v2, containerd uses an inotify instance for each container, and the kernel allows a user only 128. An entry
# in sysctl.d would also lower a higher limit, so this command raises them now and whenever the kubelet starts.
# raise_limit_command NAME MINIMUM
raise_limit_command() { say "! xargs test $2 -gt </proc/sys/fs/inotify/$1 || echo $2 >/proc/sys/fs/inotify/$1"; }
raise_inotify="$(raise_limit_command max_user_instances 8192); $(raise_limit_command max_user_watches 1048576)"
# A container may have to live with the limits of its host.
raise_inotify_limits() {
    error=$(sh -c "$raise_inotify" 2>&1) || say "warning: cannot raise the inotify limits: ${error##*: }"
}

kubelet_dropin=/etc/systemd/system/kubelet.service.d/20-pooldeck.conf
# At boot, cloud-init (`manage_etc_hosts`) can rewrite /etc/hosts, and /etc/sysctl.conf can override our sysctls.
# Swap can return under a new unit name, which the masks do not cover.
configure_kubelet_unit() {
    save_hosts
    restore_hosts="grep -qs \"^# pooldeck-begin endpoint\" /etc/hosts || { echo; cat $STATE/kept/hosts; } >>/etc/hosts"
    replace_file "$kubelet_dropin" 644 "# $MARK
[Unit]
After=cloud-init.service cloud-init-network.service
[Service]
EnvironmentFile=-${proxy_env:?}
ExecStartPre=-/bin/sh -c '$restore_hosts'
ExecStartPre=-/lib/systemd/systemd-sysctl /etc/sysctl.d/90-pooldeck.conf
ExecStartPre=-/bin/sh -c '$raise_inotify'
ExecStartPre=-/sbin/swapoff -a"
}
# A device section, unlike `unmanaged-devices`, does not replace the site's own list (NetworkManager.conf(5)).
configure_network_manager() {
    [ -d /etc/NetworkManager ] || return 0
    pod_devices='interface-name:cni0;interface-name:flannel*'
    pod_devices="$pod_devices;interface-name:cali*;interface-name:vxlan.calico;interface-name:cilium*"
    replace_file /etc/NetworkManager/conf.d/pooldeck.conf 644 "# $MARK
[device-pooldeck]
match-device=$pod_devices
managed=0"
    reload_network_manager
}

module_loaded() {
    case $1 in
        overlay) grep -qw overlay /proc/filesystems ;;
        *) [ -e /proc/sys/net/bridge ] ;;
    esac
}
install_kernel_modules() {
    package=$(missing_modules_package)
    [ -n "$package" ] || return 0
    trust_ca
    kernel_upgrade='dnf upgrade kernel && dnf install kernel-modules-extra'
    install_hint="the repositories may have modules only for a newer kernel; run \`$kernel_upgrade\`, and reboot" \
        install_distribution_packages "$package"
}
load_modules() {
    for module in $NODE_MODULES; do
        module_loaded "$module" && continue
        modprobe -q "$module" || install_kernel_modules
        error=$(modprobe "$module" 2>&1) || fail "failed to load kernel module $module
$error" 'install the modules package for the running kernel'
        set_marker "module-$module"
    done
    write_module_list
}
# read_sysctl KEY: sets `file` to its path and `value` to its value, which is empty if it does not exist.
read_sysctl() {
    file=/proc/sys parts=$1. value=''
    while [ -n "$parts" ]; do file=$file/${parts%%.*} parts=${parts#*.}; done
    # `read` would get only the first byte, because dash reads one at a time and these files end after one read.
    [ ! -r "$file" ] || value=$(cat "$file")
}
# Records the value that read_sysctl found for undo, unless an earlier attempt has recorded one.
save_sysctl() { grep -qs "^$file " "$STATE/kept/sysctl" || printf '%s %s\n' "$file" "$value" >>"$STATE/kept/sysctl"; }
set_sysctls() {
    for key in $NODE_SYSCTLS; do
        read_sysctl "$key"
        [ "$value" != 1 ] || continue
        save_sysctl
        echo 1 >"$file" || fail "failed to set sysctl $key" 'check that /proc/sys is writable'
    done
    [ ! -e "$STATE/kept/sysctl" ] || sync -d "$STATE/kept/sysctl"
    write_sysctl_file
}
# The kubelet and kube-proxy change these, so save them for undo. Leaving route_localnet on would expose
# loopback services to the network.
kubernetes_sysctls='net.ipv4.conf.all.route_localnet vm.overcommit_memory kernel.panic kernel.panic_on_oops'
save_sysctls() {
    for key in $kubernetes_sysctls; do
        read_sysctl "$key"
        [ -z "$value" ] || save_sysctl
    done
}
wrong_sysctls() {
    for key in $NODE_SYSCTLS; do
        read_sysctl "$key"
        [ "$value" = 1 ] || say "$key is not 1"
    done
}

# Swap can come from fstab, systemd units or zram. The original state is saved for undo.
# Each fstab entry gets a `noauto` replacement, because without any swap entry systemd-gpt-auto-generator(8) activates
# the swap partitions of the root disk.
fstab_without_swap() {
    awk '
        $1 !~ /^#/ && $3 == "swap" && $4 !~ /x-pooldeck-swap/ {
            print "# pooldeck-swap " $0; $0 = $1 " none swap noauto,x-pooldeck-swap 0 0"
        } 1' /etc/fstab
}
fstab_has_swap() { [ -f /etc/fstab ] && ! file_equals /etc/fstab "$(fstab_without_swap)"; }
swap_units() {
    systemctl list-units --type=swap --all --plain --no-legend 2>/dev/null | awk '$2 != "masked" {print $1}'
}
swap_active() { tail -n +2 /proc/swaps | grep -q .; }
disable_swap() {
    if fstab_has_swap; then
        rewrite /etc/fstab fstab_without_swap
        # Drop the units generated from fstab before the loop below lists them.
        [ -z "$(swap_units)" ] || systemctl daemon-reload
    fi
    for unit in zramswap.service zram-config.service; do
        systemctl -q is-enabled "$unit" 2>/dev/null || continue
        say "$unit" >>"$STATE/kept/swap-services"
        systemctl -q disable --now "$unit"
    done
    if swap_active; then awk 'NR > 1 {print $1}' /proc/swaps >>"$STATE/kept/swap"; sync -d "$STATE/kept/swap"; fi
    for unit in $(swap_units); do
        # Record before changing, or an interruption would lose the undo information.
        say "$unit" >>"$STATE/kept/swap-units"
        sync -d "$STATE/kept/swap-units"
        # A partition has one unit per device name. Stopping the first unloads the others.
        systemctl -q stop "$unit" 2>/dev/null || :
        systemctl -q mask "$unit" 2>/dev/null && continue
        # A unit file in /etc/systemd/system cannot be masked.
        if systemctl -q is-enabled "$unit" 2>/dev/null; then
            say "$unit" >>"$STATE/kept/swap-services"
            systemctl -q disable "$unit"
        fi
    done
    if swap_active; then
        say 'disabling swap'
        timeout 600 swapoff -a || fail 'failed to disable swap' 'free memory on this server, then try again'
    fi
}

check() {
    # A check receives no credentials, so it cannot tell whether those of an earlier run are current.
    file_equals "$STATE/kept/prepared" "$POOLDECK_RUN" || {
        unsatisfied 'this run has not prepared the server'
        return
    }
    [ ! -L /run/systemd/system/kubelet.service ] || { unsatisfied 'kubelet is still masked'; return; }
    hosts_has endpoint "$(endpoint_hosts)" || { unsatisfied 'the API endpoint is missing from /etc/hosts'; return; }
    ! swap_active || { unsatisfied 'swap is enabled'; return; }
    ! fstab_has_swap || { unsatisfied 'swap is enabled in /etc/fstab'; return; }
    reason=$(wrong_sysctls)
    [ -z "$reason" ] || { unsatisfied "$reason"; return; }
    [ -e /etc/sysctl.d/90-pooldeck.conf ] && [ -e /etc/modules-load.d/pooldeck.conf ] || {
        unsatisfied 'kernel settings would not survive a reboot'
        return
    }
    missing=$(missing_packages)
    [ -z "$missing" ] || { unsatisfied "packages are missing: $(printf '%s' "$missing" | tr '\n' ' ')"; return; }
    packages is_held || { unsatisfied 'the Kubernetes and containerd packages are not held'; return; }
    [ -e "$kubelet_dropin" ] || { unsatisfied 'the kubelet unit is not configured'; return; }
    missing=$(firewall_missing) || inconclusive 'cannot read the firewall rules'
    [ -z "$missing" ] || { unsatisfied "firewall rules are missing: $missing"; return; }
    load_image_list || { unsatisfied 'kubeadm cannot list its images'; return; }
    containerd_load
    missing=$(containerd_unmet "$(containerd_required "$(sandbox_image)")")
    [ -z "$missing" ] || { unsatisfied "containerd settings differ: $missing"; return; }
    systemctl -q is-active containerd && containerd_serves_cri || {
        unsatisfied 'containerd is not serving CRI'
        return
    }
    ! has_marker containerd-restart || { unsatisfied 'containerd needs a restart'; return; }
    is_node || { ! systemctl -q is-active kubelet && ! systemctl -q is-enabled kubelet 2>/dev/null; } ||
        { unsatisfied 'kubelet is enabled without a configuration'; return; }
    missing=$(images_missing) || inconclusive 'containerd is not responding'
    [ -z "$missing" ] || unsatisfied "images are missing: $(printf '%s' "$missing" | tr '\n' ' ')"
}

apply() {
    problems=$(packages_problems)
    [ -z "$problems" ] || fail "${problems%%;*}" "${problems#*; }"
    rm -rf "$work" "$STATE/kept/prepared"
    mkdir -p "$work" "$STATE/kept"
    exclude_steps_from_needrestart
    add_host_names
    hosts_put endpoint "$(endpoint_hosts)"
    disable_swap
    load_modules
    save_sysctls
    set_sysctls
    raise_inotify_limits
    configure_network_manager
    configure_kubelet_unit
    install_containerd "$work"
    start_pulls
    firewall_open
    install_node
    finish_pulls
    write_file "$STATE/kept/prepared" 644 "$POOLDECK_RUN"
    rm -rf "$work"
}

undo() { undo_prepare; }
