# The fields that the inventory's overrides can name, from the Kubernetes 1.37 configuration APIs:
# kubeadm.k8s.io/v1beta4, kubelet.config.k8s.io/v1beta1 and kubeproxy.config.k8s.io/v1alpha1.
#
# A type is string, number, boolean, a list of one type, or a mapping in which "*" matches any key.
# The content of a null field is not checked.
cluster_configuration:
  apiServer:
    certSANs: [string]
    extraArgs: [{ name: string, value: string }]
    extraEnvs: [{ name: string, value: string, valueFrom: null }]
    extraVolumes: [{ name: string, hostPath: string, mountPath: string, readOnly: boolean, pathType: string }]
  caCertificateValidityPeriod: string
  certificateValidityPeriod: string
  certificatesDir: string
  clusterName: string
  controlPlaneEndpoint: string
  controllerManager:
    extraArgs: [{ name: string, value: string }]
    extraEnvs: [{ name: string, value: string, valueFrom: null }]
    extraVolumes: [{ name: string, hostPath: string, mountPath: string, readOnly: boolean, pathType: string }]
  dns: { imageRepository: string, imageTag: string, disabled: boolean }
  encryptionAlgorithm: string
  etcd:
    external:
      caFile: string
      certFile: string
      endpoints: [string]
      httpEndpoints: [string]
      keyFile: string
    local:
      dataDir: string
      extraArgs: [{ name: string, value: string }]
      extraEnvs: [{ name: string, value: string, valueFrom: null }]
      imageRepository: string
      imageTag: string
      peerCertSANs: [string]
      serverCertSANs: [string]
  featureGates: { "*": boolean }
  imageRepository: string
  kubernetesVersion: string
  networking: { serviceSubnet: string, podSubnet: string, dnsDomain: string }
  proxy: { disabled: boolean }
  scheduler:
    extraArgs: [{ name: string, value: string }]
    extraEnvs: [{ name: string, value: string, valueFrom: null }]
    extraVolumes: [{ name: string, hostPath: string, mountPath: string, readOnly: boolean, pathType: string }]
kubelet_configuration:
  address: string
  allowedUnsafeSysctls: [string]
  authentication:
    anonymous: { enabled: boolean }
    webhook: { enabled: boolean, cacheTTL: string }
    x509: { clientCAFile: string }
  authorization:
    mode: string
    webhook: { cacheAuthorizedTTL: string, cacheUnauthorizedTTL: string }
  cgroupDriver: string
  cgroupRoot: string
  cgroupsPerQOS: boolean
  clusterDNS: [string]
  clusterDomain: string
  configMapAndSecretChangeDetectionStrategy: string
  containerLogMaxFiles: number
  containerLogMaxSize: string
  containerLogMaxWorkers: number
  containerLogMonitorInterval: string
  containerRuntimeEndpoint: string
  contentType: string
  cpuCFSQuota: boolean
  cpuCFSQuotaPeriod: string
  cpuManagerPolicy: string
  cpuManagerPolicyOptions: { "*": string }
  cpuManagerReconcilePeriod: string
  crashLoopBackOff: { maxContainerRestartPeriod: string }
  defaultPodSysctls: { "*": string }
  enableContentionProfiling: boolean
  enableControllerAttachDetach: boolean
  enableDebugFlagsHandler: boolean
  enableDebuggingHandlers: boolean
  enableProfilingHandler: boolean
  enableServer: boolean
  enableSystemLogHandler: boolean
  enableSystemLogQuery: boolean
  enforceNodeAllocatable: [string]
  eventBurst: number
  eventRecordQPS: number
  evictionHard: { "*": string }
  evictionMaxPodGracePeriod: number
  evictionMinimumReclaim: { "*": string }
  evictionPressureTransitionPeriod: string
  evictionSoft: { "*": string }
  evictionSoftGracePeriod: { "*": string }
  failCgroupV1: boolean
  failSwapOn: boolean
  featureGates: { "*": boolean }
  fileCheckFrequency: string
  hairpinMode: string
  healthzBindAddress: string
  healthzPort: number
  httpCheckFrequency: string
  imageGCHighThresholdPercent: number
  imageGCLowThresholdPercent: number
  imageMaximumGCAge: string
  imageMinimumGCAge: string
  imagePullCredentialsVerificationPolicy: string
  imageServiceEndpoint: string
  iptablesDropBit: number
  iptablesMasqueradeBit: number
  kernelMemcgNotification: boolean
  kubeAPIBurst: number
  kubeAPIQPS: number
  kubeReserved: { "*": string }
  kubeReservedCgroup: string
  kubeletCgroups: string
  localStorageCapacityIsolation: boolean
  logging: null
  makeIPTablesUtilChains: boolean
  maxOpenFiles: number
  maxParallelImagePulls: number
  maxPods: number
  memoryManagerPolicy: string
  memoryReservationPolicy: string
  memorySwap: { swapBehavior: string }
  memoryThrottlingFactor: number
  mergeDefaultEvictionSettings: boolean
  nodeLeaseDurationSeconds: number
  nodeStatusMaxImages: number
  nodeStatusReportFrequency: string
  nodeStatusUpdateFrequency: string
  oomScoreAdj: number
  podCIDR: string
  podLogsDir: string
  podPidsLimit: number
  podsPerCore: number
  port: number
  preloadedImagesVerificationAllowlist: [string]
  protectKernelDefaults: boolean
  providerID: string
  qosReserved: { "*": string }
  readOnlyPort: number
  registerNode: boolean
  registerWithTaints: [null]
  registryBurst: number
  registryPullQPS: number
  reservedMemory: [{ numaNode: number, limits: null }]
  reservedSystemCPUs: string
  resolvConf: string
  rotateCertificates: boolean
  runOnce: boolean
  runtimeRequestTimeout: string
  seccompDefault: boolean
  serializeImagePulls: boolean
  serverTLSBootstrap: boolean
  showHiddenMetricsForVersion: string
  shutdownGracePeriod: string
  shutdownGracePeriodByPodPriority: [{ priority: number, shutdownGracePeriodSeconds: number }]
  shutdownGracePeriodCriticalPods: string
  singleProcessOOMKill: boolean
  staticPodPath: string
  staticPodURL: string
  staticPodURLHeader: { "*": [string] }
  streamingConnectionIdleTimeout: string
  syncFrequency: string
  systemCgroups: string
  systemReserved: { "*": string }
  systemReservedCgroup: string
  tlsCertFile: string
  tlsCipherSuites: [string]
  tlsCurvePreferences: [number]
  tlsMinVersion: string
  tlsPrivateKeyFile: string
  topologyManagerPolicy: string
  topologyManagerPolicyOptions: { "*": string }
  topologyManagerScope: string
  tracing: null
  userNamespaces: { idsPerPod: number }
  volumePluginDir: string
  volumeStatsAggPeriod: string
kube_proxy_configuration:
  bindAddress: string
  bindAddressHardFail: boolean
  clientConnection: null
  clusterCIDR: string
  configSyncPeriod: string
  conntrack:
    maxPerCore: number
    min: number
    tcpBeLiberal: boolean
    tcpCloseWaitTimeout: string
    tcpEstablishedTimeout: string
    udpStreamTimeout: string
    udpTimeout: string
  detectLocal: { bridgeInterface: string, interfaceNamePrefix: string }
  detectLocalMode: string
  enableProfiling: boolean
  featureGates: { "*": boolean }
  healthzBindAddress: string
  hostnameOverride: string
  iptables:
    localhostNodePorts: boolean
    masqueradeAll: boolean
    masqueradeBit: number
    minSyncPeriod: string
    syncPeriod: string
  ipvs:
    excludeCIDRs: [string]
    minSyncPeriod: string
    scheduler: string
    strictARP: boolean
    syncPeriod: string
    tcpFinTimeout: string
    tcpTimeout: string
    udpTimeout: string
  logging: null
  metricsBindAddress: string
  mode: string
  nftables:
    masqueradeAll: boolean
    masqueradeBit: number
    minSyncPeriod: string
    syncPeriod: string
  nodePortAddresses: [string]
  oomScoreAdj: number
  portRange: string
  showHiddenMetricsForVersion: string
  windowsRunAsService: boolean
  winkernel:
    enableDSR: boolean
    forwardHealthCheckVip: boolean
    networkName: string
    rootHnsEndpointName: string
    sourceVip: string
