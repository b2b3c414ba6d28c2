# shellcheck shell=sh
# Upgrades a drained node's OS packages, except Kubernetes and containerd. Never removes a package, and keeps modified
# configuration files. A rollback leaves the upgrades installed.
#
# Facts: `--with-new-pkgs` is needed for kernels, which have a new package name per version. apt applies the first pin
# that names a package (apt_preferences(5)). The pins are passed per command, so an interruption leaves nothing behind.
work=/run/pooldeck/update-os
excluded='kubelet kubeadm kubectl kubernetes-cni cri-tools containerd containerd.io'

needs_proxy() { true; }

apt_get() {
    NEEDRESTART_SUSPEND=1 apt-get -q -y -o Dir::Etc::Preferences="$work/preferences" -o DPkg::Lock::Timeout=120 \
        -o Dir::Etc::SourceParts="$work/sources" -o APT::Get::List-Cleanup=0 \
        -o Dpkg::Options::=--force-confold -o Dpkg::Use-Pty=0 -o Acquire::Retries=2 "$@" </dev/null
}

pins() {
    # shellcheck disable=SC2086 # one word per package
    dpkg-query -W -f '${Package} ${Version}\n' $excluded 2>/dev/null |
        awk '$2 { printf "Package: %s\nPin: version %s\nPin-Priority: 1001\n\n", $1, $2 }'
    [ ! -e /etc/apt/preferences ] || cat /etc/apt/preferences
}

# Omits the Kubernetes repository: nothing is upgraded from it, and its expired key must not block OS patches.
link_sources() {
    rm -rf "$work/sources"
    mkdir -p "$work/sources"
    find /etc/apt/sources.list.d -mindepth 1 -maxdepth 1 ! -name pooldeck.list -exec ln -s -t "$work/sources" {} +
}

check() {
    file_equals "$work/refreshed" "$POOLDECK_FLEET $POOLDECK_RUN" || { unsatisfied 'the package lists are not refreshed'; return; }
    simulation=$(apt_get --simulate --with-new-pkgs upgrade 2>&1) || { unsatisfied "$simulation"; return; }
    pending=$(printf '%s\n' "$simulation" | awk '$1 == "Conf" { printf " %s", $2 }')
    [ -z "$pending" ] || unsatisfied "pending upgrades:$pending"
}

apply() {
    packages_wait
    write_file "$work/preferences" 644 "$(pins)"
    link_sources
    # apt refuses to run after an interrupted dpkg. If this fails too, the upgrade reports why.
    dpkg --force-confold --configure -a </dev/null || :
    # By default apt only warns about an unreachable repository, and the server would seem up to date.
    apt_get -q --error-on=any update || fail '`apt-get update` failed' "check the apt sources and proxy on $POOLDECK_SERVER"
    write_file "$work/refreshed" 644 "$POOLDECK_FLEET $POOLDECK_RUN"
    apt_get --with-new-pkgs upgrade || fail '`apt-get upgrade` failed' "check /var/log/apt/term.log on $POOLDECK_SERVER"
}
