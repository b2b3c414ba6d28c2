//! Lookup of the local time zone.

use std::{env, fs};

use jiff::tz::TimeZone;

/// Returns the zone from `TZ`, or else from `/etc/localtime`.
///
/// `TimeZone::system` scans the zone database for the zone's name, which took 10% of the
/// dashboard's startup time.
pub fn local() -> TimeZone {
    if env::var_os("TZ").is_none()
        && let Ok(data) = fs::read("/etc/localtime")
        && let Ok(zone) = TimeZone::tzif("here", &data)
    {
        return zone;
    }
    TimeZone::system()
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;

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
