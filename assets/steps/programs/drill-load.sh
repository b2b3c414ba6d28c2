# shellcheck shell=sh
# Generates a drill's load, in a pod with the httpd image. Arguments: URL SECONDS RATE CONCURRENCY.
# Prints one line per second for measure-drill.sh: `window SECOND SUCCEEDED FAILED MILLISECONDS:COUNT...`.
# Any 2xx or 3xx status is a success.
#
# Windows run in the background, so a slow one does not delay the next. A window stops sending after three seconds.
# ab exits at the first connection error without its statistics, so responses are counted from its log, and it is
# restarted for the remaining requests. It exits with 119 (APR_TIMEUP) when all open connections have timed out.
# Until its first response, it has only one.
url=$1 seconds=$2 rate=$3 concurrency=$4

# Hundredths of a second since boot. The leading 1 keeps 08 from being read as octal.
now() {
    read -r up _ </proc/uptime && echo $((${up%.*} * 100 + 1${up#*.} - 100))
}

# send COUNT CONCURRENCY FILE: prints the numbers of successful and failed requests.
send() {
    {
        timeout 6 ab -v 3 -s 2 -t 3 -n "$1" -c "$2" -g "$3" "$url" 2>/dev/null
        printf '\nexit %s\n' "$?"
    } | awk -v count="$1" -v open="$2" '
        /^LOG: Response code = 2|^WARNING: Response code not 2xx \(3/ { good++; next }
        /^WARNING: Response code not 2xx/ { bad++ }
        /^Complete requests:/ { complete = $3 }
        { code = $2 }
        END {
            failed = code == 0 ? complete - good : bad + (code == 119 && good + bad ? open : 1)
            if (failed > count - good) failed = count - good
            print good + 0, (failed > 0 ? failed : 0)
        }'
}

window() {
    left=$rate succeeded=0 failed=0 latencies='' times=${TMPDIR:-/tmp}/window.$1 limit=$(($(now) + 300))
    # ab writes the file only if it did not abort.
    while [ "$left" -gt 0 ] && [ "$(now)" -lt "$limit" ] && [ ! -e "$times" ]; do
        counts=$(send "$left" $((left < concurrency ? left : concurrency)) "$times")
        succeeded=$((succeeded + ${counts% *})) failed=$((failed + ${counts#* }))
        left=$((rate - succeeded - failed))
    done
    [ ! -e "$times" ] ||
        latencies=$(awk -F '\t' 'NR > 1 { n[$5]++ } END { for (ms in n) printf " %d:%d", ms, n[ms] }' "$times")
    # Timeouts use up the window, and must not make an outage look like a slow generator.
    [ -e "$times" ] || [ "$failed" = 0 ] || failed=$((rate - succeeded))
    rm -f "$times"
    echo "window $1 $succeeded $failed$latencies"
}

# kube-proxy needs a moment for a new Service. That must not count against the drill.
started=$(now)
until log=$(timeout 5 ab -s 2 -n 1 "$url" 2>&1); do
    echo "$log" | tail -n 1
    [ $(($(now) - started)) -lt 9000 ] || exit 1
    sleep 1
done

started=$(now) second=0
while [ "$second" -lt "$seconds" ]; do
    window "$second" &
    second=$((second + 1))
    delay=$((started + second * 100 - $(now)))
    [ "$delay" -le 0 ] || sleep "$((delay / 100)).$((delay / 10 % 10))$((delay % 10))"
done
wait
