# Condenses the output of object_states (gate-lib.sh) to one line: the gate's state, then the first object in that state
# and how many others share it. A path that no object has is a mistake in the gate.

{
    state = $1
    sub(/^[^ ]* /, "")
    if (!count[state]++) first[state] = $0
}
function show(shown, state) {
    print shown, substr(first[state], 1, 160) (count[state] > 1 ? " and " count[state] - 1 " more" : "")
}
END {
    if (count["failed"]) show("failed", "failed")
    else if (count["invalid"]) show("invalid", "invalid")
    else if (count["unset"] == NR) show("invalid", "unset")
    else if (count["closed"]) show("closed", "closed")
    else if (count["unset"]) show("closed", "unset")
    else show("open", "open")
}
