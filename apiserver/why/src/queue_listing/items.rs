//! Makes the `QueueItem` of each kind of object, without its pool and position.
//!
//! A *parent* is work that a group or a Job depends on. It is not the object's owner.

use jiff::Timestamp;
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use stoa_health::UnmetDependency;
use stoa_manifests::explain::{Explanation, LATE_END};
use stoa_manifests::kinds::{
    DemandSource, Framework, Reservation, Scheduler, Task, TaskGroup, TaskSpec,
};
use stoa_manifests::resources::{ResourceList, Resources};
use stoa_manifests::{dependency, sizes};

use super::QueueItem;
use crate::explain::pod::one_line;

/// Returns the scalars of a request, or none if it is invalid.
pub(super) fn scalars(request: &ResourceList) -> Resources {
    request.exact().unwrap_or_default().without_ports()
}

impl QueueItem {
    /// Returns an item for `count` requests of one size.
    fn new(kind: &str, metadata: &ObjectMeta, size: &ResourceList, count: u32) -> Self {
        Self {
            namespace: metadata.namespace.clone().unwrap_or_default(),
            kind: kind.to_owned(),
            name: metadata.name.clone().unwrap_or_default(),
            count,
            request: scalars(size).scale(count).unwrap_or_default().to_list(),
            since: metadata.creation_timestamp.clone(),
            ..Self::default()
        }
    }

    /// Returns the item of a pending task. That of a gang's member has the name of the gang.
    pub(super) fn of_task(task: &Task) -> Self {
        let pod = task.spec.pod.as_ref();
        let kind = if pod.is_some() { "pod" } else { "task" };
        let mut item = Self::new(kind, &task.metadata, &task.spec.resources, 1);
        item.framework.clone_from(&task.spec.framework);

        let waiting = task
            .status
            .as_ref()
            .and_then(|status| status.waiting.as_ref());
        item.explain(waiting);

        // The scheduler gives tasks with the same request one explanation, but holds capacity for
        // only one of them. Show the hold on that task alone, or it would appear once for each.
        if let Some(held) = waiting.and_then(|waiting| waiting.held.as_ref())
            && held.task != item.name
        {
            item.held_agents.clear();
        }

        let gang = pod.and_then(|pod| Some(("gang", &pod.gang.as_ref()?.name)));
        let group = task.spec.group.as_ref().map(|name| ("taskgroup", name));
        if let Some((kind, name)) = gang.or(group) {
            item.kind = kind.to_owned();
            item.first_task = std::mem::replace(&mut item.name, name.clone());
        }
        item
    }

    /// Returns the item of a group that waits for a parent.
    pub(super) fn of_dependant_group(group: &TaskGroup) -> Option<Self> {
        let unmet = UnmetDependency::of_group(group).into_iter().next()?;
        let mut item = Self::new("taskgroup", &group.metadata, &ResourceList::default(), 0);
        item.framework.clone_from(&group.spec.framework);
        for member in &group.spec.tasks {
            let request = if member.spec.resources.is_empty() {
                sizes::resources(&member.spec)
            } else {
                member.spec.resources.clone()
            };
            item.add_request(&request);
        }
        item.wait_for(&unmet);
        Some(item)
    }

    /// Returns the item of a Job that waits for a parent, and so has no Pods.
    pub(super) fn of_dependant_job(job: Job) -> Option<Self> {
        let status = job.status.as_ref();
        if dependency::has_job_started(status) {
            return None;
        }

        let parents = dependency::of_job(job.metadata.annotations.as_ref());
        let unmet = UnmetDependency::among(parents, &dependency::job_conditions(status));
        let unmet = unmet.into_iter().next()?;
        let spec = job.spec?;
        let parallelism = spec.parallelism.unwrap_or(1);
        let count = parallelism.min(spec.completions.unwrap_or(parallelism));
        let pod = spec.template.spec?;
        let containers = TaskSpec {
            containers: pod.containers,
            init_containers: pod.init_containers.unwrap_or_default(),
            ..TaskSpec::default()
        };
        let (size, _) = sizes::of_pod(&containers, pod.resources.as_ref(), pod.overhead.as_ref());
        let mut item = Self::new("job", &job.metadata, &size, count.unsigned_abs());
        item.wait_for(&unmet);
        Some(item)
    }

    /// Returns the item of an external framework whose demand is not that of its pending tasks.
    pub(super) fn of_demand(framework: &Framework) -> Option<Self> {
        let status = framework.status.as_ref()?;
        let demand = status.demand.as_ref()?;
        if framework.spec.scheduler != Scheduler::External || demand.count == 0 {
            return None;
        }
        // Pending tasks have items of their own, so their demand would be listed twice.
        if demand.source == Some(DemandSource::Pending) {
            return None;
        }
        let mut item = Self::new("framework", &framework.metadata, &demand.size, demand.count);
        item.framework.clone_from(&item.name);
        item.since.clone_from(&status.waiting_since);
        item.explain(demand.waiting.as_ref());
        Some(item)
    }

    /// Returns the item of a reservation that lacks agents or has yet to start.
    pub(super) fn of_reservation(reservation: &Reservation) -> Option<Self> {
        let spec = &reservation.spec;
        let status = reservation.status.as_ref()?;
        let bound = u32::try_from(status.agents.len()).unwrap_or(u32::MAX);
        let missing = spec.count.saturating_sub(bound);
        if missing == 0 {
            return None;
        }

        let metadata = &reservation.metadata;
        let mut item = Self::new("reservation", metadata, &spec.resources, missing);
        let starts_later = status.is_ahead();
        if status.waiting.is_some() && !starts_later {
            item.explain(status.waiting.as_ref());
            // The forecast says when the reservation gets one more agent. If it lacks several, that
            // would promise too early a start, so show none.
            if missing > 1 {
                item.expected_start = None;
            }
            return Some(item);
        }

        let phase = status.phase.as_deref().unwrap_or("Pending");
        let is_confirmed = starts_later && !stoa_health::of_reservation(status).is_problem();
        let message = status.message.as_deref();
        let default = is_confirmed.then_some("it waits for its start");
        item.set_cause(phase, message.or(default).unwrap_or_default());
        item.expected_start = if is_confirmed {
            spec.starts_at.clone()
        } else {
            None
        };
        Some(item)
    }

    /// Adds another member of the same gang.
    pub(super) fn add_member(&mut self, member: Self) {
        self.add_request(&member.request);
        self.bid = self.bid.into_iter().chain(member.bid).reduce(|a, b| a + b);
        self.expected_start = self.expected_start.take().or(member.expected_start);
        if self.held_agents.is_empty() {
            self.held_agents = member.held_agents;
        }
    }

    fn add_request(&mut self, request: &ResourceList) {
        self.count = self.count.saturating_add(1);
        self.request = scalars(&self.request)
            .saturating_add(&scalars(request))
            .to_list();
    }

    fn explain(&mut self, waiting: Option<&Explanation>) {
        let Some(waiting) = waiting else {
            return self.set_cause("Pending", "the scheduler has not explained it yet");
        };
        let cause = waiting
            .refusals
            .first()
            .map(|refusal| format!("{:?}", refusal.cause));
        self.set_cause(cause.as_deref().unwrap_or("Pending"), &waiting.summary);
        let start = waiting.earliest_start.as_ref();
        self.expected_start = start.and_then(|text| text.parse().ok()).map(Time);
        let held = waiting.held.as_ref();
        self.held_agents = held.map(|held| held.agents.clone()).unwrap_or_default();
    }

    pub(super) fn wait_for(&mut self, unmet: &UnmetDependency) {
        self.set_cause(unmet.reason(), &format!("it {unmet}"));
    }

    /// Replaces the cause. What the scheduler has forecast for another cause no longer applies.
    pub(super) fn set_cause(&mut self, cause: &str, message: &str) {
        self.cause = cause.to_owned();
        self.message = one_line(message);
        self.expected_start = None;
        self.held_agents.clear();
    }
}

/// Returns when an expected start or end is now expected. One that has just passed can come at any
/// moment, as the scheduler assumes. An older one says nothing.
pub(super) fn still_expected(at: Timestamp, now: Timestamp) -> Option<Timestamp> {
    let too_late = at.checked_add(LATE_END.as_duration()).ok()?;
    (now < too_late).then(|| at.max(now))
}
