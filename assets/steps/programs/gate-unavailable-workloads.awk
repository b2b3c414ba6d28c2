# Prints `WORKLOAD AVAILABLE NEEDED REQUIRED` for each workload that has lost available pods during the run.
# NEEDED is the most that it had at any gate, and REQUIRED what it had at the previous one. Neither exceeds what it
# wants now, less the pods whose loss the preview predicted.
#
# Input: a file named `before` with lines of `WORKLOAD PREVIOUS MOST`, then a file with `WORKLOAD WANTED AVAILABLE`.
# Parameter `predicted`: words of the form WORKLOAD=PODS.

function min(a, b) { return a < b ? a : b }
BEGIN {
    count = split(predicted, words, " ")
    for (i = 1; i <= count; i++) {
        split(words[i], pair, "=")
        lost[pair[1]] = pair[2]
    }
}
FILENAME ~ /before$/ {
    previous[$1] = $2 + 0
    most[$1] = $3 > $2 ? $3 + 0 : $2 + 0
    next
}
{ needed = min(most[$1] + 0, $2) - lost[$1] }
$3 < needed { print $1, $3, needed, min(previous[$1], needed) }
