//! `Entry`: one offer, where it is in its life, and what it has to be charged for.

use std::collections::{BTreeMap, BTreeSet};

use manifests::kinds::Launched;
use manifests::lifecycle::TaskState;
use manifests::resources::Resources;

use super::filters::Addressee;
use crate::ledger::Place;
use crate::model::{Key, Name, plus};
use crate::world::World;

/// Where an offer is in its life.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Its creation is under way.
    Proposed,
    /// Stands.
    Open,
    /// Tasks were launched with it.
    Accepted(Vec<Launched>),
    /// Its withdrawal is under way; it may yet turn out to have been accepted.
    Withdrawing,
    /// Cannot be accepted any more; kept until the watch says that it is gone, lest an older event
    /// of it be taken for a new offer.
    Gone,
}

/// One offer.
#[derive(Clone, Debug)]
pub struct Entry {
    /// Name.
    pub key: Key,
    /// Identity, once known.
    pub uid: String,
    /// Version, once known.
    pub version: u64,
    /// To whom, of which agent, from which reservation.
    pub place: Place,
    /// Other frameworks that may accept it.
    pub shared_with: Vec<Key>,
    /// The one of those that did.
    pub accepted_by: Option<Key>,
    /// The pool that is charged.
    pub pool: Name,
    /// What.
    pub resources: Resources,
    /// Where in its life.
    pub phase: Phase,
    /// Made in this term of leadership.
    pub ours: bool,
    /// When it ends.
    pub expires_ms: u64,
    /// To be withdrawn as soon as it can be.
    pub doomed: bool,
    /// Its removal, after settlement, is under way or done.
    pub removing: bool,
    /// Tasks seen bound before the acceptance was.
    pub early: BTreeMap<String, Resources>,
    /// Tasks of its framework and agent whose objects vanished while it stood.
    pub buried: BTreeSet<String>,
    /// What it is charged for now.
    pub charged: Resources,
}

/// Whether a launched task was seen to run, and what it takes.
enum Sight {
    Seen(Resources),
    Known(Resources),
    Unknown,
}

impl Entry {
    /// An offer of nothing yet, whose creation is under way.
    pub(super) fn new(key: Key, place: Place, pool: Name) -> Self {
        Self {
            key,
            uid: String::new(),
            version: 0,
            place,
            shared_with: Vec::new(),
            accepted_by: None,
            pool,
            resources: Resources::default(),
            phase: Phase::Proposed,
            ours: true,
            expires_ms: 0,
            doomed: false,
            removing: false,
            early: BTreeMap::new(),
            buried: BTreeSet::new(),
            charged: Resources::default(),
        }
    }

    /// Whose answer counts: the framework that accepted it, or else the one that it was made for.
    #[must_use]
    pub fn addressee(&self) -> Addressee {
        let framework = self.accepted_by.as_ref().unwrap_or(&self.place.framework);
        (
            framework.clone(),
            self.pool.clone(),
            self.place.agent.clone(),
        )
    }

    /// True if the framework may accept it.
    #[must_use]
    pub fn is_for(&self, framework: &Key) -> bool {
        self.place.framework == *framework || self.shared_with.contains(framework)
    }

    /// True while it might be accepted.
    #[must_use]
    pub fn may_be_accepted(&self) -> bool {
        match self.phase {
            Phase::Proposed | Phase::Open | Phase::Withdrawing => true,
            Phase::Accepted(_) | Phase::Gone => false,
        }
    }

    /// What it has to be charged for, as far as is known; and whether all of it is settled.
    #[must_use]
    pub fn due(&self, world: &World) -> (Resources, bool) {
        match &self.phase {
            Phase::Proposed | Phase::Open | Phase::Withdrawing => {
                let early = self.early.values();
                let early = early.fold(Resources::default(), |a, b| plus(&a, b));
                (self.resources.saturating_sub(&early), false)
            }
            Phase::Accepted(launched) => self.due_for(world, launched),
            Phase::Gone => (Resources::default(), false),
        }
    }

    fn due_for(&self, world: &World, launched: &[Launched]) -> (Resources, bool) {
        let (mut seen, mut known) = (Resources::default(), Resources::default());
        let (mut all_seen, mut all_known) = (true, true);
        for task in launched {
            match self.sight(world, task) {
                Sight::Seen(resources) => seen = plus(&seen, &resources),
                Sight::Known(resources) => {
                    known = plus(&known, &resources);
                    all_seen = false;
                }
                Sight::Unknown => (all_seen, all_known) = (false, false),
            }
        }
        let due = if all_known {
            known
        } else {
            self.resources.saturating_sub(&seen)
        };
        (due, all_seen)
    }

    fn sight(&self, world: &World, launched: &Launched) -> Sight {
        let task = world.tasks.get(&self.key.sibling(&launched.name));
        match task.filter(|task| task.meta.uid == launched.uid) {
            // A later run may take more: what this one took is not known any more.
            Some(task) if task.attempt > launched.attempt => Sight::Seen(Resources::default()),
            Some(task) if task.attempt == launched.attempt && task.state != TaskState::Pending => {
                Sight::Seen(task.taken().clone())
            }
            // Which ports it was given is not known before it is seen bound.
            Some(task) if !task.shape.ports.is_empty() => Sight::Unknown,
            Some(task) => Sight::Known(task.shape.resources.clone()),
            // A list of tasks as new as the acceptance would have named it: it came and went.
            None if self.buried.contains(&launched.uid) => Sight::Seen(Resources::default()),
            None if self.version > 0 && world.tasks.listed() >= self.version => {
                Sight::Seen(Resources::default())
            }
            None => Sight::Unknown,
        }
    }

    /// What the framework left of it, as far as is known.
    #[must_use]
    pub fn remainder(&self, world: &World) -> Resources {
        let Phase::Accepted(launched) = &self.phase else {
            return self.resources.clone();
        };
        let taken = launched.iter().fold(Resources::default(), |sum, task| {
            match self.sight(world, task) {
                Sight::Seen(resources) | Sight::Known(resources) => plus(&sum, &resources),
                Sight::Unknown => sum,
            }
        });
        self.resources.saturating_sub(&taken)
    }
}
