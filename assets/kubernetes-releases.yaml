# The Kubernetes minor versions that new pools can use, oldest first.
#
# version:     the patch release that a minor version such as `1.36` selects
# end_of_life: the last day of upstream support, from https://kubernetes.io/releases/
# containerd:  the oldest containerd 2 in the "Kubernetes Support" table of containerd's RELEASES.md
# containerd_series: the versions of which the newest is installed. Docker's repository updates only its newest series.
# images:      what `kubeadm config images list` prints for `version`, besides the kube-* images
# removed_feature_gates: those that test/compatibility_lifecycle/reference/versioned_feature_list.yaml in the Kubernetes
#              repository lists for the previous minor version, but not for this one
- version: 1.35.12
  end_of_life: 2027-02-28
  containerd: 2.1.5
  containerd_series: "2"
  images: ["etcd:3.6.6-0", "coredns/coredns:v1.13.1", "pause:3.10.1"]
- version: 1.36.8
  end_of_life: 2027-06-28
  containerd: 2.2.0
  containerd_series: "2"
  images: ["etcd:3.6.8-0", "coredns/coredns:v1.14.2", "pause:3.10.2"]
- version: 1.37.3
  end_of_life: 2027-10-28
  containerd: 2.3.0
  containerd_series: "2"
  images: ["etcd:3.7.0-0", "coredns/coredns:v1.14.6", "pause:3.10.2"]
  removed_feature_gates: [
    APIServerTracing, AnonymousAuthConfigurableEndpoints, AnyVolumeDataSource, AuthorizeNodeWithSelectors,
    AuthorizeWithSelectors, BtreeWatchCache, ConsistentListFromCache, GangScheduling, JobBackoffLimitPerIndex,
    JobPodReplacementPolicy, JobSuccessPolicy, LogarithmicScaleDown, OrderedNamespaceDeletion,
    PodLifecycleSleepAction, PodLifecycleSleepActionAllowZero, PreventStaticPodAPIReferences,
    RelaxedDNSSearchValidation, ResilientWatchCacheInitialization, RetryGenerateName, SchedulerQueueingHints,
    SidecarContainers, StreamingCollectionEncodingToJSON, StreamingCollectionEncodingToProtobuf,
    StructuredAuthenticationConfiguration, WorkloadAwarePreemption,
    ]
# From v1.38.0-rc.0, whose images may differ from those of the release. containerd's table had no row for 1.38.
- version: 1.38.0
  end_of_life: 2028-02-28
  containerd: 2.3.0
  containerd_series: "2"
  removed_feature_gates: [
    AggregatedDiscoveryRemoveBetaType, AllowOverwriteTerminationGracePeriodSeconds, CRDValidationRatcheting,
    CustomResourceFieldSelectors, DisableAllocatorDualWrite, DynamicResourceAllocation, ExecProbeTimeout,
    InPlacePodVerticalScaling, JobManagedBy, KubeletTracing, MatchLabelKeysInPodAffinity, MultiCIDRServiceAllocator,
    NFTablesProxyMode, NodeSwap, PodGroupPreemptionPolicy, PodSchedulingReadiness, PreferSameTrafficDistribution,
    RecoverVolumeExpansionFailure, RecursiveReadOnlyMounts, RelaxedEnvironmentVariableValidation,
    SeparateTaintEvictionController, ServiceAccountTokenJTI, ServiceAccountTokenNodeBinding,
    ServiceAccountTokenNodeBindingValidation, ServiceAccountTokenPodNodeInfo, SupplementalGroupsPolicy,
    SystemdWatchdog, WinDSR, WinOverlay, WindowsHostNetwork,
    ]
