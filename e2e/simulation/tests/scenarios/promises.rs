//! The promises of fair sharing, on random clusters. `stoa-e2e allocation --promises`
//! runs the full campaign.

use stoa_simulation::allocator::promises::{PromiseCase, PromiseReport, tasks_beside_their_data};

/// The seeds of the quick tier end here, and those of the system tier start.
const QUICK_SEEDS: u64 = 20;

/// The number of seeds, unless `STOA_PROMISE_SEEDS` is set.
const SEEDS: u64 = 1_000;

fn check_all(seeds: impl Iterator<Item = u64>) {
    let failures = seeds.filter_map(|seed| {
        let failure = stoa_simulation::allocator::promises::check(seed).err()?;
        Some(format!("seed {seed}: {failure}"))
    });
    let failures: Vec<String> = failures.collect();
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}

#[test]
fn promises_hold_on_even_seeds() {
    check_all((0..QUICK_SEEDS).step_by(2));
}

#[test]
fn promises_hold_on_odd_seeds() {
    check_all((1..QUICK_SEEDS).step_by(2));
}

#[test]
#[ignore = "system tier: large input"]
fn promises_hold_on_more_seeds() {
    let seeds = std::env::var("STOA_PROMISE_SEEDS").map_or(SEEDS, |count| count.parse().unwrap());
    check_all(QUICK_SEEDS..seeds);
}

/// In these scenarios several obstacles are in a task's way at once.
#[test]
fn why_names_every_obstacle() {
    let seeds = [
        2253, 2267, 4185, 4871, 5123, 6663, 7853, 8231, 8931, 9575, 10051, 10737, 11885, 12557,
        14139, 15091, 15413, 16561, 18563,
    ];
    check_all(seeds.into_iter());
}

/// A sample of a campaign that has every promise and every pair, though not every combination.
#[test]
#[ignore = "system tier: large input"]
fn promises_hold_between_all_kinds_of_workload() {
    let mut report = PromiseReport::default();
    // Each of these seeds has found a fault that the sample does not.
    let rare = [
        563, 610, 612, 718, 748, 753, 1_473, 4_689, 6_702, 9_680, 14_233, 17_281,
    ];
    for case in (0..1_400).step_by(7).chain(rare).map(PromiseCase::new) {
        report.record(case, case.run().violation);
    }
    assert_eq!(report.first_failure(), None, "{report}");
}

/// Every promise about time with every pair, once.
#[test]
#[ignore = "system tier: large input"]
fn promises_about_time_hold() {
    let mut report = PromiseReport::default();
    for case in (0..168).map(PromiseCase::in_time) {
        report.record(case, case.run().violation);
    }
    assert_eq!(report.first_failure(), None, "{report}");
}

/// The quick tier's seeds of the promises about offers end here.
const QUICK_OFFER_SEEDS: u64 = 12;

/// Returns the steps of all seeds.
fn check_cases(case_of: fn(u64) -> PromiseCase, seeds: impl Iterator<Item = u64>) -> String {
    let mut report = PromiseReport::default();
    let mut steps = std::collections::BTreeMap::new();
    for seed in seeds {
        let case = case_of(seed);
        let outcome = case.run();
        report.record(case, outcome.violation);
        steps.insert(seed, outcome.steps.join("\n"));
    }
    if let Some(seed) = report.first_failure() {
        panic!("{report}\nseed {seed}:\n{}", steps[&seed]);
    }
    steps.into_values().collect()
}

#[test]
fn promises_about_offers_hold() {
    let steps = check_cases(PromiseCase::of_offers, 0..QUICK_OFFER_SEEDS);
    for step in ["launched", "refused", "the leader changes"] {
        assert!(steps.contains(step), "no seed has the step `{step}`");
    }
}

#[test]
#[ignore = "system tier: large input"]
fn promises_about_offers_hold_on_more_seeds() {
    let seeds =
        std::env::var("STOA_SEEDS").map(|text| stoa_simulation::parse_seeds(&text).unwrap());
    check_cases(
        PromiseCase::of_offers,
        seeds.unwrap_or(QUICK_OFFER_SEEDS..600),
    );
}

/// An offer is rescinded for a task whose fixed port is outside the agent's range.
#[test]
fn a_nomination_does_not_wait_for_a_port_that_the_agent_never_has_free() {
    check_cases(PromiseCase::of_offers, 7338..7339);
}

#[test]
#[ignore = "system tier: large input"]
fn promises_hold_beside_an_extreme_tenant() {
    // Each of the later seeds has found a fault.
    let seeds = (0..3).chain([
        10, 18, 49, 80, 361, 852, 1_174, 1_448, 1_467, 1_997, 3_066, 3_798, 4_378,
    ]);
    let more = std::env::var("STOA_SEEDS").map(|text| stoa_simulation::parse_seeds(&text).unwrap());
    let steps = check_cases(
        PromiseCase::of_tenants,
        seeds.chain(more.unwrap_or_default()),
    );
    for step in ["it is confirmed", "stopped for", "Failed"] {
        assert!(steps.contains(step), "no seed has the step `{step}`");
    }
}

/// The quick tier's seeds of the promises to schedulers end here.
const QUICK_SCHEDULER_SEEDS: u64 = 8;

#[test]
fn promises_to_schedulers_hold() {
    check_cases(PromiseCase::of_schedulers, 0..QUICK_SCHEDULER_SEEDS);
}

/// A gang beside an offer that was freed for another task, and two preemptors below a cap of one.
#[test]
fn no_more_is_evicted_than_starts() {
    check_cases(PromiseCase::of_schedulers, [474, 1_322, 1_686].into_iter());
}

#[test]
fn a_new_leader_keeps_the_capacity_of_victims_for_their_preemptor() {
    check_cases(PromiseCase::of_schedulers, [2_038, 3_334].into_iter());
}

/// A slow Mesos framework beside a scheduler that chooses its last free CPU, and beside one that only declines.
#[test]
fn a_mesos_framework_keeps_the_offers_that_are_its_share() {
    check_cases(PromiseCase::of_schedulers, [2_679, 4_667].into_iter());
}

#[test]
fn built_in_tasks_leave_the_offers_of_a_decliner_to_an_earlier_library_scheduler() {
    check_cases(PromiseCase::of_schedulers, [2_839].into_iter());
}

#[test]
#[ignore = "system tier: large input"]
fn promises_to_schedulers_hold_on_more_seeds() {
    let seeds =
        std::env::var("STOA_SEEDS").map(|text| stoa_simulation::parse_seeds(&text).unwrap());
    check_cases(
        PromiseCase::of_schedulers,
        seeds.unwrap_or(QUICK_SCHEDULER_SEEDS..72),
    );
}

#[test]
#[ignore = "system tier: large input"]
fn a_locality_scheduler_runs_its_tasks_beside_their_data_beside_a_holder() {
    let local = tasks_beside_their_data(50, 2_000).unwrap();
    println!("{local} of 2000 tasks ran beside their data");
    assert!(local >= 1_900);
}
