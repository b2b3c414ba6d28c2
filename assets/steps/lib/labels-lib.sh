# shellcheck shell=sh
# Gives the Node POOLDECK_NODE the labels in POOLDECK_LABELS (KEY=VALUE words) and the taints in POOLDECK_TAINTS
# (KEY[=VALUE]:EFFECT words). Runs on a control plane.
# The annotation `pooldeck/managed` lists what was set, so that only those labels and taints are ever removed.
# POOLDECK_SCHEDULABLE=1 removes kubeadm's marks that keep pods and load balancers off a control plane, and 0 sets them.
# include: labels-and-taints.gotmpl label-changes.awk

# Prints a line for each necessary change: `untaint KEY:EFFECT`, `label JSON_MEMBER`, `annotate TEXT` or `taint TAINT`.
label_changes() {
    node_marks=$(k get node "$POOLDECK_NODE" -o go-template="$LABELS_AND_TAINTS_GOTMPL") || return
    printf '%s\n' "$node_marks" |
        awk -v labels="${POOLDECK_LABELS:-}" -v taints="${POOLDECK_TAINTS:-}" \
            -v schedulable="${POOLDECK_SCHEDULABLE:-}" "$LABEL_CHANGES_AWK"
}
has_labels() {
    changes=$(label_changes 2>&1) || inconclusive "$changes"
    [ -z "$changes" ] || unsatisfied "the labels or taints of node \`$POOLDECK_NODE\` differ: $(one_line "$changes")"
}
# set_labels [JSON_MEMBER]: also sets that annotation. Removes taints before it updates the annotations and adds them
# afterwards, so that an interruption leaves none unlisted.
# shellcheck disable=SC2120 # only await-ready.sh adds an annotation
set_labels() {
    changes=$(label_changes) || retry_later 'cannot read from the API server'
    for mark in $(changes_of untaint); do k_write 'remove a taint' taint node "$POOLDECK_NODE" "$mark-"; done
    annotation=$(
        {
            printf '%s\n' "$changes" | sed -n 's|^annotate \(.*\)|"pooldeck/managed":"\1"|p'
            printf %s "${1:-}"
        } | paste -sd , -
    )
    members=$(changes_of label | paste -sd , -)
    [ -z "$annotation$members" ] ||
        k_write 'label the node' patch node "$POOLDECK_NODE" --type=merge \
            -p "{\"metadata\":{\"annotations\":{$annotation},\"labels\":{$members}}}"
    for mark in $(changes_of taint); do k_write 'taint the node' taint node "$POOLDECK_NODE" --overwrite "$mark"; done
}
changes_of() { printf '%s\n' "$changes" | sed -n "s/^$1 //p"; }
