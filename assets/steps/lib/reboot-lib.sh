# shellcheck shell=sh
# Reboots this server from a step. The caller traps TERM and HUP, because the shutdown terminates its script.

is_shutting_down() { [ "$(systemctl is-system-running)" = stopping ]; }

request_reboot() {
    systemctl reboot || is_shutting_down ||
        fail '`systemctl reboot` failed' 'check `systemd-inhibit --list`, or reboot the server manually'
}

# Waits to be terminated. If that does not happen, the step is retried.
await_shutdown() {
    sleep 120 || :
    keep_waiting 'the server has not shut down yet' 'check `systemctl list-jobs` on the server'
}
