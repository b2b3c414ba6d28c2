//! The system UUID and serial number, which tie a baseboard management controller to a server.

use serde::{Deserialize, Serialize};

use crate::ServerName;

/// Firmware defaults that many boards share.
const PLACEHOLDER_UUIDS: [u128; 2] = [
    0x0300_0200_0400_0500_0006_0007_0008_0009,
    0x1234_5678_1234_5678_90ab_cdde_efaa_bbcc,
];
/// Fragments of firmware defaults, such as `To Be Filled By O.E.M.` and `System Serial Number`.
const PLACEHOLDER_SERIALS: [&str; 11] = [
    "123456789",
    "DEFAULT",
    "EMPTY",
    "INVALID",
    "N/A",
    "NONE",
    "NOT ",
    "O.E.M",
    "SERIAL",
    "TO BE",
    "UNKNOWN",
];

/// What a machine's DMI table or its BMC reports. Placeholder values are absent.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HardwareId {
    /// 32 hexadecimal digits, in the byte order of [`canonical`].
    #[serde(skip_serializing_if = "Option::is_none")]
    uuid: Option<String>,
    /// In upper case.
    #[serde(skip_serializing_if = "Option::is_none")]
    serial: Option<String>,
}

/// Whether a BMC belongs to the server that it is configured for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Ownership {
    Verified,
    /// There is no unique value that both sides report.
    Unverified,
    /// It belongs to another machine, which is named if it is in the fleet.
    Mismatch(Option<ServerName>),
}

impl HardwareId {
    /// Normalizes both values, and drops those that are malformed or placeholders.
    ///
    /// `uuid` is 16 hexadecimal bytes, optionally separated by dashes or whitespace.
    pub fn new(uuid: &str, serial: &str) -> Self {
        Self {
            uuid: parse_uuid(uuid),
            serial: parse_serial(serial),
        }
    }

    /// Returns whether the UUID or the serial number is known and equal.
    pub fn overlaps(&self, other: &Self) -> bool {
        (self.uuid.is_some() && self.uuid == other.uuid)
            || (self.serial.is_some() && self.serial == other.serial)
    }

    pub fn without_uuid(self) -> Self {
        Self { uuid: None, ..self }
    }

    pub fn without_serial(self) -> Self {
        Self {
            serial: None,
            ..self
        }
    }

    /// Drops the values that `other` has too, since they do not tell the two machines apart.
    pub fn without_shared(self, other: &Self) -> Self {
        Self {
            uuid: self.uuid.filter(|uuid| other.uuid.as_ref() != Some(uuid)),
            serial: self
                .serial
                .filter(|serial| other.serial.as_ref() != Some(serial)),
        }
    }

    /// Compares this report from the BMC of `server` with the DMI values of the whole fleet.
    ///
    /// The UUID takes precedence, because the nodes of one chassis may share a serial number. A
    /// value that several servers have proves nothing.
    pub fn ownership(&self, server: &ServerName, fleet: &[(&ServerName, &Self)]) -> Ownership {
        let fields: [fn(&Self) -> Option<&String>; 2] =
            [|id| id.uuid.as_ref(), |id| id.serial.as_ref()];
        let own = fleet.iter().find(|(name, _)| *name == server);

        for field in fields {
            let Some(reported) = field(self) else {
                continue;
            };

            if let Some(owner) = sole_owner(fleet, field, reported) {
                if owner == server {
                    return Ownership::Verified;
                }
                return Ownership::Mismatch(Some(owner.clone()));
            }

            // The BMC identifies no server. If this one has a unique value, its own BMC would have
            // reported that.
            if let Some((_, id)) = own
                && let Some(expected) = field(id)
                && sole_owner(fleet, field, expected).is_some()
            {
                return Ownership::Mismatch(None);
            }
        }

        Ownership::Unverified
    }
}

/// Returns the server whose `field` has `value`, if there is exactly one.
fn sole_owner<'a>(
    fleet: &[(&'a ServerName, &HardwareId)],
    field: fn(&HardwareId) -> Option<&String>,
    value: &String,
) -> Option<&'a ServerName> {
    let mut owners = fleet.iter().filter(|(_, id)| field(id) == Some(value));
    let (owner, _) = owners.next()?;
    if owners.next().is_some() {
        return None;
    }
    Some(owner)
}

fn parse_uuid(text: &str) -> Option<String> {
    let digits: String = text.split(['-', ' ', '\n']).collect();
    if digits.len() != 32 || is_uniform(&digits) {
        return None;
    }

    let uuid = canonical(u128::from_str_radix(&digits, 16).ok()?);
    if PLACEHOLDER_UUIDS.map(canonical).contains(&uuid) {
        return None;
    }
    Some(format!("{uuid:032x}"))
}

fn parse_serial(text: &str) -> Option<String> {
    let serial = text.trim().to_ascii_uppercase();
    let is_real = (4..=64).contains(&serial.len())
        && !is_uniform(&serial)
        && !PLACEHOLDER_SERIALS
            .iter()
            .any(|placeholder| serial.contains(placeholder));
    is_real.then_some(serial)
}

/// Returns whether `text` repeats one character, as in `0000` or `FFFF`.
fn is_uniform(text: &str) -> bool {
    text.as_bytes().windows(2).all(|pair| pair[0] == pair[1])
}

/// Maps the encodings of one UUID to the same number.
///
/// RFC 4122 is big-endian, SMBIOS (DSP0134, 7.2.1) reverses each of the first three fields, and
/// IPMI 2.0 (20.8) reverses all 16 bytes. BMCs use all three, whatever their protocol.
fn canonical(mut uuid: u128) -> u128 {
    let mut smallest = uuid;
    // Alternating the two conversions visits all eight of their combinations.
    for _ in 0..4 {
        let mut bytes = uuid.to_be_bytes();
        for field in [0..4, 4..6, 6..8] {
            bytes[field].reverse();
        }
        uuid = u128::from_le_bytes(bytes);
        smallest = smallest.min(uuid).min(uuid.swap_bytes());
    }
    smallest
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: &str = "f0112233-4455-6677-8899-aabbccddee0f";
    const B: &str = "4c4c4544-0042-3510-8052-b4c04f4e4d32";
    const C: &str = "4c4c4544-0042-3510-8052-b4c04f4e4d33";

    #[test]
    fn uuid_matches_in_every_byte_order() {
        let id = |uuid| HardwareId::new(uuid, "");
        assert_eq!(id(A), id("332211F0-5544-7766-8899-AABBCCDDEE0F"));
        assert_eq!(
            id(A),
            id(" 0f ee dd cc bb aa 99 88 77 66 55 44 33 22 11 f0\n")
        );
        assert_ne!(id(B), id(C));
    }

    #[test]
    fn placeholders_are_ignored() {
        for (uuid, serial) in [
            (
                "00000000-0000-0000-0000-000000000000",
                "To Be Filled By O.E.M.",
            ),
            ("FFFFFFFF-FFFF-FFFF-FFFF-FFFFFFFFFFFF", "0123456789"),
            ("00020003-0004-0005-0006-000700080009", "Not Specified"),
            ("abc", "........"),
        ] {
            assert_eq!(HardwareId::new(uuid, serial), HardwareId::default());
        }
    }

    #[test]
    fn ownership_needs_a_unique_match() {
        use Ownership::{Mismatch, Unverified, Verified};
        let [s1, s2]: [ServerName; 2] = ["s1", "s2"].map(|name| name.parse().unwrap());
        // The BMC of s1, the DMI of s1, and the DMI of s2.
        for (ids, expected) in [
            ([(A, "BOARD7"), (A, "SN01"), (B, "SN02")], Verified),
            ([("", "sn01 "), (A, "SN01"), (B, "SN02")], Verified),
            ([(A, "SN01"), (A, "SN01"), (A, "SN02")], Verified),
            ([(A, "SN01"), (A, "SN01"), (A, "SN01")], Unverified),
            ([("", ""), ("", ""), (B, "SN02")], Unverified),
            ([(A, "SN01"), ("", ""), (B, "SN02")], Unverified),
            ([(C, "SN01"), (A, "SN01"), (B, "SN02")], Mismatch(None)),
            ([(B, ""), ("", ""), (B, "SN02")], Mismatch(Some(s2.clone()))),
        ] {
            let [bmc, first, second] = ids.map(|(uuid, serial)| HardwareId::new(uuid, serial));
            assert_eq!(
                bmc.ownership(&s1, &[(&s1, &first), (&s2, &second)]),
                expected,
                "{ids:?}"
            );
        }
    }
}
