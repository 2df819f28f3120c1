//! Runs a few seeds, and breaks each promise on purpose to show that its check fails.

use super::*;
use crate::tests::check_seeds;

#[test]
fn outages_keep_both_promises() {
    check_seeds("0..12", run_outage_seed);
}
