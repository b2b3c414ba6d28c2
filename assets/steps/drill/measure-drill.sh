# shellcheck shell=sh
# Summarizes the load generator's log after the reboot, and reports the summary from its check. Runs on a control plane.
# The summary is saved on the namespace, so that a repeated check reports the same figures.
# include: drill-lib
# include: drill-report.awk
check() {
    summary=$(k get namespace "$(drill_namespace)" --ignore-not-found \
        -o 'jsonpath={.metadata.annotations.pooldeck/drill-report}' 2>&1) || inconclusive "$summary"
    [ -n "$summary" ] || { unsatisfied 'the results have not been collected'; return; }
    report result "$summary"
}

apply() {
    say 'measuring for another 15 seconds'
    sleep 15
    log=$(k_drill logs load 2>&1) || retry_later "failed to read the load generator's log
$log" "check that the pod \`load\` still exists in the namespace $(drill_namespace)"
    phase=$(k_drill get pod load -o 'jsonpath={.status.phase}') || retry_later 'cannot read from the API server'
    k_write 'save the report' annotate namespace "$(drill_namespace)" --overwrite \
        "pooldeck/drill-report=$(say "$log" | summarize "$phase" "$POOLDECK_RATE")"
}

# summarize POD_PHASE RATE: turns the generator's log into a DrillReport (src/model/src/pool/drill.rs).
summarize() { awk -v phase="$1" -v rate="$2" "$DRILL_REPORT_AWK"; }
