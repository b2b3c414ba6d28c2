# Pods and PersistentVolumes that define what a drain of the node s01 would lose.
#
# Unit tests in pods.rs check both the preview and the drain's rules (`pooldeck_cluster::objects`) against this file.
#
# The annotation `expected` is `STATE [KIND OWNER]`. The states `volume`, `bare` and `local` are losses that need consent.
# `evict` loses nothing, `terminating` is leaving already, `recreated` ignores the cordon, and the drain ignores `stays`.
# Fields that no rule reads are omitted.

defaults:
  - &bare {namespace: a, uid: u, creationTimestamp: "2026-01-01T00:00:00Z"}
  - &controller {apiVersion: apps/v1, uid: u, controller: true}
  - &batch_controller {apiVersion: batch/v1, uid: u, controller: true}
  - &owned
    namespace: a
    uid: u
    creationTimestamp: "2026-01-01T00:00:00Z"
    ownerReferences: &stateful [{apiVersion: apps/v1, uid: u, controller: true, kind: StatefulSet, name: db}]
  - &after_cordon {namespace: a, uid: u, creationTimestamp: "2026-03-01T00:00:00Z", ownerReferences: *stateful}
  - &spec
    nodeName: s01
    schedulerName: default-scheduler
    containers: &writer [{name: c, volumeMounts: [{name: v, mountPath: /data}]}]
  - &reader [{name: c, volumeMounts: [{name: v, mountPath: /v, readOnly: true}]}]
  - &empty_dir [{name: v, emptyDir: {}}]
  - &host_directory [{name: v, hostPath: {path: /srv/data, type: Directory}}]
  - &local_claim [{name: v, persistentVolumeClaim: {claimName: local}}]
  - &ephemeral [{name: v, ephemeral: {volumeClaimTemplate: {spec: {accessModes: [ReadWriteOnce]}}}}]
  - &csi {driver: example.org, volumeHandle: h}
  - &bound {phase: Bound}

nodes:
  - metadata: {name: s01}
    spec:
      unschedulable: true
      taints: [{key: node.kubernetes.io/unschedulable, effect: NoSchedule, timeAdded: "2026-02-01T00:00:00Z"}]
    status: {conditions: [{type: Ready, status: "True"}]}

replicasets:
  - metadata: {namespace: a, name: shop-5d9f, ownerReferences: [{<<: *controller, kind: Deployment, name: shop}]}
  - metadata: {namespace: a, name: adopted, ownerReferences: [{<<: *controller, kind: Deployment, name: shop}]}
  - metadata:
      namespace: a
      name: canary-5d9f
      ownerReferences: [{<<: *controller, apiVersion: argoproj.io/v1alpha1, kind: Rollout, name: canary}]

jobs:
  - metadata: {namespace: a, name: backup-29391040, ownerReferences: [{<<: *batch_controller, kind: CronJob, name: backup}]}
  - metadata: {namespace: a, name: migrate-20260104}
  - metadata: {namespace: a, name: "20260104"}

pods:
  # emptyDir and other volumes that are deleted with their pod
  - metadata: {<<: *owned, name: no-volumes, annotations: {expected: evict}}
    spec: {<<: *spec, containers: [{name: c}]}
  - metadata: {<<: *owned, name: config-map, annotations: {expected: evict}}
    spec: {<<: *spec, volumes: [{name: v, configMap: {name: settings}}]}
  - metadata: {<<: *owned, name: empty-dir, annotations: {expected: local StatefulSet db}}
    spec: {<<: *spec, volumes: *empty_dir}
  - metadata: {<<: *owned, name: empty-dir-with-limit, annotations: {expected: local}}
    spec: {<<: *spec, volumes: [{name: v, emptyDir: {sizeLimit: 1Gi}}]}
  - metadata: {<<: *owned, name: empty-dir-in-memory, annotations: {expected: evict}}
    spec: {<<: *spec, volumes: [{name: v, emptyDir: {medium: Memory, sizeLimit: 1Gi}}]}
  - metadata: {<<: *owned, name: empty-dir-read-only, annotations: {expected: evict}}
    spec: {<<: *spec, volumes: *empty_dir, containers: *reader}
  - metadata: {<<: *owned, name: empty-dir-on-tmp, annotations: {expected: evict}}
    spec: {<<: *spec, volumes: *empty_dir, containers: [{name: c, volumeMounts: [{name: v, mountPath: /tmp}]}]}
  - metadata:
      <<: *owned
      name: empty-dir-safe-to-evict
      annotations: {expected: evict, cluster-autoscaler.kubernetes.io/safe-to-evict: "true"}
    spec: {<<: *spec, volumes: *empty_dir}
  - metadata:
      <<: *owned
      name: host-safe-to-evict
      annotations: {expected: local, cluster-autoscaler.kubernetes.io/safe-to-evict: "true"}
    spec: {<<: *spec, volumes: *host_directory}
  - metadata:
      <<: *owned
      name: host-listed-as-disposable
      annotations: {expected: evict, cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes: "w, v"}
    spec: {<<: *spec, volumes: *host_directory}
  - metadata: {<<: *owned, name: ephemeral-network, annotations: {expected: local}}
    spec: {<<: *spec, volumes: *ephemeral}
  - metadata: {<<: *owned, name: ephemeral-local, annotations: {expected: volume}}
    spec: {<<: *spec, volumes: *ephemeral}
  - metadata: {<<: *owned, name: truncated, annotations: {expected: local, pooldeck/truncated: ""}}
    spec: *spec

  # hostPath types
  - metadata: {<<: *owned, name: host-untyped, annotations: {expected: local}}
    spec: {<<: *spec, volumes: [{name: v, hostPath: {path: /srv/data}}]}
  - metadata: {<<: *owned, name: host-empty-type, annotations: {expected: local}}
    spec: {<<: *spec, volumes: [{name: v, hostPath: {path: /srv/data, type: ""}}]}
  - metadata: {<<: *owned, name: host-directory, annotations: {expected: local}}
    spec: {<<: *spec, volumes: *host_directory}
  - metadata: {<<: *owned, name: host-new-directory, annotations: {expected: local}}
    spec: {<<: *spec, volumes: [{name: v, hostPath: {path: /srv/data, type: DirectoryOrCreate}}]}
  - metadata: {<<: *owned, name: host-file, annotations: {expected: local}}
    spec: {<<: *spec, volumes: [{name: v, hostPath: {path: /srv/app.sqlite, type: File}}]}
  - metadata: {<<: *owned, name: host-new-file, annotations: {expected: local}}
    spec: {<<: *spec, volumes: [{name: v, hostPath: {path: /srv/acme.json, type: FileOrCreate}}]}
  - metadata: {<<: *owned, name: host-socket, annotations: {expected: evict}}
    spec: {<<: *spec, volumes: [{name: v, hostPath: {path: /run/agent.sock, type: Socket}}]}
  - metadata: {<<: *owned, name: host-char-device, annotations: {expected: evict}}
    spec: {<<: *spec, volumes: [{name: v, hostPath: {path: /dev/net/tun, type: CharDevice}}]}
  - metadata: {<<: *owned, name: host-block-device, annotations: {expected: evict}}
    spec: {<<: *spec, volumes: [{name: v, hostPath: {path: /dev/sdb, type: BlockDevice}}]}

  # hostPath system paths
  - metadata: {<<: *owned, name: system-paths, annotations: {expected: evict}}
    spec:
      <<: *spec
      volumes:
        - {name: dev, hostPath: {path: /dev}}
        - {name: time, hostPath: {path: /etc/localtime, type: File}}
        - {name: proc, hostPath: {path: /proc}}
        - {name: sys, hostPath: {path: /sys, type: Directory}}
        - {name: containerd, hostPath: {path: /run/containerd/containerd.sock}}
        - {name: docker, hostPath: {path: /run/docker.sock}}
        - {name: old-docker, hostPath: {path: /var/run/docker.sock}}
        - {name: lock, hostPath: {path: /run/xtables.lock, type: FileOrCreate}}
      containers:
        - name: c
          volumeMounts:
            - {name: dev, mountPath: /a}
            - {name: time, mountPath: /b}
            - {name: proc, mountPath: /c}
            - {name: sys, mountPath: /d}
            - {name: containerd, mountPath: /e}
            - {name: docker, mountPath: /f}
            - {name: old-docker, mountPath: /g}
            - {name: lock, mountPath: /h}
  - metadata: {<<: *owned, name: machine-id, annotations: {expected: evict}}
    spec: {<<: *spec, volumes: [{name: v, hostPath: {path: /etc/machine-id}}]}
  - metadata: {<<: *owned, name: os-release, annotations: {expected: evict}}
    spec: {<<: *spec, volumes: [{name: v, hostPath: {path: /etc/os-release}}]}
  - metadata: {<<: *owned, name: timezone, annotations: {expected: evict}}
    spec: {<<: *spec, volumes: [{name: v, hostPath: {path: /etc/timezone}}]}
  - metadata: {<<: *owned, name: below-system-path, annotations: {expected: evict}}
    spec: {<<: *spec, volumes: [{name: v, hostPath: {path: /dev/shm/data}}]}

  # hostPath mounts
  - metadata: {<<: *owned, name: host-read-only, annotations: {expected: evict}}
    spec: {<<: *spec, volumes: *host_directory, containers: *reader}
  - metadata: {<<: *owned, name: host-unmounted, annotations: {expected: evict}}
    spec: {<<: *spec, volumes: [{name: v, configMap: {name: settings}}, {name: w, hostPath: {path: /srv/data}}]}
  - metadata: {<<: *owned, name: host-second-container, annotations: {expected: local}}
    spec:
      <<: *spec
      volumes: *host_directory
      containers: [{name: c}, {name: d, volumeMounts: [{name: v, mountPath: /v, readOnly: false}]}]
  - metadata: {<<: *owned, name: host-init-reader, annotations: {expected: evict}}
    spec: {<<: *spec, volumes: *host_directory, initContainers: *reader, containers: [{name: d}]}
  - metadata: {<<: *owned, name: host-init-writer, annotations: {expected: local}}
    spec: {<<: *spec, volumes: *host_directory, initContainers: *writer, containers: [{name: d}]}
  - metadata: {<<: *owned, name: host-sidecar-writer, annotations: {expected: local}}
    spec:
      <<: *spec
      volumes: *host_directory
      initContainers: [{name: sidecar, restartPolicy: Always, volumeMounts: [{name: v, mountPath: /v}]}]
      containers: *reader

  # PersistentVolumes, which are defined below
  - metadata: {<<: *owned, name: pv-local, annotations: {expected: volume StatefulSet db}}
    spec: {<<: *spec, volumes: *local_claim}
  - metadata: {<<: *owned, name: pv-host-path, annotations: {expected: volume}}
    spec: {<<: *spec, volumes: [{name: v, persistentVolumeClaim: {claimName: host-path}}]}
  - metadata: {<<: *owned, name: pv-among-others, annotations: {expected: volume}}
    spec:
      <<: *spec
      volumes:
        - {name: v, emptyDir: {}}
        - {name: w, persistentVolumeClaim: {claimName: nfs}}
        - {name: x, persistentVolumeClaim: {claimName: local}}
  - metadata: {<<: *owned, name: pv-nfs, annotations: {expected: evict}}
    spec: {<<: *spec, volumes: [{name: v, persistentVolumeClaim: {claimName: nfs}}]}
  - metadata: {<<: *owned, name: pv-released, annotations: {expected: evict}}
    spec: {<<: *spec, volumes: [{name: v, persistentVolumeClaim: {claimName: released}}]}
  - metadata: {<<: *owned, name: pv-other-namespace, namespace: b, annotations: {expected: evict}}
    spec: {<<: *spec, volumes: *local_claim}
  - metadata: {<<: *owned, name: pv-name-prefix, annotations: {expected: evict}}
    spec: {<<: *spec, volumes: [{name: v, persistentVolumeClaim: {claimName: loc}}]}
  - metadata: {<<: *owned, name: pv-invalid-name, annotations: {expected: evict}}
    spec: {<<: *spec, volumes: [{name: v, persistentVolumeClaim: {claimName: "* local\na forged u evict Pod x"}}]}
  - metadata: {<<: *owned, name: csi-this-node, annotations: {expected: volume}}
    spec: {<<: *spec, volumes: [{name: v, persistentVolumeClaim: {claimName: this-node}}]}
  - metadata: {<<: *owned, name: csi-hostname, annotations: {expected: volume}}
    spec: {<<: *spec, volumes: [{name: v, persistentVolumeClaim: {claimName: hostname}}]}
  - metadata: {<<: *owned, name: csi-zone, annotations: {expected: evict}}
    spec: {<<: *spec, volumes: [{name: v, persistentVolumeClaim: {claimName: zone}}]}
  - metadata: {<<: *owned, name: csi-two-values, annotations: {expected: evict}}
    spec: {<<: *spec, volumes: [{name: v, persistentVolumeClaim: {claimName: two-values}}]}
  - metadata: {<<: *owned, name: csi-two-terms, annotations: {expected: evict}}
    spec: {<<: *spec, volumes: [{name: v, persistentVolumeClaim: {claimName: two-terms}}]}
  - metadata: {<<: *owned, name: csi-other-operators, annotations: {expected: evict}}
    spec: {<<: *spec, volumes: [{name: v, persistentVolumeClaim: {claimName: other-operators}}]}

  # Owners
  - metadata: {<<: *bare, name: bare, annotations: {expected: bare}}
    spec: *spec
  - metadata: {<<: *bare, name: bare-with-empty-dir, annotations: {expected: bare}}
    spec: {<<: *spec, volumes: *empty_dir}
  - metadata: {<<: *bare, name: bare-with-volume, annotations: {expected: volume}}
    spec: {<<: *spec, volumes: *local_claim}
  - metadata:
      <<: *bare
      name: owner-is-no-controller
      annotations: {expected: bare}
      ownerReferences: [{apiVersion: apps/v1, uid: u, kind: DaemonSet, name: agent}]
    spec: *spec
  - metadata:
      <<: *bare
      name: operator-is-no-controller
      annotations: {expected: local Catalog main}
      ownerReferences: [{apiVersion: example.org/v1, uid: u, kind: Catalog, name: main, controller: false}]
    spec: {<<: *spec, volumes: *empty_dir}
  - metadata:
      <<: *bare
      name: deployment
      annotations: {expected: volume Deployment shop}
      labels: {app: shop, pod-template-hash: 5d9f}
      ownerReferences: [{<<: *controller, kind: ReplicaSet, name: shop-5d9f}]
    spec: {<<: *spec, volumes: *local_claim}
  - metadata:
      <<: *bare
      name: adopted
      annotations: {expected: local Deployment shop}
      ownerReferences: [{<<: *controller, kind: ReplicaSet, name: adopted}]
    spec: {<<: *spec, volumes: *empty_dir}
  - metadata:
      <<: *bare
      name: deleted-replica-set
      annotations: {expected: local ReplicaSet gone-5d9f}
      labels: {pod-template-hash: 5d9f}
      ownerReferences: [{<<: *controller, kind: ReplicaSet, name: gone-5d9f}]
    spec: {<<: *spec, volumes: *empty_dir}
  - metadata:
      <<: *bare
      name: rollout
      annotations: {expected: local ReplicaSet canary-5d9f}
      labels: {pod-template-hash: 5d9f}
      ownerReferences: [{<<: *controller, kind: ReplicaSet, name: canary-5d9f}]
    spec: {<<: *spec, volumes: *empty_dir}
  - metadata:
      <<: *bare
      name: cron-job
      annotations: {expected: local CronJob backup}
      ownerReferences: [{<<: *batch_controller, kind: Job, name: backup-29391040}]
    spec: {<<: *spec, volumes: *empty_dir}
  - metadata:
      <<: *bare
      name: job-with-date
      annotations: {expected: local Job migrate-20260104}
      ownerReferences: [{<<: *batch_controller, kind: Job, name: migrate-20260104}]
    spec: {<<: *spec, volumes: *empty_dir}
  - metadata:
      <<: *bare
      name: job-named-by-date
      annotations: {expected: local Job 20260104}
      ownerReferences: [{<<: *batch_controller, kind: Job, name: "20260104"}]
    spec: {<<: *spec, volumes: *empty_dir}
  - metadata:
      <<: *bare
      name: kruise
      annotations: {expected: local StatefulSet.apps.kruise.io db}
      ownerReferences: [{<<: *controller, apiVersion: apps.kruise.io/v1beta1, kind: StatefulSet, name: db}]
    spec: {<<: *spec, volumes: *empty_dir}
  - metadata:
      <<: *bare
      name: invalid-owner
      annotations: {expected: bare Pod invalid-owner}
      ownerReferences: [{<<: *controller, kind: My Kind, name: "x\ny"}]
    spec: {<<: *spec, volumes: *empty_dir}
  - metadata:
      <<: *bare
      name: owned-by-pod
      annotations: {expected: bare Pod driver}
      ownerReferences: [{<<: *controller, apiVersion: v1, kind: Pod, name: driver}]
    spec: *spec
  - metadata:
      <<: *bare
      name: daemon-set
      annotations: {expected: stays}
      ownerReferences: [{<<: *controller, kind: DaemonSet, name: agent}]
    spec: {<<: *spec, volumes: *host_directory}
  - metadata: {<<: *bare, name: mirror, annotations: {expected: stays, kubernetes.io/config.mirror: hash}}
    spec: {<<: *spec, volumes: *host_directory}
  - metadata: {<<: *bare, name: other-node, annotations: {expected: stays}}
    spec: {<<: *spec, nodeName: s02}

  # Pods that have finished or are being deleted
  - metadata: {<<: *bare, name: succeeded, annotations: {expected: evict}}
    spec: {<<: *spec, volumes: *empty_dir}
    status: {phase: Succeeded}
  - metadata: {<<: *owned, name: failed, annotations: {expected: evict}}
    spec: {<<: *spec, volumes: *local_claim}
    status: {phase: Failed}
  - metadata:
      <<: *owned
      name: terminating
      annotations: {expected: terminating}
      deletionTimestamp: "2026-03-01T00:00:00Z"
      deletionGracePeriodSeconds: 30
      finalizers: [x/a]
    spec: {<<: *spec, volumes: *local_claim}
  - metadata:
      <<: *bare
      name: finalizers
      annotations: {expected: terminating}
      deletionTimestamp: "2026-03-01T00:00:00Z"
      deletionGracePeriodSeconds: 0
      finalizers: [x/a, x/b]
    spec: *spec
  - metadata: &held
      namespace: a
      name: succeeded-with-finalizer
      annotations: {expected: terminating}
      deletionTimestamp: "2026-03-01T00:00:00Z"
      deletionGracePeriodSeconds: 0
      finalizers: [x/a]
    spec: *spec
    status: {phase: Succeeded}
  - metadata:
      <<: *held
      name: daemon-set-with-finalizer
      annotations: {expected: stays}
      ownerReferences: [{<<: *controller, kind: DaemonSet, name: agent}]
    spec: *spec

  # Pods that ignore the cordon
  - metadata: {<<: *after_cordon, name: other-scheduler, annotations: {expected: recreated}}
    spec: {<<: *spec, schedulerName: custom}
  - metadata: {<<: *after_cordon, name: tolerates-all, annotations: {expected: recreated}}
    spec: {<<: *spec, tolerations: [{operator: Exists}]}
  - metadata: {<<: *after_cordon, name: tolerates-cordon, annotations: {expected: recreated}}
    spec: {<<: *spec, tolerations: [{key: node.kubernetes.io/unschedulable, operator: Exists, effect: NoSchedule}]}
  - metadata:
      <<: *after_cordon
      name: created-with-node-name
      annotations: {expected: recreated}
      managedFields: [{manager: kube-controller-manager, fieldsV1: {"f:spec": {"f:nodeName": {}}}}]
    spec: *spec
  - metadata:
      <<: *after_cordon
      name: scheduled-late
      annotations: {expected: local}
      managedFields: [{manager: kube-controller-manager, fieldsV1: {"f:spec": {"f:containers": {}}}}]
    spec:
      <<: *spec
      volumes: *empty_dir
      tolerations: [{key: gpu, operator: Exists}, {operator: Exists, effect: NoExecute}]
  - metadata: {<<: *owned, name: tolerates-all-before-cordon, annotations: {expected: evict}}
    spec: {<<: *spec, tolerations: [{operator: Exists}]}
  - metadata: {<<: *after_cordon, name: bare-after-cordon, ownerReferences: [], annotations: {expected: bare}}
    spec: {<<: *spec, tolerations: [{operator: Exists}]}

persistentvolumes:
  - metadata: {name: local}
    spec: {claimRef: {namespace: a, name: local}, local: {path: /mnt/disk}}
    status: *bound
  - metadata: {name: host-path}
    spec: {claimRef: {namespace: a, name: host-path}, hostPath: {path: /srv/data}}
    status: *bound
  - metadata: {name: nfs}
    spec: {claimRef: {namespace: a, name: nfs}, nfs: {server: nas, path: /data}}
    status: *bound
  # Its claim was deleted, and another claim has taken the name.
  - metadata: {name: released}
    spec: {claimRef: {namespace: a, name: released}, local: {path: /mnt/disk}}
    status: {phase: Released}
  - metadata: {name: available}
    spec: {local: {path: /mnt/disk}}
    status: {phase: Available}
  - metadata: {name: ephemeral-local}
    spec: {claimRef: {namespace: a, name: ephemeral-local-v}, local: {path: /mnt/disk}}
    status: *bound
  - metadata: {name: ephemeral-network}
    spec: {claimRef: {namespace: a, name: ephemeral-network-v}, csi: *csi}
    status: *bound
  - metadata: {name: this-node}
    spec:
      claimRef: {namespace: a, name: this-node}
      csi: *csi
      nodeAffinity:
        required:
          nodeSelectorTerms:
            - matchExpressions:
                - {key: topology.kubernetes.io/zone, operator: In, values: [east]}
                - {key: topology.topolvm.io/node, operator: In, values: [s01]}
    status: *bound
  # A node's hostname label can differ from its name.
  - metadata: {name: hostname}
    spec:
      claimRef: {namespace: a, name: hostname}
      csi: *csi
      nodeAffinity:
        required:
          nodeSelectorTerms:
            - matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [s01.example.org]}]
    status: *bound
  - metadata: {name: zone}
    spec:
      claimRef: {namespace: a, name: zone}
      csi: *csi
      nodeAffinity:
        required:
          nodeSelectorTerms:
            - matchExpressions: [{key: topology.kubernetes.io/zone, operator: In, values: [east]}]
    status: *bound
  - metadata: {name: two-values}
    spec:
      claimRef: {namespace: a, name: two-values}
      csi: *csi
      nodeAffinity:
        required:
          nodeSelectorTerms:
            - matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [s01, s02]}]
    status: *bound
  - metadata: {name: two-terms}
    spec:
      claimRef: {namespace: a, name: two-terms}
      csi: *csi
      nodeAffinity:
        required:
          nodeSelectorTerms:
            - matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [s01]}]
            - matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [s02]}]
    status: *bound
  - metadata: {name: other-operators}
    spec:
      claimRef: {namespace: a, name: other-operators}
      csi: *csi
      nodeAffinity:
        required:
          nodeSelectorTerms:
            - matchExpressions:
                - {key: kubernetes.io/hostname, operator: NotIn, values: [s02]}
                - {key: example.org/peer, operator: NotIn, values: [s01]}
                - {key: example.org/storage, operator: Exists}
    status: *bound
