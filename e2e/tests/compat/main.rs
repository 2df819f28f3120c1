//! Compatibility tests: real, unmodified clients against three replicas over TLS.
//! `docs/reference/api.md` lists what they may rely on. A test whose client is not installed is
//! ignored, with the reason in its name, so that every test runner shows it.
#![allow(
    clippy::unwrap_used,
    clippy::large_futures,
    reason = "a test's unwrap is its assertion; futures of whole proofs are made once"
)]

mod console;
mod curl;
mod kube_rs;
mod kubectl;
mod kubectl_lines;
mod parity;
mod python;
mod schedulers;
mod session;
mod stoa;

use std::process::ExitCode;

use libtest_mimic::{Arguments, Trial};
use stoa_harness::prerequisite::Prerequisite;

fn main() -> ExitCode {
    let trials = trials().into_iter().chain(kubectl::apply::trials());
    let parity = Prerequisite::program("kubectl").trial(
        "parity::stoa_prints_what_kubectl_prints",
        parity::stoa_prints_what_kubectl_prints,
    );
    let lines = Prerequisite::pypi().trial(
        "kubectl_lines::stoa_does_what_kubectl_does",
        kubectl_lines::stoa_does_what_kubectl_does,
    );
    let trials = trials.chain(console::trials()).chain(schedulers::trials());
    let trials = trials.chain([parity, lines]).collect();
    let conclusion = libtest_mimic::run(&Arguments::from_args(), trials);
    kubectl::runner::stop_shared_servers();
    conclusion.exit_code()
}

/// Returns the tests of API clients. The list depends on what is installed, so it is built at run time.
fn trials() -> Vec<Trial> {
    let own = Prerequisite::none();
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
            "session::session_syntax_is_parsed",
            session::session_syntax_is_parsed,
        ),
        kubectl.trial(
            "kubectl::installed_version_works_unmodified",
            kubectl::installed_version_works_unmodified,
        ),
        kubectl.trial(
            "kubectl::tenant::works_with_three_replicas",
            kubectl::tenant::works_with_three_replicas,
        ),
        kubectl.trial(
            "kubectl::everyday::common_commands_work",
            kubectl::everyday::common_commands_work,
        ),
        kubectl.trial(
            "kubectl::everyday::server_side_apply_works",
            kubectl::everyday::server_side_apply_works,
        ),
        kubectl.trial(
            "kubectl::definition::behaves_as_in_kubernetes",
            kubectl::definition::behaves_as_in_kubernetes,
        ),
        kubectl.trial(
            "kubectl::limits::are_enforced_as_in_kubernetes",
            kubectl::limits::are_enforced_as_in_kubernetes,
        ),
        pypi.trial(
            "kubectl::newer_version_works_unmodified",
            kubectl::newer_version_works_unmodified,
        ),
        curl.trial(
            "curl::wire_protocol_matches_kubernetes",
            curl::wire_protocol_matches_kubernetes,
        ),
        own.trial(
            "kube_rs::a_controller_works_unmodified",
            kube_rs::a_controller_works_unmodified,
        ),
        pypi.trial(
            "python::the_client_works_unmodified",
            python::the_client_works_unmodified,
        ),
        pypi.trial(
            "python::kopf_operator_works_unmodified",
            python::kopf_operator_works_unmodified,
        ),
        own.trial(
            "stoa::output_and_exit_codes_match",
            stoa::output_and_exit_codes_match,
        ),
    ]
}
