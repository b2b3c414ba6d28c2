# shellcheck shell=bash
# Measures what the whole host does during an operation. Sourced by the create benchmarks, which need an idle host.

# host_counters: prints the time, the processes and threads started since boot, and the CPU-seconds that were not idle.
host_counters() {
  awk -v now="$EPOCHREALTIME" -v hertz="$(getconf CLK_TCK)" '
    # The columns are user, nice, system, idle, iowait, irq and softirq (proc_stat(5)).
    $1 == "cpu" { busy = ($2 + $3 + $4 + $7 + $8) / hertz }
    $1 == "processes" { printf "%s %s %.2f\n", now, $2, busy }' /proc/stat
}

# report_usage OPERATION COUNTERS: prints `usage OPERATION SECONDS PROCESSES CPU_SECONDS` since those host_counters.
report_usage() {
  echo "$2 $(host_counters)" | awk -v operation="$1" '{printf "usage %s %.1f %d %.1f\n", operation, $4 - $1, $5 - $2, $6 - $3}'
}
