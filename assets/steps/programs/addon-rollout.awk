# Prints `WORKLOAD PROBLEM` for each expected workload that is not rolled out, and exits with 1 if there is one.
#
# Input, with the field separator `|`: a line for each existing workload,
#     WORKLOAD|GENERATION|OBSERVED_GENERATION|WANTED|UPDATED|AVAILABLE|REPLICAS|UPDATE_STRATEGY
# and then a line with only WORKLOAD for each expected one. WORKLOAD is `KIND NAMESPACE/NAME`. Zero counts may be empty.
# Parameter `down`: the number of nodes that are not Ready.

NF > 1 {
    generation = $2 + 0
    observed_generation = $3 + 0
    updated = $5 + 0
    available = $6 + 0
    replicas = $7 + 0
    strategy = $8

    # A DaemonSet may lack its pods on nodes that are not Ready, but must have at least one if it wants any.
    exempt = $1 ~ /^DaemonSet/ ? down : 0
    desired = $4 - exempt
    if (desired < 1 && $4 > 0)
        desired = 1

    problems[$1] = ""
    if (available < desired)
        problems[$1] = "has " available " of " $4 " pods ready"
    else if (observed_generation < generation || strategy != "OnDelete" && (updated < desired || replicas > updated))
        problems[$1] = "is being updated"
}
NF == 1 && (!($1 in problems) || problems[$1] != "") {
    print $1, ($1 in problems ? problems[$1] : "is missing")
    failed = 1
}
END {
    exit failed
}
