//! Kernel services the store needs: the boot clock and random IDs.
//!
//! Leases use the boot clock so that setting the wall clock cannot expire or extend them.

use std::{fs, io::Read, sync::Arc, time::Duration};

use pooldeck_model::{BootId, FleetId};
use rustix::time::{ClockId, clock_gettime};

use super::StoreError;

/// A monotonic timestamp that is comparable between processes on one host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BootTime {
    /// Timestamps from different boots are not comparable.
    pub boot: BootId,
    /// Time since boot, including suspend (`CLOCK_BOOTTIME`).
    pub uptime: Duration,
}

/// The store's time source, replaceable in tests and the simulator.
pub type Clock = Arc<dyn Fn() -> BootTime + Send + Sync>;

/// Returns this host's boot clock. Fails if the boot ID cannot be read.
pub fn clock() -> Result<Clock, StoreError> {
    let path = "/proc/sys/kernel/random/boot_id";
    let boot = fs::read_to_string(path)
        .map_err(|error| StoreError::Backend(format!("failed to read `{path}`: {error}")))?;
    let boot = BootId(boot.trim().to_owned());
    Ok(Arc::new(move || BootTime {
        boot: boot.clone(),
        uptime: since_boot(),
    }))
}

fn since_boot() -> Duration {
    let time = clock_gettime(ClockId::Boottime);
    let nanos = u32::try_from(time.tv_nsec).unwrap_or(0);
    Duration::new(u64::try_from(time.tv_sec).unwrap_or(0), nanos)
}

/// Generates a fleet ID of 16 random hex digits.
pub fn new_fleet_id() -> Result<FleetId, StoreError> {
    Ok(FleetId(format!("{:016x}", u64::from_ne_bytes(random()?))))
}

/// Returns bytes from the kernel's cryptographic random number generator.
pub fn random<const N: usize>() -> Result<[u8; N], StoreError> {
    let mut bytes = [0; N];
    fs::File::open("/dev/urandom")
        .and_then(|mut file| file.read_exact(&mut bytes))
        .map_err(|error| StoreError::Backend(format!("failed to read `/dev/urandom`: {error}")))?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_is_monotonic() {
        let clock = clock().unwrap();
        let (first, second) = (clock(), clock());
        assert_eq!(first.boot, second.boot);
        assert!(first.uptime > Duration::ZERO && first.uptime <= second.uptime);
    }

    #[test]
    fn fleet_ids_are_unique_hex_strings() {
        let (first, second) = (new_fleet_id().unwrap(), new_fleet_id().unwrap());
        assert_ne!(first, second);
        assert_eq!(first.0.len(), 16);
        assert!(first.0.bytes().all(|digit| digit.is_ascii_hexdigit()));
    }
}
