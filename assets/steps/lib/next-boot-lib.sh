# shellcheck shell=sh disable=SC3013 # dash and bash have -ef and -nt
# Finds configuration that does no harm yet, but undoes at the next boot what a node needs. Read-only.
# src/model/src/host/boot_problem.rs parses the lines, which are `KIND SUBJECT [FILE]`.
# The probe runs this, so it does not use lib.sh, and starts only three processes unless it finds something.
# include: boot-modules.awk boot-sysctls.awk

# next_boot_problems NODE_NAME
next_boot_problems() {
    boot_sysctl_problems
    boot_module_problems
    boot_swap_problems
    for_each_node_service boot_service_problem
    boot_name_problem "$1"
    boot_containerd_problem
    boot_kubelet_problem
}

# for_each_node_service FUNCTION: calls it with the name of each service that must start at boot.
for_each_node_service() {
    for service in containerd kubelet; do "$1" $service; done
    for service in kube-api-haproxy kube-api-keepalived; do
        [ ! -e "/etc/systemd/system/$service.service" ] || "$1" $service
    done
}

# On an adopted node, the site or its CNI may apply the kernel settings in any way, so their absence is no problem.
was_prepared() {
    [ -e /etc/systemd/system/kubelet.service.d/20-pooldeck.conf ] || [ -e /etc/modules-load.d/pooldeck.conf ]
}
uses_flannel() { [ -e /etc/cni/net.d/10-flannel.conflist ]; }
is_masked_at_boot() { [ "/etc/systemd/system/$1" -ef /dev/null ]; }

# overridden_sysctls [planned]: prints the result of boot-sysctls.awk. /run is empty at boot.
# systemd reads /etc/sysctl.conf only through a link, which Debian 13 no longer has. Without one, that file gets
# `sysctl-reload`, because `sysctl --system` and `sysctl -p` still read it.
overridden_sysctls() {
    is_planned=${1:-} ufw_sysctls='' reloaded_sysctls=/etc/sysctl.conf
    [ ! -e /etc/ufw/sysctl.conf ] || ! grep -qsx ENABLED=yes /etc/ufw/ufw.conf || ufw_sysctls=/etc/ufw/sysctl.conf
    set --
    for file in /etc/sysctl.d/*.conf /usr/local/lib/sysctl.d/*.conf /usr/lib/sysctl.d/*.conf; do
        [ -f "$file" ] || [ -c "$file" ] || continue
        if [ "$file" -ef /etc/sysctl.conf ]; then reloaded_sysctls=; fi
        set -- "$@" "$file"
    done

    awk -v planned="$is_planned" -v last="$ufw_sysctls" "$BOOT_SYSCTLS_AWK" "$@" | while read -r kind key file; do
        [ ! -L "$file" ] || file=$(realpath "$file")
        printf '%s\n' "$kind $key${file:+ $file}"
    done
    [ ! -f "$reloaded_sysctls" ] || awk -v planned=1 -v last="$reloaded_sysctls" "$BOOT_SYSCTLS_AWK" |
        while read -r _ setting; do printf 'sysctl-reload %s\n' "$setting"; done
}
boot_sysctl_problems() {
    overridden_sysctls | while read -r problem; do
        case $problem in
            sysctl-unset*) was_prepared || continue ;;
            *' net.bridge.'*) was_prepared || uses_flannel || continue ;;
        esac
        printf '%s\n' "$problem"
    done
}

# A module that is built into the running kernel counts too, because the next boot may start another kernel.
boot_module_problems() {
    needed_modules=
    if was_prepared || [ -d /sys/module/overlay ]; then needed_modules=overlay; fi
    if was_prepared || uses_flannel; then needed_modules="$needed_modules br_netfilter"; fi
    ! uses_flannel || needed_modules="$needed_modules vxlan"
    set --
    for file in /etc/modprobe.d/*.conf /usr/local/lib/modprobe.d/*.conf /usr/lib/modprobe.d/*.conf; do
        if [ -f "$file" ] || [ -c "$file" ]; then set -- "$@" "$file"; fi
    done
    awk -v needed="$needed_modules" "$BOOT_MODULES_AWK" "$@"

    # containerd's unit loads overlay, and vxlan is loaded on demand.
    ! was_prepared || grep -qsx br_netfilter /etc/modules-load.d/*.conf /etc/modules ||
        echo 'module-unset br_netfilter'
}

boot_swap_problems() {
    ! is_masked_at_boot swap.target || return 0
    ! fstab_enables_swap || has_masked_swap_unit || report_swap /etc/fstab
    for file in /etc/systemd/system/*.wants/*.swap /etc/systemd/system/*.requires/*.swap \
        /etc/systemd/system/*.wants/zramswap.service /etc/systemd/system/*.wants/zram-config.service; do
        [ ! -L "$file" ] || is_masked_at_boot "${file##*/}" || report_swap "$file"
    done
}
fstab_enables_swap() {
    [ ! -r /etc/fstab ] || while read -r device _ fstab_type fstab_options _ || [ -n "$device" ]; do
        case $device:$fstab_type:,$fstab_options, in
            '#'* | *,noauto,*) ;;
            *:swap:*) return 0 ;;
        esac
    done </etc/fstab
    return 1
}
# A device has a unit for each of its names, so any masked unit may be that of the entry in /etc/fstab.
has_masked_swap_unit() {
    for file in /etc/systemd/system/*.swap; do ! is_masked_at_boot "${file##*/}" || return 0; done
    return 1
}
report_swap() { allows_swap || runs_swapoff || printf 'swap - %s\n' "$1"; }
runs_swapoff() {
    grep -qs '^[^#]*swapoff' /etc/systemd/system/*.service /etc/systemd/system/kubelet.service.d/*.conf /etc/rc.local \
        /etc/crontab /etc/cron.d/* /var/spool/cron/root /var/spool/cron/crontabs/root
}
allows_swap() {
    grep -qsE 'failSwapOn"?: *false|fail-swap-on=false' /var/lib/kubelet/config.yaml \
        /var/lib/kubelet/kubeadm-flags.env /etc/kubernetes/kubelet.conf.d/*.conf /etc/kubernetes/kubelet-config.yaml \
        /etc/default/kubelet /etc/sysconfig/kubelet /etc/systemd/system/kubelet.service.d/*.conf
}

# boot_service_problem NAME
boot_service_problem() {
    if is_masked_at_boot "$1.service"; then
        echo "masked $1"
        return
    fi
    for file in /etc/systemd/system/*.wants/"$1.service" /etc/systemd/system/*.requires/"$1.service"; do
        [ ! -L "$file" ] || return 0
    done

    # Another service can start it, as Docker does with containerd.
    case $(timeout 3 systemctl is-enabled "$1" 2>/dev/null) in disabled | enabled-runtime) ;; *) return 0 ;; esac
    case $(timeout 3 systemctl show "$1" -p WantedBy -p RequiredBy -p BoundBy) in
        *.service*) ;;
        *) echo "disabled $1" ;;
    esac
}

# Without --hostname-override, the kubelet takes the host name, in lower case, as the name of its Node.
has_hostname_override() {
    grep -qsE -e '^[^#]*--hostname-override' /var/lib/kubelet/kubeadm-flags.env /etc/default/kubelet \
        /etc/sysconfig/kubelet /etc/kubernetes/kubelet.env /etc/systemd/system/kubelet.service \
        /etc/systemd/system/kubelet.service.d/*.conf
}
# boot_name_problem NODE_NAME
boot_name_problem() {
    for file in /proc/sys/kernel/hostname /etc/hostname; do
        host_name=
        [ ! -r "$file" ] || read -r host_name _ <"$file" || :
        case $host_name in '' | '#'* | "$1") continue ;; esac
        # systemd treats these as unset, and lets DHCP name the host.
        case $file:$host_name in /etc/hostname:localhost*) continue ;; esac
        [ "$(printf %s "$host_name" | tr '[:upper:]' '[:lower:]')" != "$1" ] || continue

        has_hostname_override || printf 'hostname %s\n' "$host_name"
        return 0
    done
}

# Each service creates its socket when it starts, so it has not read a file that is newer.
boot_containerd_problem() {
    file=/etc/containerd/config.toml
    [ "$file" -nt /run/containerd/containerd.sock ] && [ -e /run/containerd/containerd.sock ] || return 0
    if grep -qE "^ *disabled_plugins *=[^#]*[\"'](io.containerd.grpc.v1.)?cri[\"']" "$file"; then
        echo "no-cri - $file"
        return
    fi
    # Any other status is a timeout or a missing program.
    timeout 3 containerd config dump >/dev/null 2>&1 || [ $? != 1 ] || echo "invalid containerd $file"
}
# With --version, the kubelet exits as soon as it has parsed its flags.
boot_kubelet_problem() {
    for file in /var/lib/kubelet/kubeadm-flags.env /etc/default/kubelet /etc/sysconfig/kubelet; do
        [ -e "$file" ] && [ "$file" -nt /var/lib/kubelet/pod-resources/kubelet.sock ] || continue
        sed -nE 's/^KUBELET_(KUBEADM|EXTRA)_ARGS=//p' "$file" | tr -d "\"'" |
            { cat; echo --version; } | xargs timeout 3 kubelet --version 2>&1 |
            sed -n "s,.*unknown flag: \\(--[a-z0-9-]*\\).*,kubelet-flag \\1 $file,p" | head -n 1
    done
}
