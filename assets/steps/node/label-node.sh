# shellcheck shell=sh
# Updates the labels and taints of an existing node; see labels-lib.sh.
# include: labels-lib
check() { has_labels; }
apply() {
    require_same_node
    set_labels
}
