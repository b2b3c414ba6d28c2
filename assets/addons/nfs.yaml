name: nfs
version: v4.13.4
description: PersistentVolumes on an NFS export (csi-driver-nfs)
unverified: true
provides: [storage]
class: nfs.csi.k8s.io
settings:
  server:
    description: host name or address of the NFS server
    immutable: true
  path:
    description: exported directory, in which each volume gets a subdirectory
    immutable: true
  default_class:
    type: boolean
    description: make the StorageClass `nfs` the default
    default: true
images:
  - registry.k8s.io/sig-storage/nfsplugin:v4.13.4
  - registry.k8s.io/sig-storage/csi-provisioner:v6.3.0
  - registry.k8s.io/sig-storage/csi-resizer:v2.2.0
  - registry.k8s.io/sig-storage/csi-snapshotter:v8.6.0
  - registry.k8s.io/sig-storage/livenessprobe:v2.19.0
  - registry.k8s.io/sig-storage/csi-node-driver-registrar:v2.17.0
nodes:
  deb_packages: [nfs-common]
  rpm_packages: [nfs-utils]
nfs_export: "{{ settings.server }}:{{ settings.path }}"
manifests:
  - url: https://raw.githubusercontent.com/kubernetes-csi/csi-driver-nfs/v4.13.4/deploy/v4.13.4/rbac-csi-nfs.yaml
    sha256: 312de689d07627330d8280e50d7b51357e0b5f5ca0d8aa75794aec460ee4cff0
  - url: https://raw.githubusercontent.com/kubernetes-csi/csi-driver-nfs/v4.13.4/deploy/v4.13.4/csi-nfs-driverinfo.yaml
    sha256: fa2bba4674821b3317d1e016f3c9d54abe04fcdc6fed3fce9e58994c8311c4a0
  - url: https://raw.githubusercontent.com/kubernetes-csi/csi-driver-nfs/v4.13.4/deploy/v4.13.4/csi-nfs-controller.yaml
    sha256: dcc1aa5188c93bea3a3239175ce4e9ac577702818c4fb9fa611a0039aa5ab255
  - url: https://raw.githubusercontent.com/kubernetes-csi/csi-driver-nfs/v4.13.4/deploy/v4.13.4/csi-nfs-node.yaml
    sha256: b66104b44d4569c926e11af5c6c3858fbc38fd16099b206fc4a0dc0f7fcd94d2
template: |
  apiVersion: storage.k8s.io/v1
  kind: StorageClass
  metadata:
    name: nfs
    annotations: {storageclass.kubernetes.io/is-default-class: "{{ settings.default_class | tojson }}"}
  provisioner: nfs.csi.k8s.io
  parameters:
    server: {{ settings.server | tojson }}
    share: {{ settings.path | tojson }}
    subDir: {{ pool.name }}/${pvc.metadata.namespace}-${pvc.metadata.name}-${pv.metadata.name}
  reclaimPolicy: Retain
  allowVolumeExpansion: true
  mountOptions: [nfsvers=4.1]
