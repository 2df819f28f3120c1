//! Gives tasks their ports and their parts of reservations, and checks that their executors exist. Whether
//! they fit is the allocator's decision.

use std::collections::{BTreeMap, BTreeSet};

use stoa_manifests::accept::{AcceptRefusal, check_reservation};
use stoa_manifests::kinds::{Acceptance, OfferSpec, Task, TaskSpec, TaskStatus};
use stoa_manifests::lifecycle::TaskState;
use stoa_manifests::ports::{self, TaskAllocation};
use stoa_manifests::resources::{Ranges, ResourceList, ResourceShortfall, Resources};
use stoa_manifests::schema::FieldErrorReason;
use stoa_objects::status::StatusCause;

use super::bind::{AcceptedOffers, StoredOffer, TaskToBind, invalid_cause};

/// Returns the sum of the accepted offers' resources.
pub(super) fn offered_total(
    accepted: &AcceptedOffers<'_>,
    causes: &mut Vec<StatusCause>,
) -> Resources {
    let offered = |offer: &StoredOffer| offer.spec.resources.exact().unwrap_or_default();
    let first = &accepted.offer.spec;
    let mut names = BTreeSet::from([accepted.offer.name()]);
    let mut available = offered(accepted.offer);
    for (n, offer) in accepted.additional.iter().enumerate() {
        let name = offer.name();
        let path = format!("offers[{n}]");
        let differences = [
            ("agent", offer.spec.agent != first.agent),
            ("pool", offer.spec.pool != first.pool),
            ("kind of CPUs", offer.spec.revocable != first.revocable),
        ];
        if !names.insert(name) {
            causes.push(StatusCause::new(
                path,
                FieldErrorReason::Duplicate,
                format!("Duplicate value: {name:?}"),
            ));
        } else if let Some((field, _)) = differences.iter().find(|(_, differs)| *differs) {
            let text = format!("{name:?}: it has a different {field}");
            causes.push(StatusCause::invalid_because(path, text));
        } else {
            match available.checked_add(&offered(offer)) {
                Ok(sum) => available = sum,
                Err(error) => causes.push(StatusCause::invalid_because(path, error)),
            }
        }
    }
    available
}

/// Returns what each reservation provides for each task: as the request says, or else the reserved
/// resources that it may use first. Offers of one source need no parts.
pub(super) fn reserved_parts(
    accepted: &AcceptedOffers<'_>,
    acceptance: &Acceptance,
    tasks: &[TaskToBind],
    taken: &[TaskAllocation],
) -> Vec<BTreeMap<String, ResourceList>> {
    let mut parts = vec![BTreeMap::new(); taken.len()];
    for (own, wanted) in parts.iter_mut().zip(&acceptance.tasks) {
        own.clone_from(&wanted.reserved);
    }
    if !accepted.mixes_sources() || parts.iter().any(|reserved| !reserved.is_empty()) {
        return parts;
    }
    let reserved = accepted.all().filter_map(|StoredOffer { spec, .. }| {
        let free = spec.resources.exact().unwrap_or_default();
        Some((spec.reservation.as_ref()?, spec, free))
    });
    let mut left = Vec::from_iter(reserved);
    // A task uses its own reservation before those that others could use.
    left.sort_by_key(|(reservation, offer, _)| (offer.reserved_for.is_none(), *reservation));
    let mut claims = Vec::from_iter(tasks.iter().zip(taken).zip(&mut parts));
    // A task that runs only in one reservation has no other source, so it goes first.
    claims.sort_by_key(|((task, _), _)| {
        let affinity = task.spec.reservation_affinity.as_ref();
        affinity.is_none_or(|affinity| affinity.only.is_none())
    });

    for ((task, allocation), own) in claims {
        let id = (accepted.offer.namespace(), task.name());
        let mut needed = allocation.resources.clone();
        let mut sums = BTreeMap::<&String, Resources>::new();
        for (reservation, offer, free) in &mut left {
            let part = Resources::min(&needed, free);
            if part.is_zero() || check_reservation(offer, id, &task.spec).is_err() {
                continue;
            }
            needed = needed.saturating_sub(&part);
            *free = free.saturating_sub(&part);
            let sum = sums.entry(reservation).or_default();
            *sum = sum.saturating_add(&part);
        }
        own.extend(
            sums.into_iter()
                .map(|(key, sum)| (key.clone(), sum.to_list())),
        );
    }
    parts
}

/// Allocates resources to each task, and returns what each takes, in the same order. Executors go
/// first, because other tasks depend on them.
pub(super) fn allocate(
    offered: &Ranges,
    tasks: &[TaskToBind],
    is_running: &dyn Fn(&str) -> bool,
    causes: &mut Vec<StatusCause>,
) -> Vec<TaskAllocation> {
    let mut left = offered.clone();
    let kept = ports::fixed_ports(tasks.iter().map(|task| &task.spec));
    let mut taken = vec![TaskAllocation::default(); tasks.len()];
    let named = tasks
        .iter()
        .filter_map(|task| task.spec.executor.as_deref());
    let mut executors: BTreeSet<&str> = named.collect();
    executors.retain(|name| is_running(name));
    let needs_none = |(_, task): &(usize, &TaskToBind)| task.spec.executor.is_none();
    let (first, others): (Vec<_>, Vec<_>) = tasks.iter().enumerate().partition(needs_none);
    for (n, task) in first.into_iter().chain(others) {
        match fit(&task.spec, &left, &kept, &executors) {
            Ok(own) => {
                left = left.difference(own.resources.ports());
                if let Some(slot) = taken.get_mut(n) {
                    *slot = own;
                }
                let mesos = task.spec.mesos.as_ref();
                let is_executor = mesos.is_some_and(|mesos| mesos.executor.is_some());
                executors.extend(is_executor.then(|| task.name()));
            }
            Err(cause) => causes.push(StatusCause {
                field: format!("tasks[{n}].{}", cause.field),
                ..cause
            }),
        }
    }
    taken
}

/// Returns what the task takes, with dynamic ports from `left`.
fn fit(
    task: &TaskSpec,
    left: &Ranges,
    kept: &Ranges,
    executors: &BTreeSet<&str>,
) -> Result<TaskAllocation, StatusCause> {
    if let Some(executor) = &task.executor
        && !executors.contains(executor.as_str())
    {
        let text = format!(
            "Not found: executor {executor:?} does not run on the agent, and is not launched with the task; a revocable offer needs one on revocable CPUs"
        );
        return Err(StatusCause::new(
            "spec.executor",
            FieldErrorReason::NotFound,
            text,
        ));
    }
    let requested = task.resources.exact().map_err(|problems| {
        let (keys, texts): (Vec<_>, Vec<_>) =
            problems.into_iter().map(|p| (p.key, p.message)).unzip();
        let path = format!("spec.resources.{}", keys.join(","));
        StatusCause::invalid_because(path, texts.join("; "))
    })?;
    take(task, requested, left, kept)
        .map_err(|all| invalid_cause("", &AcceptRefusal::shortfall(&all)))
}

/// Allocates a task's resources and ports. A default executor also publishes the ports of its
/// tasks, which are charged to those tasks.
fn take(
    task: &TaskSpec,
    requested: Resources,
    left: &Ranges,
    kept: &Ranges,
) -> Result<TaskAllocation, Vec<ResourceShortfall>> {
    let of_tasks = if task.is_default_executor() {
        ports::fixed_ports([task]).difference(requested.ports())
    } else {
        Ranges::default()
    };
    // A fixed port need not be offered.
    let mut available = requested.clone();
    available.set_ports(left.union(kept));
    let mut own = ports::allocate(task, requested, &available, kept)?;
    let charged = own.resources.ports().difference(&of_tasks);
    own.resources.set_ports(charged);
    Ok(own)
}

/// Returns true if the task is an executor of this framework that is running on the offer's agent.
/// Its tasks share its cgroup, so those on revocable CPUs need an executor at idle priority.
pub(super) fn is_executor(task: &Task, offer: &OfferSpec, framework: &str) -> bool {
    let spec = &task.spec;
    let state = task.status.as_ref().map(|status| status.state);
    spec.mesos
        .as_ref()
        .is_some_and(|mesos| mesos.executor.is_some())
        && spec.framework == framework
        && spec.agent.as_ref() == Some(&offer.agent)
        && (!offer.revocable
            || task
                .status
                .as_ref()
                .is_some_and(TaskStatus::has_revocable_cpus))
        && state.is_some_and(|state| state.is_active() && state != TaskState::Killing)
        && !spec.killed
        && task.metadata.deletion_timestamp.is_none()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::{Value, json};
    use stoa_manifests::kinds::Acceptance;

    use super::super::bind::{BindError, bind};
    use super::*;

    fn offer(name: &str, agent: &str, ports: &str) -> Value {
        json!({"metadata": {"name": name}, "spec": {
            "framework": "f", "pool": "b", "agent": agent,
            "resources": {"cpus": "2", "ports": ports},
        }})
    }

    fn stored(offer: Value) -> StoredOffer {
        StoredOffer::decode(Arc::new(offer)).unwrap()
    }

    fn task(name: &str, cpus: &str, executor: Option<&str>) -> Value {
        json!({"metadata": {"name": name, "uid": name}, "spec": {
            "framework": "f", "executor": executor, "resources": {"cpus": cpus},
            "mesos": {"executor": name.starts_with('e').then(|| json!({}))},
        }})
    }

    /// Accepts offer `o` with these offers and tasks. Returns the updated offers, or the causes.
    fn accept(additional: &[StoredOffer], tasks: Vec<Value>) -> Result<Vec<Value>, Vec<String>> {
        let accepted = AcceptedOffers {
            converted: Default::default(),
            terms: &BTreeMap::new(),
            offer: &stored(offer("o", "a1", "1-2")),
            additional,
            acceptor: "f",
        };
        let now = "2026-01-01T00:00:00Z".parse().unwrap();
        match bind(
            &accepted,
            tasks,
            &|name| name == "e9",
            &Acceptance::default(),
            now,
        ) {
            Ok(bound) => {
                assert!(bound.tasks.iter().all(|task| task["spec"]["pool"] == "b"));
                Ok(bound.offers)
            }
            Err(BindError::Invalid(causes)) => Err(causes
                .iter()
                .map(|c| format!("{}: {}", c.field, c.message))
                .collect()),
            Err(BindError::Stale(refusal)) => Err(vec![refusal.message]),
        }
    }

    #[test]
    fn tasks_may_use_all_offers_together() {
        let additional = [offer("p", "a1", "3"), offer("q", "a1", "4")].map(stored);
        let offers = accept(
            &additional,
            vec![task("x", "5", None), task("y", "1", None)],
        )
        .unwrap();
        let took: Vec<&Value> = offers
            .iter()
            .map(|o| &o["status"]["acceptedWith"])
            .collect();
        assert_eq!(took, [&json!("o"), &json!("o"), &Value::Null]);
        let all = &offers[2]["status"];
        assert_eq!(all["accepted"], json!({"cpus": "6", "ports": "1-4"}));
        assert_eq!(all["launched"].as_array().unwrap().len(), 2);
        let mut taken = offer("r", "a1", "5");
        taken["status"] = json!({"phase": "Declined"});
        for (other, expected) in [
            (
                offer("p", "a2", "3"),
                "offers[0]: Invalid value: \"p\": it has a different agent",
            ),
            (offer("o", "a1", "3"), "offers[0]: Duplicate value: \"o\""),
            (taken, "offers[0]: the offer is Declined, no longer Open"),
        ] {
            let refused = accept(&[stored(other)], Vec::new()).unwrap_err();
            assert_eq!(refused, [expected]);
        }
    }

    #[test]
    fn a_task_takes_only_from_the_reservations_that_it_may_use() {
        let reserved = |name: &str, owner: Option<&str>| {
            let mut offer = offer(name, "a1", "");
            offer["spec"]["reservation"] = format!("n/{name}").into();
            offer["spec"]["reservedFor"] = owner.into();
            stored(offer)
        };
        let mut picky = task("picky", "2", None);
        picky["spec"]["reservationAffinity"] = json!({"only": "n/any"});
        let accepted = AcceptedOffers {
            converted: Default::default(),
            terms: &BTreeMap::new(),
            offer: &stored(offer("o", "a1", "1-2")),
            additional: &[reserved("any", None), reserved("own", Some("db"))],
            acceptor: "f",
        };
        let tasks = vec![task("backup", "2", None), task("db", "2", None), picky];
        let now = "2026-01-01T00:00:00Z".parse().unwrap();
        let bound = bind(&accepted, tasks, &|_| false, &Acceptance::default(), now).unwrap();

        let sources = bound.tasks.iter().map(|task| &task["spec"]["reservation"]);
        assert_eq!(
            json!(Vec::from_iter(sources)),
            json!([null, "n/own", "n/any"])
        );
        let reviewed = bound.reviewed.iter().flat_map(|task| task.reserved.keys());
        assert_eq!(Vec::from_iter(reviewed), ["n/own", "n/any"]);
    }

    #[test]
    fn a_task_needs_an_executor_that_runs_or_is_launched_with_it() {
        let gone = |executor: &str| {
            format!(
                "Not found: executor {executor:?} does not run on the agent, and is not launched with the task; a revocable offer needs one on revocable CPUs"
            )
        };
        let table = [
            (
                vec![task("x", "1", Some("e1")), task("e1", "1", None)],
                vec![],
            ),
            (vec![task("x", "1", Some("e9"))], vec![]),
            (
                vec![task("x", "1", Some("y")), task("y", "1", None)],
                vec![format!("tasks[0].spec.executor: {}", gone("y"))],
            ),
        ];
        for (tasks, expected) in table {
            let text = json!(tasks).to_string();
            let causes = accept(&[], tasks).err().unwrap_or_default();
            assert_eq!(causes, expected, "{text}");
        }
    }

    #[test]
    fn ports_are_given_out_when_a_task_is_bound() {
        let with = |name: &str, ports: Value| {
            let mut task = task(name, "1", None);
            task["spec"]["network"] = json!({"mode": "Bridge"});
            task["spec"]["ports"] = ports;
            task
        };
        let accept = |tasks: Vec<Value>| {
            let accepted = AcceptedOffers {
                converted: Default::default(),
                terms: &BTreeMap::new(),
                offer: &stored(offer("o", "a1", "100-110")),
                additional: &[],
                acceptor: "f",
            };
            let now = "2026-01-01T00:00:00Z".parse().unwrap();
            bind(&accepted, tasks, &|_| false, &Acceptance::default(), now)
        };
        let any = json!({"name": "http", "containerPort": 80, "hostPort": 0});
        let fixed = json!({"containerPort": 81, "hostPort": 100});
        let bound = accept(vec![
            with("x", json!([any])),
            with("y", json!([any, fixed])),
        ])
        .unwrap();
        let found = bound.tasks.iter().map(|task| {
            let ports = task["status"]["ports"].as_array().unwrap().iter();
            let ports: Vec<_> = ports.map(|port| port["hostPort"].to_string()).collect();
            let charged = &task["status"]["process"]["resources"]["ports"];
            format!("{} of {charged}", ports.join(" "))
        });
        // The second task requests port 100 explicitly.
        let expected = ["101 of \"101\"", "102 100 of \"100,102\""];
        assert_eq!(found.collect::<Vec<_>>(), expected);
        let Err(BindError::Invalid(causes)) = accept(vec![with("z", json!(vec![any; 12]))]) else {
            panic!("there are eleven ports");
        };
        assert!(causes[0].message.contains("needs 12 ports, 11 free"));
    }

    #[test]
    fn an_executor_runs_on_the_same_agent_for_the_same_framework() {
        let executor = |field: &str, value: Value| {
            let mut task = task("e1", "1", None);
            task["spec"]["agent"] = "a1".into();
            task["status"] = json!({"state": "Running"});
            *task.pointer_mut(field).unwrap() = value;
            let offer = OfferSpec {
                agent: "a1".to_owned(),
                ..OfferSpec::default()
            };
            is_executor(
                &stoa_manifests::codec::from_value(&task).unwrap(),
                &offer,
                "f",
            )
        };
        for (field, value, expected) in [
            ("/status/state", "Staging", true),
            ("/status/state", "Killing", false),
            ("/status/state", "Failed", false),
            ("/spec/agent", "a2", false),
            ("/spec/framework", "g", false),
        ] {
            assert_eq!(executor(field, value.into()), expected, "{field} {value}");
        }
        assert!(
            !executor("/spec/mesos", Value::Null),
            "a task like any other"
        );
    }

    #[test]
    fn a_default_executor_is_not_charged_for_the_ports_of_its_tasks() {
        let port = |number| json!({"containerPort": 80, "hostPort": number});
        let executor = json!({
            "mesos": {"executor": {"type": "DEFAULT"}}, "resources": {"ports": "[1-1]"},
            "network": {"mode": "Bridge"}, "ports": [port(1), port(2)],
        });
        let executor: TaskSpec = serde_json::from_value(executor).unwrap();
        let own = executor.resources.exact().unwrap();
        let kept = ports::fixed_ports([&executor]);
        let taken = fit(&executor, own.ports(), &kept, &BTreeSet::new()).unwrap();
        assert_eq!((taken.resources, taken.ports.len()), (own, 2));
    }
}
