# shellcheck shell=sh
# Waits for the units of earlier captains, then records this captain's epoch so that older ones are rejected.
#
# kubectl steps are stopped immediately. Steps that change this host run until their own timeout, because interrupting
# apt or kubeadm is worse than waiting. Units of this or a later epoch are never stopped.
# The API sessions of earlier captains are closed after the epoch is recorded, so that none can open again.
#
# Facts: units are named pooldeck-FLEET-*. Each unit's script is in /run/pooldeck/UNIT/ and exports its epoch and
# timeout.
may_run_unclaimed() { true; }
tracks_files() { false; }

check() {
    epoch=$(recorded_epoch)
    [ "${epoch:-0}" -ge "$POOLDECK_EPOCH" ] || { unsatisfied "the recorded epoch is ${epoch:-0}"; return; }
    [ -e "$STATE/claim" ] || return 0
    [ "$(claim_value fleet)" = "$POOLDECK_FLEET" ] || { unsatisfied 'claimed by another fleet'; return; }
    [ "$(claim_value epoch)" -ge "$POOLDECK_EPOCH" ] ||
        { unsatisfied "the claim has epoch $(claim_value epoch)"; return; }
    [ -z "$(older_sessions)" ] || { unsatisfied 'an older captain still has an API session'; return; }
    older=$(older_units '') || inconclusive 'cannot list the running units'
    [ -z "$older" ] || unsatisfied "still running: $(say "$older" | tr '\n' ' ')"
}

# older_units ON: this fleet's running units with a lower epoch, filtered by POOLDECK_ON unless ON is empty.
older_units() {
    listed_units=$(systemctl list-units --type=service --state=running,activating,deactivating --plain --no-legend \
        "pooldeck-$POOLDECK_FLEET-*" 2>/dev/null) || return
    say "$listed_units" | grep . |
        while read -r unit _; do
            epoch=$(unit_var "$unit" EPOCH)
            [ "${epoch:-$POOLDECK_EPOCH}" -lt "$POOLDECK_EPOCH" ] || continue
            [ -z "$1" ] || [ "$(unit_var "$unit" ON)" = "$1" ] || continue
            has_exited "$unit" || printf '%s\n' "$unit"
        done
}
none_older() { older=$(older_units '') && [ -z "$older" ]; }
# unit_var UNIT NAME: the value of POOLDECK_NAME in the unit's script.
unit_var() {
    sed -n "s/^export POOLDECK_$2='\([a-z0-9-]*\)'.*/\1/p" "/run/pooldeck/${1%.service}"/* 2>/dev/null | head -n 1
}
# Checks for processes directly: with cgroup v1, systemd can take 90 s to notice that a unit has exited.
has_exited() { ! grep -qsF "/$1" /proc/[0-9]*/cgroup; }
# Whether the unit has exceeded its step's timeout.
overdue() {
    since=$(systemctl show -p ExecMainStartTimestampMonotonic --value "$1") || return
    limit=$(unit_var "$1" LIMIT)
    [ $(($(uptime_seconds) - ${since:-0} / 1000000)) -gt "${limit:-60}" ]
}

# Signals every process of the unit, because apt outlives the shell that started it.
kill_unit() {
    systemctl kill -s TERM "$1"
    wait_until 5 has_exited "$1" || { systemctl kill -s KILL "$1"; wait_until 5 has_exited "$1" || :; }
    systemctl stop --no-block "$1"
}

# Prints the processes that relay the writes of this fleet's older captains. Each holds a file open; see api-session.sh.
older_sessions() {
    for session_file in "$API_SESSIONS/$POOLDECK_FLEET".*; do
        [ -e "$session_file" ] && [ "${session_file##*.}" -lt "$POOLDECK_EPOCH" ] || continue
        # `find` fails if a process exits meanwhile.
        find /proc/[0-9]*/fd -maxdepth 1 -lname "$session_file" 2>/dev/null | cut -d / -f 3
    done
}
# Succeeds once no process is left. A relay may start another between the search and the signal.
close_older_sessions() {
    relays=$(older_sessions)
    [ -n "$relays" ] || return 0
    # shellcheck disable=SC2086 # one word per process
    kill -s KILL $relays
    return 1
}

before_lock() {
    for unit in $(older_units control-plane); do
        say "stopping $unit of an older captain"
        kill_unit "$unit"
    done
    none_older && return 0
    say "waiting for $(older_units '' | tr '\n' ' ')of an older captain"
    wait_until 60 none_older && return 0
    older=$(older_units '') || retry_later 'cannot list the running units' 'check `systemctl list-units` on the server'
    for unit in $older; do
        overdue "$unit" || retry_later "$unit of an older captain is still running"
        say "stopping $unit: timed out"
        kill_unit "$unit"
    done
}

claim_text() {
    sed -e "s/^epoch=.*/epoch=$POOLDECK_EPOCH/" -e '/^holder=/d' -e '/^store=/d' "$STATE/claim" &&
        printf 'store=%s\nholder=%s\n' "$POOLDECK_STORE" "$POOLDECK_HOLDER"
}

apply() {
    record_epoch
    [ -e "$STATE/claim" ] || { say "recorded epoch $POOLDECK_EPOCH (server is unclaimed)"; return 0; }
    rewrite "$STATE/claim" claim_text
    sync -d "$STATE/claim"
    wait_until 10 close_older_sessions || retry_later 'failed to close the API sessions of an older captain'
    say "recorded epoch $POOLDECK_EPOCH"
}
