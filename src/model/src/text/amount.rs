//! The rounding rule for amounts of cores and GiB.

/// Formats `value / unit` as a whole number from ten on, and with at most one decimal below that:
/// `251`, `7.5`, `4`.
pub fn amount(value: u64, unit: u64) -> String {
    let (value, unit) = (u128::from(value), u128::from(unit));
    let tenths = (value * 10 + unit / 2) / unit;
    if tenths >= 100 || tenths.is_multiple_of(10) {
        ((value + unit / 2) / unit).to_string()
    } else {
        format!("{}.{}", tenths / 10, tenths % 10)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_small_fractions_have_a_decimal() {
        for (value, text) in [
            (0, "0"),
            (300, "0.3"),
            (3_980, "4"),
            (9_949, "9.9"),
            (10_600, "11"),
            (125_460, "125"),
            (u64::MAX, "18446744073709552"),
        ] {
            assert_eq!(amount(value, 1000), text);
        }
    }
}
