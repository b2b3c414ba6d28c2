# shellcheck shell=sh
# Reports what the package repositories offer, for src/model/src/host/packages.rs. It prints the report's size first. It
# works on private copies of the package lists, so it changes nothing and takes no lock of the package manager.
# POOLDECK_CHECK lists the parts: `kubernetes` and `containerd` read the pool's repositories, `keys` their signing keys,
# and `updates` the server's own repositories.
# include: packages-lib signing-key-lib sources-lib
export PACKAGE_DIR="$PACKAGE_CHECK_DIR/packages" PACKAGE_LOG="$PACKAGE_CHECK_DIR/log" PACKAGES_READ_ONLY=1

needs_proxy() { true; }
checks() { case " $POOLDECK_CHECK " in *" $1 "*) ;; *) return 1 ;; esac; }

fetch() {
    exec 8<"$STATE"
    flock -w 120 8 || fail 'another package check is running' 'try again later' >&2
    renice -n 19 $$ >/dev/null 2>&1 || :
    trap 'rm -rf "$PACKAGE_CHECK_DIR"; flock -u 8' EXIT
    trap 'exit 1' HUP PIPE TERM
    packages_begin
    report=$(
        ! checks kubernetes || offers packages kubeadm
        ! checks containerd || offers containerd_packages containerd.io
        ! checks keys || keys
        ! checks updates || updates
    )
    say $((${#report} + 1))
    say "$report"
}

# attempt KEY COMMAND...: runs the command silently. If it fails, prints KEY and its error.
attempt() {
    key=$1
    shift
    output=$("$@" 2>&1) && return 0
    say "$key $(one_line "$(say "$output" | sed -n 's/^::error:: //p' | grep . || say "$output" | tail -n 1)")"
    return 1
}
# offers REPOSITORY PACKAGE
offers() {
    packages_begin
    attempt repository-error packages_add_repository "$1" || return 0
    packages_offered "$2" | tail -n 100 | while read -r version _; do say "$2 $version"; done
}
keys() {
    for name in packages containerd_packages; do
        DOWNLOAD_TIMEOUT=20 signing_key_problem "$name" "$PACKAGE_CHECK_DIR" | sed 's/^/signing-key /' &
    done
    wait
    for name in packages containerd_packages; do
        key_file=$PACKAGE_CHECK_DIR/$name.selected
        [ ! -s "$key_file" ] || say "key-expires $name $(pgp_expiry "$key_file")"
    done
}
# newest_version PACKAGE: prints the version that an upgrade would install, or else the installed one.
newest_version() { packages candidate "$1" | grep . || packages_version "$1"; }
updates() {
    packages_begin
    if attempt updates-error packages read_sources; then
        if pending=$(packages outdated); then
            say "updates $(printf %s "$pending" | grep -c .) $(say "$pending" | head -n 8 | xargs)"
        else
            say 'updates-error cannot list the pending upgrades'
        fi
    fi
    installed=$(for name in runc haproxy keepalived; do [ -z "$(packages_version "$name")" ] || say "$name"; done)
    # An air-gapped site may keep these in its Kubernetes repository.
    [ -z "$installed" ] || (packages_add_repository packages) >/dev/null 2>&1 || :
    for name in $installed; do
        say "installed $name $(packages_version "$name") $(newest_version "$name")"
    done
}
