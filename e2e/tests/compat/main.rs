//! Compatibility tests: real, unmodified clients against three replicas over TLS. `docs/api.md`
//! lists what they may rely on. A test whose client is not installed is ignored, with the reason in
//! its name, so that every test runner shows it.
#![allow(
    clippy::unwrap_used,
    clippy::large_futures,
    reason = "a test's unwrap is its assertion; futures of whole proofs are made once"
)]

mod curl;
mod kubectl;
mod kuberust;
mod python;
mod session;
mod stoa;

use std::process::ExitCode;

use harness::prerequisite::Prerequisite;
use libtest_mimic::{Arguments, Trial};

fn main() -> ExitCode {
    libtest_mimic::run(&Arguments::from_args(), trials()).exit_code()
}

/// Returns all tests. The list depends on what is installed, so it is built at run time.
fn trials() -> Vec<Trial> {
    let own = Prerequisite::nothing();
    let kubectl = Prerequisite::program("kubectl");
    let curl = Prerequisite::program("curl");
    let pypi = Prerequisite::pypi();
    vec![
        own.trial(
            "session::lines_match_with_wildcards",
            session::lines_match_with_wildcards,
        ),
        own.trial(
            "session::json_matches_by_subset",
            session::json_matches_by_subset,
        ),
        own.trial(
            "session::files_are_read_as_their_notation_says",
            session::files_are_read_as_their_notation_says,
        ),
        kubectl.trial(
            "kubectl::the_installed_one_works_unmodified",
            kubectl::the_installed_one_works_unmodified,
        ),
        kubectl.trial(
            "kubectl::tenant::is_served_by_three_replicas",
            kubectl::tenant::is_served_by_three_replicas,
        ),
        kubectl.trial(
            "kubectl::everyday::does_its_everyday_work",
            kubectl::everyday::does_its_everyday_work,
        ),
        kubectl.trial(
            "kubectl::everyday::applies_from_the_servers_side",
            kubectl::everyday::applies_from_the_servers_side,
        ),
        kubectl.trial(
            "kubectl::definition::behaves_as_in_kubernetes",
            kubectl::definition::behaves_as_in_kubernetes,
        ),
        kubectl.trial(
            "kubectl::limits::are_met_as_in_kubernetes",
            kubectl::limits::are_met_as_in_kubernetes,
        ),
        pypi.trial(
            "kubectl::a_later_one_works_unmodified",
            kubectl::a_later_one_works_unmodified,
        ),
        curl.trial(
            "curl::sees_the_protocol_as_kubernetes_speaks_it",
            curl::sees_the_protocol_as_kubernetes_speaks_it,
        ),
        own.trial(
            "kuberust::a_controller_works_unmodified",
            kuberust::a_controller_works_unmodified,
        ),
        pypi.trial(
            "python::the_client_works_unmodified",
            python::the_client_works_unmodified,
        ),
        pypi.trial(
            "python::an_operator_of_kopf_works_unmodified",
            python::an_operator_of_kopf_works_unmodified,
        ),
        pypi.trial(
            "python::a_framework_runs_two_tasks",
            python::a_framework_runs_two_tasks,
        ),
        own.trial(
            "stoa::says_what_it_did_and_ends_accordingly",
            stoa::says_what_it_did_and_ends_accordingly,
        ),
    ]
}
