name: local-path
version: v0.0.37
description: PersistentVolumes on the nodes' disks, below /var/lib/pooldeck-volumes (local-path-provisioner)
provides: [storage]
class: rancher.io/local-path
settings:
  default_class:
    type: boolean
    description: make the StorageClass `local-path` the default
    default: true
images:
  - docker.io/rancher/local-path-provisioner:v0.0.37
  - docker.io/library/busybox:1.37.0
manifests:
  - url: https://raw.githubusercontent.com/rancher/local-path-provisioner/v0.0.37/deploy/local-path-storage.yaml
    sha256: 9781b39c24f3f651bd6d6e41b561e04e4904bbdb6d4f8c7a6009df3a702dcd65
# The directory is not a setting, because cleanup-lib.sh deletes its volumes when a server leaves the pool.
patches: |
  - target: {kind: Namespace}
    patch: |
      - {op: add, path: /metadata/labels, value: {pod-security.kubernetes.io/enforce: privileged, pod-security.kubernetes.io/warn: privileged}}
  # Unlike the default `hostPath`, a `local` volume is not recreated empty if its directory is gone.
  - target: {kind: StorageClass}
    patch: |
      - op: add
        path: /metadata/annotations
        value: {defaultVolumeType: local, storageclass.kubernetes.io/is-default-class: "{{ settings.default_class | tojson }}"}
  - target: {kind: ConfigMap}
    patch: |
      - op: replace
        path: /data/config.json
        value: '{"nodePathMap": [{"node": "DEFAULT_PATH_FOR_NON_LISTED_NODES", "paths": ["/var/lib/pooldeck-volumes"]}]}'
      # Pods run as any user, so only the parent directory keeps the server's own users out.
      - op: replace
        path: /data/setup
        value: |
          #!/bin/sh
          set -eu
          chmod 0700 "$(dirname "$VOL_DIR")"
          mkdir -m 0777 -p "$VOL_DIR"
      - op: replace
        path: /data/helperPod.yaml
        value: |
          apiVersion: v1
          kind: Pod
          metadata: {name: helper-pod}
          spec:
            priorityClassName: system-node-critical
            containers: [{name: helper-pod, image: "docker.io/library/busybox:1.37.0", imagePullPolicy: IfNotPresent}]
# The kubelet reports only the whole disk for these volumes. `pool usage` reads this DaemonSet's log (src/external/src/k8s/volume_usage.rs).
template: |
  apiVersion: apps/v1
  kind: DaemonSet
  metadata: {name: volume-usage, namespace: local-path-storage}
  spec:
    selector:
      matchLabels: {app.kubernetes.io/name: volume-usage}
    template:
      metadata:
        labels: {app.kubernetes.io/name: volume-usage}
      spec:
        tolerations: [{operator: Exists}]
        automountServiceAccountToken: false
        terminationGracePeriodSeconds: 1
        containers:
          - name: du
            image: docker.io/library/busybox:1.37.0
            # The pause keeps the scans to 5% of the time. It reports no size if `du` cannot read all of a volume.
            command:
              - sh
              - -c
              - |
                while :; do
                  start=$(date +%s)
                  for volume in /volumes/pvc-*; do
                    size=$(du -skx "$volume" 2>/dev/null) && echo "$size"
                  done
                  sleep $((60 + 20 * ($(date +%s) - start)))
                done
            resources:
              requests: {cpu: 1m, memory: 8Mi}
            securityContext:
              allowPrivilegeEscalation: false
              readOnlyRootFilesystem: true
              capabilities: {drop: [ALL], add: [DAC_READ_SEARCH]}
            volumeMounts: [{name: volumes, mountPath: /volumes, readOnly: true, mountPropagation: HostToContainer}]
        volumes: [{name: volumes, hostPath: {path: /var/lib/pooldeck-volumes, type: DirectoryOrCreate}}]
