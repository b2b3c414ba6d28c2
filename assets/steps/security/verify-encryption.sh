# shellcheck shell=sh disable=SC2154
# Verifies that every API server has only this run's key, and that every Secret in etcd is encrypted with it.
# Runs on a control plane. Reading all Secrets can take longer than a check may, so `apply` does it.
# include: encryption-lib
marker=encryption-verified-$POOLDECK_RUN

check() { has_marker "$marker" || unsatisfied 'this run has not verified the Secrets'; }

apply() {
    read_keys
    [ "$(key_names "$keys")" = "$(run_key_name)" ] ||
        fail "$ENCRYPTION still has other keys" 'cancel the run and rotate the key again'
    await_api_servers
    stale=$(stale_secrets) || retry_later 'cannot read the Secrets from etcd' 'check that etcd has quorum'
    [ -z "$stale" ] || fail "these Secrets use another key: $(say "$stale" | head -n 3 | paste -sd ' ')" \
        'restore the backup that this run took first'
    say "every stored Secret uses the key $(run_key_name)"
    clear_marker 'encryption-verified-.*'
    set_marker "$marker"
}
