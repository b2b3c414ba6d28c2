//! A pool size that is given as the pods that must fit, such as `60x1,4GiB`.

use std::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};

use crate::{
    Bytes, Capacity, Diagnostic,
    cluster::pods::Resources,
    text::plural::{count, count_formatted},
    units::quantity::parse_milli,
};

/// Kubernetes supports 150,000 pods in a cluster.
const MAX_PODS: u32 = 150_000;

const PODS_OUT_OF_RANGE: &str = "the number of pods must be from 1 to 150000";

/// A number of equal pods, and how many server failures they must outlast.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "UncheckedFit")]
#[non_exhaustive]
pub struct Fit {
    pub pods: u32,
    /// The requests of one pod.
    pub requests: Resources,
    /// The GPUs of one pod.
    pub gpus: u32,
    /// The pods must still fit after any this many servers have failed.
    pub survive: u8,
}

/// The fields of a [`Fit`] as they were parsed, stored or sent by a client.
#[derive(Deserialize)]
struct UncheckedFit {
    pods: u32,
    requests: Resources,
    gpus: u32,
    survive: u8,
}

/// The only constructor, which parsing and deserialization both use.
impl TryFrom<UncheckedFit> for Fit {
    type Error = &'static str;

    fn try_from(fit: UncheckedFit) -> Result<Self, Self::Error> {
        if !(1..=MAX_PODS).contains(&fit.pods) {
            return Err(PODS_OUT_OF_RANGE);
        }
        if fit.requests.millicores > u64::from(u32::MAX) {
            return Err("the CPU request is too large");
        }

        Ok(Self {
            pods: fit.pods,
            requests: fit.requests,
            gpus: fit.gpus,
            survive: fit.survive,
        })
    }
}

impl Fit {
    #[must_use]
    pub const fn surviving(self, survive: u8) -> Self {
        Self { survive, ..self }
    }

    /// Returns the requests of `pods` pods, with the cores rounded up.
    pub fn total(self, pods: u32) -> Capacity {
        let Resources { millicores, memory } = self.requests.times(pods);
        let cores = u32::try_from(millicores.div_ceil(1000)).unwrap_or(u32::MAX);
        Capacity::new(cores, memory).with_gpus(self.gpus.saturating_mul(pods))
    }

    /// Formats the pods in words: `60 pods of 1 core, 4 GiB`.
    pub fn describe_pods(self) -> String {
        let gpus = Capacity::default().with_gpus(self.gpus).gpu_suffix();
        let cores = count_formatted(&self.cores(), "core");
        format!(
            "{} of {cores}, {}{gpus}",
            count(self.pods as usize, "pod"),
            self.requests.memory
        )
    }

    /// Like [`Self::describe_pods`], followed by the failures: `... after 1 server failure`.
    pub fn describe(self) -> String {
        match self.survive {
            0 => self.describe_pods(),
            failures => format!(
                "{} after {}",
                self.describe_pods(),
                count(failures.into(), "server failure")
            ),
        }
    }

    /// Formats the CPU request of one pod in cores, without trailing zeros: `0.25`.
    fn cores(self) -> String {
        let text = format!(
            "{}.{:03}",
            self.requests.millicores / 1000,
            self.requests.millicores % 1000
        );
        text.trim_end_matches('0').trim_end_matches('.').to_owned()
    }
}

/// Parses `PODSxCPU,MEMORY[,Ngpu]`. The result survives no failure.
impl FromStr for Fit {
    type Err = Diagnostic;

    fn from_str(text: &str) -> Result<Self, Diagnostic> {
        let invalid = |reason: &str| {
            Diagnostic::invalid_input(
                format!("invalid pods `{}`: {reason}", text.escape_debug()),
                "write PODSxCPU,MEMORY[,Ngpu], such as 60x1,4GiB, 200x250m,512MiB or 8x4,32GiB,1gpu",
            )
        };

        let (pods, requests) = text
            .split_once('x')
            .ok_or_else(|| invalid("the number of pods is missing"))?;
        let (cpu, memory, gpus) = match requests.split(',').collect::<Vec<_>>()[..] {
            [cpu, memory] => (cpu, memory, Some(0)),
            [cpu, memory, gpus] => (cpu, memory, parse_gpus(gpus)),
            _ => return Err(invalid("expected the CPU and memory of one pod")),
        };

        let memory: Bytes = memory
            .parse()
            .map_err(|error: Diagnostic| invalid(&error.message))?;
        let pods = pods.parse().map_err(|_| invalid(PODS_OUT_OF_RANGE))?;
        let millicores = parse_milli(cpu)
            .and_then(|millicores| u64::try_from(millicores).ok())
            .ok_or_else(|| invalid("the CPU request is malformed"))?;
        let gpus = gpus.ok_or_else(|| invalid("the number of GPUs is malformed"))?;

        let unchecked = UncheckedFit {
            pods,
            requests: Resources { millicores, memory },
            gpus,
            survive: 0,
        };
        unchecked.try_into().map_err(invalid)
    }
}

/// Parses `1gpu` or `2GPUs`.
fn parse_gpus(text: &str) -> Option<u32> {
    let text = text.to_lowercase();
    text.trim_end_matches('s').strip_suffix("gpu")?.parse().ok()
}

/// Formats the value of `--fit`, which does not include [`Fit::survive`].
impl fmt::Display for Fit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let memory = match self.requests.memory {
            Bytes(0) => "0MiB".to_owned(),
            memory => memory.exact(),
        };
        write!(f, "{}x{},{memory}", self.pods, self.cores())?;
        match self.gpus {
            0 => Ok(()),
            gpus => write!(f, ",{gpus}gpu"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_round_trips() {
        for (text, canonical, words) in [
            ("60x1,4GiB", "60x1,4GiB", "60 pods of 1 core, 4 GiB"),
            (
                "200x250m,512Mi",
                "200x0.25,512MiB",
                "200 pods of 0.25 cores, 0.5 GiB",
            ),
            (
                "1x10,32GB,2GPUs",
                "1x10,32GB,2gpu",
                "1 pod of 10 cores, 30 GiB, 2 GPUs",
            ),
            ("3x0,1GiB", "3x0,1GiB", "3 pods of 0 cores, 1 GiB"),
        ] {
            let fit: Fit = text.parse().unwrap();
            assert_eq!(
                (fit.to_string().as_str(), fit.describe().as_str()),
                (canonical, words)
            );
            assert_eq!(canonical.parse(), Ok(fit));
        }
    }

    #[test]
    fn malformed_text_is_rejected() {
        for text in [
            "",
            "60",
            "60x1",
            "0x1,1GiB",
            "60x1,4",
            "60x-1,4GiB",
            "1x1,1GiB,1",
            "1x1,1GiB,1gpu,2",
        ] {
            assert!(text.parse::<Fit>().is_err(), "{text}");
        }
    }
}
