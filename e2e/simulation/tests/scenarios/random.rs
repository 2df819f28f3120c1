//! A smoke run of random scenarios. `stoa-e2e allocation` runs the full campaign.

use stoa_simulation::allocator::elastic;
use stoa_simulation::allocator::random::{run_script, script, shrink};

/// The seeds of the quick tier end here, and those of the system tier start.
const QUICK_SEEDS: u64 = 6;

/// The number of scenarios, unless `STOA_SEEDS=FROM..TO` is set.
const SEEDS: u64 = 100;

#[test]
fn random_scenarios_pass_every_audit() {
    check_seeds(0..QUICK_SEEDS);
}

#[test]
#[ignore = "system tier: large input"]
fn more_random_scenarios_pass_every_audit() {
    let seeds = std::env::var("STOA_SEEDS").map_or(QUICK_SEEDS..SEEDS, |text| {
        stoa_simulation::parse_seeds(&text).expect("STOA_SEEDS is a range such as 0..1000")
    });
    check_seeds(seeds);
}

fn check_seeds(seeds: std::ops::Range<u64>) {
    for seed in seeds {
        let script = script(seed);
        if let Err(error) = run_script(&script) {
            panic!("seed {seed}: {error}\n{}", shrink(&script));
        }
    }
}

#[test]
fn histories_of_agent_groups_pass_every_check() {
    let counts = (0..5).chain([158, 4992]).map(|seed| {
        elastic::run_history(seed).unwrap_or_else(|error| panic!("seed {seed}: {error}"))
    });
    assert!(counts.map(|counts| counts.stops).sum::<u64>() > 20);
}
