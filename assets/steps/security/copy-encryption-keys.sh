# shellcheck shell=sh disable=SC2154
# Gives this control plane the keys of another. `fetch` prints them there as one line, which `apply` reads from stdin.
# include: encryption-lib
marker=keys-$POOLDECK_RUN-${POOLDECK_STEP:-}

fetch() {
    { require_our_cluster && read_keys; } >&2
    say "$keys" | paste -sd ,
}

check() { has_marker "$marker" || unsatisfied 'the keys have not been copied'; }

apply() {
    received=$(tr , '\n')
    require_our_cluster
    read_keys
    ! say "$received" | grep -qvE '^[a-z0-9]+ [A-Za-z0-9+/]{43}=$' ||
        retry_later 'received no valid keys' 'check the first control plane'
    # This API server may have written Secrets with its first key.
    case $received in
        *"$(say "$keys" | head -n 1)"*) ;;
        *) fail 'the first control plane lacks the key that this one uses' "compare $ENCRYPTION on both servers" ;;
    esac
    write_keys "$received"
    clear_marker 'keys-.*'
    set_marker "$marker"
}
