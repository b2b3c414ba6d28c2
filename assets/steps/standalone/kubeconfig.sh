# shellcheck shell=sh
# Prints the pool's admin.conf, pointed at this host's API server. Read-only. The output is a secret and must never be
# logged.
fetch() {
    [ -r /etc/kubernetes/admin.conf ] || { say 'no admin.conf on this server' >&2; return 1; }
    sed 's|^\( *server: \).*|\1https://127.0.0.1:6443|' /etc/kubernetes/admin.conf
}
