# For `promtool test rules`, beside the rules.yml of the add-on's ConfigMap.
rule_files: [rules.yml]
tests:
  - name: every rule fires
    interval: 1m
    input_series:
      - {series: 'kube_node_status_condition{node="a", condition="Ready", status="true"}', values: 0x20}
      - {series: 'kube_node_status_condition{node="a", condition="MemoryPressure", status="true"}', values: 1x20}
      - {series: 'node_memory_MemTotal_bytes{instance="a"}', values: 100x20}
      - {series: 'node_memory_MemAvailable_bytes{instance="a"}', values: 9x20}
      - {series: 'node_filesystem_size_bytes{instance="a"}', values: 100x20}
      - {series: 'node_filesystem_avail_bytes{instance="a"}', values: 14x20}
      - {series: 'node_filesystem_readonly{instance="a"}', values: 0x20}
      - {series: 'up{instance="a"}', values: 0x20}
      - {series: 'kube_pod_container_status_waiting_reason{pod="a", reason="CrashLoopBackOff"}', values: 1 stale stale 1 1 stale stale 1 1 stale stale 1 1 stale stale 1 1 stale stale 1}
      - {series: 'kube_pod_status_phase{pod="a", phase="Pending"}', values: 1x20}
      - {series: 'kube_deployment_spec_replicas{deployment="a"}', values: 2x20}
      - {series: 'kube_deployment_status_replicas_available{deployment="a"}', values: 1x20}
      - {series: 'kube_statefulset_replicas{statefulset="a"}', values: 2x20}
      - {series: 'kube_statefulset_status_replicas_ready{statefulset="a"}', values: 1x20}
      - {series: 'kube_daemonset_status_number_unavailable{daemonset="a"}', values: 1x20}
      - {series: 'kube_job_failed{job_name="a", condition="true"}', values: 1x20}
      - {series: 'kubelet_volume_stats_capacity_bytes{persistentvolumeclaim="a"}', values: 100x20}
      - {series: 'kubelet_volume_stats_available_bytes{persistentvolumeclaim="a"}', values: 9x20}
      - {series: 'kubelet_volume_stats_used_bytes{persistentvolumeclaim="a"}', values: 91x20}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="NodeNotReady"}', value: 1}
          - {labels: '{alertname="NodeUnderPressure"}', value: 1}
          - {labels: '{alertname="NodeMemoryLow"}', value: 1}
          - {labels: '{alertname="NodeDiskAlmostFull"}', value: 1}
          - {labels: '{alertname="TargetDown"}', value: 1}
          - {labels: '{alertname="PodCrashLooping"}', value: 1}
          - {labels: '{alertname="PodPending"}', value: 1}
          - {labels: '{alertname="DeploymentReplicasMissing"}', value: 1}
          - {labels: '{alertname="StatefulSetReplicasMissing"}', value: 1}
          - {labels: '{alertname="DaemonSetPodsMissing"}', value: 1}
          - {labels: '{alertname="JobFailed"}', value: 1}
          - {labels: '{alertname="VolumeAlmostFull"}', value: 1}
  - name: no rule fires for healthy objects or brief failures
    interval: 1m
    input_series:
      - {series: 'kube_node_status_condition{node="a", condition="Ready", status="true"}', values: 1x20}
      - {series: 'kube_node_status_condition{node="a", condition="MemoryPressure", status="true"}', values: 0x20}
      - {series: 'node_memory_MemTotal_bytes{instance="a"}', values: 100x20}
      - {series: 'node_memory_MemAvailable_bytes{instance="a"}', values: 11x20}
      - {series: 'node_filesystem_size_bytes{instance="a"}', values: 100x20}
      - {series: 'node_filesystem_avail_bytes{instance="a"}', values: 16x20}
      - {series: 'node_filesystem_readonly{instance="a"}', values: 0x20}
      - {series: 'up{instance="a"}', values: 1x20}
      - {series: 'kube_pod_container_status_waiting_reason{pod="a", reason="CrashLoopBackOff"}', values: 1 1 stale}
      - {series: 'kube_pod_status_phase{pod="a", phase="Pending"}', values: 0x15 1x5}
      - {series: 'kube_deployment_spec_replicas{deployment="a"}', values: 2x20}
      - {series: 'kube_deployment_status_replicas_available{deployment="a"}', values: 3x20}
      - {series: 'kube_statefulset_replicas{statefulset="a"}', values: 2x20}
      - {series: 'kube_statefulset_status_replicas_ready{statefulset="a"}', values: 2x20}
      - {series: 'kube_daemonset_status_number_unavailable{daemonset="a"}', values: 0x20}
      - {series: 'kube_job_failed{job_name="a", condition="true"}', values: 0x20}
      - {series: 'kubelet_volume_stats_capacity_bytes{persistentvolumeclaim="a"}', values: 100x20}
      - {series: 'kubelet_volume_stats_available_bytes{persistentvolumeclaim="a"}', values: 11x20}
      - {series: 'kubelet_volume_stats_used_bytes{persistentvolumeclaim="a"}', values: 89x20}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: []
