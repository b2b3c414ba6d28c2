# shellcheck shell=sh disable=SC2154 # rollout-lib.sh sets `reason`
# The keys with which the API servers encrypt Secrets. A list of keys has one `NAME SECRET` per line. The first one
# encrypts, and all decrypt. A secret passes only through shell builtins and pipes, never through argv.
# Facts: with --encryption-provider-config-automatic-reload, an API server reads its file every minute, and its metric
# apiserver_encryption_config_controller_last_config_info has the SHA-256 of the file that is in effect.
# include: rollout-lib
ENCRYPTION=/etc/kubernetes/apiserver/encryption.yaml

new_key() { say "$1 $(head -c 32 /dev/urandom | base64)"; }
# The name of this run's key, which differs from those of another store. Its length aligns the prefix of a stored value
# with the groups of base64.
run_key_name() { say "key$(say "$POOLDECK_FLEET $POOLDECK_RUN" | sha256sum | cut -c -8)"; }
key_names() { say "$1" | cut -d ' ' -f 1; }

# encryption_text KEYS: prints the EncryptionConfiguration. `identity` is last, so it only reads.
encryption_text() {
    say "apiVersion: apiserver.config.k8s.io/v1
kind: EncryptionConfiguration
resources:
  - resources: [secrets]
    providers:
      - secretbox:
          keys: [$(say "$1" | sed 's/\(.*\) \(.*\)/{name: \1, secret: "\2"}/' | paste -sd ,)]
      - identity: {}"
}
write_keys() { write_file "$ENCRYPTION" 600 "$(encryption_text "$1")" && sync -d "${ENCRYPTION%/*}"; }
listed_keys() { tr '{' '\n' <"$ENCRYPTION" | sed -n 's/^name: \([a-z0-9]*\), secret: "\([^"]*\)"}.*/\1 \2/p'; }
# Sets `keys`. Ends the step if the file has anything else, which rewriting it would lose.
read_keys() {
    keys=$(listed_keys) && [ -n "$keys" ] && file_equals "$ENCRYPTION" "$(encryption_text "$keys")" ||
        fail "$ENCRYPTION is missing or was edited" \
            'cancel the run, and follow "Rotate a decryption key" in the Kubernetes documentation'
}

# Whether the API server beside each etcd member has loaded the keys of this server. etcd's list includes a control
# plane that has joined since the run was planned.
api_servers_have_keys() {
    members=$(etcd_members 127.0.0.1) && [ -n "$members" ] ||
        { unsatisfied "cannot list the members of etcd: $members"; return; }
    hash=$(sha256sum <"$ENCRYPTION" | cut -c -64)
    loaded="^apiserver_encryption_config_controller_last_config_info{.*\"sha256:$hash"
    for address in $(say "$members" | cut -d ' ' -f 1); do
        k_at "$address" get --raw=/metrics 2>/dev/null | grep -c "$loaded" >/dev/null ||
            { unsatisfied "the API server on $address is down or has other keys"; return; }
    done
}
await_api_servers() {
    say 'waiting until every API server has loaded the keys'
    await 180 api_servers_have_keys ||
        fail "$reason" 'repair it and resume the run; if it was replaced, cancel the run and rotate the key again'
}

# Prints `NAMESPACE/NAME` for each Secret in etcd that is not encrypted with this run's key. Reads them in pages.
stale_secrets() {
    prefix=$(printf 'k8s:enc:secretbox:v1:%s:' "$(run_key_name)" | base64)
    from=$(printf /registry/secrets/ | base64) end=$(printf /registry/secrets0 | base64)
    while :; do
        page=$(etcd 127.0.0.1 /v3/kv/range "{\"key\":\"$from\",\"range_end\":\"$end\",\"limit\":25}") || return
        entries=$(say "$page" | tr -d ' \n' | tr '{' '\n' |
            sed -nE 's/^"key":"([^"]*)".*"value":"([^"]{0,44}).*/\1 \2/p')
        # A response that this cannot parse must not count as having no stale Secrets.
        case $page in *'"kvs"'*) [ -n "$entries" ] || return ;; *'"header"'*) return 0 ;; *) return 1 ;; esac
        for key in $(say "$entries" | awk -v prefix="$prefix" '$2 != prefix { print $1 }'); do
            say "$(say "$key" | base64 -d | cut -d / -f 4-)"
        done
        from=$({ say "$entries" | tail -n 1 | cut -d ' ' -f 1 | base64 -d; printf '\0'; } | base64 -w 0)
    done
}
