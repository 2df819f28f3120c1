//! Runs a few seeds, and breaks each promise on purpose to show that its check fails.

use serde_json::{Value, json};
use stoa_manifests::bundle::{TransactionOperation, TransactionVerb};

use crate::checks::InvariantChecker;
use crate::run_seed;
use crate::scenario::WORKLOAD;
use crate::server::operation;
use crate::transport::{ApiClient, NEVER_MS};
use crate::world::{SeedSummary, SimulatedWorld};

/// The seeds of a Deployment, a StatefulSet without and with claims, and a Job.
const DEPLOYMENT: u64 = 0;
const STATEFUL_SET: u64 = 1;
const STATEFUL_SET_WITH_CLAIMS: u64 = 6;
const JOB: u64 = 2;

/// Returns a world without faults whose workload has been created.
fn started(seed: u64) -> SimulatedWorld<InvariantChecker> {
    let mut world = SimulatedWorld::for_workload(seed, false).unwrap();
    world.create_workload(seed).unwrap();
    if seed == DEPLOYMENT {
        let (target, scale) = (
            ("apps/v1", "deployments", WORKLOAD),
            json!({ "replicas": 2 }),
        );
        let write = operation(TransactionVerb::Patch, target, json!({ "spec": scale }));
        world.write(ApiClient::User, write).unwrap();
        world.advance(10_000).unwrap();
    }
    world.checker.on_idle(&world.server);
    world
}

fn delete_pod(name: &str, options: Value) -> TransactionOperation {
    operation(TransactionVerb::Delete, ("v1", "pods", name), options)
}

/// Runs these seeds, or those of `STOA_SEEDS=FROM..TO`. A single one is traced.
pub(crate) fn check_seeds(default: &str, run_seed: fn(u64, bool) -> Result<SeedSummary, String>) {
    let seeds = std::env::var("STOA_SEEDS").unwrap_or(default.to_owned());
    let seeds = crate::parse_seeds(&seeds).expect("STOA_SEEDS is a range such as 0..1000");
    let is_traced = seeds.end - seeds.start == 1;
    let failures = seeds.filter_map(|seed| {
        let violation = run_seed(seed, is_traced).err()?;
        Some(format!("seed {seed}: {violation}"))
    });
    let failures: Vec<_> = failures.collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn seeds_keep_every_promise() {
    check_seeds("0..8", run_seed);
}

#[test]
fn a_seed_always_gives_the_same_run() {
    let first = run_seed(JOB, true).unwrap();
    assert!(first.transactions > 20, "{first:?}");
    assert_eq!(run_seed(JOB, true).unwrap(), first);
}

#[test]
fn too_many_and_too_few_pods_are_found() {
    let mut world = started(DEPLOYMENT);
    let names: Vec<_> = world.server.all("pods").map(|it| it.name.clone()).collect();
    let mut deletions = names.iter().map(|name| delete_pod(name, Value::Null));
    let deleted = deletions.try_for_each(|write| world.write(ApiClient::Workloads(0), write));
    assert!(deleted.unwrap_err().contains("Pods are available"));
    let mut world = started(DEPLOYMENT);
    let created = ["a", "b", "c"].into_iter().try_for_each(|name| {
        let spec = json!({ "containers": [{ "name": "c", "image": "i" }] });
        let pod = json!({ "metadata": { "name": name }, "spec": spec });
        let write = operation(TransactionVerb::Create, ("v1", "pods", name), pod);
        world.write(ApiClient::User, write)
    });
    assert!(created.unwrap_err().contains("exceed the surge"));
}

#[test]
fn a_forced_deletion_on_a_silent_agent_runs_a_name_twice() {
    let mut world = started(STATEFUL_SET);
    let mut hosts = world.hosts.iter();
    let index = hosts.position(|host| host.running().any(|(_, name)| name == "w-0"));
    world.cut_off(index.unwrap(), NEVER_MS);
    world.advance(60_000).unwrap();
    let deletion = delete_pod("w-0", json!({ "gracePeriodSeconds": 0 }));
    world.write(ApiClient::User, deletion).unwrap();
    assert_eq!(world.advance(10_000).unwrap_err(), "w-0 runs twice");
}

#[test]
fn a_claim_that_is_deleted_before_its_owner_is_found() {
    let mut world = started(STATEFUL_SET_WITH_CLAIMS);
    assert_ne!(world.server.all("volumes").count(), 0);
    let target = ("v1", "persistentvolumeclaims", "data-w-0");
    let write = operation(TransactionVerb::Delete, target, Value::Null);
    let violation = world.write(ApiClient::Controllers(1), write).unwrap_err();
    assert!(violation.contains("not after an owner"), "{violation}");
}

#[test]
fn a_count_without_a_pod_is_found() {
    let (target, status) = (("batch/v1", "jobs", WORKLOAD), json!({ "failed": 1 }));
    let write = TransactionOperation {
        subresource: Some("status".to_owned()),
        ..operation(TransactionVerb::Patch, target, json!({ "status": status }))
    };
    let violation = started(JOB).write(ApiClient::User, write).unwrap_err();
    assert!(violation.contains("counts a Pod twice"), "{violation}");
}
