//! `WorkIndex`: the work of one namespace, and the order in which what has ended gives way.
//!
//! Only a namespace that has reached a limit gets one. Its maps are persistent, so each plan takes a copy
//! and removes its victims from that.

use std::sync::Arc;

use bytes::Bytes;
use imbl::{OrdMap, OrdSet};
use jiff::Timestamp;
use stoa_manifests::dependency::RequiredEnd;
use stoa_manifests::kinds::GROUP;
use stoa_objects::keys;
use stoa_store::{Revision, StoreView};

use super::QuotaMeasure;
use super::measure::{ONE, units};
use super::usage_by_key::changed_keys;
use super::work_record::{RECORDED, WorkRecord, WorkRecordKind};

/// An entry of a quota that ended work counts towards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HistoryMeasure {
    Tasks,
    Pods,
    Jobs,
    Groups,
    Frameworks,
    StoredBytes,
}

/// What the ended work uses of one entry, in thousandths.
#[derive(Clone, Debug, Default)]
pub(super) struct HistoryTally {
    pub(super) ended: i64,
    /// The part of `ended` that is in `oldest_first`.
    pub(super) displaceable: i64,
    /// The part of `ended` that Pods use which are not displaceable.
    pub(super) kept_pods: i64,
    pub(super) oldest_first: OrdSet<(Timestamp, Bytes)>,
}

/// The Tasks of one user that cannot give way.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct UserTasks {
    /// Those that have not ended.
    pub(super) live: usize,
    /// Those that have ended and stay, without the Tasks of Pods.
    pub(super) kept: usize,
}

/// Pairs of keys.
type KeyRelation = OrdSet<(Bytes, Bytes)>;

#[derive(Clone, Debug, Default)]
pub(super) struct WorkIndex {
    revision: Option<Revision>,
    records: OrdMap<Bytes, Arc<WorkRecord>>,
    /// From a Job or Framework to its tasks.
    members: KeyRelation,
    /// From a parent to its dependants, and from a group to its members, until those have ended.
    awaited_by: KeyRelation,
    /// From a parent to the dependants that have succeeded after its success.
    used_by: KeyRelation,
    tallies: [HistoryTally; HistoryMeasure::ALL.len()],
    users: OrdMap<String, UserTasks>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum IndexEdit {
    Add,
    Remove,
}

impl HistoryMeasure {
    const ALL: [Self; 6] = [
        Self::Tasks,
        Self::Pods,
        Self::Jobs,
        Self::Groups,
        Self::Frameworks,
        Self::StoredBytes,
    ];

    pub(super) fn of(measure: &QuotaMeasure) -> Option<Self> {
        let QuotaMeasure::Count(group, plural) = measure else {
            return (*measure == QuotaMeasure::StoredBytes).then_some(Self::StoredBytes);
        };
        match (group.as_str(), plural.as_str()) {
            (GROUP, "tasks") => Some(Self::Tasks),
            ("", "pods") => Some(Self::Pods),
            ("batch", "jobs") => Some(Self::Jobs),
            (GROUP, "taskgroups") => Some(Self::Groups),
            (GROUP, "frameworks") => Some(Self::Frameworks),
            _ => None,
        }
    }

    /// Returns what the object uses, in thousandths.
    pub(super) fn amount(self, record: &WorkRecord) -> i64 {
        let counts = match self {
            Self::Tasks => matches!(record.kind, WorkRecordKind::Task | WorkRecordKind::Pod),
            Self::Pods => record.kind == WorkRecordKind::Pod,
            Self::Jobs => record.kind == WorkRecordKind::Job,
            Self::Groups => record.kind == WorkRecordKind::Group,
            Self::Frameworks => record.kind == WorkRecordKind::Framework,
            Self::StoredBytes => return units(record.bytes).get(),
        };
        if counts { ONE.get() } else { 0 }
    }
}

impl WorkIndex {
    /// Reads the objects that have changed. It visits all keys only if the view does not know which.
    pub(super) fn refresh(&mut self, view: &StoreView, namespace: &str) {
        let prefixes =
            RECORDED.map(|(group, plural)| keys::object(group, plural, Some(namespace), ""));
        let last = self.revision.replace(view.revision());
        let known = self
            .records
            .iter()
            .map(|(key, record)| (key, record.revision));
        let changed = changed_keys(view, last, &prefixes, known);
        for key in changed {
            let record = view
                .get(&key)
                .and_then(|item| WorkRecord::read(view, &item));
            self.replace(&key, record);
        }
    }

    pub(super) fn record(&self, key: &Bytes) -> Option<&Arc<WorkRecord>> {
        self.records.get(key)
    }

    pub(super) fn tally(&self, measure: HistoryMeasure) -> &HistoryTally {
        &self.tallies[measure as usize]
    }

    pub(super) const fn users(&self) -> &OrdMap<String, UserTasks> {
        &self.users
    }

    /// Returns the keys of the tasks of a Job or Framework.
    pub(super) fn members<'a>(&'a self, owner: &'a Bytes) -> impl Iterator<Item = &'a Bytes> {
        related(&self.members, owner)
    }

    /// Whether the removal of this object could change what other work does.
    pub(super) fn is_needed(&self, key: &Bytes, record: &WorkRecord) -> bool {
        let is_awaited = |key: &Bytes| related(&self.awaited_by, key).next().is_some();
        if is_awaited(key) {
            return true;
        }
        // A step whose second run has failed blocks everything after the dependants of its first run.
        if !record.has_succeeded && related(&self.used_by, key).next().is_some() {
            return true;
        }
        if let Some(group) = &record.group {
            let is_open = self
                .record(group)
                .is_some_and(|group| group.ended_at.is_none());
            return is_open || is_awaited(group);
        }
        // The tasks of a Job or Framework go with it.
        self.members(key).any(|key| {
            let member = &self.records[key];
            !self.is_displaceable(member) || self.is_needed(key, member)
        })
    }

    /// Sets or removes the record of a key.
    pub(super) fn replace(&mut self, key: &Bytes, record: Option<WorkRecord>) {
        let members_give_way = record
            .as_ref()
            .is_some_and(|record| record.members_give_way);
        let mut affected = vec![key.clone()];
        if members_give_way != self.members_give_way(key) {
            affected.extend(related(&self.members, key).cloned());
        }

        for key in &affected {
            self.edit(key, IndexEdit::Remove);
        }
        match record {
            Some(record) => self.records.insert(key.clone(), Arc::new(record)),
            None => self.records.remove(key),
        };
        for key in &affected {
            self.edit(key, IndexEdit::Add);
        }
    }

    fn members_give_way(&self, owner: &Bytes) -> bool {
        self.record(owner)
            .is_some_and(|owner| owner.members_give_way)
    }

    fn is_displaceable(&self, record: &WorkRecord) -> bool {
        let is_one_off = match &record.owner {
            Some(owner) if record.follows_owner => self.members_give_way(owner),
            Some(_) | None => record.is_one_off,
        };
        is_one_off && record.ended_at.is_some() && !record.is_held
    }

    fn edit_user(&mut self, record: &WorkRecord, edit: IndexEdit) {
        let Some(user) = &record.user else {
            return;
        };
        let mut tasks = self.users.get(user).copied().unwrap_or_default();
        let count = if record.ended_at.is_none() {
            &mut tasks.live
        } else if record.kind == WorkRecordKind::Task && !self.is_displaceable(record) {
            &mut tasks.kept
        } else {
            return;
        };
        *count = match edit {
            IndexEdit::Add => *count + 1,
            IndexEdit::Remove => count.saturating_sub(1),
        };

        if tasks == UserTasks::default() {
            self.users.remove(user);
        } else {
            self.users.insert(user.clone(), tasks);
        }
    }

    /// Adds or removes all that is derived from the record of a key.
    fn edit(&mut self, key: &Bytes, edit: IndexEdit) {
        let Some(record) = self.records.get(key).cloned() else {
            return;
        };
        self.edit_user(&record, edit);
        let pair = |other: &Bytes| (other.clone(), key.clone());
        if let Some(owner) = &record.owner {
            edit.apply(&mut self.members, pair(owner));
        }

        let Some(ended_at) = record.ended_at else {
            let parents = record.parents.iter().map(|(parent, _)| parent);
            for awaited in parents.chain(&record.group) {
                edit.apply(&mut self.awaited_by, pair(awaited));
            }
            return;
        };
        for (parent, required) in &record.parents {
            if record.has_succeeded && *required == RequiredEnd::Success {
                edit.apply(&mut self.used_by, pair(parent));
            }
        }

        let is_displaceable = self.is_displaceable(&record);
        for measure in HistoryMeasure::ALL {
            let tally = &mut self.tallies[measure as usize];
            let amount = match edit {
                IndexEdit::Add => measure.amount(&record),
                IndexEdit::Remove => -measure.amount(&record),
            };
            tally.ended += amount;
            if is_displaceable && amount != 0 {
                tally.displaceable += amount;
                edit.apply(&mut tally.oldest_first, (ended_at, key.clone()));
            } else if record.kind == WorkRecordKind::Pod {
                tally.kept_pods += amount;
            }
        }
    }
}

impl IndexEdit {
    fn apply<T: Clone + Ord>(self, set: &mut OrdSet<T>, value: T) {
        match self {
            Self::Add => set.insert(value),
            Self::Remove => set.remove(&value),
        };
    }
}

fn related<'a>(relation: &'a KeyRelation, key: &'a Bytes) -> impl Iterator<Item = &'a Bytes> {
    relation
        .range((key.clone(), Bytes::new())..)
        .take_while(move |(from, _)| from == key)
        .map(|(_, to)| to)
}
