# shellcheck shell=sh
# Claims this server for a pool by writing /var/lib/pooldeck/claim. Undo removes the claim.
# Never claims another fleet's server or moves a server between pools.
# Facts: before apply, `main` holds the lock and has rejected a foreign or newer claim (exit 78, 79).
# include: cleanup-lib network-state-lib
may_run_unclaimed() { true; }

check() {
    [ -e "$STATE/claim" ] || { unsatisfied 'not claimed'; return; }
    [ "$(claim_value fleet)" = "$POOLDECK_FLEET" ] || { unsatisfied 'claimed by another fleet'; return; }
    [ "$(claim_value pool)/$(claim_value role)/$(claim_value server)" = \
        "$POOLDECK_POOL/$POOLDECK_ROLE/$POOLDECK_SERVER" ] ||
        unsatisfied "claimed for pool \`$(claim_value pool)\` as $(claim_value role) \`$(claim_value server)\`"
}

apply() {
    pool=$(claim_value pool)
    [ "${pool:-$POOLDECK_POOL}" = "$POOLDECK_POOL" ] ||
        fail "this server is in pool \`$pool\` of this fleet (run $(claim_value run))" "remove it from \`$pool\` first"
    write_claim
    say "claimed for pool $POOLDECK_POOL"
}

undo() {
    pool=$(claim_value pool)
    [ "${pool:-$POOLDECK_POOL}" = "$POOLDECK_POOL" ] ||
        fail "this server is in pool \`$pool\` of this fleet (run $(claim_value run))" \
            'no action is needed; the server stays in that pool'
    hosts_drop name
    # Keep the claim while changes remain: it records which fleet must clean them up.
    if [ -s "$STATE/made" ] || [ -e "$STATE/kept" ] || has_local_volumes || awaits_reboot; then
        list_leftovers || :
        list_kernel_leftovers
        fail 'the rollback left changes on this server' 'if it stays pending cleanup, run `pooldeck server clean`'
    fi
    rm -rf "$STATE/made" "$STATE/claim" /etc/motd.d/pooldeck
    remove_state_copies
    rmdir /etc/motd.d 2>/dev/null || :
    say 'claim removed'
}
