//! A server's GPUs, disks and network link, and the faults of its hardware.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    disks::{Disk, UnmonitoredDisk},
    network_mount::NetworkMount,
    preflight::PreflightFinding,
    stored_data::StoredData,
};
use crate::{
    Bytes, Capacity, ExpectedHardware, Facts, cluster::scheduling::is_default, text::plural::count,
};

/// The share of the expected memory that a server must report. Firmware and the kernel reserve a
/// few percent of the installed memory, and the amount varies.
pub const MIN_MEMORY_PERCENT: u64 = 94;

/// The hardware that the probe reports besides [`Capacity`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[expect(clippy::struct_excessive_bools, reason = "independent properties")]
pub struct Devices {
    pub cpu_model: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub gpus: Vec<Gpu>,
    /// Whether `nvidia-ctk` is installed, which gives containers access to NVIDIA GPUs.
    #[serde(skip_serializing_if = "is_default")]
    pub nvidia_toolkit: bool,
    pub disks: Vec<Disk>,
    /// Whether etcd's directory would be on solid-state storage. `false` if that is unknown.
    #[serde(skip_serializing_if = "is_default")]
    pub has_ssd_for_etcd: bool,
    /// Speed of the fastest network interface, in Mbit/s.
    pub link_speed: Option<u32>,
    /// Whether the server is a virtual machine.
    #[serde(skip_serializing_if = "is_default")]
    pub is_virtual: bool,
    /// The disks whose health is unknown, ordered by the reason. Empty for a virtual machine.
    #[serde(skip_serializing_if = "is_default")]
    pub unmonitored_disks: Vec<UnmonitoredDisk>,
    /// The internal disks that earlier probes found, and that have not been replaced.
    #[serde(skip_serializing_if = "is_default")]
    pub missing_disks: Vec<Disk>,
    /// Faults of the disks, memory and file systems. An error is a fault that needs a replacement.
    #[serde(skip_serializing_if = "is_default")]
    pub faults: Vec<PreflightFinding>,
    /// The largest capacity that earlier probes found, while some of it is missing.
    #[serde(skip_serializing_if = "is_default")]
    pub previous_capacity: Option<Capacity>,
    /// The GPU model that earlier probes found, while hardware is missing.
    #[serde(skip_serializing_if = "is_default")]
    pub previous_gpu_model: Option<String>,
    /// `None` if the server has no volume of the add-on `local-path`.
    #[serde(skip_serializing_if = "is_default")]
    pub local_volumes: Option<LocalVolumes>,
    #[serde(skip_serializing_if = "is_default")]
    pub network_mounts: BTreeSet<NetworkMount>,
    /// The data of Ceph and Longhorn. Read it through
    /// [`DataRecord`](crate::fleet::data_record::DataRecord), which outlasts the cached facts.
    #[serde(skip_serializing_if = "is_default")]
    pub replicas: StoredData,
    /// `lsblk` failed or timed out, so `replicas` may lack a Ceph disk.
    #[serde(skip_serializing_if = "is_default")]
    pub signatures_unknown: bool,
}

/// The volumes in `/var/lib/pooldeck-volumes`, whether or not Kubernetes still knows them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalVolumes {
    pub count: u32,
    /// The claims of up to three of them, as `NAMESPACE/NAME`.
    pub claims: Vec<String>,
}

#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    Serialize,
    Deserialize,
    JsonSchema,
    strum::Display,
    strum::EnumString,
)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum GpuVendor {
    Nvidia,
    Amd,
}

impl GpuVendor {
    /// Returns the extended resource that the vendor's device plugin advertises.
    pub const fn resource(self) -> &'static str {
        match self {
            Self::Nvidia => "nvidia.com/gpu",
            Self::Amd => "amd.com/gpu",
        }
    }
}

/// Sums the GPUs among extended resources, including NVIDIA's MIG instances and shared GPUs.
pub fn count_gpus<'a>(resources: impl IntoIterator<Item = (&'a String, &'a u64)>) -> u64 {
    let prefixes = ["nvidia.com/gpu", "nvidia.com/mig-", "amd.com/gpu"];
    resources
        .into_iter()
        .filter(|(name, _)| prefixes.iter().any(|prefix| name.starts_with(prefix)))
        .fold(0, |sum, (_, count)| sum.saturating_add(*count))
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gpu {
    pub vendor: GpuVendor,
    /// The product name, or the PCI device ID if no driver or `pci.ids` file names it.
    pub model: String,
    /// `None` without the vendor's driver and tools.
    pub memory: Option<Bytes>,
    /// Whether the vendor's compute driver is bound to it.
    pub has_driver: bool,
}

impl Devices {
    /// Returns the model of the first GPU, even if that has disappeared.
    pub fn gpu_model(&self) -> Option<&str> {
        let current = self.gpus.first().map(|gpu| &gpu.model);
        current
            .or(self.previous_gpu_model.as_ref())
            .map(String::as_str)
    }

    /// Lists the GPUs by model: `2 × NVIDIA A100 (80 GiB)`. Empty if there are none.
    pub fn describe_gpus(&self) -> String {
        let groups = self.gpus.chunk_by(|a, b| a.model == b.model).map(|same| {
            let memory = same[0].memory.map(|memory| format!(" ({memory})"));
            format!(
                "{} × {}{}",
                same.len(),
                same[0].model,
                memory.unwrap_or_default()
            )
        });
        groups.collect::<Vec<_>>().join(", ")
    }

    /// Formats the link speed: `25 Gbit/s`.
    pub fn describe_link(&self) -> Option<String> {
        Some(format!("{} Gbit/s", f64::from(self.link_speed?) / 1000.0))
    }

    /// Returns the fault for which the server should be replaced, if it has one.
    pub fn serious_fault(&self) -> Option<&PreflightFinding> {
        self.faults.iter().find(|fault| fault.is_error())
    }

    /// Checks the software that pods need to use the GPUs. pooldeck does not install it.
    pub(crate) fn check_gpu_software(&self) -> Option<PreflightFinding> {
        const ALTERNATIVE: &str =
            "or set `pooldeck_use_gpus: false` to use the server without its GPUs";

        if let Some(gpu) = self.gpus.iter().find(|gpu| !gpu.has_driver) {
            let message = format!("the GPU {} has no driver", gpu.model);
            let remedy = format!("install the vendor's driver, {ALTERNATIVE}");
            return Some(PreflightFinding::error("gpu-driver", &message, &remedy));
        }

        let needs_toolkit = self.gpus.iter().any(|gpu| gpu.vendor == GpuVendor::Nvidia);
        if needs_toolkit && !self.nvidia_toolkit {
            let remedy =
                format!("install the package nvidia-container-toolkit-base, {ALTERNATIVE}");
            let message = "the NVIDIA Container Toolkit is missing";
            return Some(PreflightFinding::error("gpu-toolkit", message, &remedy));
        }

        None
    }
}

impl Facts {
    /// Treats the server as one without GPUs.
    pub fn ignore_gpus(&mut self) {
        self.capacity.gpus = 0;
        self.devices.gpus.clear();
    }

    /// Adds a fault if the `earlier` probe of the same machine found more CPUs, memory, GPUs or
    /// disks. A dimension that meets the inventory's `expected` value is not a fault.
    pub fn detect_missing_hardware(&mut self, earlier: &Self, expected: ExpectedHardware) {
        let now = self.capacity;
        // Zero means that the probe could not read the value.
        if self.machine != earlier.machine || now.cores == 0 || now.memory.0 == 0 {
            return;
        }

        self.devices
            .detect_missing_disks(&earlier.devices, expected.disks);

        // Compare with the largest capacity seen, or the fault would vanish at the next probe.
        let before = earlier
            .capacity
            .max(earlier.devices.previous_capacity.unwrap_or_default());
        // A balloon driver changes the memory of a virtual machine.
        let lacks_memory = !self.devices.is_virtual
            && is_less_memory(now.memory, before.memory)
            && expected
                .memory
                .is_none_or(|expected| is_less_memory(now.memory, expected));

        let (message, variable) = if is_count_short(now.gpus, before.gpus, expected.gpus) {
            let gpus = count(now.gpus as usize, "GPU");
            (format!("has {gpus} instead of {}", before.gpus), "gpus")
        } else if is_count_short(now.cores, before.cores, expected.cores) {
            let message = format!("has {} instead of {}", now.cpus(), before.cores);
            (message, "cores")
        } else if lacks_memory {
            let message = format!("has {} of memory instead of {}", now.memory, before.memory);
            (message, "memory")
        } else {
            return;
        };

        let remedy = format!(
            "check the hardware; if this is intended, set `pooldeck_expect_{variable}` in the inventory"
        );
        self.devices.faults.insert(
            0,
            PreflightFinding::error("missing-hardware", &message, &remedy),
        );
        self.devices.previous_capacity = Some(before);
        self.devices.previous_gpu_model = earlier.devices.gpu_model().map(str::to_owned);
    }
}

/// Returns whether a count has dropped, and is also below any value that the inventory expects.
fn is_count_short(now: u32, before: u32, expected: Option<u32>) -> bool {
    now < before && expected.is_none_or(|expected| now < expected)
}

/// Returns whether `memory` is below `reference` by more than the firmware and kernel may reserve.
fn is_less_memory(memory: Bytes, reference: Bytes) -> bool {
    memory.0 < reference.0 / 100 * MIN_MEMORY_PERCENT
}
