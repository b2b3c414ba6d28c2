# shellcheck shell=sh
# Prints the proxy variables as exports, because systemd units do not read /etc/environment and sudo clears the
# environment. They may contain a password, so they go into the root-only script rather than argv or unit properties,
# which any user can read with `systemctl show`.
proxies() {
    may_have_proxy || return 0
    for name in http_proxy https_proxy no_proxy HTTP_PROXY HTTPS_PROXY NO_PROXY; do
        value=$(printenv "$name" ||
            sed -n "s/^\(export  *\)\{0,1\}$name=//p" /etc/environment 2>/dev/null | tail -n 1 |
            sed "s/^\([\"']\)\(.*\)\1\$/\2/")
        [ -z "$value" ] || printf "export %s='%s'\n" "$name" "$(printf '%s' "$value" | sed "s/'/'\\\\''/g")"
    done
}
# Uses only builtins, because it runs before every script and most sites have no proxy.
may_have_proxy() {
    [ -z "${http_proxy:-}${https_proxy:-}${no_proxy:-}${HTTP_PROXY:-}${HTTPS_PROXY:-}${NO_PROXY:-}" ] || return 0
    [ -r /etc/environment ] || return 1
    while IFS= read -r setting || [ -n "$setting" ]; do
        case $setting in *_proxy=* | *_PROXY=*) return 0 ;; esac
    done </etc/environment
    return 1
}
