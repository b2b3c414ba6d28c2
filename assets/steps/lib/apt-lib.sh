# shellcheck shell=sh
# The package interface (packages-lib.sh) for Debian and Ubuntu. Nothing in /etc/apt is changed.
# Facts: apt rejects all sources if one is malformed, or if two name the same repository with different keys. It applies
# the first pin that names a package (apt_preferences(5)). It exits with 100 for every error, so a failure is classified
# by the phase that fails.
# include: packages-lib signing-key-lib
# include: split-apt-sources.awk
apt_version() { dpkg-query -W -f '${db:Status-Abbrev}${Version}' "$1" 2>/dev/null | sed -n 's/^.i //p'; }
apt_versions() {
    dpkg-query -W -f '${db:Status-Abbrev}${Package} ${Version}\n' "$@" 2>/dev/null | sed -n 's/^.i //p'
}
# apt_query FORMAT NAME...: fails only if the database is unreadable. dpkg-query exits 1 for an unknown name.
apt_query() { dpkg-query -W -f "$@" 2>/dev/null || [ $? = 1 ]; }
apt_unreadable() { retry_later 'cannot read the package database' 'run `dpkg --audit` on the server'; }
apt_present() {
    states=$(apt_query '${Package} ${db:Status-Status}\n' "$@") || return
    say "$states" | awk 'NF && $2 != "not-installed" && $2 != "config-files" { print $1 }'
}
apt_owns() { dpkg-query -S "$1" >/dev/null 2>&1; }
apt_ships() {
    digests=$(dpkg-query -W -f '${Conffiles}\n') || apt_unreadable
    say "$digests" | grep -qF " $1 $(md5sum <"$1" | cut -d ' ' -f 1)"
}
apt_lock_files() {
    say /var/lib/dpkg/lock-frontend /var/lib/dpkg/lock /var/lib/apt/lists/lock /var/cache/apt/archives/lock
}
apt_download() {
    run_logged "$DOWNLOAD_TIMEOUT" "downloading $1" "$PACKAGE_LOG" \
        /usr/lib/apt/apt-helper -o Acquire::Retries=1 -o Acquire::http::Timeout=20 download-file "$1" "$2"
}

# apt_get SECONDS DESCRIPTION ARGUMENT...
apt_get() {
    apt_limit=$1 apt_description=$2
    shift 2
    run_logged "$apt_limit" "$apt_description" "$PACKAGE_LOG" \
        env NEEDRESTART_SUSPEND=1 apt-get -q -y -o DPkg::Lock::Timeout=120 \
        -o Dpkg::Options::=--force-confold -o Dpkg::Use-Pty=0 -o Acquire::Retries=1 -o Acquire::http::Timeout=20 "$@"
}
# Like apt_get, but with the sources and lists in PACKAGE_DIR.
apt_private() {
    [ -e "$PACKAGE_DIR/apt.conf" ] || apt_write_config
    apt_get "$@" -c "$PACKAGE_DIR/apt.conf"
}
apt_write_config() {
    # The host's pins still apply to everything else.
    printf 'Package: %s\nPin: version *\nPin-Priority: 500\n\n' "$NOT_UPGRADED" >"$PACKAGE_DIR/preferences"
    [ ! -e /etc/apt/preferences ] || cat /etc/apt/preferences >>"$PACKAGE_DIR/preferences"
    cat >"$PACKAGE_DIR/apt.conf" <<END
Dir::Etc { SourceList "/dev/null"; SourceParts "$PACKAGE_DIR/sources"; Preferences "$PACKAGE_DIR/preferences"; };
Dir::State::Lists "$PACKAGE_DIR/lists";
Dir::Cache { pkgcache "$PACKAGE_DIR/pkgcache.bin"; srcpkgcache "$PACKAGE_DIR/srcpkgcache.bin"; };
Acquire { Languages "none"; AllowInsecureRepositories "false"; };
APT { Install-Recommends "false"; Get::AutomaticRemove "false"; Get::AllowUnauthenticated "false"; };
APT::Default-Release "";
#clear APT::Update::Pre-Invoke;
#clear APT::Update::Post-Invoke;
#clear APT::Update::Post-Invoke-Success;
END
}

apt_add_repository() {
    case $2 in *' '*) apt_source=$2 ;; *) apt_source="$2 /" ;; esac
    apt_trust=trusted=yes
    if [ -n "$3" ]; then
        # gpgv uses the first copy of a key, and sqv the one that was valid when the repository was signed.
        add_original_key "$3"
        cat "$3.selected" "$3.earlier" >"$3.copies"
        pgp_armor "$3.copies" >"$3"
        apt_trust=signed-by=$3
    fi
    apt_fetch_list "$1" "$apt_trust" && return 0
    # If only the unverified fetch succeeds, the signature is the problem.
    [ -n "$3" ] && apt_fetch_list "$1" trusted=yes || download_failed "failed to fetch the package list from $2"
    find "$PACKAGE_DIR/lists" -type f -delete
    apt_fetch_list "$1" "$apt_trust" && return 0
    [ "${expired_repository:-}" != "$1" ] || fail_if_key_expired
    apt_hint="check that \`$1_key\` is the key that signed the repository, and that its subkey has not expired;"
    fail "$(packages_error "signature verification failed for $2")" \
        "$apt_hint if the key was extended since, append the earlier copy to that file"
}
# The signature of the package list covers the checksum of each package.
apt_verify() { :; }
# apt_fetch_list ID OPTION. Without Error-Mode=any, apt only warns about an unreachable repository.
apt_fetch_list() {
    say "deb [$2] $apt_source" >"$PACKAGE_DIR/sources/$1.list"
    apt_private 180 "fetching the package list from ${apt_source%% *}" update -o APT::Update::Error-Mode=any
}
apt_available() {
    apt-cache -c "$PACKAGE_DIR/apt.conf" madison "$1" | awk -v name="$1" '$1 == name {print $3, name "=" $3}'
}

# Adds the host's sources one entry at a time, and leaves out those that apt rejects.
apt_add_host_sources() {
    mkdir "$PACKAGE_DIR/host"
    number=100
    for file in /etc/apt/sources.list /etc/apt/sources.list.d/*.list /etc/apt/sources.list.d/*.sources; do
        [ -f "$file" ] || continue
        number=$((number + 1))
        # A source URL may contain a password.
        (
            umask 077
            awk -v prefix="$PACKAGE_DIR/host/site-$number-" -v type="${file##*.}" "$SPLIT_APT_SOURCES_AWK" "$file"
        )
        for entry in "$PACKAGE_DIR"/host/*; do
            [ -e "$entry" ] || continue
            mv "$entry" "$PACKAGE_DIR/sources/"
            apt-get -c "$PACKAGE_DIR/apt.conf" indextargets --no-release-info >/dev/null 2>&1 && continue
            # Any other status means that apt-get crashed or was killed.
            [ $? = 100 ] || retry_later "apt-get failed while reading $file" 'check free memory on the server'
            rm "$PACKAGE_DIR/sources/${entry##*/}"
            say "ignoring a duplicate or malformed entry in $file"
        done
    done
    sed -i /Default-Release/d "$PACKAGE_DIR/apt.conf"
    # Current lists need not be downloaded again.
    cp -pn /var/lib/apt/lists/*Release* /var/lib/apt/lists/*_Packages* "$PACKAGE_DIR/lists/" 2>/dev/null || :
    apt_private 300 "fetching the distribution's package lists" update -o APT::Update::Error-Mode=any ||
        apt_unavailable=$(packages_error 'some package sources are unavailable:')
}
# apt refuses to run after an interrupted dpkg. If this fails too, the next command reports why.
apt_recover() {
    packages_wait
    [ -z "$(ls /var/lib/dpkg/updates)" ] ||
        run_logged 600 'finishing an interrupted installation' "$PACKAGE_LOG" dpkg --force-confold --configure -a || :
}
apt_install() {
    wanted=$*
    apt_save_holds
    apt_recover
    # apt considers a package whose unpacking was interrupted up to date.
    for name in $(dpkg-query -W -f '${db:Status-Status} ${binary:Package}\n' | sed -n 's/^half-installed //p'); do
        set -- --reinstall "$name" "$@"
    done
    # apt removes a held package only by name. A hold that predates pooldeck's is the operator's, and stays.
    case " $wanted: $(cat "$STATE/kept/holds") " in
        *:*' containerd '*) ;;
        *' containerd.io='*) [ -z "$(apt_version containerd)" ] || set -- "$@" containerd- ;;
    esac
    set -- install --allow-downgrades --allow-change-held-packages "$@"
    until apt_private 120 'resolving dependencies' --simulate "$@"; do
        [ -d "$PACKAGE_DIR/host" ] || { apt_add_host_sources; continue; }
        [ -z "${apt_unavailable:-}" ] || retry_later "$(packages_error "cannot resolve the dependencies of $wanted")
$apt_unavailable" 'run `apt-get update` on the server, and fix its sources or proxy'
        fail "$(packages_error "cannot resolve the dependencies of $wanted")" \
            'check the apt sources, pins and holds on the server'
    done
    removed=$(awk '$1 == "Remv" || $1 == "Purg" {print $2}' "$PACKAGE_LOG" | grep -vxE "$REPLACEABLE" | xargs)
    [ -z "$removed" ] ||
        fail "installing $wanted would remove $removed" 'remove these packages yourself, or choose another server'
    selections=$(apt_selections) || apt_unreadable
    held_before=$(say "$selections" | sed -n 's/ hold$//p' | xargs)
    apt_private 1200 "installing $wanted" "$@" && return 0
    packages_wait
    if ! apt_private 300 'retrying the download' --download-only "$@"; then
        apt_restore_holds
        download_failed "failed to download $wanted"
    fi
    apt_private 600 "installing $wanted" "$@" && return 0
    apt_restore_holds
    fail "$(packages_error "failed to install $wanted")" "check /var/log/apt/term.log on the server$holds_hint"
}
apt_prefetch() {
    apt_private 600 "downloading $*" --download-only install --allow-downgrades --allow-change-held-packages "$@"
}
# Holds the packages in held_before again: apt releases a package before dpkg runs, even if dpkg then fails.
# If that fails too, as on a full disk, sets holds_hint to the remedy.
apt_restore_holds() {
    holds_hint=
    # shellcheck disable=SC2086 # one word for each package
    [ -z "$held_before" ] || (apt_set_holds "$held_before") >/dev/null 2>&1 ||
        holds_hint="; if you cancel the run, run $(as_command apt-mark hold $held_before) there"
}

# Prints `NAME install|hold` for each of HELD_PACKAGES that is installed.
apt_selections() {
    # shellcheck disable=SC2086 # one word per package
    queried=$(apt_query '${Package} ${db:Status-Want}\n' $HELD_PACKAGES) || return
    say "$queried" | grep -E ' (install|hold)$' || :
}
apt_save_holds() {
    [ ! -e "$STATE/kept/holds" ] || return 0
    selections=$(apt_selections) || apt_unreadable
    write_file "$STATE/kept/holds" 644 "$(say "$selections" | sed -n 's/ hold$//p' | xargs)"
}
# apt_set_holds NAMES: holds these, and no others of HELD_PACKAGES.
apt_set_holds() {
    selections=$(apt_selections) || apt_unreadable
    selections=$(printf %s "$selections" | awk -v held=" $1 " '
        { want = index(held, " " $1 " ") ? "hold" : "install" }
        $2 != want { print $1, want }')
    [ -n "$selections" ] || return 0
    packages_wait
    say "$selections" | dpkg --set-selections
}
apt_hold() { apt_save_holds; apt_set_holds "$HELD_PACKAGES"; }
apt_is_held() { selections=$(apt_selections) && ! say "$selections" | grep -q ' install$'; }
apt_release() { [ ! -e "$STATE/kept/holds" ] || apt_set_holds "$(cat "$STATE/kept/holds")"; }

# The pins are passed per command, so an interruption leaves nothing behind.
apt_upgrade_pins=/run/pooldeck/update-os/preferences
apt_refresh() {
    packages_wait
    # shellcheck disable=SC2086 # one word per package
    pinned=$(apt_query '${Package} ${Version}\n' $NOT_UPGRADED) || apt_unreadable
    write_file "$apt_upgrade_pins" 644 "$(
        say "$pinned" | awk '$2 { printf "Package: %s\nPin: version %s\nPin-Priority: 1001\n\n", $1, $2 }'
        [ ! -e /etc/apt/preferences ] || cat /etc/apt/preferences
    )"
    apt_get 300 'fetching the package lists' update -o APT::Update::Error-Mode=any
}
# `--with-new-pkgs` is needed for kernels, which have a new package name per version.
apt_upgrade() {
    # This can restart services, so it cannot be part of `refresh`, which also runs before a drain.
    apt_recover
    apt_get 3000 'upgrading packages' -o Dir::Etc::Preferences="$apt_upgrade_pins" --with-new-pkgs upgrade
}
apt_prefetch_upgrade() {
    apt_get 600 'downloading the updates' \
        -o Dir::Etc::Preferences="$apt_upgrade_pins" --download-only --with-new-pkgs upgrade
}
apt_pending() {
    simulation=$(apt-get -q --simulate -o Dir::Etc::Preferences="$apt_upgrade_pins" --with-new-pkgs upgrade) || return
    say "$simulation" | awk '$1 == "Conf" {print $2}'
}

apt_read_sources() {
    apt_write_config
    apt_add_host_sources
    [ -z "${apt_unavailable:-}" ] ||
        retry_later "$apt_unavailable" 'run `apt-get update` on the server, and fix its sources or proxy'
}
apt_outdated() {
    simulation=$(apt-get -q --simulate -c "$PACKAGE_DIR/apt.conf" --with-new-pkgs upgrade 2>/dev/null) || return
    # Only an installed package has its version in brackets. `Conf` without `Inst` finishes an update that failed.
    say "$simulation" | awk -v held=" $NOT_UPGRADED " '
        $1 == "Inst" { unpacks[$2] = 1 }
        ($1 == "Inst" && $3 ~ /^\[/ || $1 == "Conf" && !unpacks[$2]) && !index(held, " " $2 " ") { print $2 }'
}
apt_candidate() {
    apt-cache -c "$PACKAGE_DIR/apt.conf" policy "$1" 2>/dev/null | sed -n 's/^ *Candidate: \([0-9].*\)/\1/p'
}
apt_upgrade_named() {
    apt_write_config
    apt_add_host_sources
    # An air-gapped site's own sources may be dead. Without a newer version from elsewhere, that may hide the upgrade.
    outdated=$(for name; do [ "$(apt_candidate "$name")" = "$(apt_version "$name")" ] || say "$name"; done)
    [ -n "$outdated" ] || [ -z "${apt_unavailable:-}" ] ||
        retry_later "$apt_unavailable" 'run `apt-get update` on the server, and fix its sources or proxy'
    apt_install "$@"
}
