//! Runs a few seeds, and breaks each promise on purpose to show that its check fails.

use serde_json::Value;
use stoa_manifests::bundle::TransactionVerb;

use super::*;
use crate::server::operation;
use crate::tests::check_seeds;

/// Returns the first cluster without a webhook that has an object of this resource, once it runs.
fn started(plural: &str) -> OutageRun {
    let runs = (0..).map(|seed| OutageRun::new(seed, false));
    let mut runs = runs.filter(|run| !run.layout.has_webhook).map(|mut run| {
        run.create_cluster().unwrap();
        run
    });
    let found = runs.find(|run| run.world.server.all(plural).next().is_some());
    found.unwrap()
}

#[test]
fn outages_keep_both_promises() {
    check_seeds("0..8", run_outage_seed);
}

#[test]
fn a_leader_restores_the_system_objects_although_a_policy_refuses_namespaces() {
    let mut runs = (0..).map(|seed| OutageRun::new(seed, false));
    let mut run = runs.find(|run| run.layout.has_webhook).unwrap();
    run.create_cluster().unwrap();
    let namespace = serde_json::json!({ "metadata": { "name": "new" } });
    let creation = operation(TransactionVerb::Create, ("v1", "namespaces", ""), namespace);
    let refusal = run.world.write(ApiClient::User, creation).unwrap_err();
    assert!(refusal.contains("ValidatingAdmissionPolicy"), "{refusal}");
    run.delete_system_objects().unwrap();
    assert_eq!(run.world.server.all("runtimeclasses").count(), 0);
    run.webhook_down_until_ms = run.now_ms() + 5_000;
    run.stop_servers(0, ServerFault::NewEpoch);
    run.converge().unwrap();
    assert_eq!(run.divergence, None);
    assert_eq!(run.world.server.all("runtimeclasses").count(), 1);
}

#[test]
fn a_seed_always_gives_the_same_outages() {
    assert_eq!(run_outage_seed(1, true), run_outage_seed(1, true));
}

#[test]
fn an_ended_task_and_a_deleted_volume_are_found() {
    for (plural, name, expected) in [
        ("pods", "web-", "is ended on"),
        ("persistentvolumeclaims", "data-", "is deleted"),
    ] {
        let mut run = started(plural);
        let object = run
            .world
            .server
            .all(plural)
            .find(|it| it.name.starts_with(name));
        let target = ("v1", plural, &*object.unwrap().name);
        let deletion = operation(TransactionVerb::Delete, target, Value::Null);
        run.world.write(ApiClient::User, deletion).unwrap();
        run.pass(2_000).unwrap();
        let violation = run.world.checker.violation.unwrap();
        assert!(violation.contains(expected), "{violation}");
    }
}

#[test]
fn a_cluster_that_needs_an_operator_is_found() {
    let mut run = started("pods");
    run.world
        .hosts
        .iter_mut()
        .for_each(|host| host.is_lost = true);
    run.pass(60_000).unwrap();
    let reason = convergence::check(&run.world, 0).unwrap_err();
    assert!(reason.contains("Pods; running and ready are"), "{reason}");
}
