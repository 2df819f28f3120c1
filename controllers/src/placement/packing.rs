//! Bin packing for gangs: assigns every member to an agent, by a bounded backtracking search.
//!
//! Choosing the best agent for one member after another can fail although the gang fits. The search
//! considers scalars, static ports and anti-affinity between members. The caller verifies the
//! assignment with the full placement checks.

use stoa_manifests::resources::Resources;

use super::{ColocatedRequest, GangTopology};
use crate::model::{CachedAgent, ObjectName, sum_scalars};

/// Maximum number of times that one search tries a member on an agent: about a millisecond.
const STEPS_MAX: usize = 200_000;

/// Capacity on one agent.
#[derive(Clone, Debug)]
pub(crate) struct PackingSlot<'a> {
    /// The agent.
    pub agent: &'a CachedAgent,
    /// The resources that members may take.
    pub free: Resources,
    /// For each member, whether it may run on this agent.
    admits: Vec<bool>,
}

impl<'a> PackingSlot<'a> {
    /// Creates a slot for the members for which `admits` is true, or returns `None` if there are
    /// none. `admits` is called once for each run of like members.
    pub(crate) fn new(
        agent: &'a CachedAgent,
        free: Resources,
        members: &[ColocatedRequest<'_>],
        admits: impl Fn(&ColocatedRequest<'_>) -> bool,
    ) -> Option<Self> {
        let mut all = Vec::new();
        for like in members.chunk_by(ColocatedRequest::is_like) {
            all.resize(all.len() + like.len(), like.first().is_some_and(&admits));
        }
        all.contains(&true).then_some(Self {
            agent,
            free,
            admits: all,
        })
    }

    /// Returns the slot without the members for which `is_closed` is true.
    pub(super) fn closed_to(&self, is_closed: &[bool]) -> Self {
        let admits = self.admits.iter().zip(is_closed);
        Self {
            admits: admits
                .map(|(admits, is_closed)| *admits && !is_closed)
                .collect(),
            ..self.clone()
        }
    }
}

/// The result of a search.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PackingResult<'a> {
    /// The agent of each member.
    Packed(Vec<&'a ObjectName>),
    /// No assignment exists.
    Impossible,
    /// The search gave up.
    Undecided,
}

/// Members that are interchangeable.
#[derive(Debug)]
struct MemberKind {
    /// Index of the first of them.
    first: usize,
    count: usize,
    /// The amount of each resource that one of them needs.
    needs: Vec<i64>,
    /// The kinds with which it cannot share an agent.
    excludes: Vec<usize>,
}

/// The state of one slot during the search.
#[derive(Debug, PartialEq, Eq)]
struct PackedSlot<'s> {
    free: Vec<i64>,
    admits: &'s [bool],
    /// The kinds of the members placed here that exclude some kind.
    occupants: Vec<usize>,
}

#[derive(Debug)]
struct PackingSearch<'s> {
    slots: Vec<PackedSlot<'s>>,
    /// The slot of each member placed so far.
    chosen: Vec<usize>,
    steps: usize,
}

/// Assigns each member to a slot, within the tightest domain of the gang's topology in which it fits.
#[must_use]
pub(crate) fn pack<'a>(
    members: &[ColocatedRequest<'_>],
    slots: &[PackingSlot<'a>],
) -> PackingResult<'a> {
    let Some(topology) = GangTopology::of(members) else {
        return pack_anywhere(members, slots);
    };
    let mut failure = PackingResult::Impossible;
    for (_, slots) in topology.domains(members, slots) {
        match pack_anywhere(members, &slots) {
            packed @ PackingResult::Packed(_) => return packed,
            PackingResult::Undecided => failure = PackingResult::Undecided,
            PackingResult::Impossible => {}
        }
    }
    failure
}

/// Assigns each member to a slot, preferring earlier slots. The search is quickest if the largest
/// members come first and like members are adjacent.
#[must_use]
pub(crate) fn pack_anywhere<'a>(
    members: &[ColocatedRequest<'_>],
    slots: &[PackingSlot<'a>],
) -> PackingResult<'a> {
    let total = sum_scalars(members.iter().map(|member| &*member.resources));
    let amounts = |of: &Resources| -> Vec<i64> {
        total
            .scalars()
            .map(|(name, _)| of.get(name).get())
            .collect()
    };
    let runs: Vec<&[ColocatedRequest<'_>]> = members.chunk_by(ColocatedRequest::is_like).collect();
    let heads: Vec<&ColocatedRequest<'_>> = runs.iter().filter_map(|like| like.first()).collect();
    let mut kinds: Vec<MemberKind> = Vec::new();
    for (like, head) in runs.iter().zip(&heads) {
        let excluded = heads
            .iter()
            .enumerate()
            .filter(|(_, other)| head.excludes(other));
        kinds.push(MemberKind {
            first: kinds.last().map_or(0, |last| last.first + last.count),
            count: like.len(),
            needs: amounts(&head.resources),
            excludes: excluded.map(|(index, _)| index).collect(),
        });
    }
    let states = slots.iter().map(|slot| PackedSlot {
        free: amounts(&slot.free),
        admits: &slot.admits,
        occupants: Vec::new(),
    });
    let mut search = PackingSearch {
        slots: states.collect(),
        chosen: Vec::new(),
        steps: 0,
    };
    let has_enough = || sum_scalars(slots.iter().map(|slot| &slot.free)).contains(&total);
    if search.may_fit(&kinds, 0) && (members.len() == 1 || has_enough()) && search.place(&kinds, 0)
    {
        let chosen = search.chosen.iter().filter_map(|index| slots.get(*index));
        PackingResult::Packed(chosen.map(|slot| &slot.agent.name).collect())
    } else if search.steps > STEPS_MAX {
        PackingResult::Undecided
    } else {
        PackingResult::Impossible
    }
}

impl PackedSlot<'_> {
    /// Returns how many more members of the kind with this index fit here.
    fn capacity(&self, index: usize, kind: &MemberKind) -> usize {
        let is_excluded = self
            .occupants
            .iter()
            .any(|other| kind.excludes.contains(other));
        if is_excluded || self.admits.get(kind.first) != Some(&true) {
            return 0;
        }
        let counts = self.free.iter().zip(&kind.needs);
        let count = counts
            .filter_map(|(free, need)| free.checked_div(*need))
            .min();
        let count = count
            .and_then(|count| usize::try_from(count).ok())
            .unwrap_or(usize::MAX);
        count.min(if kind.excludes.contains(&index) {
            1
        } else {
            kind.count
        })
    }

    fn add(&mut self, index: usize, kind: &MemberKind) {
        self.free
            .iter_mut()
            .zip(&kind.needs)
            .for_each(|(free, need)| *free -= need);
        self.occupants
            .extend((!kind.excludes.is_empty()).then_some(index));
    }

    fn remove_last(&mut self, kind: &MemberKind) {
        self.free
            .iter_mut()
            .zip(&kind.needs)
            .for_each(|(free, need)| *free += need);
        self.occupants.pop_if(|_| !kind.excludes.is_empty());
    }
}

impl PackingSearch<'_> {
    /// Whether each kind from `from` on would fit if it were the only one left.
    fn may_fit(&self, kinds: &[MemberKind], from: usize) -> bool {
        kinds.iter().enumerate().skip(from).all(|(index, kind)| {
            let mut left = kind.count;
            self.slots.iter().any(|slot| {
                left = left.saturating_sub(slot.capacity(index, kind));
                left == 0
            })
        })
    }

    /// Places the next member, which is of the kind with this index, and all after it.
    fn place(&mut self, kinds: &[MemberKind], index: usize) -> bool {
        let Some(kind) = kinds.get(index) else {
            return true;
        };
        let placed = self.chosen.len() - kind.first;
        if placed == kind.count {
            self.steps += self.slots.len();
            return self.may_fit(kinds, index + 1) && self.place(kinds, index + 1);
        }
        // Like members take slots in ascending order, so that no permutation is tried twice.
        let start = if placed > 0 {
            self.chosen.last().copied().unwrap_or(0)
        } else {
            0
        };
        let mut failed: Vec<usize> = Vec::new();
        for at in start..self.slots.len() {
            self.steps += 1 + failed.len();
            if self.steps > STEPS_MAX {
                return false;
            }
            let is_repeat = failed
                .iter()
                .any(|other| self.slots[*other] == self.slots[at]);
            if is_repeat || self.slots[at].capacity(index, kind) == 0 {
                continue;
            }
            self.slots[at].add(index, kind);
            self.chosen.push(at);
            if self.place(kinds, index) {
                return true;
            }
            self.chosen.pop();
            self.slots[at].remove_last(kind);
            failed.push(at);
        }
        false
    }
}
