//! Parses Kubernetes quantities such as `250m`, `1.5`, `128Mi` and `12e6`.

/// Maximum length of the number before the suffix. Its digits always fit in a `u128`.
const MAX_NUMBER_LEN: usize = 30;

/// Digits beyond this decimal place only affect rounding.
const MAX_DECIMALS: usize = 18;

/// The largest exponent after `e`, in either direction.
const MAX_EXPONENT: u32 = 18;

/// Returns the quantity in thousandths, rounded up like the scheduler does. Returns `None` if it is
/// invalid, negative or at least 2⁹⁶.
///
/// Source: `resource.Quantity` in k8s.io/apimachinery.
pub fn parse_milli(text: &str) -> Option<u128> {
    let text = text.trim();
    let end = text.find(|c: char| !c.is_ascii_digit() && c != '.');
    let (number, suffix) = text.split_at(end.unwrap_or(text.len()));
    let (integer, fraction) = number.split_once('.').unwrap_or((number, ""));
    let mut fraction = fraction.trim_end_matches('0').to_owned();

    let has_digits = !integer.is_empty() || !fraction.is_empty() || number.contains('0');
    if !has_digits || number.len() > MAX_NUMBER_LEN {
        return None;
    }

    // Represent the number as `digits / 10^decimals`, rounded up if it has too many decimals.
    let truncated = fraction.len() > MAX_DECIMALS;
    fraction.truncate(MAX_DECIMALS);
    let digits: u128 = format!("0{integer}{fraction}").parse().ok()?;
    let digits = digits + u128::from(truncated);
    let decimals = u32::try_from(fraction.len()).ok()?;

    // Multiply first and divide once, so that no further precision is lost.
    let (factor, exponent) = unit(suffix)?;
    let milli_exponent = exponent + 3;
    let scaled = digits.checked_mul(factor)?;
    let amount = if milli_exponent >= 0 {
        let scaled = scaled.checked_mul(10_u128.checked_pow(milli_exponent.unsigned_abs())?)?;
        scaled.div_ceil(10_u128.pow(decimals))
    } else {
        scaled.div_ceil(10_u128.checked_pow(decimals + milli_exponent.unsigned_abs())?)
    };

    (amount < 1 << 96).then_some(amount)
}

/// Returns the multiplier of a suffix, as a factor and a power of ten.
fn unit(suffix: &str) -> Option<(u128, i32)> {
    Some(match suffix {
        "" => (1, 0),
        "n" => (1, -9),
        "u" => (1, -6),
        "m" => (1, -3),
        "k" => (1, 3),
        "M" => (1, 6),
        "G" => (1, 9),
        "T" => (1, 12),
        "P" => (1, 15),
        "E" => (1, 18),
        "Ki" => (1 << 10, 0),
        "Mi" => (1 << 20, 0),
        "Gi" => (1 << 30, 0),
        "Ti" => (1 << 40, 0),
        "Pi" => (1 << 50, 0),
        "Ei" => (1 << 60, 0),
        _ => {
            let exponent: i32 = suffix.strip_prefix(['e', 'E'])?.parse().ok()?;
            if exponent.unsigned_abs() > MAX_EXPONENT {
                return None;
            }
            (1, exponent)
        }
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::parse_milli;

    #[test]
    fn parses_valid_quantities() {
        for (text, expected) in [
            ("250m", 250),
            ("1", 1_000),
            ("1.5", 1_500),
            (".5", 500),
            ("0", 0),
            ("2Gi", 2_147_483_648_000),
            ("1.5Gi", 1_610_612_736_000),
            ("128M", 128_000_000_000),
            ("12e6", 12_000_000_000),
            ("1E3", 1_000_000),
            ("1E", 1_000_000_000_000_000_000_000),
            ("128974848000m", 128_974_848_000),
            ("1n", 1),
            ("1500u", 2),
            ("0.0001", 1),
            ("5e-1", 500),
        ] {
            assert_eq!(parse_milli(text), Some(expected), "{text}");
        }
    }

    #[test]
    fn rejects_invalid_quantities() {
        for text in [
            "",
            ".",
            "m",
            "-1",
            "1x",
            "1e99",
            "1e-2147483648",
            "1.2.3",
            "9999999999999999999999999E",
            "1 Gi",
        ] {
            assert_eq!(parse_milli(text), None, "{text}");
        }
    }

    proptest! {
        #[test]
        fn never_panics(text in "[0-9.eEmkKMGTPin+-]{0,45}|\\PC*") {
            let _amount = parse_milli(&text);
        }
    }
}
