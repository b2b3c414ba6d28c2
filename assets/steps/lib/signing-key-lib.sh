# shellcheck shell=sh disable=SC2154 # load_repository sets variables with eval
# Downloads the signing keys of package repositories, selects the pinned key and reads its expiry.
# Facts: extending a key adds a newer self-signature and keeps the fingerprint. pkgs.k8s.io has one copy of its key for
# each minor version, which changes only when that version gets a release. gpgv rejects an expired key, but sqv accepts
# the signatures that predate the expiry, so only the package manager can tell whether a repository is still usable.
# An extended copy has only the new self-signature, and sqv needs one that is older than the repository's signature.
# include: packages-lib
# include: pgp-keys.awk
KEY_NOTICE_DAYS=30

# load_repository packages|containerd_packages: sets the variables that describe this repository.
load_repository() {
    repository=$1 prefix=POOLDECK_PACKAGES
    [ "$1" = packages ] || prefix=POOLDECK_CONTAINERD_PACKAGES
    eval "repository_source=\${$prefix:-} key_url=\${${prefix}_KEY:-} key_pin=\${${prefix}_KEY_FINGERPRINT:-}"
    eval "key_copies=\${${prefix}_KEY_COPIES:-} key_original=\${${prefix}_KEY_ORIGINAL:-}"
    export repository_source
}

# fetch_key FILE: writes the loaded repository's key to FILE.selected, and earlier copies of it to FILE.earlier. Sets
# key_expiry to its expiry in Unix time, or to 0 if it has none.
fetch_key() {
    download_key "$key_url" "$1" || download_failed "failed to download the signing key $key_url"
    if [ ! -s "$1.selected" ]; then
        ! grep -qi '<html' "$1.download" ||
            fail "$key_url is a web page instead of a signing key" "check \`${repository}_key\` and \`proxy\`"
        key_hint="check \`${repository}_key\` and \`${repository}_key_fingerprint\`; if the repository has a new key,"
        fail "$key_url does not contain the signing key${key_pin:+ $key_pin}
keys found: $(pgp_keys "$1.all" | cut -d ' ' -f 1 | tr a-f A-F | grep . || say none)" \
            "$key_hint confirm it with the publisher, and set its fingerprint in \`pooldeck_kubernetes\`"
    fi
    key_expiry=$(pgp_expiry "$1.selected")
    : >"$1.earlier"
    # Without a fingerprint, nothing would show that a copy is the same key.
    [ -n "$key_pin" ] || return 0
    ! key_expires_soon || prefer_extended_copy "$1"
}
# add_original_key FILE: adds the repository's own copy to FILE.earlier, if the inventory names another one.
add_original_key() {
    [ -n "$key_original" ] && [ -n "$key_pin" ] && download_key "$key_original" "$1.original" || return 0
    cat "$1.original.selected" >>"$1.earlier"
}
# signing_key_problem packages|containerd_packages DIRECTORY: prints `MESSAGE<tab>REMEDY` if the repository's key was
# replaced or expires soon. A failed download is ignored, because other checks report an unreachable repository.
signing_key_problem() (
    load_repository "$1"
    [ -n "$key_url" ] || exit 0
    export PACKAGE_LOG="$2/$1.log"
    output=$(fetch_key "$2/$1" && key_expires_soon && fail "$(describe_key_expiry)" "$(key_remedy)")
    [ $? != 75 ] && say "$output" | grep -q '^::error:: ' || exit 0
    printf '%s\t%s\n' "$(say "$output" | sed -n 's/^::error:: //p' | sed '$!s/$/;/' | paste -sd ' ')" \
        "$(say "$output" | sed -n 's/^::hint:: //p')"
)
# download_key URL FILE
download_key() {
    packages download "$1" "$2.download" || return
    pgp_dearmor "$2.download" >"$2.all"
    pgp_select "$2.all" "$key_pin" >"$2.selected"
}
# prefer_extended_copy FILE: replaces FILE.selected with the copy that expires last.
prefer_extended_copy() {
    (
        number=0
        for url in $key_copies; do
            number=$((number + 1))
            PACKAGE_LOG=$1.$number.log download_key "$url" "$1.$number" >/dev/null &
        done
        wait
    )
    number=0
    for url in $key_copies; do
        number=$((number + 1))
        [ -s "$1.$number.selected" ] && pgp_outlasts "$1.$number.selected" "$1.selected" || continue
        [ -s "$1.earlier" ] || cp "$1.selected" "$1.earlier"
        mv "$1.$number.selected" "$1.selected"
        say "using the extended signing key from $url"
    done
    key_expiry=$(pgp_expiry "$1.selected")
}

key_expires_within() { [ "$key_expiry" != 0 ] && [ "$key_expiry" -le $(($(date +%s) + $1 * 86400)) ]; }
key_expires_soon() { key_expires_within $KEY_NOTICE_DAYS; }
key_has_expired() { key_expires_within 0; }
describe_key_expiry() {
    if key_has_expired; then tense=expired; else tense=expires; fi
    say "the signing key of ${repository_source%% *} $tense on $(date -u -d "@$key_expiry" '+%F at %R UTC')" |
        redact_urls
}
key_remedy() {
    say "set \`${repository}_key\` in \`pooldeck_kubernetes\` to the URL of an extended copy; if there is none, set" \
        "\`$repository\` to a mirror with its own key, or to an HTTPS URL with \`allow_unsigned_packages\` and" \
        'no key; then run `pooldeck pool set-sources` for each pool'
}
# Ends the step after the package manager has rejected a signature, if a key has expired.
fail_if_key_expired() {
    [ -n "${expired_repository:-}" ] || return 0
    load_repository "$expired_repository"
    key_expiry=$(pgp_expiry "$PACKAGE_DIR/$repository.asc.selected")
    fail "$(describe_key_expiry)" "$(key_remedy)"
}

# A minimal server has no gpg, and dnf cannot pin a fingerprint. These functions cut the pinned key out of a key file,
# so that the package manager sees no other. They verify nothing themselves.
# Formats: RFC 4880, sections 4.2, 5.2.3, 6 and 12.2.
pgp_dearmor() {
    grep -q '^-----BEGIN PGP' "$1" || { cat "$1"; return; }
    tr -d '\r' <"$1" | sed -n '/^-----BEGIN PGP/,/^-----END PGP/p' | grep -E '^[A-Za-z0-9+/]+=*$' |
        base64 -d 2>/dev/null || :
}
# rpm requires the CRC-24 line.
pgp_armor() {
    crc=$((0xB704CE))
    for byte in $(od -An -v -tu1 "$1"); do
        crc=$((crc ^ byte << 16))
        for _ in 1 2 3 4 5 6 7 8; do crc=$((crc << 1 ^ (crc >> 23) * 0x1864CFB)); done
    done
    printf -- '-----BEGIN PGP PUBLIC KEY BLOCK-----\n\n%s\n=%s\n-----END PGP PUBLIC KEY BLOCK-----\n' \
        "$(base64 -w 64 "$1")" "$(three_bytes "$crc" | base64)"
}
three_bytes() {
    for value in $(($1 >> 16)) $(($1 >> 8 & 255)) $(($1 & 255)); do
        printf %b "\\0$((value >> 6))$((value >> 3 & 7))$((value & 7))"
    done
}
# byte_range FILE OFFSET LENGTH
byte_range() { head -c $(($2 + $3)) "$1" | tail -c "$3"; }
# pgp_keys FILE: prints `FINGERPRINT OFFSET LENGTH EXPIRY SIGNED` for each primary key with its user IDs, subkeys and
# signatures. EXPIRY is in Unix time, from the newest self-signature. It is 0 if there is none, and for a revoked key,
# which no copy may replace. SIGNED is `yes` if the key has a self-signature and is not revoked.
pgp_keys() {
    od -An -v -tu1 "$1" | awk "$PGP_KEYS_AWK" | while read -r body size offset length expiries; do
        fingerprint=$({ three_bytes $((0x990000 + size)); byte_range "$1" "$body" "$size"; } | sha1sum | cut -c -40)
        expiry=0 signed=no
        for entry in $expiries; do
            [ "${entry%=*}" != "${fingerprint#????????????????????????}" ] || expiry=${entry#*=} signed=yes
        done
        say "$fingerprint $offset $length $expiry $signed"
    done
}
# pgp_select FILE FINGERPRINT: prints that key, or every key if FINGERPRINT is empty.
pgp_select() {
    pgp_keys "$1" | grep -i "^${2:+$2 }" | while read -r _ offset length _; do
        byte_range "$1" "$offset" "$length"
    done
}
# pgp_expiry FILE: prints when the last of the keys expires, or 0 if one never does.
pgp_expiry() {
    pgp_keys "$1" | awk '
        !$4 { never = 1 }
        $4 > last + 0 { last = $4 }
        END { print never || !last ? 0 : last }'
}
# pgp_outlasts FILE OTHER: whether OTHER expires, and FILE is self-signed and expires later or never.
pgp_outlasts() {
    pgp_keys "$1" | grep -q ' yes$' || return
    set -- "$(pgp_expiry "$1")" "$(pgp_expiry "$2")"
    [ "$2" != 0 ] && { [ "$1" = 0 ] || [ "$1" -gt "$2" ]; }
}
