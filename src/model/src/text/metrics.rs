//! Reads counters in the Prometheus text format.

/// One value of a metric.
#[derive(Debug, Clone, Copy)]
pub struct Sample<'a> {
    /// The text between the braces, such as `le="0.5",type="unary"`.
    labels: &'a str,
    pub value: f64,
}

impl<'a> Sample<'a> {
    /// Returns the value of a label. It must not contain a comma.
    pub fn label(&self, name: &str) -> Option<&'a str> {
        let mut pairs = self.labels.split(',');
        let quoted = pairs.find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))?;
        Some(quoted.trim_matches('"'))
    }

    /// Returns the value as a whole number. Counters above a million have an exponent.
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "the cast saturates"
    )]
    pub const fn count(&self) -> u64 {
        self.value as u64
    }
}

/// Returns the samples of the metric `name`, and skips malformed lines.
pub fn samples<'a>(text: &'a str, name: &'a str) -> impl Iterator<Item = Sample<'a>> {
    text.lines().filter_map(move |line| {
        let (labels, value) = line.strip_prefix(name)?.rsplit_once(' ')?;
        let labels = match labels {
            "" => "",
            braced => braced.strip_prefix('{')?.strip_suffix('}')?,
        };
        let value = value.parse().ok()?;
        Some(Sample { labels, value })
    })
}

/// Adds up the samples of a counter that have all these labels. Returns `None` if there are none.
pub fn total(text: &str, name: &str, labels: &[(&str, &str)]) -> Option<u64> {
    let is_selected = |sample: &Sample<'_>| {
        labels
            .iter()
            .all(|(label, value)| sample.label(label) == Some(value))
    };
    samples(text, name)
        .filter(is_selected)
        .map(|sample| sample.count())
        .reduce(u64::saturating_add)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn total_selects_by_whole_name_and_labels() {
        let text =
            "# TYPE up counter\nup{a=\"1\",b=\"x y\"} 1.5e+06\nup{a=\"2\"} 2\nup_bucket 9\nup{ x\n";

        assert_eq!(total(text, "up", &[]), Some(1_500_002));
        assert_eq!(total(text, "up", &[("b", "x y")]), Some(1_500_000));
        assert_eq!(total(text, "up", &[("a", "3")]), None);
    }
}
