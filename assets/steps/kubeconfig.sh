# shellcheck shell=sh
# Prints the pool's admin.conf. Read-only. The output is a secret and must never be logged.
fetch() {
    [ -r /etc/kubernetes/admin.conf ] || { say 'no admin.conf on this server' >&2; return 1; }
    cat /etc/kubernetes/admin.conf
}
