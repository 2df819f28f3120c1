//! State digests sampled at known log indexes, and their comparison between replicas to detect
//! divergence.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::item::NodeId;

/// Every replica samples its digest at multiples of this index, regardless of batching, so that
/// replicas under load have samples in common.
const MILESTONE_INTERVAL: u64 = 1024;
/// Samples to keep of each type. 64 milestones span 65,000 entries, a few seconds at full load.
const SAMPLES_MAX: usize = 64;

/// The digest of the state right after one log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DigestSample {
    pub(crate) index: u64,
    pub(crate) digest: u128,
}

/// One replica's samples: milestones, and the ends of its latest batches. The latter allow
/// comparing mostly idle replicas.
#[derive(Clone, Debug, Default)]
pub(crate) struct DigestSamples {
    milestones: VecDeque<DigestSample>,
    latest: VecDeque<DigestSample>,
}

impl DigestSamples {
    /// Returns true if the digest must be sampled right after the entry at this index.
    pub(crate) fn is_due(index: u64) -> bool {
        index.is_multiple_of(MILESTONE_INTERVAL)
    }

    pub(crate) fn push_milestone(&mut self, sample: DigestSample) {
        push(&mut self.milestones, sample);
    }

    pub(crate) fn push_batch_end(&mut self, sample: DigestSample) {
        push(&mut self.latest, sample);
    }

    pub(crate) fn all(&self) -> Vec<DigestSample> {
        self.milestones
            .iter()
            .chain(&self.latest)
            .copied()
            .collect()
    }
}

fn push(ring: &mut VecDeque<DigestSample>, sample: DigestSample) {
    if ring.len() == SAMPLES_MAX {
        ring.pop_front();
    }
    ring.push_back(sample);
}

/// A digest mismatch at one index. Diverged states never converge again, so the first index is the
/// most informative.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DigestMismatch {
    pub(crate) index: u64,
    pub(crate) local: u128,
    /// The replicas with a different digest.
    pub(crate) others: BTreeMap<NodeId, u128>,
}

/// The result of comparing this replica's samples with the others'.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum DigestComparison {
    /// No sample could be compared with a majority.
    Unknown,
    /// A majority of the voters agrees with this replica.
    Agree,
    /// A majority agrees with this replica. Some others do not, and will detect that themselves.
    OthersDiffer(DigestMismatch),
    /// Replicas differ, and no majority agrees on a state.
    Alarm(DigestMismatch),
    /// A majority of the voters agrees on another state than this replica's.
    Diverged {
        index: u64,
        local: u128,
        majority: u128,
    },
}

/// Compares the samples of replica `me` with the others'. Only voters count towards a majority.
pub(crate) fn compare_samples(
    me: NodeId,
    own: &[DigestSample],
    others: &BTreeMap<NodeId, Vec<DigestSample>>,
    voters: &BTreeSet<NodeId>,
) -> DigestComparison {
    let mine: BTreeMap<u64, u128> = own
        .iter()
        .map(|sample| (sample.index, sample.digest))
        .collect();
    let mut worst = DigestComparison::Unknown;
    for (index, own) in mine {
        let held = digests_at(index, others);
        let found = compare_at(me, index, own, &held, voters);
        if found.severity() > worst.severity() {
            worst = found;
        }
    }
    worst
}

fn digests_at(index: u64, others: &BTreeMap<NodeId, Vec<DigestSample>>) -> BTreeMap<NodeId, u128> {
    let at =
        |samples: &Vec<DigestSample>| samples.iter().find(|sample| sample.index == index).copied();
    others
        .iter()
        .filter_map(|(id, samples)| Some((*id, at(samples)?.digest)))
        .collect()
}

/// Compares the digests at one index.
fn compare_at(
    me: NodeId,
    index: u64,
    local: u128,
    held: &BTreeMap<NodeId, u128>,
    voters: &BTreeSet<NodeId>,
) -> DigestComparison {
    let majority = voters.len() / 2 + 1;
    let holders = |digest: u128| {
        let others = held
            .iter()
            .filter(|(_, theirs)| **theirs == digest)
            .map(|(id, _)| *id)
            .filter(|id| voters.contains(id))
            .count();
        let counts_itself = digest == local && voters.contains(&me);
        others + usize::from(counts_itself)
    };
    let differing = held.iter().filter(|(_, theirs)| **theirs != local);
    let others: BTreeMap<NodeId, u128> = differing.map(|(id, digest)| (*id, *digest)).collect();
    let difference = |others| DigestMismatch {
        index,
        local,
        others,
    };
    match (others.is_empty(), holders(local) >= majority) {
        (true, true) => DigestComparison::Agree,
        (true, false) => DigestComparison::Unknown,
        (false, true) => DigestComparison::OthersDiffer(difference(others)),
        (false, false) => match others.values().find(|theirs| holders(**theirs) >= majority) {
            Some(&majority) => DigestComparison::Diverged {
                index,
                local,
                majority,
            },
            None => DigestComparison::Alarm(difference(others)),
        },
    }
}

impl DigestComparison {
    fn severity(&self) -> u8 {
        match self {
            Self::Unknown => 0,
            Self::Agree => 1,
            Self::OthersDiffer(_) => 2,
            Self::Alarm(_) => 3,
            Self::Diverged { .. } => 4,
        }
    }
}

impl fmt::Display for DigestMismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            index,
            local,
            others,
        } = self;
        write!(
            f,
            "after log entry {index}, this replica's state has digest {local:032x}"
        )?;
        for (id, digest) in others {
            write!(f, ", on member {id} {digest:032x}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn samples(pairs: &[(u64, u128)]) -> Vec<DigestSample> {
        let sample = |(index, digest): &(u64, u128)| DigestSample {
            index: *index,
            digest: *digest,
        };
        pairs.iter().map(sample).collect()
    }

    /// Summarizes the result for member 1 of `voters`, which applied indexes 5 and 9 with digests
    /// 50 and 90.
    fn comparison(voters: &[NodeId], others: &[(NodeId, &[(u64, u128)])]) -> String {
        let others = others.iter().map(|(id, pairs)| (*id, samples(pairs)));
        let own = samples(&[(5, 50), (9, 90)]);
        match compare_samples(
            1,
            &own,
            &others.collect(),
            &voters.iter().copied().collect(),
        ) {
            DigestComparison::Unknown => "unknown".into(),
            DigestComparison::Agree => "agree".into(),
            DigestComparison::OthersDiffer(difference) => {
                format!("others at {}: {:?}", difference.index, difference.others)
            }
            DigestComparison::Alarm(difference) => {
                format!("alarm at {}: {:?}", difference.index, difference.others)
            }
            DigestComparison::Diverged {
                index, majority, ..
            } => format!("odd at {index}: {majority}"),
        }
    }

    #[test]
    fn comparison_follows_the_majority_of_voters() {
        type PeerSamples<'a> = &'a [(NodeId, &'a [(u64, u128)])];
        let cases: &[(&[NodeId], PeerSamples<'_>, &str)] = &[
            (&[1], &[], "agree"),
            (&[1, 2, 3], &[], "unknown"),
            (&[1, 2, 3], &[(2, &[(4, 1)]), (3, &[])], "unknown"),
            (&[1, 2, 3], &[(2, &[(9, 90)])], "agree"),
            (&[1, 2, 3], &[(2, &[(9, 90)]), (3, &[(4, 1)])], "agree"),
            (
                &[1, 2, 3],
                &[(2, &[(9, 91)]), (3, &[(9, 91)])],
                "odd at 9: 91",
            ),
            (
                &[1, 2, 3],
                &[(2, &[(9, 91)]), (3, &[(9, 92)])],
                "alarm at 9: {2: 91, 3: 92}",
            ),
            (&[1, 2, 3], &[(2, &[(9, 91)])], "alarm at 9: {2: 91}"),
            (
                &[1, 2, 3],
                &[(2, &[(9, 91)]), (3, &[(9, 90)])],
                "others at 9: {2: 91}",
            ),
            // The first index that shows the difference.
            (
                &[1, 2, 3],
                &[(2, &[(5, 51), (9, 91)]), (3, &[(5, 51), (9, 91)])],
                "odd at 5: 51",
            ),
            // A majority at a later index outweighs a single replica at an earlier one.
            (
                &[1, 2, 3],
                &[(2, &[(5, 51), (9, 91)]), (3, &[(9, 91)])],
                "odd at 9: 91",
            ),
            (&[1, 2], &[(2, &[(9, 91)])], "alarm at 9: {2: 91}"),
            (
                &[1, 2, 3, 4],
                &[(2, &[(9, 91)]), (3, &[(9, 91)])],
                "alarm at 9: {2: 91, 3: 91}",
            ),
            (
                &[1, 2, 3, 4, 5],
                &[(2, &[(9, 91)]), (3, &[(9, 91)]), (4, &[(9, 91)])],
                "odd at 9: 91",
            ),
            // Learners do not count towards a majority, but are checked like all others.
            (
                &[1, 2, 3],
                &[(7, &[(9, 91)]), (8, &[(9, 91)])],
                "alarm at 9: {7: 91, 8: 91}",
            ),
            (
                &[2, 3, 4],
                &[(2, &[(9, 91)]), (3, &[(9, 91)])],
                "odd at 9: 91",
            ),
            (&[2, 3, 4], &[(2, &[(9, 90)]), (3, &[(9, 90)])], "agree"),
        ];
        for (voters, others, expected) in cases {
            assert_eq!(
                comparison(voters, others),
                *expected,
                "{voters:?} {others:?}"
            );
        }
    }

    #[test]
    fn rings_keep_the_latest_milestones_and_batch_ends() {
        let mut kept = DigestSamples::default();
        for index in 0..200 {
            let sample = DigestSample { index, digest: 0 };
            kept.push_batch_end(sample);
            if index < 70 {
                kept.push_milestone(sample);
            }
        }
        let indexes: Vec<u64> = kept.all().iter().map(|sample| sample.index).collect();
        assert_eq!(indexes, (6..70).chain(136..200).collect::<Vec<_>>());
        assert!(DigestSamples::is_due(2048) && !DigestSamples::is_due(2049));
    }
}
