# Prints the health of one disk as `smart=NAME KEY=VALUE...`, or nothing if the input has no health data.
# Input: the `json.PATH = VALUE;` lines of `smartctl --json=g`, split with -F ' = '. Empty input means a timeout.
# Parameter: name, the name of the disk.
{
    sub(/;$/, "", $2)
    gsub(/[" ]/, "", $2)
    count = split($1, path, ".")
    last = path[count]
}

$1 == "json.smart_status.passed" { out = out " passed=" $2 }

$1 ~ /^json.nvme_smart_health_information_log.(critical_warning|media_errors|percentage_used)$/ {
    out = out " " last "=" $2
}

$1 == "json.scsi_grown_defect_list" { out = out " grown_defects=" $2 }
path[2] == "scsi_error_counter_log" && last == "total_uncorrected_errors" { out = out " uncorrected=" $2 }

path[2] == "ata_smart_attributes" && count == 4 && last == "id" { id[path[3]] = $2 }
path[2] == "ata_smart_attributes" && count == 4 && last == "name" { label[path[3]] = $2 }
path[2] == "ata_smart_attributes" && path[4] == "raw" && last == "value" { raw[path[3]] = $2 }

END {
    # Some SSDs use 197 and 198 for harmless counters, which smartctl names differently.
    for (row in id)
        if (id[row] label[row] ~ /^((5|187)([^0-9]|$)|197Current_Pending_Sector|198Offline_Uncorrectable)/)
            out = out " ata_" id[row] "=" raw[row]
    if (NR == 0)
        out = " timeout=1"
    if (out != "")
        print "smart=" name out
}
