//! Lookup of the local time zone.

use std::{env, fs};

use jiff::{Timestamp, tz::TimeZone};

/// The name of the zone that [`local`] reads from `/etc/localtime`.
const UNNAMED: &str = "here";

/// Returns the zone from `TZ`, or else from `/etc/localtime`.
///
/// `TimeZone::system` scans the zone database for the zone's name, which took 10% of the
/// dashboard's startup time.
pub fn local() -> TimeZone {
    if env::var_os("TZ").is_none()
        && let Ok(data) = fs::read("/etc/localtime")
        && let Ok(zone) = TimeZone::tzif(UNNAMED, &data)
    {
        return zone;
    }
    TimeZone::system()
}

/// Returns the IANA name by which other hosts can look up `zone`, if it has one.
pub fn name(zone: &TimeZone) -> Option<String> {
    let name = match zone.iana_name() {
        Some(UNNAMED) => TimeZone::system().iana_name().map(str::to_owned),
        name => name.map(str::to_owned),
    };
    if name.is_some() {
        return name;
    }

    // Containers often have no zone, or a copy of UTC's file without its name.
    let epoch = Timestamp::UNIX_EPOCH;
    let is_utc = zone.to_offset(epoch).seconds() == 0 && zone.following(epoch).next().is_none();
    is_utc.then(|| "UTC".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_matches_the_system_zone() {
        for day in ["2026-01-15T12:00:00Z", "2026-07-15T12:00:00Z"] {
            let at: Timestamp = day.parse().unwrap();
            let system = TimeZone::system();
            assert_eq!(local().to_datetime(at), system.to_datetime(at), "{day}");
        }
    }
}
