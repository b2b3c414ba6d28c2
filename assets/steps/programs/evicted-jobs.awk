# Prints `WORKLOAD NEEDED AVAILABLE` for each Job that a drain has evicted, unless it was deleted since.
# Input: a file named `record` (see replacements-lib.sh), then the output of job-counts.awk.

FILENAME ~ /record$/ {
    if ($1 == "workload") {
        ready_before[$2] = $3
        succeeded_before[$2] = $4
    }
    if ($1 == "interrupted") is_interrupted[$2] = 1
    next
}
!($1 in ready_before) { next }
$6 == "failed" || ($1 in is_interrupted) {
    print $1, 1, 0
    next
}
# Pods that have succeeded since count too, because short ones may never be Ready at the same time.
{ print $1, ($2 < ready_before[$1] ? $2 : ready_before[$1]), $3 + $4 - succeeded_before[$1] }
