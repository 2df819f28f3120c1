//! Tests the checker: it accepts valid histories from many seeds, and detects and names each kind
//! of violation.

mod mutate;
mod rng;
mod simulate;
mod store;

use super::history::*;
use super::violation::{
    ChangeLogViolation, ReadViolation, RealTimeViolation, WatchViolation, WriteViolation,
};
use super::{HistorySummary, Violation, verify};
use simulate::{HistorySimConfig, SimulatedHistory, simulate};
use store::InjectedStoreBug;

const SEEDS: u64 = 400;

fn describe(violations: &[Violation]) -> String {
    violations
        .iter()
        .map(|violation| format!("\n  {violation}"))
        .collect()
}

#[test]
fn valid_histories_are_accepted() {
    let mut total = HistorySummary::default();
    for seed in 0..SEEDS {
        let run = simulate(HistorySimConfig::small(seed, InjectedStoreBug::None));
        let summary = verify(&run.history)
            .unwrap_or_else(|violations| panic!("seed {seed}:{}", describe(&violations)));
        total.applied += summary.applied;
        total.refused += summary.refused;
        total.unknown_applied += summary.unknown_applied;
        total.without_effect += summary.without_effect;
        total.reads += summary.reads;
        total.events += summary.events;
        total.changes += summary.changes;
    }
    // The histories exercised every kind of observation.
    let seeds = usize::try_from(SEEDS).unwrap();
    for (count, least) in [
        (total.applied, 50),
        (total.refused, 10),
        (total.unknown_applied, 2),
        (total.without_effect, 2),
        (total.reads, 50),
        (total.events, 50),
        (total.changes, 50),
    ] {
        assert!(count > least * seeds, "{total:?}");
    }
}

/// Asserts that every seed with the injected bug is rejected with the expected violation, and that
/// enough seeds triggered it.
fn found(
    what: &str,
    run: impl Fn(u64) -> Option<SimulatedHistory>,
    expected: fn(&Violation) -> bool,
) {
    let mut wrong = 0;
    for seed in 0..SEEDS / 8 {
        let Some(run) = run(seed) else { continue };
        wrong += 1;
        let violations = verify(&run.history).expect_err(&format!("{what}, seed {seed}"));
        let hit = violations.iter().any(expected);
        assert!(hit, "{what}, seed {seed}:{}", describe(&violations));
    }
    assert!(wrong >= 10, "{what}: only {wrong} runs");
}

fn assert_store_bug_detected(bug: InjectedStoreBug, expected: fn(&Violation) -> bool) {
    let run = |seed| Some(simulate(HistorySimConfig::small(seed, bug))).filter(|run| run.is_wrong);
    found(&format!("{bug:?}"), run, expected);
}

macro_rules! is {
    ($($pattern:pat_param)|+) => {
        |violation: &Violation| matches!(violation, $($pattern)|+)
    };
}

macro_rules! mutations {
    ($($mutation:ident => $expected:expr;)+) => {
        $(
            #[test]
            fn $mutation() {
                let run = |seed| {
                    let mut run = simulate(HistorySimConfig::small(seed, InjectedStoreBug::None));
                    mutate::$mutation(&mut run)?;
                    Some(run)
                };
                found(stringify!($mutation), run, $expected);
            }
        )+
    };
}

mod mutated {
    use super::*;

    mutations! {
        reorder_events => is!(Violation::Watch(_, WatchViolation::OutOfOrder { .. }));
        lose_event => is!(Violation::Watch(_, WatchViolation::Skipped { count: 1, .. }));
        repeat_event => is!(Violation::Watch(_, WatchViolation::Duplicate { .. }));
        wrong_previous_value => is!(Violation::Watch(_, WatchViolation::WrongEvent { .. }));
        wrong_new_value => is!(Violation::Watch(_, WatchViolation::WrongEvent { .. }));
        promise_too_much => is!(Violation::Watch(_, WatchViolation::OutOfOrder { .. }));
        older_than_requested => is!(Violation::Watch(_, WatchViolation::BeforeStart { .. }));
        resume_without_first => is!(Violation::Watch(_, WatchViolation::Skipped { .. }));
        resume_too_late => is!(Violation::Watch(_, WatchViolation::ResumedPast { .. }));
        compact_too_much => is!(Violation::Watch(_, WatchViolation::NotCompacted { .. }));
        wrong_content => is!(Violation::Read(_, ReadViolation::Content { .. }));
        wrong_exact_content => is!(Violation::Read(_, ReadViolation::Content { .. }));
        another_revision => is!(Violation::Read(_, ReadViolation::WrongRevision { .. }));
        read_beyond => is!(Violation::Read(_, ReadViolation::BeyondFinalRevision { .. }));
        read_from_the_future => is!(Violation::RealTime(_, RealTimeViolation::Future { .. }));
        travel_in_time => is!(Violation::RealTime(_, RealTimeViolation::Backwards { .. }));
        swap_stale_reads => is!(Violation::RealTime(_, RealTimeViolation::ReplicaBackwards { .. }));
        deny_success => is!(Violation::Write(_, WriteViolation::DespiteFailure { .. }));
        refuse_success => is!(Violation::Write(_, WriteViolation::DespiteRefusal { .. }));
        same_revision_twice => is!(Violation::Write(_, WriteViolation::DuplicateRevision { .. }));
        wrong_revisions => is!(Violation::Write(_, WriteViolation::WrongRevisions { .. }));
        acknowledge_nothing => is!(Violation::Write(_, WriteViolation::Lost { .. }));
        retry_gets_different_response => is!(Violation::Write(_, WriteViolation::InconsistentRetry { .. }));
        refuse_for_another_guard => is!(Violation::Write(_, WriteViolation::WrongGuard { .. }));
        lose_in_the_end => is!(Violation::ChangeLog(ChangeLogViolation::FinalStateMismatch { .. }));
        forget_change => is!(Violation::ChangeLog(ChangeLogViolation::Gap { .. }));
    }
}

mod wrong_stores {
    use super::*;

    #[test]
    fn loses_an_acknowledged_write() {
        assert_store_bug_detected(
            InjectedStoreBug::Lose,
            is!(Violation::Write(_, WriteViolation::Lost { .. })),
        );
    }

    #[test]
    fn applies_half_a_transaction() {
        assert_store_bug_detected(
            InjectedStoreBug::Half,
            is!(Violation::Write(_, WriteViolation::Partial { .. })),
        );
    }

    #[test]
    fn applies_twice() {
        assert_store_bug_detected(
            InjectedStoreBug::Twice,
            is!(Violation::Write(_, WriteViolation::AppliedTwice { .. })),
        );
    }

    #[test]
    fn applies_although_a_guard_does_not_hold() {
        assert_store_bug_detected(
            InjectedStoreBug::IgnoreGuards,
            is!(Violation::Write(_, WriteViolation::DespiteGuard { .. })),
        );
    }

    #[test]
    fn refuses_although_all_guards_hold() {
        assert_store_bug_detected(
            InjectedStoreBug::RefuseInVain,
            is!(Violation::Write(_, WriteViolation::SpuriousRefusal { .. })),
        );
    }

    #[test]
    fn forgets_its_requests() {
        assert_store_bug_detected(
            InjectedStoreBug::ForgetRequests,
            is!(Violation::Write(
                _,
                WriteViolation::AppliedTwice { .. } | WriteViolation::AppliedAtOtherRevision { .. }
            ) | Violation::ChangeLog(ChangeLogViolation::Unexplained { .. })),
        );
    }

    #[test]
    fn reads_stale_state() {
        assert_store_bug_detected(
            InjectedStoreBug::StaleRead,
            is!(Violation::RealTime(_, RealTimeViolation::Backwards { .. })),
        );
    }

    #[test]
    fn reads_torn_state() {
        assert_store_bug_detected(
            InjectedStoreBug::TornRead,
            is!(Violation::Read(_, ReadViolation::Torn { .. })),
        );
    }

    #[test]
    fn invents_changes() {
        assert_store_bug_detected(
            InjectedStoreBug::Invent,
            is!(Violation::ChangeLog(ChangeLogViolation::Unexplained { .. })),
        );
    }
}

#[cfg(debug_assertions)]
const CALLS: usize = 60_000;
#[cfg(not(debug_assertions))]
const CALLS: usize = 1_000_000;

/// Checking time is linear: a quadratic checker would time out on this history.
#[test]
fn large_histories_are_checked_in_linear_time() {
    let plan = HistorySimConfig {
        seed: 7,
        bug: InjectedStoreBug::None,
        clients: 64,
        calls: CALLS,
        keys: 5_000,
        unknown_percent: 2,
        watches: 4,
    };
    let run = simulate(plan);
    verify(&run.history).unwrap_or_else(|violations| panic!("{}", describe(&violations)));
}

#[test]
fn a_report_names_the_operations() {
    let mut run = simulate(HistorySimConfig::small(3, InjectedStoreBug::None));
    mutate::acknowledge_nothing(&mut run).unwrap();
    let violations = verify(&run.history).unwrap_err();
    let report = describe(&violations[..1]);
    let (name, rest) = report.split_once(" was acknowledged at revision ").unwrap();
    assert!(
        name.starts_with("\n  transaction #") && name.contains(" of client "),
        "{report}"
    );
    assert!(rest.ends_with(", but its change is lost"), "{report}");
}

#[test]
fn empty_history_is_valid() {
    assert_eq!(
        verify(&RecordedHistory::default()),
        Ok(HistorySummary::default())
    );
}
