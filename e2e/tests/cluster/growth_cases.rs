//! `stoa-e2e bench-growth` has a case for every kind, and the server accepts the objects of each.

use stoa_bench::growth;
use stoa_harness::host;

#[test]
fn every_kind_has_a_growth_case_that_the_server_accepts() {
    host::run_test(async || Box::pin(growth::check_cases()).await);
}
