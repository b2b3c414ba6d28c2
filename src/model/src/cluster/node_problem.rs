//! The Node conditions that node-problem-detector sets, if a site has installed it.

use serde::{Deserialize, Serialize};

/// A condition type from the `config/` directory of kubernetes/node-problem-detector. `FromStr` and
/// `Display` use its name on the Node.
///
/// Other conditions are ignored, because some, such as `EtcdIsVoter`, are true on a healthy node. So
/// are `KubeletUnhealthy` and `ContainerRuntimeUnhealthy`, which repeat the Node's readiness.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Serialize,
    Deserialize,
    strum::Display,
    strum::EnumString,
)]
pub enum NodeProblem {
    KernelDeadlock,
    CperHardwareErrorFatal,
    XfsShutdown,
    ReadonlyFilesystem,
    FrequentUnregisterNetDevice,
    FrequentContainerdRestart,
    FrequentKubeletRestart,
    #[strum(serialize = "NTPProblem")]
    NtpProblem,
}

impl NodeProblem {
    /// Returns the operator's next action on the node.
    pub const fn remedy(self) -> &'static str {
        match self {
            Self::KernelDeadlock | Self::FrequentUnregisterNetDevice => {
                "see `journalctl -k`, then reboot the server"
            }
            Self::CperHardwareErrorFatal => "replace the part that the BMC's event log names",
            Self::XfsShutdown | Self::ReadonlyFilesystem => {
                "check `dmesg` for I/O errors, repair the file system and reboot the server"
            }
            Self::FrequentContainerdRestart => "see `journalctl -u containerd`",
            Self::FrequentKubeletRestart => "see `journalctl -u kubelet`",
            Self::NtpProblem => "start the server's NTP service",
        }
    }
}
