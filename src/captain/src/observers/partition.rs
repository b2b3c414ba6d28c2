//! Detects that the captain itself is probably cut off: many servers, or its gateway, became
//! unreachable at once. No new step starts during a suspected partition.

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{ServerName, ServerStatus};
use pooldeck_state::store::heartbeat::{GatewayStatus, SuspectedPartition};

/// More than this fraction of the servers must fail within [`WINDOW`].
const MIN_FRACTION: (usize, usize) = (1, 3);
/// Two servers may simply share a power strip.
const MIN_SERVERS: usize = 3;
/// Probing 1,000 servers takes a third of this time.
const WINDOW: SignedDuration = SignedDuration::from_mins(1);
/// If other servers still respond after this long, the unreachable ones are considered down.
const MAX_DURATION: SignedDuration = SignedDuration::from_mins(15);

/// Returns the suspected partition, if any. It depends only on stored observations, so a restarted
/// captain reaches the same result.
///
/// `is_confined` returns whether servers all belong to one pool or one token's scope. Their failure
/// says nothing about the captain's network while another server responds, and must not let one
/// tenant halt the others.
pub fn detect_partition<'a>(
    servers: impl Iterator<Item = (&'a ServerName, &'a ServerStatus)>,
    is_confined: impl Fn(&[&ServerName]) -> bool,
    gateway: Option<&GatewayStatus>,
    now: Timestamp,
) -> Option<SuspectedPartition> {
    let known: Vec<_> = servers
        .filter(|(_, status)| status.last_seen.is_some())
        .collect();
    let mut failures: Vec<(Timestamp, &ServerName)> = known
        .iter()
        .filter_map(|&(name, status)| Some((unreachable_since(status)?, name)))
        .collect();
    let reachable = known.len() - failures.len();
    // Ignore servers that went down long ago, unless no server at all is reachable.
    let counts = |since: &Timestamp| reachable == 0 || now.duration_since(*since) < MAX_DURATION;
    failures.retain(|(since, _)| counts(since));
    failures.sort_unstable();
    let total = reachable + failures.len();
    let (times, names): (Vec<_>, Vec<_>) = failures.into_iter().unzip();
    let burst = largest_burst(&times)
        .filter(|(_, count)| total * MIN_FRACTION.0 < count * MIN_FRACTION.1)
        .filter(|&(from, count)| reachable == 0 || !is_confined(&names[from..from + count]))
        .map(|(from, count)| (times[from], count));
    let gateway_down =
        gateway.and_then(|it| Some((it.address, it.unreachable_since().filter(counts)?)));
    let servers =
        burst.map(|(_, count)| format!("{count} of {total} servers became unreachable at once"));
    let gateway_symptom =
        gateway_down.map(|(address, _)| format!("the captain's gateway {address} is unreachable"));
    let symptoms: Vec<String> = servers.into_iter().chain(gateway_symptom).collect();
    // The kernel takes about 30 seconds to notice a lost gateway, so backdate the start.
    let since = gateway_down.map(|(_, since)| since - WINDOW);
    let since = burst
        .map(|(since, _)| since)
        .into_iter()
        .chain(since)
        .min()?;
    let (symptoms, minutes) = (symptoms.join(", and "), MAX_DURATION.as_mins());
    let reason = format!(
        "{symptoms}: check the captain's network; steps resume within {minutes} min if other servers respond"
    );
    Some(SuspectedPartition { since, reason })
}

/// Returns the first index and the size of the largest group of failures within [`WINDOW`]. The
/// input must be sorted.
fn largest_burst(failures: &[Timestamp]) -> Option<(usize, usize)> {
    let burst_at = |from: usize| {
        let within = failures[from..].iter();
        let within = within.take_while(|since| since.duration_since(failures[from]) < WINDOW);
        (from, within.count())
    };
    let bursts = (0..failures.len()).map(burst_at);
    // On a tie, prefer the earliest window.
    let largest = bursts.rev().max_by_key(|(_, count)| *count);
    largest.filter(|(_, count)| MIN_SERVERS <= *count)
}

fn unreachable_since(status: &ServerStatus) -> Option<Timestamp> {
    let error = status.error.as_ref()?;
    error.kind.may_be_partition().then_some(error.since)
}

#[cfg(test)]
mod tests {
    use super::*;
    use pooldeck_model::{ConnectError, ConnectErrorKind};

    const MINUTE: i64 = 60;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(1_800_000_000 + second).unwrap()
    }

    fn detect(
        all: &[ServerStatus],
        gateway: Option<&GatewayStatus>,
        now: i64,
    ) -> Option<SuspectedPartition> {
        let name: ServerName = "s01".parse().unwrap();
        let servers = all.iter().map(|status| (&name, status));
        detect_partition(servers, |_| false, gateway, at(now))
    }

    /// The partition message for `total` servers, given `(server number, failure time)` pairs.
    fn partition_message(failures: &[(u32, i64)], total: u32, now: i64) -> Option<String> {
        let server = |number: u32| {
            let error = failures.iter().find(|(it, _)| *it == number);
            ServerStatus {
                last_seen: Some(at(-MINUTE)),
                error: error.map(|(_, since)| {
                    ConnectError::new(
                        ConnectErrorKind::Unreachable,
                        "Connection timed out",
                        at(*since),
                    )
                }),
                ..ServerStatus::default()
            }
        };
        let all: Vec<ServerStatus> = (1..=total).map(server).collect();
        detect(&all, None, now).map(|it| it.reason)
    }

    const FOUR: [(u32, i64); 4] = [(1, 0), (2, 1), (3, 2), (4, 3)];

    #[test]
    fn partition_lasts_until_servers_return() {
        assert!(partition_message(&FOUR, 9, 5).is_some());
        assert!(partition_message(&FOUR, 9, 14 * MINUTE).is_some());
        assert_eq!(partition_message(&FOUR[..2], 9, 14 * MINUTE), None);
    }

    #[test]
    fn partition_expires_if_other_servers_respond() {
        assert_eq!(partition_message(&FOUR, 9, 16 * MINUTE), None);
    }

    #[test]
    fn total_outage_never_expires() {
        let all = [(1, 0), (2, 1), (3, 2)];
        assert!(partition_message(&all, 3, 600 * MINUTE).is_some());
    }

    #[test]
    fn old_failures_are_ignored() {
        let off = [(1, -60 * MINUTE), (2, -60 * MINUTE), (3, -60 * MINUTE)];
        assert_eq!(partition_message(&off, 8, 0), None);
        let all = [off.as_slice(), &[(4, 0), (5, 0), (6, 0)]].concat();
        let message = partition_message(&all, 8, 1).unwrap();
        assert!(message.starts_with("3 of 5 servers"), "{message}");
    }

    #[test]
    fn gradual_or_small_failures_are_not_a_partition() {
        let slowly = [(1, 0), (2, 2 * MINUTE), (3, 4 * MINUTE), (4, 6 * MINUTE)];
        assert_eq!(partition_message(&slowly, 9, 7 * MINUTE), None);
        assert_eq!(partition_message(&FOUR[..2], 3, 3), None);
        assert_eq!(partition_message(&FOUR[..3], 9, 3), None);
    }

    /// The start of the partition, for a gateway that last responded at `last_seen`.
    fn partition_start(failures: &[i64], last_seen: Option<i64>, now: i64) -> Option<i64> {
        let gateway = GatewayStatus {
            address: "10.7.0.1".parse().unwrap(),
            last_attempt: at(now),
            last_seen: last_seen.map(at),
        };
        let server = |since: Option<&i64>| ServerStatus {
            last_seen: Some(at(-MINUTE)),
            error: since.map(|since| {
                ConnectError::new(
                    ConnectErrorKind::Unreachable,
                    "Connection timed out",
                    at(*since),
                )
            }),
            ..ServerStatus::default()
        };
        let reachable = std::iter::repeat_n(None, 9);
        let all: Vec<ServerStatus> = failures
            .iter()
            .map(Some)
            .chain(reachable)
            .map(server)
            .collect();
        let since = detect(&all, Some(&gateway), now)?.since;
        Some(since.as_second() - at(0).as_second())
    }

    #[test]
    fn gateway_loss_counts_only_if_it_responded_before() {
        assert_eq!(
            partition_start(&[], Some(0), 11),
            None,
            "one missed probe is tolerated"
        );
        assert_eq!(partition_start(&[], Some(0), 13), Some(-MINUTE));
        assert_eq!(partition_start(&[], None, 13), None);
        assert_eq!(
            partition_start(&[], Some(0), 16 * MINUTE),
            None,
            "servers are reachable without the gateway"
        );
    }

    #[test]
    fn partition_starts_at_first_failure_of_burst() {
        let all = [-5 * MINUTE, 0, 3, 5, 20, 50, 59, 61];
        assert_eq!(partition_start(&all, Some(70), 70), Some(0));
    }
}
