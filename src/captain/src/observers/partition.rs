//! Detects that the captain itself is probably cut off: many servers, or its gateway, became
//! unreachable at once. No new step starts during a suspected partition.

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{ServerName, ServerStatus};
use pooldeck_state::store::heartbeat::{GatewayStatus, SuspectedPartition};

/// More than one in this many servers must fail within [`WINDOW`].
const MIN_FRACTION_DIVISOR: usize = 3;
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
    // A server that has never responded says nothing about a change in the network.
    let known: Vec<_> = servers
        .filter(|(_, status)| status.last_seen.is_some())
        .collect();
    let mut failures: Vec<(Timestamp, &ServerName)> = known
        .iter()
        .filter_map(|&(name, status)| Some((unreachable_since(status)?, name)))
        .collect();
    let reachable = known.len() - failures.len();

    // Ignore servers that went down long ago, unless no server at all is reachable.
    let is_relevant =
        |since: &Timestamp| reachable == 0 || now.duration_since(*since) < MAX_DURATION;
    failures.retain(|(since, _)| is_relevant(since));
    failures.sort_unstable();
    let total = reachable + failures.len();
    let (times, names): (Vec<_>, Vec<_>) = failures.into_iter().unzip();

    let mut symptoms = Vec::new();
    let mut starts = Vec::new();
    if let Some((from, count)) = largest_burst(&times)
        && count * MIN_FRACTION_DIVISOR > total
        && (reachable == 0 || !is_confined(&names[from..from + count]))
    {
        symptoms.push(format!(
            "{count} of {total} servers became unreachable at once"
        ));
        starts.push(times[from]);
    }

    if let Some(gateway) = gateway
        && let Some(since) = gateway.unreachable_since()
        && is_relevant(&since)
    {
        let address = gateway.address;
        symptoms.push(format!("the captain's gateway {address} is unreachable"));
        // The kernel takes about 30 seconds to notice a lost gateway, so backdate the start.
        starts.push(since - WINDOW);
    }

    let since = starts.into_iter().min()?;
    let symptoms = symptoms.join(", and ");
    let minutes = MAX_DURATION.as_mins();
    let reason = format!(
        "{symptoms}: check the captain's network; steps resume within {minutes} min if other servers respond"
    );
    Some(SuspectedPartition { since, reason })
}

/// Returns the first index and the size of the largest group of failures within [`WINDOW`]. The
/// input must be sorted.
fn largest_burst(failures: &[Timestamp]) -> Option<(usize, usize)> {
    let bursts = (0..failures.len()).map(|from| {
        let count = failures[from..]
            .iter()
            .take_while(|since| since.duration_since(failures[from]) < WINDOW)
            .count();
        (from, count)
    });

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
    use pooldeck_model::{ConnectError, ConnectErrorKind};

    use super::*;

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
            let error = failures.iter().find(|(failed, _)| *failed == number);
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
        detect(&all, None, now).map(|partition| partition.reason)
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
