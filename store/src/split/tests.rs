//! Table tests for the rules of a split.

use super::SplitSide::{Original, Recovered};
use super::SplitState::{Decided, Undecided, Unmet};
use super::*;

const OLD: u128 = 1;
const NEW: u128 = 2;
const STRANGER: u128 = 3;

const WAITS: SplitState = Undecided { writer: Recovered };
const WRITES: SplitState = Undecided { writer: Original };

fn split(state: SplitState) -> Split {
    Split {
        fork: (4, 20),
        recovered_at_ms: 1_000,
        state,
        ..Split::without_fork(OLD, NEW, "new:7443".to_owned())
    }
}

fn splits(cluster_id: u128, state: SplitState) -> Splits {
    let all = vec![split(state)];
    Splits { cluster_id, all }
}

#[test]
fn only_a_replica_without_further_entries_stops_by_itself() {
    let decided = Decided {
        at_ms: 1,
        kept: Recovered,
    };
    for (case, state, last_entry, last_write_ms, has_quorum, expected) in [
        ("as far as the survivor", Unmet, (4, 20), 900, false, None),
        ("an overwritten tail", Unmet, (3, 90), 900, false, None),
        ("an idle majority", Unmet, (4, 20), 900, true, None),
        ("ahead, alone", Unmet, (4, 21), 900, false, Some(WAITS)),
        ("ahead, a majority", Unmet, (5, 22), 900, true, Some(WAITS)),
        ("wrote, alone", Unmet, (5, 30), 2_000, false, Some(WAITS)),
        ("wrote", Unmet, (5, 30), 2_000, true, Some(WRITES)),
        ("wrote, is back", WAITS, (5, 30), 2_000, true, Some(WRITES)),
        ("wrote, restarts", WRITES, (5, 30), 0, false, Some(WRITES)),
        ("another is ahead", WAITS, (4, 2), 900, false, Some(WAITS)),
        ("decided", decided, (5, 30), 2_000, true, Some(decided)),
    ] {
        let replica = OriginalReplica {
            last_entry,
            last_write_ms,
            has_quorum,
        };
        assert_eq!(split(state).judge(replica), expected, "{case}");
    }
}

#[test]
fn exactly_one_side_writes_and_only_a_decision_stops_one() {
    let keep = |kept| Decided { at_ms: 1, kept };
    for (state, writer, is_listed, loser) in [
        (Unmet, NEW, false, None),
        (WAITS, NEW, true, None),
        (WRITES, OLD, true, None),
        (keep(Recovered), NEW, false, Some(OLD)),
        (keep(Original), OLD, false, Some(NEW)),
    ] {
        for cluster_id in [OLD, NEW] {
            let side = splits(cluster_id, state);
            assert_eq!(side.accepts_writes(), cluster_id == writer, "{side:?}");
            assert_eq!(!side.undecided().is_empty(), is_listed, "{side:?}");
            assert_eq!(side.lost().is_some(), loser == Some(cluster_id), "{side:?}");
        }
    }
}

#[test]
fn a_record_counts_only_from_its_two_sides_and_never_goes_back() {
    let invented = Split {
        original: STRANGER,
        ..split(WRITES)
    };
    for (case, before, sender, received, expected) in [
        ("the other side", Unmet, OLD, split(WRITES), WRITES),
        ("a member", Unmet, NEW, split(WAITS), WAITS),
        ("late", WRITES, OLD, split(WAITS), WRITES),
        ("a third cluster", Unmet, STRANGER, split(WRITES), Unmet),
        ("no predecessor", Unmet, STRANGER, invented, Unmet),
    ] {
        let mut recovered = splits(NEW, before);
        recovered.merge(sender, &[received]);
        assert_eq!(recovered, splits(NEW, expected), "{case}");
    }
}

#[test]
fn the_side_that_is_kept_takes_the_decision_and_the_later_one_holds() {
    let mut old = splits(OLD, WRITES);
    let mut new = splits(NEW, WRITES);
    let refusal = old.resolve(Recovered, 5).unwrap_err().to_string();
    assert!(refusal.contains("--server https://new:7443"), "{refusal}");
    assert_eq!(old, splits(OLD, WRITES));
    let unmet = splits(NEW, Unmet).resolve(Recovered, 5);
    assert_eq!(unmet, Err(ResolveError::NoSplit));

    old.resolve(Original, 5).unwrap();
    new.resolve(Recovered, 6).unwrap();
    new.resolve(Recovered, 7).unwrap();
    new.merge(OLD, &old.all);
    old.merge(NEW, &new.all);
    assert!(old.lost().is_some() && new.lost().is_none());
}
