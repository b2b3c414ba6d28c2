# shellcheck shell=sh
# Verifies that nothing from pooldeck or Kubernetes remains on this server except packages. Read-only.
# Anything that cannot be inspected makes the result unknown. cleanup-lib.sh defines what to look for.
# include: cleanup-lib
check() {
    traces=$(list_leftovers && list_kernel_leftovers) || inconclusive "$traces"
    [ -z "$traces" ] || unsatisfied "$traces"
}

apply() {
    check ||
        fail 'this server is not clean' 'see `pooldeck run logs` for what remains, then run `pooldeck server clean`'
}
