# shellcheck shell=sh disable=SC2154
# Makes one change to the first control plane's keys, once every API server has loaded the previous one.
# POOLDECK_KEYS: `add` appends this run's key, `promote` moves it to the front, and `prune` rewrites the Secrets and
# removes the other keys.
# Facts: a write that changes nothing still stores an object again if it was encrypted with another key.
# include: encryption-lib
name=$(run_key_name)

check() {
    names=$(key_names "$(listed_keys)")
    case $POOLDECK_KEYS in
        add) say "$names" | grep -qx "$name" || unsatisfied "there is no key $name" ;;
        promote) [ "$(say "$names" | head -n 1)" = "$name" ] || unsatisfied "the key $name is not in use" ;;
        *) [ "$names" = "$name" ] || unsatisfied "there are other keys than $name" ;;
    esac
}

apply() {
    require_our_cluster
    ! check >/dev/null || return 0
    read_keys
    await_api_servers
    case $POOLDECK_KEYS in
        add) write_keys "$(say "$keys"; new_key "$name")" ;;
        promote)
            own=$(say "$keys" | grep "^$name ") || lost_key
            write_keys "$(say "$own"; say "$keys" | grep -v "^$name ")"
            ;;
        prune)
            own=$(say "$keys" | head -n 1 | grep "^$name ") || lost_key
            rewrite_secrets
            write_keys "$own"
            ;;
    esac
}
lost_key() { fail "$ENCRYPTION has changed during the run" 'cancel the run and rotate the key again'; }

# Returns only when etcd has no Secret with another key. A Secret can be deleted or changed meanwhile.
rewrite_secrets() {
    response=
    for pass in 1 2 3 4; do
        stale=$(stale_secrets) || retry_later 'cannot read the Secrets from etcd' 'check that etcd has quorum'
        [ -n "$stale" ] || return 0
        [ "$pass" != 4 ] || break
        say "rewriting $(say "$stale" | wc -l) Secrets"
        response=$(say "$stale" |
            sed 's|\(.*\)/\(.*\)|{"apiVersion":"v1","kind":"Secret","metadata":{"namespace":"\1","name":"\2"}}|' |
            k patch -f - --type=merge -p '{}' 2>&1 >/dev/null) || :
    done
    write_failed "rewrite the Secrets $(say "$stale" | head -n 3 | paste -sd ' ')" "$response"
}
