# Prints a DrillReport (src/model/src/pool/drill.rs) as one line of JSON. The service has recovered if the load was
# still running and its last five seconds had no errors.
#
# Input: the load generator's log, with `window SECOND SUCCEEDED FAILED MILLISECONDS:COUNT...` lines in any order.
# Parameters: `phase` is the phase of the generator's pod, and `rate` the intended number of requests per second.

function percentile(percent,    ms, seen) {
    for (ms = 0; ms <= slowest; ms++) {
        seen += histogram[ms]
        if (seen * 100 >= samples * percent)
            return ms
    }
}

# The log comes from a worker, which can write anything.
!/^window [0-9]+ [0-9]+ [0-9]+( [0-9]+:[0-9]+)*$/ || length($2 $3 $4) > 16 {
    next
}
{
    requests += $3 + $4
    unsent += rate - $3 - $4
    if ($2 >= seconds)
        seconds = $2 + 1
}
$4 > 0 {
    if (!failed || $2 < first_failure)
        first_failure = $2
    if ($2 > last_failure)
        last_failure = $2
    failed += $4
}
{
    for (i = 5; i <= NF; i++) {
        split($i, pair, ":")
        # No request takes a minute, and `percentile` needs time and memory for each millisecond.
        if (pair[1] + 0 > 60000)
            continue
        histogram[pair[1]] += pair[2]
        samples += pair[2]
        if (pair[1] + 0 > slowest)
            slowest = pair[1] + 0
    }
}
END {
    complete = phase == "Running"

    latency = "null"
    if (samples)
        latency = sprintf("{\"p50\":%d,\"p99\":%d,\"max\":%d}", percentile(50), percentile(99), slowest)

    recovery = "null"
    if (complete && requests && !failed)
        recovery = 0
    if (complete && failed && last_failure < seconds - 5)
        recovery = last_failure - first_failure + 1

    printf "{\"complete\":%s,\"load_seconds\":%d,", complete ? "true" : "false", seconds
    printf "\"requests\":%d,\"failed_requests\":%d,\"unsent_requests\":%d,", requests, failed, unsent
    printf "\"latency_ms\":%s,\"service_recovery_seconds\":%s}\n", latency, recovery
}
