//! A thousand random scenarios. `stoa-e2e allocation` runs more.

use simulator::random::{play, script, shrink};

#[test]
fn a_thousand_random_scenarios_pass_every_audit() {
    for seed in 0..1_000 {
        let script = script(seed);
        if let Err(error) = play(&script) {
            panic!("seed {seed}: {error}\n{}", shrink(&script));
        }
    }
}
