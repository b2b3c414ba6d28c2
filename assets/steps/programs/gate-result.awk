# Prints the unavailable workloads as the JSON array that src/model/src/cluster/unavailable_workload.rs reads. It lists
# at most 12, which fit into the result of a step.
# Input: lines of `WORKLOAD AVAILABLE NEEDED REQUIRED STATE REASON`. STATE is `starting` unless the pods are failing.
# A file named `closed` may precede them, with the reasons why the pool's own gates are closed.

FILENAME ~ /closed$/ {
    gsub(/["\\]/, "'")
    gsub(/[^ -~]/, "")
    if (FNR <= 3) entries = entries (entries == "" ? "" : ",") "{\"gate\":\"" substr($0, 1, 200) "\"}"
    next
}
FNR <= 12 {
    reason = $0
    sub(/^[^ ]* [^ ]* [^ ]* [^ ]* [^ ]* ?/, "", reason)
    gsub(/["\\]/, "'", reason)
    entry = sprintf("{\"workload\":\"%s\",\"available\":%d,\"needed\":%d,", $1, $2, $3)
    entry = entry sprintf("\"failing\":%s,\"reason\":\"%s\"}", $5 == "starting" ? "false" : "true", reason)
    if (length(entries entry) < 4000) entries = entries (entries == "" ? "" : ",") entry
}
END { print "[" entries "]" }
