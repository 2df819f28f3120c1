//! Tests of the Mesos API. The strict built-in client always runs, and real clients run if they are
//! installed. A test whose client is missing is ignored, with the reason in its name.
#![allow(
    clippy::unwrap_used,
    clippy::large_futures,
    reason = "a test's unwrap is its assertion; futures of whole proofs are made once"
)]

mod agent_api;
mod demand;
mod executor;
mod executor_limits;
mod failover;
mod frameworks;
mod jvm;
mod lifecycle;
mod limits;
mod pods;
mod protocol;
mod revocable;
mod table;
mod tasks;
mod third_party;
mod untrusted_clients;
mod volumes;

use std::process::ExitCode;

use libtest_mimic::{Arguments, Trial};
use stoa_harness::prerequisite::Prerequisite;

fn main() -> ExitCode {
    libtest_mimic::run(&Arguments::from_args(), trials()).exit_code()
}

/// All tests.
fn trials() -> Vec<Trial> {
    let own: [(&str, fn()); 14] = [
        ("lifecycle::in_json", lifecycle::in_json),
        ("lifecycle::in_protobuf", lifecycle::in_protobuf),
        (
            "lifecycle::acknowledged_updates_are_not_resent",
            lifecycle::acknowledged_updates_are_not_resent,
        ),
        (
            "lifecycle::task_group_is_atomic",
            lifecycle::task_group_is_atomic,
        ),
        (
            "lifecycle::maintenance_is_announced",
            lifecycle::maintenance_is_announced,
        ),
        (
            "executor::runs_tasks_and_exchanges_messages",
            executor::runs_tasks_and_exchanges_messages,
        ),
        (
            "executor::is_recognised_on_its_own_network",
            executor::is_recognised_on_its_own_network,
        ),
        (
            "executor::gets_the_same_responses_as_from_mesos",
            executor::gets_the_same_responses_as_from_mesos,
        ),
        (
            "pods::have_a_default_executor",
            pods::have_a_default_executor,
        ),
        ("failover::loses_no_updates", failover::loses_no_updates),
        (
            "table::scheduler_responses_match_mesos",
            table::scheduler_responses_match_mesos,
        ),
        (
            "table::invalid_launches_are_reported",
            table::invalid_launches_are_reported,
        ),
        (
            "untrusted_clients::task_is_not_trusted_as_a_local_client",
            untrusted_clients::task_is_not_trusted_as_a_local_client,
        ),
        (
            "untrusted_clients::do_not_affect_other_clients",
            untrusted_clients::do_not_affect_other_clients,
        ),
    ];
    let need = Prerequisite::none();
    let own = own.into_iter();
    let own = own.map(|(name, proof)| need.trial(name, move |_| proof()));
    let agent = [
        need.trial("agent_api::serves_tools_where_offers_say", |_| {
            agent_api::serves_tools_where_offers_say()
        }),
        need.trial("agent_api::is_closed_without_the_mesos_api", |_| {
            agent_api::is_closed_without_the_mesos_api()
        }),
    ];
    let protocol = need.trial("protocol::details_match_mesos", |_| {
        protocol::details_match_mesos()
    });
    own.chain([protocol, frameworks::trial()])
        .chain(agent)
        .chain(executor_limits::trials())
        .chain(volumes::trials())
        .chain(tasks::trials())
        .chain(third_party::trials())
        .chain([
            demand::trial(),
            limits::trial(),
            revocable::trial(),
            jvm::trial(),
        ])
        .collect()
}
