//! Parses the output of `assets/steps/standalone/probe.sh`: `key=value` lines between two markers. Usage
//! samples have the same keys.
//!
//! The output is untrusted, so its size is bounded and control characters are removed.

use std::{borrow::Cow, collections::BTreeMap, str::FromStr};

use base64::{Engine, prelude::BASE64_STANDARD};
use jiff::Timestamp;
use pooldeck_model::{
    BackupStatus, BootId, Bytes, Capacity, Claim, Diagnostic, ErrorKind, Facts, MachineId,
    RemoteName, Usage,
    cluster::cluster_health::{Certificate, KubeletCertificate},
    cluster::restart::Restart,
    host::{
        boot_problem::BootProblem, cni_configuration::CniConfiguration, hardware_id::HardwareId,
    },
    usage::CpuTimes,
};
use serde::{Deserialize, de::IgnoredAny};

const BEGIN: &str = "pooldeck-probe-1";
const END: &str = "pooldeck-probe-end";

const MAX_VALUE_CHARS: usize = 512;
const MAX_VALUES_PER_KEY: usize = 256;
const MAX_VALUES: usize = 16 * MAX_VALUES_PER_KEY;

/// Limit on all values together, which are stored for every server.
const MAX_TOTAL_BYTES: usize = 160 * 1024;

/// Limits on the output of smartctl, which is judged and then dropped. A SATA disk has about 10 KiB.
const MAX_SMART_REPORTS: usize = 256;
const MAX_SMART_REPORT_BYTES: usize = 64 * 1024;

/// Size of the largest kubelet configuration that the probe reports. It is checked and then dropped.
const MAX_KUBELET_CONFIG_BYTES: usize = 16 * 1024;

/// The probe output is incomplete or too large.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ProbeError {
    /// The start marker is missing.
    #[error("the probe produced no output")]
    NoOutput,
    /// The end marker is missing.
    #[error("the probe output was truncated")]
    Truncated,
    #[error("the probe output exceeds the limit of {} KiB", MAX_TOTAL_BYTES / 1024)]
    TooLarge,
}

impl From<ProbeError> for Diagnostic {
    fn from(error: ProbeError) -> Self {
        Self::new(ErrorKind::Unavailable, error.to_string()).with_hint(match error {
            ProbeError::NoOutput => {
                "check that the SSH user's login shell can run `sh -c 'echo ok'`"
            }
            ProbeError::Truncated => "check the network and the server's load if this persists",
            ProbeError::TooLarge => "check the server's images, routes and listening ports",
        })
    }
}

/// Parses probe output received at `now`, which is used to compute clock skew. Missing or malformed
/// values become empty, zero or `None`.
///
/// # Errors
/// If either marker is missing, or the values exceed 160 KiB.
pub fn parse(text: &str, now: Timestamp) -> Result<(Facts, Usage), ProbeError> {
    let values = parse_values(text)?;
    let memory = Bytes(values.number("memory"));
    let devices = super::devices::parse(&values);
    let gpus = u32::try_from(devices.gpus.len()).unwrap_or(0);

    let facts = Facts {
        hostname: values.text("hostname"),
        machine: values
            .optional("machine_id")
            .filter(|id| is_machine_id(id))
            .map(MachineId),
        boot: values.optional("boot_id").map(BootId),
        hardware: HardwareId::new(values.first("product_uuid"), values.first("product_serial")),
        capacity: Capacity::new(values.number("cores"), memory).with_gpus(gpus),
        devices,
        sockets: values.number("sockets"),
        disk_total: Bytes(values.number("disk_total")),
        disk_free: Bytes(values.number("disk_free")),
        os: values.text("os"),
        kernel: values.text("kernel"),
        arch: values.text("arch"),
        clock_ahead: clock_ahead(values.float("clock"), now),
        swap: Bytes(values.number("swap")),
        cgroup: match values.first("cgroup") {
            "v1" => 1,
            "v2" => 2,
            _ => 0,
        },
        ssh_address: values.first("ssh_address").parse().ok(),
        addresses: values.list("address"),
        routes: values.list("route"),
        root: values.first("sudo") == "ok",
        resolves_itself: values.first("dns_self") == "ok",
        containerd: values.optional("containerd"),
        containerd_revision: values.first("containerd_revision").parse().ok(),
        kubelet: values.optional("kubelet"),
        images: values.list("image"),
        listeners: values.list("listener"),
        failed_check: values.optional("blind"),
        containers: values.number("container"),
        kubernetes: values.list("kubernetes"),
        cluster: values.optional("cluster"),
        cluster_ca: values.optional("cluster_ca"),
        marks: values.list("mark"),
        units: values.list("unit").iter().map(|line| unit(line)).collect(),
        claim: values.claim(),
        manual_procedure: values.optional("manual_procedure"),
        reboot_required: values.first("reboot_required") == "1",
        certificates: values.parsed("certificate", Certificate::parse),
        external_ca: values.first("external_ca") == "1",
        backup: BackupStatus::parse(values.first("backup")),
        kubelet_certificate_issued: values.timestamp("kubelet_certificate_issued"),
        kubelet_certificate: KubeletCertificate::parse(values.first("kubelet_certificate")),
        restart_failed: values.first("restart_failed").parse().ok(),
        forwarding_disabled: values.first("ip_forward") == "0",
        stopped_services: values.list("stopped_service"),
        restarts: values.parsed("restarted_service", Restart::parse),
        bridge_filter_disabled: values.first("bridge_filter") == "0",
        cni_configurations: values.parsed("cni_configuration", CniConfiguration::parse),
        boot_problems: boot_problems(&values),
        unheld_packages: values.parsed("unheld", |name| Some(RemoteName::sanitize(name).into())),
        warnings: super::warnings::parse(&values, now),
    };

    Ok((facts, values.usage()))
}

/// Returns the problems that the probe has found, and a syntax error in the kubelet's configuration.
fn boot_problems(values: &ProbeValues<'_>) -> Vec<BootProblem> {
    let mut problems = values.parsed("next_boot", BootProblem::parse);

    let encoded: String = values.all("kubelet_config").collect();
    if let Ok(config) = BASE64_STANDARD.decode(encoded)
        && (1..=MAX_KUBELET_CONFIG_BYTES).contains(&config.len())
        && has_syntax_error(&config)
    {
        problems.push(BootProblem::invalid_kubelet_config());
    }
    problems
}

/// Returns whether the first document is not valid YAML. Like the kubelet, it accepts duplicate and
/// unknown keys.
fn has_syntax_error(yaml: &[u8]) -> bool {
    let document = serde_yaml::Deserializer::from_slice(yaml).next();
    document.is_some_and(|document| IgnoredAny::deserialize(document).is_err())
}

/// Sanitizes both words of `UNIT ACTIVE/SUB`.
fn unit(line: &str) -> String {
    let (name, state) = line.split_once(' ').unwrap_or((line, "unknown"));
    format!(
        "{} {}",
        RemoteName::sanitize(name),
        RemoteName::sanitize(state)
    )
}

/// One response of `assets/transport/sample.sh`.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Sample {
    pub usage: Usage,
    pub boot: Option<BootId>,
    /// An opaque value that changes with the PIDs of the kubelet, keepalived and HAProxy, IPv4
    /// forwarding, the IPv4 addresses, the listening TCP ports and a node's settings.
    pub fingerprint: String,
}

/// Parses `key=value` pairs separated by semicolons. Missing or malformed values become empty, zero
/// or `None`.
pub fn parse_sample(text: &str) -> Sample {
    let pairs = text
        .split(';')
        .filter_map(|pair| pair.split_once('='))
        .take(MAX_VALUES_PER_KEY)
        .map(|(key, value)| (key, sanitize(value)));
    let values = ProbeValues {
        pairs: pairs.collect(),
        ..ProbeValues::default()
    };

    Sample {
        usage: values.usage(),
        boot: values.optional("boot_id").map(BootId),
        fingerprint: values.text("fingerprint"),
    }
}

#[derive(Default)]
pub(super) struct ProbeValues<'a> {
    /// Keys and values in output order. There are few enough for linear search.
    pairs: Vec<(&'a str, Cow<'a, str>)>,
    /// The output of smartctl, by disk. Neither is sanitized.
    smart_reports: BTreeMap<&'a str, String>,
}

/// Collects the `key=value` lines between the two markers.
fn parse_values(text: &str) -> Result<ProbeValues<'_>, ProbeError> {
    let mut lines = text.lines().map(|line| line.trim_end_matches('\r'));
    if !lines.any(|line| line == BEGIN) {
        return Err(ProbeError::NoOutput);
    }

    let mut values = ProbeValues::default();
    let mut repeats = 0;
    for line in lines {
        if line == END {
            let bytes: usize = values.pairs.iter().map(|(_, value)| value.len()).sum();
            if bytes > MAX_TOTAL_BYTES {
                return Err(ProbeError::TooLarge);
            }
            return Ok(values);
        }
        let Some((key, value)) = line.split_once('=') else {
            continue;
        };
        if key == "smart" {
            values.append_smart_report(value);
            continue;
        }

        // Cap consecutive values of one key, so that they cannot crowd out later keys.
        let last = values.pairs.last().map(|(last, _)| *last);
        repeats = if last == Some(key) { repeats + 1 } else { 0 };
        if repeats < MAX_VALUES_PER_KEY
            && values.pairs.len() < MAX_VALUES
            && key.len() < MAX_VALUE_CHARS
        {
            values.pairs.push((key, sanitize(value)));
        }
    }

    Err(ProbeError::Truncated)
}

/// Truncates the value and removes control characters.
fn sanitize(value: &str) -> Cow<'_, str> {
    if value.len() <= MAX_VALUE_CHARS && value.bytes().all(|c| matches!(c, b' '..=b'~')) {
        return Cow::Borrowed(value);
    }

    let printable = value.chars().filter(|c| !c.is_control());
    Cow::Owned(printable.take(MAX_VALUE_CHARS).collect())
}

impl<'a> ProbeValues<'a> {
    /// Adds `DISK PART` to that disk's report. A report that exceeds the limit stays incomplete.
    fn append_smart_report(&mut self, line: &'a str) {
        let (disk, part) = line.split_once(' ').unwrap_or((line, ""));
        if self.smart_reports.len() == MAX_SMART_REPORTS && !self.smart_reports.contains_key(disk) {
            return;
        }

        let report = self.smart_reports.entry(disk).or_default();
        let room = MAX_SMART_REPORT_BYTES - report.len();
        report.push_str(&part[..part.floor_char_boundary(room)]);
    }

    /// Returns each disk with its output of smartctl, ordered by name.
    pub(super) fn smart_reports(&self) -> impl Iterator<Item = (&str, &str)> {
        let reports = self.smart_reports.iter();
        reports.map(|(disk, report)| (*disk, report.as_str()))
    }

    pub(super) fn all(&self, key: &str) -> impl Iterator<Item = &str> {
        let all = self.pairs.iter().filter(move |(name, _)| *name == key);
        all.map(|(_, value)| &**value).take(MAX_VALUES_PER_KEY)
    }

    /// Returns the first value of `key`, or an empty string if there is none.
    pub(super) fn first(&self, key: &str) -> &str {
        self.all(key).next().unwrap_or_default()
    }

    fn text(&self, key: &str) -> String {
        self.first(key).to_owned()
    }

    pub(super) fn optional(&self, key: &str) -> Option<String> {
        Some(self.text(key)).filter(|value| !value.is_empty())
    }

    fn number<T: FromStr + Default>(&self, key: &str) -> T {
        self.first(key).parse().unwrap_or_default()
    }

    /// Parses a Unix time in seconds.
    fn timestamp(&self, key: &str) -> Option<Timestamp> {
        Timestamp::from_second(self.first(key).parse().ok()?).ok()
    }

    /// Returns zero unless the value is a finite number.
    fn float(&self, key: &str) -> f64 {
        let number: f64 = self.number(key);
        if number.is_finite() { number } else { 0.0 }
    }

    /// Returns the distinct non-empty values.
    fn list(&self, key: &str) -> Vec<String> {
        let mut all: Vec<String> = Vec::new();
        for value in self.all(key) {
            if !value.is_empty() && !all.iter().any(|seen| seen == value) {
                all.push(value.to_owned());
            }
        }
        all
    }

    /// Returns the values of `key` that `parse` accepts.
    fn parsed<T>(&self, key: &str, parse: impl Fn(&str) -> Option<T>) -> Vec<T> {
        let lines = self.list(key);
        lines.iter().filter_map(|line| parse(line)).collect()
    }

    fn usage(&self) -> Usage {
        let total: u64 = self.number("memory");
        let available: u64 = self.number("memory_available");

        Usage {
            cpu: None,
            cpu_times: CpuTimes::parse(self.first("cpu_times")),
            load: self.float("load1").max(0.0),
            memory: (available > 0 && total > 0).then(|| Bytes(total.saturating_sub(available))),
            uptime: whole_seconds(self.first("uptime")),
        }
    }

    /// Returns `None` if the probe has printed no `claim` line.
    fn claim(&self) -> Option<Claim> {
        self.all("claim").next()?;
        Some(Claim::parse(self.all("claim")))
    }
}

/// A machine ID is 32 hex digits (machine-id(5)). This rejects `uninitialized`.
fn is_machine_id(id: &str) -> bool {
    id.len() == 32 && id.bytes().all(|c| c.is_ascii_hexdigit())
}

/// Returns how many seconds the server's clock is ahead, or zero if it was not reported.
#[expect(clippy::cast_precision_loss, reason = "2⁵³ ms is the year 287396")]
fn clock_ahead(clock: f64, now: Timestamp) -> f64 {
    if clock <= 0.0 {
        return 0.0;
    }
    clock - now.as_millisecond() as f64 / 1000.0
}

/// Parses a `/proc/uptime` value such as `3382.53`.
fn whole_seconds(text: &str) -> u64 {
    text.split('.')
        .next()
        .and_then(|seconds| seconds.parse().ok())
        .unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Output from a Debian 12 lab server, with a claim and CPU times added.
    const SAMPLE: &str = include_str!("probe_sample.txt");

    fn at(text: &str) -> Timestamp {
        text.parse().unwrap()
    }

    #[test]
    fn parses_sample_output() {
        let noise = format!("Welcome to s01!\npooldeck-probe-end\n{SAMPLE}\nlogout\n");
        let (facts, usage) = parse(&noise, at("2026-11-21T13:30:50.144Z")).unwrap();
        assert_eq!(facts.capacity, Capacity::new(2, Bytes(4_226_105_344)));
        assert_eq!(facts.machine.unwrap().0, "3d1219c7c4c5404aaa1f6d2a48adfda4");
        assert_eq!(
            (facts.os.as_str(), facts.arch.as_str(), facts.cgroup),
            ("debian12", "x86_64", 1)
        );
        assert!(
            (facts.clock_ahead - 0.5).abs() < 0.001,
            "{}",
            facts.clock_ahead
        );
        assert_eq!(facts.ssh_address, Some("10.77.0.11".parse().unwrap()));
        assert_eq!(facts.addresses, ["10.77.0.11/24", "fd00::2/64"]);
        assert_eq!(facts.listeners, ["tcp 389 slapd"]);
        assert_eq!(facts.kubernetes, ["kubelet-running"]);
        assert_eq!(facts.containers, 3);
        assert_eq!(facts.containerd, None);
        assert!(facts.root && facts.resolves_itself && !facts.reboot_required);
        let [certificate] = &facts.certificates[..] else {
            panic!("{:?}", facts.certificates);
        };
        assert_eq!(certificate.expires, at("2027-11-22T02:20:17Z"));
        let claim = facts.claim.unwrap();
        assert_eq!((claim.fleet.as_str(), claim.epoch), ("91c2aa00bb11cc22", 5));
        assert_eq!(
            usage,
            Usage {
                cpu: None,
                cpu_times: Some(CpuTimes {
                    busy: 910,
                    idle: 5040
                }),
                load: 7.87,
                memory: Some(Bytes(226_105_344)),
                uptime: 3382
            }
        );
    }

    #[test]
    fn malformed_values_are_unknown() {
        let text = "pooldeck-probe-1\ncores=many\nmemory=-1\nload1=NaN\nmachine_id=uninitialized\n\
                    memory_available=5\nclock=inf\nssh_address=here\nno value\n=\npooldeck-probe-end";
        let (facts, usage) = parse(text, Timestamp::UNIX_EPOCH).unwrap();
        assert_eq!((facts, usage), (Facts::default(), Usage::default()));
    }

    #[test]
    fn parses_usage_sample() {
        let sample =
            parse_sample("boot_id=b;uptime=7.5;memory=10;memory_available=4;fingerprint=9/1 2");
        assert_eq!(
            (sample.usage.uptime, sample.usage.memory),
            (7, Some(Bytes(6)))
        );
        assert_eq!(sample.boot, Some(BootId("b".to_owned())));
        assert_eq!(sample.fingerprint, "9/1 2");
        assert_eq!(
            parse_sample("boot_id=;memory=x;;=;load1=NaN"),
            Sample::default()
        );
    }

    #[test]
    fn rejects_output_without_markers() {
        let now = Timestamp::UNIX_EPOCH;
        assert_eq!(parse("hello\n", now), Err(ProbeError::NoOutput));
        assert_eq!(
            parse("pooldeck-probe-1\ncores=2\n", now),
            Err(ProbeError::Truncated)
        );
        assert_eq!(
            parse(&SAMPLE[..SAMPLE.len() - 5], now),
            Err(ProbeError::Truncated)
        );
    }

    #[test]
    fn bounds_oversized_output() {
        let lines = (0..50_000).map(|n| format!("listener=tcp {n} x\nkey{n}=1\n"));
        let lines: String = lines.collect();
        let long = "h".repeat(1_000_000);
        let text = format!("pooldeck-probe-1\n{lines}hostname={long}\npooldeck-probe-end");
        let text = text.replacen("key0=1", "hostname=s01", 1);
        let (facts, _) = parse(&text, Timestamp::UNIX_EPOCH).unwrap();
        assert_eq!(facts.listeners.len(), MAX_VALUES_PER_KEY);
        assert_eq!(facts.hostname, "s01");
    }

    #[test]
    fn bounds_smart_reports() {
        let healthy = r#"{"smart_status": {"passed": true}}"#;
        let padding = " ".repeat(MAX_SMART_REPORT_BYTES);
        let mut lines = vec![
            format!("smart=/dev/a {healthy}"),
            format!("smart=/dev/b {padding}{healthy}"),
        ];
        lines.extend((0..1000).map(|disk| format!("smart=/dev/sd{disk} {{}}")));

        let text = format!("{BEGIN}\n{}\n{END}", lines.join("\n"));
        let (facts, _) = parse(&text, Timestamp::UNIX_EPOCH).unwrap();
        let unmonitored = facts.devices.unmonitored_disks;
        assert_eq!(unmonitored[0].name, "b");
        assert_eq!(unmonitored.len(), MAX_SMART_REPORTS - 1);
    }

    #[test]
    fn rejects_oversized_facts() {
        let lines = |key| format!("{key}={}\n", "x".repeat(500)).repeat(200);
        let text = format!("{BEGIN}\n{}{}{END}", lines("image"), lines("route"));
        let result = parse(&text, Timestamp::UNIX_EPOCH);
        assert_eq!(result.err(), Some(ProbeError::TooLarge));
    }

    #[test]
    fn strips_control_characters() {
        let text = "pooldeck-probe-1\nhostname=s01\u{1b}[2J\u{0}\u{9b}x\npooldeck-probe-end";
        let (facts, _) = parse(text, Timestamp::UNIX_EPOCH).unwrap();
        assert_eq!(facts.hostname, "s01[2Jx");
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..2000)) {
            let text = String::from_utf8_lossy(&bytes).into_owned();
            let framed = format!("{text}\npooldeck-probe-1\n{text}\npooldeck-probe-end\n{text}");
            drop(parse(&text, Timestamp::UNIX_EPOCH));
            drop(parse_sample(&text));
            prop_assert!(parse(&framed, Timestamp::MAX).is_ok());
        }

        #[test]
        fn arbitrary_values_yield_finite_numbers(value in "\\PC*|[0-9.eE+-]{0,40}", at in 0..40usize) {
            let key = SAMPLE.lines().filter_map(|line| Some(line.split_once('=')?.0)).nth(at);
            let text = format!("pooldeck-probe-1\n{}={value}\npooldeck-probe-end", key.unwrap_or("x"));
            let (facts, usage) = parse(&text, Timestamp::MIN).unwrap();
            prop_assert!(facts.clock_ahead.is_finite() && usage.load.is_finite());
        }
    }
}
