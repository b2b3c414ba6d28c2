# shellcheck shell=sh
# Prepares a server for kubeadm: /etc/hosts, swap, kernel modules, sysctls, packages, containerd and images.
# Undo reverts everything except installed packages. The kubelet is never started, and containerd is restarted
# only if its configuration changed.
# Facts: a kubelet enabled before its configuration exists waits out RestartSec=10, so it is kept disabled.
# Debian's containerd looks for CNI plugins in /usr/lib/cni, but kubernetes-cni installs to /opt/cni/bin.
# `ctr` ships with containerd.
needs_proxy() { true; }
packages_version() { dpkg-query -W -f '${db:Status-Abbrev}${Version}' "$1" 2>/dev/null | sed -n 's/^.i //p'; }
# Lists packages whose unpacking was interrupted. apt considers them up to date.
half_installed() { dpkg-query -W -f '${db:Status-Status} ${binary:Package}\n' | sed -n 's/^half-installed //p'; }
apt_get() {
    packages_wait
    # Finish an interrupted dpkg run first.
    for update in /var/lib/dpkg/updates/[0-9]*; do [ ! -e "$update" ] || { dpkg --force-confold --configure -a >"$work/apt" 2>&1 || :; break; }; done
    NEEDRESTART_SUSPEND=1 apt-get -q -y -o DPkg::Lock::Timeout=120 -o Dpkg::Options::=--force-confold -o Dpkg::Use-Pty=0 \
        -o Acquire::Retries=2 -o APT::Install-Recommends=false "$@" >"$work/apt" 2>&1 </dev/null
}
configure_repository() {
    case $POOLDECK_PACKAGES in *' '*) from=$POOLDECK_PACKAGES ;; *) from="$POOLDECK_PACKAGES /" ;; esac
    if [ -n "$POOLDECK_PACKAGES_KEY" ]; then
        download_key
        # With a fingerprint, apt ignores every other key in the file (sources.list(5)).
        trust="[signed-by=/etc/apt/keyrings/pooldeck.asc${POOLDECK_PACKAGES_KEY_FINGERPRINT:+,$POOLDECK_PACKAGES_KEY_FINGERPRINT}]"
    elif [ "$POOLDECK_ALLOW_UNSIGNED" = 1 ]; then
        trust='[trusted=yes]'
    else
        fail 'the package repository has no signing key' 'set `packages_key` or `allow_unsigned_packages` in `pooldeck_kubernetes`'
    fi
    write_file /etc/apt/sources.list.d/pooldeck.list 644 "# $MARK
deb $trust $from"
}
# HTTPS needs ca-certificates, and none of the other packages depends on it.
install_ca_certificates() {
    case "$POOLDECK_PACKAGES $POOLDECK_PACKAGES_KEY" in *https:*) ;; *) ! insecure_registry || return 0 ;; esac
    [ -e /etc/ssl/certs/ca-certificates.crt ] || { apt_get update || :; apt_get install ca-certificates; } ||
        packages_failed 'failed to install ca-certificates, which HTTPS requires'
}
# Downloads on every attempt, so that a bad copy does not persist.
download_key() {
    rm -f "$work/key"
    /usr/lib/apt/apt-helper download-file "$POOLDECK_PACKAGES_KEY" "$work/key" >"$work/apt" 2>&1 ||
        packages_failed "failed to download the signing key $POOLDECK_PACKAGES_KEY"
    write_file /etc/apt/keyrings/pooldeck.asc 644 "$(cat "$work/key")"
}
# Without Error-Mode=any, apt only warns about a bad signature and keeps using cached lists.
update_repository() {
    apt_get update -o APT::Update::Error-Mode=any -o APT::Get::List-Cleanup=0 \
        -o Dir::Etc::sourcelist=/etc/apt/sources.list.d/pooldeck.list -o Dir::Etc::sourceparts=- && return 0
    # GnuPG status codes. apt reports GOODSIG for a valid signature by a key other than the pinned one.
    if signer=$(grep -m 1 -oE '(NO_PUBKEY|GOODSIG|EXPKEYSIG|REVKEYSIG) [0-9A-F]+' "$work/apt"); then
        fail "signature verification failed for $POOLDECK_PACKAGES: $signer" \
            'check `packages_key` and `packages_key_fingerprint`; the key may have expired, or the repository was tampered with'
    fi
    packages_failed "failed to fetch the package list from $POOLDECK_PACKAGES"
}
# packages_install NAME[=VERSION]...: first updates only the Kubernetes repository, because the distribution's
# lists may be current already, or unreachable on an air-gapped site.
packages_install() {
    if [ -z "${lists:-}" ]; then
        update_repository
        lists=kubernetes
    fi
    half=$(half_installed)
    # shellcheck disable=SC2086 # word splitting is intended
    apt_get install ${half:+--reinstall} --allow-downgrades --allow-change-held-packages $half "$@" && return 0
    [ "$lists" = kubernetes ] || packages_failed "failed to install $*"
    say 'fetching all package lists'
    apt_get update || :
    lists=all
    packages_install "$@"
}
packages_failed() {
    grep -E '^(E|W):' "$work/apt" | tail -n 6
    retry_later "$1" 'see the apt errors in the step output; check the apt sources, proxy and mirror'
}

work=/run/pooldeck/prepare
version=${POOLDECK_VERSION:-v0}
version=${version#v}
# One /etc/hosts line per control plane. Clients try them in order.
endpoint_lines=$(for address in ${POOLDECK_ENDPOINT_IP:-}; do say "$address ${POOLDECK_ENDPOINT:-}"; done)
missing_runtime_packages() {
    has containerd || say containerd
    has runc || say runc
    missing_pinned kubeadm
}
missing_node_packages() {
    for name in conntrack socat ethtool ebtables iptables kubernetes-cni; do
        [ -n "$(packages_version "$name")" ] || say "$name"
    done
    missing_pinned kubelet
    missing_pinned kubectl
}
missing_pinned() {
    case $(packages_version "$1") in
        "$version-"*) ;;
        *) say "$1=$version-*" ;;
    esac
}

# Prints major * 100 + minor: 106, 107, 200, 201.
containerd_version() { containerd --version | sed -n 's/.* v\{0,1\}\([0-9]*\)\.\([0-9]*\)\..*/\1 \2/p' | { read -r major minor && echo $((major * 100 + minor)); }; }
sandbox_image() {
    [ -z "${POOLDECK_SANDBOX_IMAGE:-}" ] || { say "$POOLDECK_SANDBOX_IMAGE"; return 0; }
    all_images | grep '/pause:'
}
# Caches the list, because kubeadm takes at least 0.1 s to start.
load_image_list() { listed=$(kubeadm config images list --kubernetes-version "$POOLDECK_VERSION" --image-repository "$POOLDECK_IMAGES" 2>/dev/null) || :; }
all_images() { say "$listed"; }
role_images() {
    if [ "$POOLDECK_ROLE" = worker ]; then all_images | grep -E '/(pause|kube-proxy):'; else all_images; fi
}
containerd_config() {
    bin_dirs="bin_dir = '/opt/cni/bin'"
    if [ "$(containerd_version)" -ge 200 ]; then
        # containerd 2.1 takes a list, and rejects bin_dir together with its default bin_dirs.
        [ "$(containerd_version)" -lt 201 ] || bin_dirs="bin_dirs = ['/opt/cni/bin']"
        images="plugins.'io.containerd.cri.v1.images'" runtime="plugins.'io.containerd.cri.v1.runtime'"
        printf "# %s\nversion = 3\n[%s.pinned_images]\n  sandbox = '%s'\n" "$MARK" "$images" "$(sandbox_image)"
    else
        images="plugins.'io.containerd.grpc.v1.cri'" runtime=$images
        printf "# %s\nversion = 2\n[%s]\n  sandbox_image = '%s'\n" "$MARK" "$images" "$(sandbox_image)"
    fi
    printf "[%s.registry]\n  config_path = '/etc/containerd/certs.d'\n" "$images"
    printf "[%s.cni]\n  %s\n  conf_dir = '/etc/cni/net.d'\n" "$runtime" "$bin_dirs"
    printf "[%s.containerd]\n  default_runtime_name = 'runc'\n" "$runtime"
    printf "[%s.containerd.runtimes.runc]\n  runtime_type = 'io.containerd.runc.v2'\n" "$runtime"
    printf '[%s.containerd.runtimes.runc.options]\n  SystemdCgroup = true' "$runtime"
}
registry() { say "${POOLDECK_IMAGES%%/*}"; }
# An insecure registry is tried over HTTPS first, then HTTP. registry.k8s.io always requires HTTPS.
insecure_registry() { [ "$POOLDECK_INSECURE_REGISTRY" = 1 ] && [ "$(registry)" != registry.k8s.io ]; }
hosts_file() { say "/etc/containerd/certs.d/$(registry)/hosts.toml"; }
hosts_toml() { printf '# %s\nserver = "http://%s"\n[host."https://%s"]\n  capabilities = ["pull", "resolve"]' "$MARK" "$(registry)" "$(registry)"; }
# A root-only file: a proxy URL may contain a password, and any user can read unit properties.
proxy_env=$STATE/kept/proxy
proxy_variables() {
    for name in http_proxy https_proxy no_proxy HTTP_PROXY HTTPS_PROXY NO_PROXY; do ! value=$(printenv "$name") || say "$name=$value"; done
}
proxy_dropin() { printf '# %s\n[Service]\nEnvironmentFile=-%s' "$MARK" "$proxy_env"; }
configure_containerd() {
    [ "$(containerd_version)" -ge 106 ] ||
        fail "$(containerd --version | cut -d ' ' -f 1,3) is too old for Kubernetes $POOLDECK_VERSION" 'provide containerd 1.6 or newer in the package repository'
    ! insecure_registry || { save_original "$(hosts_file)"; write_file "$(hosts_file)" 644 "$(hosts_toml)"; }
    save_original /etc/containerd/config.toml
    write_containerd_file /etc/containerd/config.toml 644 "$(containerd_config)"
    if [ -n "${http_proxy:-}${https_proxy:-}${HTTP_PROXY:-}${HTTPS_PROXY:-}" ]; then
        write_containerd_file "$proxy_env" 600 "$(proxy_variables)"
        write_containerd_file /etc/systemd/system/containerd.service.d/pooldeck-proxy.conf 644 "$(proxy_dropin)"
        systemctl daemon-reload
    fi
    systemctl -q is-enabled containerd || systemctl -q enable containerd
    if has_marker containerd-restart; then systemctl restart containerd; else systemctl start containerd; fi
    wait_until 30 test -S /run/containerd/containerd.sock || retry_later 'containerd failed to start' 'check `journalctl -u containerd`'
    clear_marker containerd-restart
}
# Records the pending restart first, so that it still happens if this step is interrupted.
write_containerd_file() { file_equals "$1" "$3" || { set_marker containerd-restart; write_file "$@"; }; }
images_missing() {
    present=$(timeout 20 ctr -n k8s.io images ls -q) || inconclusive 'containerd is not responding'
    role_images | grep -vxF "${present:--}" || :
}
# Three in parallel, because a single pull rarely saturates the link.
pull_images() {
    # shellcheck disable=SC2016 # for the inner shell
    images_missing | xargs -r -P 3 -n 1 sh -c 'ctr -n k8s.io images pull --hosts-dir /etc/containerd/certs.d "$2" >"$1/pull.$$" 2>&1 &&
        echo "image $2" || { tail -n 1 "$1/pull.$$"; exit 1; }' - "$work" 2>&1
}

modules='overlay br_netfilter'
module_loaded() {
    case $1 in
        overlay) grep -qw overlay /proc/filesystems ;;
        *) [ -e /proc/sys/net/bridge ] ;;
    esac
}
load_modules() {
    for module in $modules; do
        module_loaded "$module" && continue
        modprobe "$module" 2>/dev/null || fail "failed to load kernel module $module" 'install the modules package for the running kernel'
        set_marker "module-$module"
    done
    write_file /etc/modules-load.d/pooldeck.conf 644 "# $MARK
$(printf %s "$modules" | tr " " "\n")"
}
sysctls='net.ipv4.ip_forward net.bridge.bridge-nf-call-iptables net.bridge.bridge-nf-call-ip6tables'
set_sysctls() {
    text="# $MARK"
    for key in $sysctls; do
        file=/proc/sys/$(printf %s "$key" | tr . /)
        text="$text
$key = 1"
        [ "$(cat "$file")" != 1 ] || continue
        grep -qs "^$file " "$STATE/kept/sysctl" || printf '%s %s\n' "$file" "$(cat "$file")" >>"$STATE/kept/sysctl"
        echo 1 >"$file" || fail "failed to set sysctl $key" 'check that /proc/sys is writable'
    done
    [ ! -e "$STATE/kept/sysctl" ] || sync "$STATE/kept/sysctl"
    write_file /etc/sysctl.d/90-pooldeck.conf 644 "$text"
}
# The kubelet and kube-proxy change these, so save them for undo. Leaving route_localnet on would expose
# loopback services to the network.
kubernetes_sysctls='net.ipv4.conf.all.route_localnet vm.overcommit_memory kernel.panic kernel.panic_on_oops'
save_sysctls() {
    for key in $kubernetes_sysctls; do
        file=/proc/sys/$(printf %s "$key" | tr . /)
        [ ! -r "$file" ] || grep -qs "^$file " "$STATE/kept/sysctl" || printf '%s %s\n' "$file" "$(cat "$file")" >>"$STATE/kept/sysctl"
    done
}
wrong_sysctls() {
    for key in $sysctls; do
        [ "$(cat "/proc/sys/$(printf %s "$key" | tr . /)" 2>/dev/null)" = 1 ] || say "$key is not 1"
    done
}

# Swap can come from fstab, systemd units or zram. The original state is saved for undo.
fstab_swap='^[^#[:space:]][^[:space:]]*[[:space:]]+[^[:space:]]+[[:space:]]+swap[[:space:]]'
swap_units() { systemctl list-units --type=swap --all --plain --no-legend 2>/dev/null | awk '$2 != "masked" {print $1}'; }
swap_active() { tail -n +2 /proc/swaps | grep -q .; }
disable_swap() {
    if [ -f /etc/fstab ] && grep -qE "$fstab_swap" /etc/fstab; then
        rewrite /etc/fstab sed -E "s/($fstab_swap)/# pooldeck-swap \\1/" /etc/fstab
        # Drop the units generated from fstab before the loop below lists them.
        [ -z "$(swap_units)" ] || systemctl daemon-reload
    fi
    for unit in zramswap.service zram-config.service; do
        systemctl -q is-enabled "$unit" 2>/dev/null || continue
        say "$unit" >>"$STATE/kept/swap-services"
        systemctl -q disable --now "$unit"
    done
    if swap_active; then awk 'NR > 1 {print $1}' /proc/swaps >>"$STATE/kept/swap"; sync "$STATE/kept/swap"; fi
    for unit in $(swap_units); do
        # Record before changing, or an interruption would lose the undo information.
        say "$unit" >>"$STATE/kept/swap-units"
        sync "$STATE/kept/swap-units"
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
        swapoff -a || fail 'failed to disable swap' 'free memory on this server, then try again'
        say 'disabled swap'
    fi
}

check() {
    [ ! -L /run/systemd/system/kubelet.service ] || { unsatisfied 'kubelet is still masked'; return; }
    hosts_has endpoint "$endpoint_lines" || { unsatisfied 'the API endpoint is missing from /etc/hosts'; return; }
    ! swap_active || { unsatisfied 'swap is enabled'; return; }
    ! grep -qsE "$fstab_swap" /etc/fstab || { unsatisfied 'swap is enabled in /etc/fstab'; return; }
    reason=$(wrong_sysctls)
    [ -z "$reason" ] || { unsatisfied "$reason"; return; }
    [ -e /etc/sysctl.d/90-pooldeck.conf ] && [ -e /etc/modules-load.d/pooldeck.conf ] || { unsatisfied 'kernel settings would not survive a reboot'; return; }
    missing="$(missing_runtime_packages)$(missing_node_packages)"
    [ -z "$missing" ] || { unsatisfied "packages are missing: $(printf '%s' "$missing" | tr '\n' ' ')"; return; }
    load_image_list
    file_equals /etc/containerd/config.toml "$(containerd_config)" || { unsatisfied 'containerd configuration differs'; return; }
    ! insecure_registry || file_equals "$(hosts_file)" "$(hosts_toml)" || { unsatisfied 'the registry is not configured'; return; }
    systemctl -q is-active containerd || { unsatisfied 'containerd is not running'; return; }
    ! has_marker containerd-restart || { unsatisfied 'containerd needs a restart'; return; }
    [ -e /var/lib/kubelet/config.yaml ] || { ! systemctl -q is-active kubelet && ! systemctl -q is-enabled kubelet 2>/dev/null; } ||
        { unsatisfied 'kubelet is enabled without a configuration'; return; }
    missing=$(images_missing) || inconclusive "$missing"
    [ -z "$missing" ] || unsatisfied "images are missing: $(printf '%s' "$missing" | tr '\n' ' ')"
}

apply() {
    mkdir -p "$work" "$STATE/kept"
    hosts_put endpoint "$endpoint_lines"
    disable_swap
    load_modules
    save_sysctls
    set_sysctls
    install_ca_certificates
    configure_repository
    first=$(missing_runtime_packages)
    # shellcheck disable=SC2086 # word splitting is intended
    [ -z "$first" ] || packages_install $first
    load_image_list
    configure_containerd
    pull_images &
    puller=$!
    rest=$(missing_node_packages)
    # The package starts the kubelet, which would crash-loop without a configuration.
    [ -e /var/lib/kubelet/config.yaml ] || systemctl -q mask --runtime kubelet 2>/dev/null || :
    # shellcheck disable=SC2086
    [ -z "$rest" ] || packages_install $rest
    packages_hold hold
    if [ -e /var/lib/kubelet/config.yaml ]; then
        unmask_kubelet
    else
        # `disable` has no effect on a masked unit. It also reloads systemd, so removing the link is enough.
        rm -f /run/systemd/system/kubelet.service
        systemctl -q disable --now kubelet
    fi
    wait "$puller" || retry_later 'failed to pull images' 'see the registry errors in the step output'
    rm -rf "$work"
}

undo() { undo_prepare; }
