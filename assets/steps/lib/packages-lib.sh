# shellcheck shell=sh
# The package interface. apt-lib.sh and dnf-lib.sh implement these operations as apt_OPERATION and dnf_OPERATION:
#
#   version NAME                  prints the installed version, if any
#   versions NAME...              prints `NAME VERSION` for those that are installed
#   present NAME...               prints those that are installed, even partially
#   owns FILE                     whether a package installed the file
#   ships FILE                    whether a configuration file has the content that its package ships
#   lock_files                    prints the files that a running transaction locks
#   download URL FILE
#   add_repository ID SOURCE KEY  fetches the package list; KEY is a FILE of fetch_key, or empty if unsigned
#   verify ID SPEC                checks a package's signature, unless add_repository covers it; returns 1 if the
#                                 download is too slow for that
#   available NAME                prints `VERSION SPEC` for each version in the added repositories
#   install SPEC...               takes missing dependencies from the host's sources
#   prefetch SPEC...              downloads what `install` would, into a cache that outlasts the step
#   hold, is_held                 keeps routine upgrades away from HELD_PACKAGES
#   release                       reverts everything except the installed packages
#   refresh, upgrade, pending     OS updates from the host's sources, except NOT_UPGRADED
#   prefetch_upgrade              downloads what `upgrade` would
#   read_sources                  adds the host's sources to the private ones, and fails if any is unavailable
#   outdated                      like `pending`, but from the private package lists
#   candidate NAME                prints the version that an upgrade would install
#   upgrade_named NAME...         upgrades from the added repositories and the host's sources
#
# Repositories exist only in PACKAGE_DIR while a step runs, so they cannot conflict with the host's own. A script that
# installs nothing sets PACKAGES_READ_ONLY, and then nothing is written outside PACKAGE_DIR.
# include: apt-lib containerd-lib dnf-lib signing-key-lib
PACKAGE_DIR=/var/cache/pooldeck
export PACKAGE_CHECK_DIR=/var/cache/pooldeck-check
PACKAGE_LOG=/run/pooldeck/packages.log
export DOWNLOAD_TIMEOUT=90
export HELD_PACKAGES='kubelet kubeadm kubectl containerd containerd.io'
export NOT_UPGRADED="$HELD_PACKAGES kubernetes-cni cri-tools"
# The only packages that an installation may remove: containerd.io conflicts with them.
export REPLACEABLE='containerd|runc'

# Sets `manager` to `apt` or `dnf`, or empties it for an unsupported distribution.
find_package_manager() {
    manager='' os_family=' '
    [ ! -r /etc/os-release ] || while IFS='=' read -r os_key os_value || [ -n "$os_key" ]; do
        os_value=${os_value#[\"\']} os_value=${os_value%[\"\']}
        case $os_key in ID | ID_LIKE) os_family="$os_family$os_value " ;; esac
    done </etc/os-release
    case $os_family in
        *' debian '* | *' ubuntu '*) manager=apt ;;
        *' rhel '* | *' centos '* | *' fedora '*) ! has dnf || manager=dnf ;;
    esac
}
package_manager() { find_package_manager; [ -z "$manager" ] || say "$manager"; }
# packages OPERATION ARGUMENT...
packages() {
    find_package_manager
    operation=${manager}_$1
    shift
    has "$operation" || fail 'unsupported distribution' 'use Debian, Ubuntu or a RHEL-compatible distribution with dnf'
    "$operation" "$@"
}
packages_version() { packages version "$1"; }

# Prints `PROBLEM; REMEDY` for each condition that would prevent the installation. Read-only.
packages_problems() {
    if [ -z "$(package_manager)" ]; then
        say 'unsupported distribution; use Debian, Ubuntu or a RHEL-compatible distribution with dnf'
    elif has containerd && ! containerd_is_compatible && ! packages owns "$(command -v containerd)"; then
        say "$(command -v containerd) is older than ${POOLDECK_CONTAINERD_MIN:-}" \
            'and was not installed by a package; upgrade or remove it'
    fi
}

# Prints the process that holds a package lock, such as `pid 812, unattended-upgr`.
packages_lock_holder() {
    # shellcheck disable=SC2046 # one word per file
    inodes=$(stat --printf '%i ' $(packages lock_files) 2>/dev/null) || :
    [ -n "$inodes" ] || return 0
    pid=$(awk -v inodes=" $inodes" '{split($6, part, ":")} index(inodes, " " part[3] " ") {print $5; exit}' /proc/locks)
    [ -z "$pid" ] || say "pid $pid, $(cat "/proc/$pid/comm" 2>/dev/null)"
}
packages_free() { [ -z "$(packages_lock_holder)" ]; }
packages_wait() {
    packages_free && return 0
    say "waiting for $(package_manager) ($(packages_lock_holder))"
    wait_until 600 packages_free || keep_waiting "timed out waiting for the package lock ($(packages_lock_holder))"
}

# packages_error MESSAGE: prints the message, followed by the errors of the last package command.
packages_error() {
    package_error_pattern='^(E:|W: (GPG|OpenPGP)|dpkg: error|[Ee]rror|curl:|Public key| *Problem| +- )'
    package_error_pattern="$package_error_pattern|(Depends|Conflicts|Breaks):|trying to overwrite|No space"
    with_cause "$1" "$PACKAGE_LOG" "$package_error_pattern"
}
download_failed() {
    retry_later "$(packages_error "$1")" \
        'check the URL, `proxy` and `ca_certificates` in `pooldeck_kubernetes`, and any proxy of apt or dnf itself'
}

# Fetches the package lists for an OS update. Every source must respond, or the server could seem up to date.
refresh_host_sources() {
    packages refresh ||
        retry_later "$(packages_error 'failed to fetch the package lists')" \
            "check the package sources and proxy on $POOLDECK_SERVER"
}

# download_ahead prefetch|prefetch_upgrade ARGUMENT...: shortens the time for which a node is drained. A failure is not
# an error, because the installation downloads whatever is missing, and can add the sources of dependencies.
download_ahead() {
    # The kubelet evicts pods from 85%, and all nodes download at once.
    used=$(df --output=pcent /var/cache 2>/dev/null | tr -dc 0-9)
    if [ "${used:-100}" -gt 75 ]; then
        say 'the disk is nearly full, so the packages will be downloaded after the drain'
        return 0
    fi

    packages "$@" || packages_error 'warning: the packages will be downloaded after the drain'
}

# Starts without repositories, so that no key or package list of an earlier attempt is trusted.
packages_begin() {
    packages_end
    mkdir -p "$PACKAGE_DIR/sources" "$PACKAGE_DIR/lists/partial"
}
packages_end() { rm -rf "$PACKAGE_DIR" "$PACKAGE_LOG"; }

# packages_add_repository packages|containerd_packages: adds the repository with this name in the inventory.
packages_add_repository() {
    load_repository "$1"
    key_file=
    if [ -n "$key_url" ]; then
        key_file=$PACKAGE_DIR/$1.asc
        fetch_key "$key_file"
        ! key_expires_soon || say "warning: $(describe_key_expiry)"
        ! key_has_expired || export expired_repository="$1"
    elif [ "${POOLDECK_ALLOW_UNSIGNED:-}" != 1 ]; then
        fail "the repository ${repository_source:?} has no signing key" \
            "set \`$1_key\` or \`allow_unsigned_packages\` in \`pooldeck_kubernetes\`"
    fi
    packages add_repository "$1" "$repository_source" "$key_file"
}
# Prepares for installing packages of the distribution. An air-gapped site may keep them in its Kubernetes repository,
# so that is used if it can be verified.
packages_begin_distribution() {
    packages_begin
    skipped=$(packages_add_repository packages) && return 0
    say "using only the server's own package sources: $(say "$skipped" | sed -n 's/^::error:: //p' | head -n 1)"
    packages_begin
}
# install_distribution_packages NAME...
install_distribution_packages() {
    packages_begin_distribution
    packages install "$@"
    packages_end
}

# Like `available`, but oldest first and without prereleases.
packages_offered() { packages available "$1" | grep -v '^[0-9.]*~' | sort -uV; }
# packages_select NAME PREFIX: sets selected_version and selected_spec to the newest release whose version starts with
# PREFIX.
packages_select() {
    offered=$(packages_offered "$1")
    selected=
    while read -r offer; do
        case $offer in "$2"*) selected=$offer ;; esac
    done <<END
$offered
END
    [ -n "$selected" ] || fail "the package repository has no $1${2:+ $2*}
newest available: $(say "${offered:-none}" | tail -n 3 | cut -d ' ' -f 1 | xargs)" \
        'check `version`, `packages` and `containerd_packages` in `pooldeck_kubernetes`'
    export selected_version="${selected% *}" selected_spec="${selected#* }"
}

# The file that adds the inventory's CA certificates to the system trust store.
ca_file() {
    if has update-ca-trust; then
        say /etc/pki/ca-trust/source/anchors/pooldeck.crt
    else
        say /usr/local/share/ca-certificates/pooldeck.crt
    fi
}
update_trust_store() {
    run_logged 120 'updating the trust store' "$PACKAGE_LOG" \
        "$(command -v update-ca-trust || say update-ca-certificates)" ||
        fail "$(packages_error 'failed to update the trust store')" 'check `ca_certificates` in `pooldeck_kubernetes`'
}
remove_ca() {
    has_marker ca || return 0
    rm -f "$(ca_file)"
    # update-ca-certificates leaves the links to a removed file behind.
    [ ! -d /etc/ssl/certs ] || find /etc/ssl/certs/ \( -lname pooldeck.pem -o -name pooldeck.pem \) -delete
    update_trust_store
    clear_marker ca
}
