
use jiff::SignedDuration;

use super::Model;

/// As long as a captain may take to its lease (`cli::summon`), and a little to its first word.
const LONGEST: SignedDuration = SignedDuration::from_secs(20);

impl Model {
    /// True while a captain is being started that has not spoken yet; one that takes too long for that is none.
        pub fn is_summoning(&self) -> bool {
        let since = self.autostarted.map(|at| self.now.duration_since(at));
        since.is_some_and(|since| since < LONGEST)
            && self.status.no_captain_since(self.now).is_some()
    }
}
