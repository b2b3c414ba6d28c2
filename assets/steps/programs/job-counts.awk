# Prints `NAMESPACE/Job/NAME WANTED READY SUCCEEDED FAILED STATE` for each Job. STATE is failed, complete or active.
# WANTED is the number of pods that the Job should run now.
#
# Input: one line per Job, with these fields. Run it with -F '|'.
#   1  NAMESPACE/Job/NAME    4  ready pods        7  UIDs of succeeded pods that are not counted yet
#   2  parallelism           5  succeeded pods    8  the same for failed pods
#   3  completions           6  failed pods       9  the types of its true conditions

NF >= 9 {
    succeeded = $5 + split($7, uids, " ")
    failed = $6 + split($8, uids, " ")

    state = "active"
    if ($9 ~ /Complete|SuccessCriteriaMet/) state = "complete"
    if ($9 ~ /Failed|FailureTarget/) state = "failed"

    wanted = $2 + 0
    if ($3 != "" && $3 - succeeded < wanted) wanted = $3 - succeeded
    # A Job without a completion count starts no pod after its first success.
    if ($3 == "" && succeeded > 0) wanted = 0
    if (state != "active" || $9 ~ /Suspended/ || wanted < 0) wanted = 0

    print $1, wanted, $4 + 0, succeeded, failed, state
}
