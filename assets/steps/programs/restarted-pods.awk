# Copies the output of workload-pods.awk, with the state `restarted` for each replacement that has crashed and has not
# been Ready for long. A pod without a readiness probe is Ready between its crashes.
#
# Input: a file named `record` (see replacements-lib.sh), then the output of workload-pods.awk.
# Parameters: `stable_since` is an RFC 3339 time. Pods on `node` are left as they are.

FILENAME ~ /record$/ {
    if ($1 == "workload") is_evicted[$2] = 1
    if ($1 == "started" && (started == "" || $2 < started)) started = $2
    next
}
($1 in is_evicted) && $3 != node && $4 == "ready" && $5 >= started && $6 > stable_since && $7 == "yes" {
    $4 = "restarted"
}
NF { print }
