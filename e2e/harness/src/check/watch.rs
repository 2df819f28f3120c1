//! Checks watches against the change log: every change exactly once, in order, with the right old
//! and new value.

use std::collections::BTreeSet;

use crate::check::history::{
    HistoryKey, HistoryRevision, HistoryValue, RecordedEvent, RecordedHistory, RecordedWatch,
    SegmentEnd, WatchNotification, WatchSegment,
};
use crate::check::model::ModelChange;
use crate::check::replay::ReplayResult;
use crate::check::violation::{Violation, Violations, WatchLabel, WatchViolation};

/// Checks every watch, and the final log, against the replayed changes.
pub(super) fn check(
    history: &RecordedHistory,
    replayed: &ReplayResult,
    violations: &mut Violations,
) {
    let log = ReplayedLog {
        base: history.base.revision,
        changes: &replayed.changes,
        complete: replayed.complete,
    };
    check_log(history, &log, violations);
    for watch in &history.watches {
        check_watch(watch, &log, violations);
    }
}

fn check_log(history: &RecordedHistory, log: &ReplayedLog<'_>, violations: &mut Violations) {
    let mut checker =
        WatchChecker::new(WatchLabel::Log, log, &[], history.base.revision, violations);
    for event in &history.final_state.log {
        checker.check_event(event);
    }
    checker.advance_to(history.final_state.snapshot.revision);
    checker.finish();
}

fn check_watch(watch: &RecordedWatch, log: &ReplayedLog<'_>, violations: &mut Violations) {
    let Some(first) = watch.segments.first() else {
        return;
    };
    let mut known = Some(first.after);
    for (segment, number) in watch.segments.iter().zip(0..) {
        let watcher = WatchLabel::Client {
            client: watch.client,
            number: watch.number,
            segment: number,
        };
        let start = known.unwrap_or(segment.after);
        let mut checker = WatchChecker::new(watcher, log, &watch.prefix, start, violations);
        checker.check_segment(segment);
        let position = checker.finish();
        // After a compaction the watcher relists, so it may resume from any revision.
        known = (segment.end == SegmentEnd::Disconnected).then_some(position);
    }
}

struct ReplayedLog<'a> {
    base: HistoryRevision,
    changes: &'a [ModelChange],
    complete: bool,
}

impl<'a> ReplayedLog<'a> {
    fn at(&self, revision: HistoryRevision) -> Option<&'a ModelChange> {
        let index = revision.checked_sub(self.base + 1)?;
        self.changes.get(usize::try_from(index).ok()?)
    }

    /// Returns the revisions in `(after, to]` that change a key with the prefix.
    fn between(
        &self,
        after: HistoryRevision,
        to: HistoryRevision,
        prefix: &[u8],
    ) -> impl Iterator<Item = HistoryRevision> {
        let index = |revision: HistoryRevision| {
            let index = usize::try_from(revision.saturating_sub(self.base)).unwrap_or(usize::MAX);
            index.min(self.changes.len())
        };
        let range = index(after)..index(to).max(index(after));
        let changes = self.changes[range].iter();
        changes
            .filter(move |change| change.key.starts_with(prefix))
            .map(|change| change.revision)
    }

    /// Returns true if the replay stopped before this revision.
    fn is_unknown(&self, revision: HistoryRevision) -> bool {
        !self.complete && revision > self.base + self.changes.len() as u64
    }
}

/// Checks the events of one watch in order.
struct WatchChecker<'a> {
    watcher: WatchLabel,
    truth: &'a ReplayedLog<'a>,
    prefix: &'a [u8],
    requested: HistoryRevision,
    position: HistoryRevision,
    skipped: BTreeSet<HistoryRevision>,
    violations: &'a mut Violations,
}

impl<'a> WatchChecker<'a> {
    fn new(
        watcher: WatchLabel,
        log: &'a ReplayedLog<'a>,
        prefix: &'a [u8],
        start: HistoryRevision,
        violations: &'a mut Violations,
    ) -> Self {
        Self {
            watcher,
            truth: log,
            prefix,
            requested: start,
            position: start,
            skipped: BTreeSet::new(),
            violations,
        }
    }

    fn check_segment(&mut self, part: &WatchSegment) {
        self.requested = part.after;
        self.resume(part.after);
        for notification in &part.notifications {
            match notification {
                WatchNotification::Event(event) => self.check_event(event),
                WatchNotification::Progress(revision) => self.advance_to(*revision),
            }
        }
        match part.end {
            SegmentEnd::Compacted { oldest } if oldest <= self.position => {
                self.report(WatchViolation::NotCompacted {
                    known: self.position,
                    oldest,
                });
            }
            SegmentEnd::Disconnected | SegmentEnd::Compacted { .. } => {}
        }
    }

    fn resume(&mut self, after: HistoryRevision) {
        let known = self.position;
        if self
            .truth
            .between(known, after, self.prefix)
            .next()
            .is_some()
        {
            self.report(WatchViolation::ResumedPast {
                known,
                resumed: after,
            });
        }
        self.position = known.max(after);
    }

    fn check_event(&mut self, event: &RecordedEvent) {
        self.compare(event);
        let revision = event.revision;
        if revision > self.position {
            self.advance_to(revision - 1);
            self.position = revision;
        } else if self.skipped.remove(&revision) {
            self.report(WatchViolation::OutOfOrder {
                revision,
                after: self.position,
            });
        } else if revision <= self.requested {
            self.report(WatchViolation::BeforeStart {
                revision,
                requested: self.requested,
            });
        } else {
            self.report(WatchViolation::Duplicate { revision });
        }
    }

    /// Marks all undelivered changes up to `revision` as skipped.
    fn advance_to(&mut self, revision: HistoryRevision) {
        let passed = self.truth.between(self.position, revision, self.prefix);
        self.skipped.extend(passed);
        self.position = self.position.max(revision);
    }

    fn compare(&mut self, event: &RecordedEvent) {
        let log = self.truth.at(event.revision);
        let same = log.is_some_and(|change| {
            change.key == event.key
                && change.value() == event.new.as_ref()
                && old_value(change) == event.old.as_ref()
                && change.key.starts_with(self.prefix)
        });
        // Changes before the base are not recorded.
        let is_checkable =
            event.revision > self.truth.base && !self.truth.is_unknown(event.revision);
        if is_checkable && !same {
            self.report(WatchViolation::WrongEvent {
                revision: event.revision,
                reported: (
                    HistoryKey::clone(&event.key),
                    event.old.clone(),
                    event.new.clone(),
                ),
                expected: log.map(as_event),
            });
        }
    }

    /// Reports skipped changes and returns the revision that the watch reached.
    fn finish(mut self) -> HistoryRevision {
        let left_out = std::mem::take(&mut self.skipped);
        if let Some(first) = left_out.first() {
            self.report(WatchViolation::Skipped {
                first: *first,
                count: left_out.len(),
            });
        }
        self.position
    }

    fn report(&mut self, fault: WatchViolation) {
        self.violations.add(Violation::Watch(self.watcher, fault));
    }
}

fn old_value(change: &ModelChange) -> Option<&HistoryValue> {
    change.old.as_ref().map(|item| &item.value)
}

fn as_event(change: &ModelChange) -> (HistoryKey, Option<HistoryValue>, Option<HistoryValue>) {
    (
        HistoryKey::clone(&change.key),
        old_value(change).cloned(),
        change.value().cloned(),
    )
}
