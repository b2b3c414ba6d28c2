//! Decides when a symptom that comes and goes is a fault, and when it is over.

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

/// Episodes that are further apart are unrelated.
pub const MAX_CALM: SignedDuration = SignedDuration::from_mins(20);

/// The shortest time without an episode that ends a fault.
const MIN_CALM: SignedDuration = SignedDuration::from_mins(1);

/// How long a symptom is kept if nothing shows whether it continues. Other faults explain that lack.
const MAX_AGE: SignedDuration = SignedDuration::from_hours(1);

/// How many times longer than between its episodes a symptom must be absent to count as over.
const CALM_FACTOR: i32 = 3;

/// The related occurrences of one symptom.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Episodes {
    pub count: u32,
    pub first_start: Timestamp,
    last_start: Timestamp,
    last_end: Timestamp,
    /// The longest time between two of them.
    longest_calm: SignedDuration,
    checked_at: Timestamp,
    /// For how long it has been seen to be absent since the last episode.
    calm: SignedDuration,
}

impl Episodes {
    pub const fn new(start: Timestamp, end: Timestamp) -> Self {
        Self {
            count: 1,
            first_start: start,
            last_start: start,
            last_end: end,
            longest_calm: SignedDuration::ZERO,
            checked_at: end,
            calm: SignedDuration::ZERO,
        }
    }

    /// Adds an episode, and returns whether it is new. One that is known already can only grow longer.
    pub fn record(&mut self, start: Timestamp, end: Timestamp) -> bool {
        let calm = start.duration_since(self.last_end);
        if calm >= MAX_CALM {
            *self = Self::new(start, end);
            return true;
        }

        let is_new = start > self.last_start;
        if is_new {
            self.count = self.count.saturating_add(1);
            self.last_start = start;
            self.longest_calm = self.longest_calm.max(calm);
        }
        if end > self.last_end {
            self.last_end = end;
            self.calm = SignedDuration::ZERO;
        }
        is_new
    }

    /// Returns the time of the last [`Self::check`].
    pub const fn checked_at(&self) -> Timestamp {
        self.checked_at
    }

    /// Records a check for new episodes at the time `at`.
    ///
    /// The time since the previous check counts towards clearing the alert only if `was_watched`. Pass
    /// `false` if an episode could have been missed, such as during a run or without metrics.
    pub fn check(&mut self, at: Timestamp, was_watched: bool) {
        let elapsed = at.duration_since(self.checked_at.max(self.last_end));
        if was_watched && elapsed.is_positive() {
            self.calm += elapsed;
        }
        self.checked_at = self.checked_at.max(at);
    }

    /// Returns how long the symptom must be absent to count as over.
    pub fn required_calm(&self) -> SignedDuration {
        (self.longest_calm * CALM_FACTOR).clamp(MIN_CALM, MAX_CALM)
    }

    pub fn is_over(&self) -> bool {
        self.calm >= self.required_calm()
    }

    /// Returns whether the episodes can be forgotten.
    pub fn has_expired(&self) -> bool {
        self.calm >= MAX_CALM || self.checked_at.duration_since(self.last_end) >= MAX_AGE
    }

    /// Returns the time from the first episode to the last.
    pub fn span(&self) -> SignedDuration {
        self.last_start.duration_since(self.first_start)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    #[test]
    fn symptom_is_over_only_after_a_much_longer_calm_has_been_observed() {
        let mut episodes = Episodes::new(at(0), at(10));
        episodes.record(at(110), at(120));
        assert!(!episodes.is_over());

        episodes.check(at(419), true);
        assert!(!episodes.is_over());
        episodes.check(at(420), true);
        assert!(episodes.is_over() && !episodes.has_expired());

        episodes.record(at(500), at(510));
        assert_eq!((episodes.count, episodes.is_over()), (3, false));
    }

    #[test]
    fn unwatched_symptom_lasts_for_an_hour() {
        let mut episodes = Episodes::new(at(0), at(10));

        episodes.check(at(3000), false);
        episodes.check(at(3030), true);
        assert!(!episodes.is_over() && !episodes.has_expired());

        episodes.check(at(3610), false);
        assert!(episodes.has_expired());
    }

    #[test]
    fn repeated_and_unrelated_episodes_are_not_counted() {
        let mut episodes = Episodes::new(at(0), at(10));

        assert!(!episodes.record(at(0), at(600)));
        episodes.check(at(610), true);
        assert_eq!((episodes.count, episodes.is_over()), (1, false));

        episodes.record(at(1800), at(1810));
        assert_eq!(episodes, Episodes::new(at(1800), at(1810)));
    }
}
