# Prints `WORKLOAD AVAILABLE NEEDED REQUIRED` for each workload that has lost available pods during the run.
# NEEDED is the most that it had at any gate, and REQUIRED what it had at the previous one. Neither exceeds what it
# wants now, less the pods whose loss the preview predicted.
#
# Input: a file named `before` with lines of `WORKLOAD PREVIOUS MOST`, then a file with `WORKLOAD WANTED AVAILABLE`.
# PodDisruptionBudgets follow the controllers.
# Parameter `predicted`: words of the form WORKLOAD=PODS.

function min(a, b) { return a < b ? a : b }
function namespace_of(workload) { return substr(workload, 1, index(workload, "/")) }
BEGIN {
    count = split(predicted, words, " ")
    for (i = 1; i <= count; i++) {
        split(words[i], pair, "=")
        lost[pair[1]] += pair[2]
        is_explained[namespace_of(pair[1])] = 1
    }
}
FILENAME ~ /before$/ {
    previous[$1] = $2 + 0
    most[$1] = $3 > $2 ? $3 + 0 : $2 + 0
    next
}
# A Job is listed only once it was evicted, and with the pods that it needs.
$1 ~ /\/Job\// {
    most[$1] = $2
    if (!($1 in previous)) previous[$1] = $2
}
# A budget counts the same pods as their controller, which has the prediction and the better explanation.
$1 ~ /\/PodDisruptionBudget\// && (namespace_of($1) in is_explained) { next }
{ needed = min(most[$1] + 0, $2) - lost[$1] }
$3 < needed {
    print $1, $3, needed, min(previous[$1], needed)
    if ($1 !~ /\/Job\//) is_explained[namespace_of($1)] = 1
}
