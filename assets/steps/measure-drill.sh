# shellcheck shell=sh
# Summarizes the load generator's log after the reboot, and reports the summary from its check. Runs on a control plane.
# The summary is saved on the namespace, so that a repeated check reports the same figures.
check() {
    summary=$(k get namespace "$(drill_namespace)" --ignore-not-found -o 'jsonpath={.metadata.annotations.pooldeck/drill-report}' 2>&1) || inconclusive "$summary"
    [ -n "$summary" ] || { unsatisfied 'the results have not been collected'; return; }
    report result "$summary"
}

apply() {
    say 'measuring for another 15 seconds'
    sleep 15
    log=$(k_drill logs load 2>&1) || retry_later "failed to read the load generator's log
$log" "check that the pod \`load\` still exists in the namespace $(drill_namespace)"
    phase=$(k_drill get pod load -o 'jsonpath={.status.phase}') || retry_later 'cannot read from the API server'
    k_write 'save the report' annotate namespace "$(drill_namespace)" --overwrite "pooldeck/drill-report=$(say "$log" | summarize "$phase" "$POOLDECK_RATE")"
}

# summarize POD_PHASE RATE: turns the generator's log, in which windows can be out of order, into a DrillReport
# (src/model/drill.rs). The service has recovered if the load was still running and its last five seconds had no errors.
summarize() {
    awk -v phase="$1" -v rate="$2" '
        function percentile(percent,    ms, seen) {
            for (ms = 0; ms <= slowest; ms++) if ((seen += histogram[ms]) * 100 >= samples * percent) return ms
        }
        $1 != "window" { next }
        { requests += $3 + $4; unsent += rate - $3 - $4; if ($2 >= seconds) seconds = $2 + 1 }
        $4 > 0 { if (!failed || $2 < first) first = $2; if ($2 > last) last = $2; failed += $4 }
        {
            for (i = 5; i <= NF; i++) {
                split($i, pair, ":")
                histogram[pair[1]] += pair[2]; samples += pair[2]
                if (pair[1] + 0 > slowest) slowest = pair[1] + 0
            }
        }
        END {
            complete = phase == "Running"
            latency = recovery = "null"
            if (samples) latency = sprintf("{\"p50\":%d,\"p99\":%d,\"max\":%d}", percentile(50), percentile(99), slowest)
            if (complete && requests && !failed) recovery = 0
            if (complete && failed && last < seconds - 5) recovery = last - first + 1
            printf "{\"complete\":%s,\"load_seconds\":%d,\"requests\":%d,\"failed_requests\":%d,\"unsent_requests\":%d,\"latency_ms\":%s,\"service_recovery_seconds\":%s}\n",
                complete ? "true" : "false", seconds, requests, failed, unsent, latency, recovery
        }'
}
