# shellcheck shell=sh
# Waits until a new node advertises its POOLDECK_GPUS GPUs. Runs on a control plane.
# include: gpus-lib
check() { has_gpus; }
apply() { await_gpus; }
