# shellcheck shell=bash disable=SC2154  # the caller sets `here`
# Pushes the images of the add-on prometheus with the caller's `push PATH PROGRAM`.
push kube-state-metrics/kube-state-metrics "$("$here/compile" kube-state-metrics)/kube-state-metrics"
push prometheus/prometheus "$("$here/compile" prometheus)/prometheus"
push prometheus/node-exporter "$("$here/compile" node-exporter)/node_exporter"
