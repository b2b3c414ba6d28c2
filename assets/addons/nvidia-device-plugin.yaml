name: nvidia-device-plugin
version: v0.20.2
description: Advertises NVIDIA GPUs as `nvidia.com/gpu`; needs the driver and containerd 2.0 or later
provides: [gpu]
unverified: true
images:
  - nvcr.io/nvidia/k8s-device-plugin:v0.20.2
template: |
  apiVersion: apps/v1
  kind: DaemonSet
  metadata: {name: nvidia-device-plugin, namespace: kube-system}
  spec:
    selector:
      matchLabels: {app.kubernetes.io/name: nvidia-device-plugin}
    template:
      metadata:
        labels: {app.kubernetes.io/name: nvidia-device-plugin}
      spec:
        nodeSelector: {pooldeck/gpu-vendor: nvidia}
        tolerations: [{operator: Exists}]
        priorityClassName: system-node-critical
        automountServiceAccountToken: false
        containers:
          - name: plugin
            image: nvcr.io/nvidia/k8s-device-plugin:v0.20.2
            command: [nvidia-device-plugin]
            # With the Container Device Interface, containerd needs no NVIDIA runtime and pods need no RuntimeClass.
            env:
              - {name: DEVICE_LIST_STRATEGY, value: cdi-cri}
              - {name: NVIDIA_DRIVER_ROOT, value: /}
              - {name: CONTAINER_DRIVER_ROOT, value: /driver-root}
            resources:
              requests: {cpu: 10m, memory: 64Mi}
            securityContext: {privileged: true}
            terminationMessagePolicy: FallbackToLogsOnError
            volumeMounts:
              - {name: device-plugins, mountPath: /var/lib/kubelet/device-plugins}
              - {name: driver-root, mountPath: /driver-root, readOnly: true, mountPropagation: HostToContainer}
              - {name: cdi, mountPath: /var/run/cdi}
        volumes:
          - {name: device-plugins, hostPath: {path: /var/lib/kubelet/device-plugins, type: Directory}}
          - {name: driver-root, hostPath: {path: /, type: Directory}}
          - {name: cdi, hostPath: {path: /var/run/cdi, type: DirectoryOrCreate}}
