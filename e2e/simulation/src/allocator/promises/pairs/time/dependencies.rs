//! Dependants whose parents are created, end and are deleted in any order.

use serde_json::{Value, json};
use stoa_manifests::dependency::RequiredEnd;

use crate::allocator::promises::cluster::{PromiseCluster, PromiseResult, ensure};
use crate::allocator::promises::pairs::PairKind;
use crate::allocator::promises::pairs::scenario::{OCCUPIER, OWN, PairScenario, WAITER};
use crate::allocator::promises::pairs::scheduler::DemandStyle;
use crate::allocator::promises::pairs::workload::PairWorkload;

/// A Task or a Job that the dependant waits for.
struct ParentWork {
    name: String,
    is_job: bool,
    required: RequiredEnd,
    succeeds: bool,
}

/// The dependant starts once all parents have ended as required, and takes nothing before. Otherwise a
/// condition says that it never will.
pub(super) fn are_honoured(scenario: &mut PairScenario) -> PromiseResult {
    scenario.add_agents(1, 4)?;
    // A reservation cannot borrow a guarantee.
    if scenario.pair.occupier != PairKind::Reservation {
        scenario.set_guarantee(OWN, 2, true)?;
    }
    let parents: Vec<ParentWork> = (0..scenario.rng.between(1, 3))
        .map(|number| {
            let required = scenario.rng.one_of(&RequiredEnd::ALL);
            ParentWork {
                name: format!("parent-{number}"),
                is_job: scenario.rng.one_in(2),
                required,
                succeeds: (required != RequiredEnd::Failure) != scenario.rng.one_in(6),
            }
        })
        .collect();
    let is_late = scenario.rng.one_in(3);
    if is_late {
        submit_dependant(scenario, &parents)?;
        scenario.pass_with_faults(scenario.cluster.now_s + 10)?;
    }
    for parent in &parents {
        parent.create(&mut scenario.cluster)?;
    }
    if !is_late {
        submit_dependant(scenario, &parents)?;
    }
    let occupier = scenario.occupier(2, 2);
    scenario.start(occupier)?;
    for parent in &parents {
        scenario.pass_with_faults(scenario.cluster.now_s + 25)?;
        ensure(!has_started(scenario), || {
            format!("it started before {}", parent.name)
        })?;
        scenario.expect_evicted_at_most(OCCUPIER, 0)?;
        parent.end(&mut scenario.cluster)?;
        // The controllers have seen none of this yet.
        if scenario.rng.one_in(2) {
            scenario.cluster.delete(parent.resource(), &parent.name);
        }
        if scenario.rng.one_in(2) {
            scenario.cluster.change_leader();
        }
    }
    scenario.get_mut(OCCUPIER).count = 0;
    let has_run = scenario.wait_until(2 * scenario.latency_s(), has_started)?;
    let unmet = |it: &&ParentWork| {
        it.required != RequiredEnd::Any && it.succeeds != (it.required == RequiredEnd::Success)
    };
    let Some(unmet) = parents.iter().find(unmet) else {
        return ensure(has_run, || format!("it waits: {}", conditions(scenario)));
    };
    let all = conditions(scenario).as_array().into_iter().flatten();
    let mut never = all.filter(|it| it["reason"] == "NeverMet");
    let is_named = never.any(|it| {
        it["type"]
            .as_str()
            .is_some_and(|it| it.ends_with(&unmet.name))
    });
    ensure(!has_run && is_named, || {
        format!(
            "{} ended in the other way: {}",
            unmet.name,
            conditions(scenario)
        )
    })
}

/// A gang is the Pods of a Job, which its controller creates once the Job's conditions are true.
fn submit_dependant(scenario: &mut PairScenario, parents: &[ParentWork]) -> PromiseResult {
    let listed = |required| {
        let listed = parents.iter().filter(|it| it.required == required);
        let kind = |it: &ParentWork| if it.is_job { "job" } else { "task" };
        Vec::from_iter(listed.map(|it| format!("{}/{}", kind(it), it.name)))
    };
    let ends = RequiredEnd::ALL.into_iter();
    if scenario.pair.waiter == PairKind::Gang {
        let annotations = ends.map(|it| (it.annotation(), listed(it).join(",")));
        return put_job(&mut scenario.cluster, WAITER, &annotations.collect());
    }
    let waiter = scenario.waiter(2, 1);
    scenario.submit(PairWorkload {
        after: ends.map(|it| (it.field(), listed(it))).collect(),
        style: DemandStyle::Pending,
        ..waiter
    })
}

fn conditions(scenario: &PairScenario) -> &Value {
    let dependant = if scenario.pair.waiter == PairKind::Gang {
        scenario.cluster.get("jobs", WAITER)
    } else {
        scenario.cluster.get("tasks", &format!("{WAITER}-1"))
    };
    &dependant["status"]["conditions"]
}

fn has_started(scenario: &PairScenario) -> bool {
    let are_met = |all: &Vec<Value>| all.iter().all(|it| it["status"] == "True");
    match scenario.workloads.get(WAITER) {
        Some(waiter) => !waiter.starts.is_empty(),
        None => conditions(scenario).as_array().is_some_and(are_met),
    }
}

fn put_job(cluster: &mut PromiseCluster, name: &str, annotations: &Value) -> PromiseResult {
    cluster.log(&format!("Job {name} is created: {annotations}"));
    let job = json!({
        "apiVersion": "batch/v1", "kind": "Job",
        "metadata": { "namespace": "default", "name": name, "annotations": annotations },
    });
    let written = cluster.sim.server.put("jobs", job);
    written.map_err(|rejection| rejection.message)
}

impl ParentWork {
    fn resource(&self) -> &'static str {
        if self.is_job { "jobs" } else { "tasks" }
    }

    /// A Task's framework does not exist, so it takes no capacity.
    fn create(&self, cluster: &mut PromiseCluster) -> PromiseResult {
        if self.is_job {
            return put_job(cluster, &self.name, &json!({}));
        }
        cluster.log(&format!("{} is created", self.name));
        let spec = json!({ "framework": "none", "command": ["true"], "restartPolicy": "Never" });
        cluster.put(
            "Task",
            json!({ "metadata": { "name": self.name }, "spec": spec }),
        )
    }

    fn end(&self, cluster: &mut PromiseCluster) -> PromiseResult {
        let status = match (self.is_job, self.succeeds) {
            (true, true) => json!({ "conditions": [{ "type": "Complete", "status": "True" }] }),
            (true, false) => json!({ "conditions": [{ "type": "Failed", "status": "True" }] }),
            (false, true) => json!({ "state": "Finished" }),
            (false, false) => json!({ "state": "Failed" }),
        };
        cluster.log(&format!("{} ends: {status}", self.name));
        cluster.patch(self.resource(), &self.name, &json!({ "status": status }))
    }
}
