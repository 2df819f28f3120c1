//! Decides whether a replica should lead: what is wrong with it, and whether its clock agrees with
//! those of the other voters.

use serde::{Deserialize, Serialize};

/// Two clocks that differ by more than this disagree. It is far above the error of a comparison and
/// of NTP, and below the shortest deadlines that matter.
pub(crate) const CLOCK_OFFSET_MAX_MS: u64 = 5_000;

/// The reasons why a replica should not lead, the gravest first.
///
/// A leader hands over only to a voter whose obstacles compare less than its own. So the leadership
/// never moves in a circle, even if every replica has some.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LeadershipObstacles {
    /// A write to its log has not finished for seconds.
    pub disk_stalled: bool,
    /// Its clock disagrees with that of a majority.
    pub clock_skewed: bool,
    /// Its disk has little space for the log.
    pub disk_full: bool,
    /// Its controllers did not run when it last led, and no other leader's have run since.
    pub controllers_failed: bool,
}

impl LeadershipObstacles {
    /// Returns the name of each obstacle that is present.
    pub fn reasons(self) -> impl Iterator<Item = &'static str> {
        let all = [
            (self.disk_stalled, "DiskStalled"),
            (self.clock_skewed, "ClockSkewed"),
            (self.disk_full, "DiskFull"),
            (self.controllers_failed, "ControllersFailed"),
        ];
        all.into_iter()
            .filter_map(|(is_present, reason)| is_present.then_some(reason))
    }
}

/// The state of the work that only the leader does, above the store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ControllerState {
    /// This replica does not lead.
    #[default]
    Standby,
    /// They do not run, but still have time.
    Starting,
    /// They run.
    Running,
    /// They have not run for too long.
    Failed,
}

/// How a replica's clock compares with those of the other voters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ClockAgreement {
    /// Too few voters have responded.
    #[default]
    Unknown,
    /// No majority contradicts it.
    Agrees,
    /// A majority agrees on another time, which is at least this much later. Negative if earlier.
    Skewed {
        /// In milliseconds.
        offset_ms: i64,
    },
}

impl ClockAgreement {
    /// Takes the offset of each other voter that responds.
    ///
    /// The members of the contradicting majority must agree with each other. Otherwise all replicas
    /// could be skewed at once, and none would run the controllers.
    pub(crate) fn from_offsets(offsets_ms: &[i64], voter_count: usize) -> Self {
        let majority = voter_count / 2 + 1;
        if offsets_ms.len() + 1 < majority {
            return Self::Unknown;
        }
        let mut differing = offsets_ms.to_vec();
        differing.retain(|offset_ms| offset_ms.unsigned_abs() > CLOCK_OFFSET_MAX_MS);
        differing.sort_unstable();
        let mut groups = differing.windows(majority);
        let agreeing = groups.find(|it| it[0].abs_diff(it[majority - 1]) <= CLOCK_OFFSET_MAX_MS);
        let nearest = agreeing.and_then(|group| group.iter().min_by_key(|it| it.unsigned_abs()));
        nearest.map_or(Self::Agrees, |&offset_ms| Self::Skewed { offset_ms })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_majority_that_agrees_contradicts_a_clock() {
        use ClockAgreement::{Agrees, Skewed, Unknown};
        let skewed = |offset_ms| Skewed { offset_ms };
        let table: &[(&[i64], usize, ClockAgreement)] = &[
            (&[], 1, Agrees),
            (&[], 3, Unknown),
            (&[0], 5, Unknown),
            (&[9_000], 2, Agrees),
            (&[9_000], 3, Agrees),
            (&[9_000, 0], 3, Agrees),
            (&[5_000, 6_000], 3, Agrees),
            (&[9_000, 8_000], 3, skewed(8_000)),
            (&[-9_000, -8_000], 3, skewed(-8_000)),
            (&[-9_000, 9_000], 3, Agrees),
            (&[9_000, 60_000], 3, Agrees),
            (&[9_000, 9_000, 0, 0], 5, Agrees),
            (&[9_000, 0, 9_000, 9_000], 5, skewed(9_000)),
            (&[i64::MIN, i64::MAX], 3, Agrees),
        ];
        for (offsets_ms, voter_count, expected) in table {
            let found = ClockAgreement::from_offsets(offsets_ms, *voter_count);
            assert_eq!(found, *expected, "{offsets_ms:?} of {voter_count}");
        }
    }
}
