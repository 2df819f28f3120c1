//! Mutations that each corrupt a valid history in one place. A mutation returns `None` if it does
//! not apply.

use super::simulate::SimulatedHistory;
use crate::check::history::*;
use crate::check::real_time::response_revision;

fn notifications(run: &mut SimulatedHistory) -> impl Iterator<Item = &mut Vec<WatchNotification>> {
    let watches = run.history.watches.iter_mut();
    watches
        .flat_map(|watch| &mut watch.segments)
        .map(|part| &mut part.notifications)
}

/// Finds a watch event that has events on both sides.
fn find_inner_event(run: &mut SimulatedHistory) -> Option<(&mut Vec<WatchNotification>, usize)> {
    let notes = notifications(run).find(|notes| notes.len() >= 8)?;
    let is_event = |note: &WatchNotification| matches!(note, WatchNotification::Event(_));
    let at = notes
        .windows(4)
        .position(|notes| notes.iter().all(is_event))?;
    Some((notes, at + 1))
}

fn inner_event(run: &mut SimulatedHistory) -> Option<&mut RecordedEvent> {
    let (notes, at) = find_inner_event(run)?;
    match &mut notes[at] {
        WatchNotification::Event(event) => Some(event),
        WatchNotification::Progress(_) => None,
    }
}

pub(super) fn reorder_events(run: &mut SimulatedHistory) -> Option<()> {
    let (notes, at) = find_inner_event(run)?;
    notes.swap(at, at + 1);
    Some(())
}

pub(super) fn lose_event(run: &mut SimulatedHistory) -> Option<()> {
    let (notes, at) = find_inner_event(run)?;
    notes.remove(at);
    Some(())
}

pub(super) fn repeat_event(run: &mut SimulatedHistory) -> Option<()> {
    let (notes, at) = find_inner_event(run)?;
    let note = notes[at].clone();
    notes.insert(at + 1, note);
    Some(())
}

pub(super) fn wrong_previous_value(run: &mut SimulatedHistory) -> Option<()> {
    inner_event(run)?.old = Some(HistoryValue::from(*b"never"));
    Some(())
}

pub(super) fn wrong_new_value(run: &mut SimulatedHistory) -> Option<()> {
    inner_event(run)?.new = Some(HistoryValue::from(*b"never"));
    Some(())
}

pub(super) fn promise_too_much(run: &mut SimulatedHistory) -> Option<()> {
    let (notes, at) = find_inner_event(run)?;
    let WatchNotification::Event(event) = notes[at + 1].clone() else {
        return None;
    };
    notes.insert(at, WatchNotification::Progress(event.revision));
    Some(())
}

pub(super) fn older_than_requested(run: &mut SimulatedHistory) -> Option<()> {
    let log = run.history.final_state.log.clone();
    let watch = run
        .history
        .watches
        .iter_mut()
        .find(|watch| watch.prefix.is_empty())?;
    let part = watch
        .segments
        .iter_mut()
        .find(|part| !part.notifications.is_empty())?;
    let old = log.iter().rfind(|event| event.revision <= part.after)?;
    part.notifications.insert(
        0,
        WatchNotification::Event(RecordedEvent {
            at: u64::MAX,
            ..old.clone()
        }),
    );
    Some(())
}

/// Finds a watch segment that resumes the previous one without a compaction.
fn resumed_segment(run: &mut SimulatedHistory) -> Option<&mut WatchSegment> {
    let watches = run
        .history
        .watches
        .iter_mut()
        .filter(|watch| watch.prefix.is_empty());
    for watch in watches {
        let at = watch.segments.windows(2).position(|parts| {
            parts[0].end == SegmentEnd::Disconnected
                && !parts[0].notifications.is_empty()
                && parts[1].notifications.len() > 3
        });
        if let Some(at) = at {
            return watch.segments.get_mut(at + 1);
        }
    }
    None
}

pub(super) fn resume_without_first(run: &mut SimulatedHistory) -> Option<()> {
    resumed_segment(run)?.notifications.remove(0);
    Some(())
}

pub(super) fn resume_too_late(run: &mut SimulatedHistory) -> Option<()> {
    let part = resumed_segment(run)?;
    match part.notifications.remove(0) {
        WatchNotification::Event(event) => part.after = event.revision,
        WatchNotification::Progress(_) => return None,
    }
    Some(())
}

pub(super) fn compact_too_much(run: &mut SimulatedHistory) -> Option<()> {
    let part = resumed_segment(run)?;
    part.end = SegmentEnd::Compacted { oldest: part.after };
    Some(())
}

fn reads(run: &mut SimulatedHistory) -> impl Iterator<Item = (&mut RecordedCall, ReadConsistency)> {
    run.history
        .calls
        .iter_mut()
        .filter_map(|call| match &call.operation {
            CallOperation::Read {
                mode,
                response: CallResult::Known(_),
                ..
            } => {
                let mode = *mode;
                Some((call, mode))
            }
            CallOperation::Read { .. } | CallOperation::Txn { .. } => None,
        })
}

fn read_snapshot(call: &mut RecordedCall) -> &mut HistorySnapshot {
    match &mut call.operation {
        CallOperation::Read {
            response: CallResult::Known(seen),
            ..
        } => seen,
        CallOperation::Read { .. } | CallOperation::Txn { .. } => {
            panic!("expected a read with a response")
        }
    }
}

pub(super) fn wrong_content(run: &mut SimulatedHistory) -> Option<()> {
    let mut reads = reads(run).filter(|(_, mode)| *mode == ReadConsistency::Linearizable);
    let (call, _) = reads.find(|(call, _)| match &call.operation {
        CallOperation::Read {
            response: CallResult::Known(seen),
            ..
        } => !seen.items.is_empty(),
        CallOperation::Read { .. } | CallOperation::Txn { .. } => false,
    })?;
    read_snapshot(call).items[0].1.value = HistoryValue::from(*b"never");
    Some(())
}

pub(super) fn wrong_exact_content(run: &mut SimulatedHistory) -> Option<()> {
    let (call, _) = reads(run).find(|(_, mode)| matches!(mode, ReadConsistency::Exact(_)))?;
    let item = HistoryItem {
        value: HistoryValue::from(*b"never"),
        create_revision: 1,
        mod_revision: 1,
        version: 1,
    };
    read_snapshot(call)
        .items
        .push((HistoryKey::from(*b"k9"), item));
    Some(())
}

pub(super) fn another_revision(run: &mut SimulatedHistory) -> Option<()> {
    let (call, mode) = reads(run).find(|(_, mode)| matches!(mode, ReadConsistency::Exact(_)))?;
    let ReadConsistency::Exact(revision) = mode else {
        return None;
    };
    if let CallOperation::Read { mode, .. } = &mut call.operation {
        *mode = ReadConsistency::Exact(revision + 1);
    }
    Some(())
}

pub(super) fn read_beyond(run: &mut SimulatedHistory) -> Option<()> {
    let (call, _) = reads(run).find(|(_, mode)| *mode == ReadConsistency::Stale)?;
    read_snapshot(call).revision += 100_000;
    Some(())
}

/// Moves a read before a transaction that it saw.
pub(super) fn read_from_the_future(run: &mut SimulatedHistory) -> Option<()> {
    let written: Vec<_> = single_put_calls(run)
        .filter_map(|(call, revision, _)| (call.started_at > 2).then_some(revision))
        .collect();
    let mut reads = reads(run).filter(|(_, mode)| *mode == ReadConsistency::Linearizable);
    let (call, _) = reads.find(|(call, _)| written.contains(&response_revision(call).unwrap()))?;
    (call.started_at, call.ended_at) = (0, Some(1));
    Some(())
}

/// Returns the acknowledged calls that have one attempt and a single put.
fn single_put_calls(
    run: &SimulatedHistory,
) -> impl Iterator<Item = (&RecordedCall, HistoryRevision, RequestId)> {
    run.history
        .calls
        .iter()
        .filter_map(|call| match &call.operation {
            CallOperation::Txn {
                request,
                txn,
                response:
                    CallResult::Known(HistoryOutcome::Applied {
                        revision,
                        revisions,
                    }),
            } if revisions == &[*revision]
                && txn.guards.is_empty()
                && matches!(txn.ops[..], [HistoryOp::Put { .. }])
                && is_sole_writer(run, txn, *revision)
                && attempts(run, *request) == 1 =>
            {
                Some((call, *revision, *request))
            }
            CallOperation::Txn { .. } | CallOperation::Read { .. } => None,
        })
}

/// Returns true if no other request put the same value, so the change at `revision` is this one's.
fn is_sole_writer(run: &SimulatedHistory, txn: &HistoryTxn, revision: HistoryRevision) -> bool {
    let same = |call: &&RecordedCall| match &call.operation {
        CallOperation::Txn { txn: other, .. } => other.ops.iter().any(|op| txn.ops.contains(op)),
        CallOperation::Read { .. } => false,
    };
    revision > run.history.base.revision && run.history.calls.iter().filter(same).count() == 1
}

fn attempts(run: &SimulatedHistory, id: RequestId) -> usize {
    let same = |call: &&RecordedCall| matches!(call.operation, CallOperation::Txn { request, .. } if request == id);
    run.history.calls.iter().filter(same).count()
}

/// Returns the index of the middle call among those that changed a key.
fn middle_write(run: &SimulatedHistory) -> Option<usize> {
    let moved: Vec<_> = single_put_calls(run)
        .map(|(call, ..)| call.clone())
        .collect();
    let call = moved.get(moved.len() / 2)?;
    run.history.calls.iter().position(|other| other == call)
}

fn response(call: &mut RecordedCall) -> &mut CallResult<HistoryOutcome> {
    match &mut call.operation {
        CallOperation::Txn { response, .. } => response,
        CallOperation::Read { .. } => panic!("a transaction"),
    }
}

/// Moves a transaction after one that followed it.
pub(super) fn travel_in_time(run: &mut SimulatedHistory) -> Option<()> {
    let at = middle_write(run)?;
    let end = run
        .history
        .calls
        .iter()
        .filter_map(|call| call.ended_at)
        .max()?;
    let call = &mut run.history.calls[at];
    (call.started_at, call.ended_at) = (end + 1, Some(end + 2));
    Some(())
}

/// Swaps two stale reads of one client on one replica.
pub(super) fn swap_stale_reads(run: &mut SimulatedHistory) -> Option<()> {
    let stale: Vec<RecordedCall> = reads(run)
        .filter(|(_, mode)| *mode == ReadConsistency::Stale)
        .map(|(call, _)| call.clone())
        .collect();
    let (one, two) = stale.iter().enumerate().find_map(|(at, one)| {
        let two = stale[at + 1..].iter().find(|two| {
            (one.client, one.replica) == (two.client, two.replica)
                && response_revision(one) < response_revision(two)
                && one.ended_at.is_some_and(|ended| ended < two.started_at)
                && two.ended_at.is_some()
        })?;
        Some((one.clone(), two.clone()))
    })?;
    for call in &mut run.history.calls {
        let other = [(&one, &two), (&two, &one)]
            .into_iter()
            .find(|(this, _)| *this == call);
        if let Some((_, other)) = other {
            call.operation = other.operation.clone();
        }
    }
    Some(())
}

pub(super) fn deny_success(run: &mut SimulatedHistory) -> Option<()> {
    let at = middle_write(run)?;
    *response(&mut run.history.calls[at]) = CallResult::Failed;
    Some(())
}

pub(super) fn refuse_success(run: &mut SimulatedHistory) -> Option<()> {
    let at = middle_write(run)?;
    let revision = response_revision(&run.history.calls[at])? - 1;
    *response(&mut run.history.calls[at]) =
        CallResult::Known(HistoryOutcome::Refused { guard: 0, revision });
    Some(())
}

pub(super) fn same_revision_twice(run: &mut SimulatedHistory) -> Option<()> {
    let at = middle_write(run)?;
    let later = response_revision(&run.history.calls[at])?;
    let earlier = single_put_calls(run)
        .map(|(_, revision, _)| revision)
        .find(|one| *one < later)?;
    let outcome = HistoryOutcome::Applied {
        revision: earlier,
        revisions: vec![earlier],
    };
    *response(&mut run.history.calls[at]) = CallResult::Known(outcome);
    Some(())
}

pub(super) fn wrong_revisions(run: &mut SimulatedHistory) -> Option<()> {
    let at = middle_write(run)?;
    let revision = response_revision(&run.history.calls[at])?;
    let outcome = HistoryOutcome::Applied {
        revision,
        revisions: vec![revision - 1],
    };
    *response(&mut run.history.calls[at]) = CallResult::Known(outcome);
    Some(())
}

/// Adds an acknowledged write that appears nowhere else in the history.
pub(super) fn acknowledge_nothing(run: &mut SimulatedHistory) -> Option<()> {
    let mut call = run.history.calls[middle_write(run)?].clone();
    let revision = run.history.final_state.snapshot.revision + 1;
    let put = HistoryOp::Put {
        key: HistoryKey::from(*b"k1"),
        value: HistoryValue::from(*b"lost"),
    };
    call.operation = CallOperation::Txn {
        request: RequestId(u128::MAX),
        txn: HistoryTxn {
            guards: Vec::new(),
            ops: vec![put],
        },
        response: CallResult::Known(HistoryOutcome::Applied {
            revision,
            revisions: vec![revision],
        }),
    };
    run.history.calls.push(call);
    Some(())
}

/// Adds a retry with a different response.
pub(super) fn retry_gets_different_response(run: &mut SimulatedHistory) -> Option<()> {
    let at = middle_write(run)?;
    let mut again = run.history.calls[at].clone();
    let revision = response_revision(&again)?;
    (again.started_at, again.ended_at) = (
        again.started_at + 1,
        again.ended_at.map(|ended| ended + 500),
    );
    *response(&mut again) = CallResult::Known(HistoryOutcome::Refused { guard: 0, revision });
    run.history.calls.push(again);
    Some(())
}

pub(super) fn refuse_for_another_guard(run: &mut SimulatedHistory) -> Option<()> {
    let calls = &mut run.history.calls;
    let refused = calls
        .iter_mut()
        .find_map(|call| match &mut call.operation {
            CallOperation::Txn {
                response: CallResult::Known(HistoryOutcome::Refused { guard, .. }),
                txn,
                ..
            } if txn.ops.is_empty() && txn.guards.len() > 1 => Some(guard),
            CallOperation::Txn { .. } | CallOperation::Read { .. } => None,
        })?;
    *refused = 1 - *refused;
    Some(())
}

pub(super) fn lose_in_the_end(run: &mut SimulatedHistory) -> Option<()> {
    run.history.final_state.snapshot.items.pop().map(drop)
}

/// Removes every observation of a change made by a request of unknown outcome.
pub(super) fn forget_change(run: &mut SimulatedHistory) -> Option<()> {
    let known: Vec<HistoryRevision> = (run.history.calls.iter())
        .filter_map(|call| match &call.operation {
            CallOperation::Txn {
                response: CallResult::Known(HistoryOutcome::Applied { revisions, .. }),
                ..
            } => Some(revisions.clone()),
            CallOperation::Txn { .. } | CallOperation::Read { .. } => None,
        })
        .flatten()
        .collect();
    let log = &mut run.history.final_state.log;
    let at = log
        .iter()
        .position(|event| !known.contains(&event.revision))?;
    log.remove(at);
    run.history.watches.clear();
    Some(())
}
