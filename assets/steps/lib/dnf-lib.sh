# shellcheck shell=sh
# The package interface (packages-lib.sh) for the RHEL family, with dnf 4. Nothing in /etc/yum.repos.d is changed.
# Facts: rpm depends on curl. dnf accepts a package signed by any key in the rpm database.
# The versionlock plugin is not installed by default, so holds use `excludepkgs` (dnf.conf(5)).
# include: packages-lib signing-key-lib
dnf_version() { ! installed=$(rpm -q --qf '%{VERSION}-%{RELEASE}\n' "$1" 2>/dev/null) || say "$installed"; }
dnf_versions() {
    for name; do
        found_version=$(dnf_version "$name")
        [ -z "$found_version" ] || say "$name $found_version"
    done
}
# Unlike `rpm -q NAME`, which exits 1 for a missing package too, this fails only if the database is unreadable.
dnf_installed_names() { rpm -qa --qf '%{NAME}\n'; }
dnf_present() {
    installed_names=$(dnf_installed_names) || return
    for name; do ! say "$installed_names" | grep -qxF "$name" || say "$name"; done
}
dnf_owns() { rpm -qf "$1" >/dev/null 2>&1; }
dnf_ships() {
    digests=$(rpm -qa --qf '[%{FILENAMES} %{FILEDIGESTS}\n]') || retry_later 'cannot read the package database'
    say "$digests" | grep -qxF "$1 $(sha256sum <"$1" | cut -d ' ' -f 1)"
}
dnf_lock_files() { rpm --eval '%{_dbpath}/.rpm.lock'; }
dnf_download() {
    run_logged "$DOWNLOAD_TIMEOUT" "downloading $1" "$PACKAGE_LOG" curl -fsSL --connect-timeout 20 -o "$2" "$1"
}

# dnf_private SECONDS DESCRIPTION ARGUMENT...: runs dnf with the added repositories as well as the host's, and without
# the locks that an earlier Kubernetes installation may have left.
dnf_private() {
    dnf_limit=$1 dnf_description=$2
    shift 2
    [ -z "${PACKAGES_READ_ONLY:-}" ] || set -- --setopt=logdir="$PACKAGE_DIR" --setopt=persistdir="$PACKAGE_DIR" "$@"
    run_logged "$dnf_limit" "$dnf_description" "$PACKAGE_LOG" \
        dnf -y --setopt=reposdir="$PACKAGE_DIR/sources,/etc/yum.repos.d" --setopt=cachedir="$PACKAGE_DIR/lists" \
        --setopt=timeout=20 --setopt=retries=2 --disableexcludes=main --disableplugin=versionlock "$@"
}
dnf_add_repository() {
    {
        printf '[pooldeck-%s]\nname=%s\nbaseurl=%s\npriority=1\nmodule_hotfixes=1\nskip_if_unavailable=0\n' \
            "$1" "$1" "$2"
        if [ -n "$3" ]; then printf 'gpgcheck=1\ngpgkey=file://%s\n' "$3"; else say gpgcheck=0; fi
        [ -z "${ca_bundle:-}" ] || say "sslcacert=$ca_bundle"
    } >"$PACKAGE_DIR/sources/$1.repo"
    # rpm keeps one copy of each key.
    [ -z "$3" ] || pgp_armor "$3.selected" >"$3"
    [ -z "$3" ] || [ -n "${PACKAGES_READ_ONLY:-}" ] || dnf_import_key "$3"
    dnf_private 180 "fetching the package list from $2" --repo="pooldeck-$1" repoquery --arch="$(uname -m),noarch" \
        --qf 'package %{name} %{version}-%{release}' || download_failed "failed to fetch the package list from $2"
    cat "$PACKAGE_LOG" >>"$PACKAGE_DIR/available"
}
# dnf_has_key gpg-pubkey-ID: whether rpm has that signing key. Ends the step if the database is unreadable.
dnf_has_key() {
    rpm_entries=$(rpm -qa --qf '%{NAME}-%{VERSION}\n') || retry_later 'cannot read the package database'
    say "$rpm_entries" | grep -qxF "$1"
}
# dnf would import it on demand, but while rpm has no keys, dnf refuses to start if any repository lacks `gpgkey`.
dnf_import_key() {
    for key_id in $(pgp_keys "$1.selected" | cut -c 33-40); do
        if dnf_has_key "gpg-pubkey-$key_id"; then
            dnf_remove_outdated_key "$1"
        else
            remember rpm-keys "gpg-pubkey-$key_id"
        fi
    done
    packages_wait
    run_logged 60 'importing the signing key' "$PACKAGE_LOG" rpm --import "$1" && return 0
    fail_if_key_expired
    fail "$(packages_error 'rpm rejected the signing key')" "check the server's crypto policy"
}
# Before version 6.0, `rpm --import` keeps a key that is already installed, even if the file extends it.
dnf_remove_outdated_key() {
    rpm -q --qf '%{DESCRIPTION}\n' "gpg-pubkey-$key_id" >"$1.installed.asc"
    pgp_dearmor "$1.installed.asc" >"$1.installed"
    pgp_select "$1.selected" "$(pgp_keys "$1.installed" | head -n 1 | cut -c -40)" >"$1.new"
    [ -s "$1.new" ] && pgp_outlasts "$1.new" "$1.installed" || return 0
    say "replacing the installed key $key_id with its extended copy"
    packages_wait
    rpm -e --allmatches "gpg-pubkey-$key_id"
}
# dnf checks signatures only while it installs, so this downloads the package and checks it with a private database.
dnf_verify() {
    key_file=$PACKAGE_DIR/$1.asc package_file=$PACKAGE_DIR/package.rpm
    [ -e "$key_file" ] || return 0
    dnf_private 180 "locating $2" -q --repo="pooldeck-$1" repoquery --arch="$(uname -m),noarch" --location "$2" ||
        download_failed "failed to locate $2"
    dnf_download "$(grep -m 1 -E '^[a-z]+://' "$PACKAGE_LOG")" "$package_file" || case $? in
        # The installation has much more time, so a slow link must not stop it.
        124) return 1 ;;
        *) download_failed "failed to download $2" ;;
    esac
    dnf_id=$1 dnf_spec=$2
    set -- --define '_pkgverify_level signature' --checksig --verbose "$package_file"
    # dnf would also accept a key that is already installed.
    ! rpmkeys "$@" >/dev/null 2>&1 || return 0
    { rpmkeys --dbpath "$PACKAGE_DIR/keys" --import "$key_file" && rpmkeys --dbpath "$PACKAGE_DIR/keys" "$@"; } \
        >"$PACKAGE_LOG" 2>&1 && return 0
    ! key_has_expired || fail "$(describe_key_expiry)" "$(key_remedy)"
    fail "$(with_cause "signature verification failed for $dnf_spec" "$PACKAGE_LOG" 'error|NOKEY|BAD|NOTFOUND')" \
        "check that \`${dnf_id}_key\` is the key that signed the packages, and the server's crypto policy"
}
dnf_available() { awk -v name="$1" '$1 == "package" && $2 == name {print $3, name "-" $3}' "$PACKAGE_DIR/available"; }
dnf_install() {
    wanted=$*
    packages_wait
    installed_names=$(dnf_installed_names) || retry_later 'cannot read the package database'
    protected=$(say "$installed_names" | grep -vxE "$REPLACEABLE" | paste -sd ,)
    set -- install --allowerasing --setopt=protected_packages="$protected" --setopt=clean_requirements_on_remove=0 \
        --setopt=install_weak_deps=0 "$@"
    dnf_private 1200 "installing $wanted" --repo='pooldeck-*' "$@" && return 0
    # dnf exits with 1 for download, dependency and signature errors alike, so all of them are retried.
    set -- --setopt='*.skip_if_unavailable=1' "$@"
    dnf_private 1200 "installing $wanted with the distribution's repositories" "$@" && return 0
    install_error=$(packages_error "failed to install $wanted")
    [ -z "${expired_repository:-}" ] || ! dnf_rejects_signature "$@" || fail_if_key_expired
    retry_later "$install_error" "${install_hint:-check /var/log/dnf.log on the server}"
}
# dnf keeps downloads beside a repository's package list, which no later step may trust. So this does nothing.
dnf_prefetch() { :; }
# dnf_rejects_signature ARGUMENT...: whether only the signature check fails. Nothing is installed.
dnf_rejects_signature() {
    dnf_private 600 'checking the signatures' --downloadonly --nogpgcheck "$@" &&
        ! dnf_private 600 'checking the signatures' --downloadonly "$@"
}

# The last name matches no package. It marks the entries as ours.
dnf_excludes() { say "$HELD_PACKAGES held-by-pooldeck" | tr ' ' ,; }
dnf_is_held() { grep -qs held-by-pooldeck /etc/dnf/dnf.conf; }
dnf_hold() {
    ! dnf_is_held || return 0
    grep -qs '^\[main\]' /etc/dnf/dnf.conf || printf '\n[main]\n' >>/etc/dnf/dnf.conf
    # The last assignment wins, so an existing one is extended too.
    rewrite /etc/dnf/dnf.conf sed -E \
        -e "s/^exclude(pkgs)? *= */&$(dnf_excludes),/" \
        -e "/^\[main\]/a excludepkgs=$(dnf_excludes)" \
        /etc/dnf/dnf.conf
}
dnf_release() {
    if dnf_is_held; then
        rewrite /etc/dnf/dnf.conf sed "/^excludepkgs=$(dnf_excludes)\$/d; s/$(dnf_excludes),//" /etc/dnf/dnf.conf
    fi
    for key in $(remembered rpm-keys); do
        ! dnf_has_key "$key" || { packages_wait; rpm -e --allmatches "$key"; }
    done
}

dnf_refresh() {
    packages_wait
    run_logged 300 'fetching the package lists' "$PACKAGE_LOG" \
        dnf -y --refresh --setopt='*.skip_if_unavailable=0' makecache
}
dnf_upgrade() {
    run_logged 3000 'upgrading packages' "$PACKAGE_LOG" dnf -y --exclude="$(say "$NOT_UPGRADED" | tr ' ' ,)" upgrade
}
dnf_prefetch_upgrade() {
    run_logged 600 'downloading the updates' "$PACKAGE_LOG" \
        dnf -y --exclude="$(say "$NOT_UPGRADED" | tr ' ' ,)" --downloadonly upgrade
}
# check-update exits with 100 if there are upgrades.
dnf_pending() {
    upgrades=$(dnf -q --cacheonly --exclude="$(say "$NOT_UPGRADED" | tr ' ' ,)" check-update) && return 0
    [ $? = 100 ] && say "$upgrades" | awk '/^[^ ]/ {print $1}'
}

dnf_read_sources() {
    dnf_private 300 "fetching the distribution's package lists" --setopt='*.skip_if_unavailable=0' makecache ||
        retry_later "$(packages_error 'some package sources are unavailable:')" \
            'run `dnf makecache` on the server, and fix its repositories or proxy'
}
# Like dnf_upgrade, this honours the site's excludes and version locks.
dnf_outdated() {
    run_logged 300 'listing upgrades' "$PACKAGE_LOG" \
        dnf -y -q --setopt=cachedir="$PACKAGE_DIR/lists" --exclude="$(say "$NOT_UPGRADED" | tr ' ' ,)" \
        repoquery --upgrades --latest-limit=1 --qf 'package %{name}' >/dev/null &&
        sed -n 's/^package //p' "$PACKAGE_LOG" | sort -u
}
dnf_candidate() {
    dnf_private 300 'listing upgrades' \
        -q repoquery --upgrades --latest-limit=1 --qf 'package %{version}-%{release}' "$1" >/dev/null &&
        sed -n 's/^package //p' "$PACKAGE_LOG" | head -n 1
}
dnf_upgrade_named() {
    packages_wait
    dnf_private 1200 "upgrading $*" --setopt='*.skip_if_unavailable=0' upgrade "$@" ||
        retry_later "$(packages_error "failed to upgrade $*")" 'check /var/log/dnf.log on the server'
}
