//! The promises of fair sharing, on a thousand random clusters. `stoa-e2e allocation --promises`
//! runs the full campaign.

use simulation::allocator::promises::{PromiseCase, PromiseReport};

/// The number of seeds, unless `STOA_PROMISE_SEEDS` is set.
const SEEDS: u64 = 1_000;

/// Checks every second seed, so that two tests share the work.
fn check_seeds(first: u64) {
    let seeds = std::env::var("STOA_PROMISE_SEEDS").map_or(SEEDS, |count| count.parse().unwrap());
    check_all((first..seeds).step_by(2));
}

fn check_all(seeds: impl Iterator<Item = u64>) {
    let failures = seeds.filter_map(|seed| {
        let failure = simulation::allocator::promises::check(seed).err()?;
        Some(format!("seed {seed}: {failure}"))
    });
    let failures: Vec<String> = failures.collect();
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}

#[test]
fn promises_hold_on_even_seeds() {
    check_seeds(0);
}

#[test]
fn promises_hold_on_odd_seeds() {
    check_seeds(1);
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
