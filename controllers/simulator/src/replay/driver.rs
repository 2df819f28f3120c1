//! `ReplayDriver`: executes a plan as a discrete-event simulation. Time jumps to the next event: a
//! task arrives or ends, a host changes, or a controller timer fires.

mod schedulers;
pub(super) mod what_if;

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use stoa_controllers::core::{ControllerCore, CoreSettings};
use stoa_controllers::effect::{BatchResponse, Effect};
use stoa_controllers::event::Event;
use stoa_controllers::model::{NamespaceContents, ObjectKey, OwnerRef};
use stoa_controllers::object_cache::{ListWatchEvent, WatchedEvent};
use stoa_controllers::time::UnixMillis;
use stoa_manifests::bundle::TransactionOperation;
use stoa_manifests::duration::Span;

use self::schedulers::ReplaySchedulers;
pub(super) use self::schedulers::SchedulerFactory;
use super::agents::{PlannedRunEnd, ReplayAgents};
use super::hosts::ReplayHosts;
use super::job::ReplayJob;
use super::plan::ReplayPlan;
use super::{ReplayError, ReplayReport};
use crate::server::{ModelMetadata, ServerModel, key_of, resources};

/// The start time of every replay, 2026-01-01 00:00 UTC. Maintenance windows and reservations
/// may use later times.
const START_MS: u64 = 1_767_225_600_000;

/// Controller timers are rounded up to whole seconds. Most only drive status updates, and a
/// simulated day has many.
const TIMER_RESOLUTION_MS: u64 = 1_000;

/// After the last planned event, how long the controllers may keep placing pending tasks.
const IDLE_TIMEOUT_MS: u64 = 60_000;

/// Maximum number of steps at one instant. Beyond it, the replay fails because the controllers do
/// not converge.
const ROUNDS_MAX: usize = 100_000;

/// Replays the plan and returns the report.
///
/// # Errors
/// Fails if the plan has no agents or no tasks, or one of its objects is invalid.
pub fn run(plan: ReplayPlan) -> Result<ReplayReport, ReplayError> {
    run_with(plan, &mut |_| None)
}

/// Like [`run`], with external schedulers for some frameworks.
pub(super) fn run_with(
    mut plan: ReplayPlan,
    new_scheduler: SchedulerFactory<'_>,
) -> Result<ReplayReport, ReplayError> {
    plan.complete()?;
    let mut driver = ReplayDriver::new(START_MS, &|| false);
    driver.agents.has_end_time = plan.until_ms.is_some();
    driver.parents = plan.parents();
    for (resource, object) in std::mem::take(&mut plan.objects) {
        driver.write(resource, object)?;
    }
    driver.start_schedulers(&plan, new_scheduler);
    driver.hosts = ReplayHosts::new(&driver.server, plan.host_start().ms());
    driver.hosts.run_due(&mut driver.server);
    driver.run_until_idle()?;
    plan.notes.extend(driver.unconfirmed_reservations());
    driver.run_plan(&plan)?;
    plan.notes.extend(driver.waiting_dependants());
    let meter = driver.agents.close(driver.now_ms);
    Ok(ReplayReport {
        agent_groups: driver.hosts.reports(),
        schedulers: driver.schedulers.reports,
        ..meter.report(&driver.core.cache, plan.notes)
    })
}

/// The controllers, the server model and the simulated agents.
struct ReplayDriver<'a> {
    core: ControllerCore,
    server: ServerModel,
    agents: ReplayAgents,
    hosts: ReplayHosts,
    schedulers: ReplaySchedulers,
    /// The tasks and groups that others depend on, or that a scheduler has created. They are kept after they finish.
    parents: BTreeSet<ObjectKey>,
    start_ms: u64,
    now_ms: u64,
    wake_ms: Option<u64>,
    responses: Vec<Event>,
    is_cancelled: &'a dyn Fn() -> bool,
}

impl<'a> ReplayDriver<'a> {
    fn new(start_ms: u64, is_cancelled: &'a dyn Fn() -> bool) -> Self {
        let settings = CoreSettings {
            epoch: 1,
            run: 1,
            agent_timeout_ms: 75_000,
            offer_timeout_ms: 30_000,
        };
        let mut server = ServerModel::default();
        server.now_ms = start_ms;
        let mut core = ControllerCore::new(settings);
        core.disable_forecast();
        Self {
            core,
            server,
            agents: ReplayAgents::default(),
            hosts: ReplayHosts::default(),
            schedulers: ReplaySchedulers::default(),
            parents: BTreeSet::new(),
            start_ms,
            now_ms: start_ms,
            wake_ms: None,
            responses: Vec::new(),
            is_cancelled,
        }
    }

    fn check_cancelled(&self) -> Result<(), ReplayError> {
        if (self.is_cancelled)() {
            return Err(ReplayError::Cancelled);
        }
        Ok(())
    }

    fn run_plan(&mut self, plan: &ReplayPlan) -> Result<(), ReplayError> {
        let mut jobs = plan.jobs.iter().peekable();
        let mut host_events = plan.host_events.iter().peekable();
        let end_ms = plan.until_ms.map(|ms| START_MS.saturating_add(ms));
        let mut quiet_ms = self.now_ms;
        loop {
            let comes_ms = jobs.peek().map(|job| job.at_ms);
            let changes_ms = host_events.peek().map(|(at_ms, ..)| *at_ms);
            let planned = [comes_ms, changes_ms].into_iter().flatten();
            let planned = planned.map(|ms| START_MS.saturating_add(ms));
            let start_ms = self.hosts.next_start_ms();
            let next_ms = planned
                .chain(self.agents.next_end_ms())
                .chain(start_ms)
                .chain(self.next_reservation_ms())
                .min();
            let timer_ms = self
                .wake_ms
                .map(|at_ms| at_ms.next_multiple_of(TIMER_RESOLUTION_MS));
            if next_ms.is_some() {
                quiet_ms = self.now_ms;
            }
            let last_ms = match end_ms {
                Some(end_ms) => end_ms,
                None if next_ms.is_some() => u64::MAX,
                None => quiet_ms
                    .saturating_add(IDLE_TIMEOUT_MS + self.hosts.idle_ms)
                    .saturating_add(self.schedulers.delay_ms()),
            };
            let due_ms = next_ms
                .into_iter()
                .chain(timer_ms)
                .chain(self.schedulers.next_ms())
                .chain(self.hosts.next_renewal_ms())
                .min();
            let due_ms = due_ms.filter(|due_ms| *due_ms <= last_ms);
            let Some(due_ms) = due_ms else {
                // Tasks without a duration keep running until the plan's end.
                self.advance_to(end_ms.unwrap_or(self.now_ms));
                return Ok(());
            };
            self.advance_to(due_ms);
            let past_ms = self.now_ms - START_MS;
            while let Some((_, key, agent)) = host_events.next_if(|(at_ms, ..)| *at_ms <= past_ms) {
                self.apply_host_event(key, agent.as_ref())?;
            }
            while let Some(job) = jobs.next_if(|job| job.at_ms <= past_ms) {
                self.submit_job(job)?;
            }
            self.hosts.run_due(&mut self.server);
            self.finish_due_tasks();
            self.core.handle(Event::Tick, self.now_ms);
            self.run_until_idle()?;
            if next_ms == Some(due_ms)
                && (self.agents.meter.tasks.waiting > 0 || self.hosts.idle_ms > 0)
            {
                quiet_ms = self.now_ms;
            }
        }
    }

    /// Returns when the next reservation starts or expires, if tasks wait that this may let run.
    fn next_reservation_ms(&self) -> Option<u64> {
        if self.agents.meter.tasks.waiting == 0 {
            return None;
        }

        let reservations = self.core.cache.reservations.iter();
        reservations
            .flat_map(|reservation| [reservation.starts_at, reservation.expires_at])
            .flatten()
            .map(UnixMillis::ms)
            .filter(|at_ms| *at_ms > self.now_ms)
            .min()
    }

    /// Returns a note for each reservation with a start that cannot be confirmed.
    fn unconfirmed_reservations(&self) -> impl Iterator<Item = String> {
        let all = self.core.cache.reservations.iter();
        all.filter(|one| one.status.is_ahead()).filter_map(|one| {
            let message = one.status.message.as_ref()?;
            Some(format!(
                "reservation {} is not confirmed: {message}",
                one.key
            ))
        })
    }

    /// Returns a note if tasks or groups still wait for a parent. They count nowhere else.
    fn waiting_dependants(&self) -> Option<String> {
        let cache = &self.core.cache;
        let tasks = cache.tasks.iter().filter(|it| it.awaits_parents());
        let groups = cache.groups.iter().filter(|it| it.awaits_parents());
        let mut keys = tasks.map(|it| &it.key).chain(groups.map(|it| &it.key));
        let first = keys.next()?;
        let count = 1 + keys.count();
        Some(format!(
            "dependants that are left out, because a parent is missing or has not ended as required: \
             {count}, such as {first}"
        ))
    }

    /// Creates a job's task or group.
    fn submit_job(&mut self, job: &ReplayJob) -> Result<(), ReplayError> {
        let (resource, object) = job.object();
        // The server model would replace a group.
        if self.server.objects.get(resource, &job.key).is_some() {
            let what = job.key.to_string();
            let why = "its name is in use".to_owned();
            return Err(ReplayError::Rejected { what, why });
        }
        self.agents.register(job);
        self.write(resource, object)
    }

    /// Advances the clock to `at_ms`. It never goes backwards.
    fn advance_to(&mut self, at_ms: u64) {
        let passed_ms = at_ms.saturating_sub(self.now_ms);
        let total = self.core.allocator.ledger().total();
        self.agents
            .meter
            .advance(passed_ms, &self.core.cache, total);
        self.hosts.advance(passed_ms);
        self.now_ms += passed_ms;
        self.server.now_ms = self.now_ms;
    }

    fn write(&mut self, resource: &'static str, object: Value) -> Result<(), ReplayError> {
        let what = format!(
            "{} {}",
            object["kind"].as_str().unwrap_or_default(),
            key_of(&object)
        );
        let written = self.server.put(resource, object);
        written.map_err(|rejection| ReplayError::Rejected {
            what,
            why: rejection.message,
        })
    }

    /// Adds, updates or removes an agent.
    fn apply_host_event(
        &mut self,
        key: &ObjectKey,
        agent: Option<&Value>,
    ) -> Result<(), ReplayError> {
        match agent {
            Some(agent) => self.write("agents", agent.clone()),
            None => {
                // A trace may remove the same host twice.
                self.server.delete("agents", key).ok();
                Ok(())
            }
        }
    }

    /// Ends the runs that are due, and deletes the tasks that finished. A group counts its members,
    /// so they are deleted only if all finish together, and the group with them.
    fn finish_due_tasks(&mut self) {
        let cache = &self.core.cache;
        let ended = self.agents.end_due_runs(cache, self.now_ms);
        let finishes =
            |key: &ObjectKey| matches!(ended.get(key), Some((PlannedRunEnd::Finished, _)));
        let group_of = |key: &ObjectKey| cache.tasks.get(key)?.group.as_ref();
        let finished = ended.keys().filter(|key| finishes(key));
        let mut groups: BTreeMap<&ObjectKey, usize> = BTreeMap::new();
        for group in finished.filter_map(group_of) {
            *groups.entry(group).or_default() += 1;
        }
        groups.retain(|key, count| {
            cache
                .groups
                .get(*key)
                .is_some_and(|it| it.spec.tasks.len() == *count && !self.parents.contains(key))
        });
        for group in groups.keys() {
            self.server.delete("taskgroups", group).ok();
        }
        for (key, (_, report)) in &ended {
            let is_deleted = finishes(key)
                && !self.parents.contains(key)
                && group_of(key).is_none_or(|it| groups.contains_key(it));
            let mut report = report.clone();
            if is_deleted {
                report["metadata"] = json!({ "finalizers": [] });
            }
            self.server.patch("tasks", key, &report).ok();
            if is_deleted {
                self.server.delete("tasks", key).ok();
            }
        }
    }

    /// Applies an agent's status report. Ignored if the task no longer exists.
    fn report(&mut self, task: &ObjectKey, report: &Value) {
        self.server.patch("tasks", task, report).ok();
    }

    /// Delivers events, steps the core and applies writes until nothing is left to do at this
    /// instant.
    fn run_until_idle(&mut self) -> Result<(), ReplayError> {
        for _ in 0..ROUNDS_MAX {
            self.check_cancelled()?;
            let mut busy = self.deliver_events();
            for response in std::mem::take(&mut self.responses) {
                busy = true;
                self.core.handle(response, self.now_ms);
            }
            let step = self.core.step(self.now_ms);
            // Treat a wake-up time in the past as the next millisecond.
            self.wake_ms = step.wake_ms.map(|at_ms| at_ms.max(self.now_ms + 1));
            for effect in step.effects {
                busy = true;
                self.perform(effect);
            }
            if !busy && !self.run_schedulers() {
                return Ok(());
            }
        }
        Err(ReplayError::NotConverging {
            after: Span::from_ms(self.now_ms - self.start_ms),
        })
    }

    /// Delivers watch events to the controllers and lets the agents react. Returns false if there
    /// were none.
    fn deliver_events(&mut self) -> bool {
        let mut busy = false;
        let mut touched = BTreeSet::new();
        for resource in resources() {
            while let Some(event) = self.server.objects.deliver(resource) {
                busy = true;
                touched.extend(task_key(&event));
                if let Event::Watched(WatchedEvent::Agent(
                    ListWatchEvent::Item(agent) | ListWatchEvent::Deleted(agent),
                )) = &event
                {
                    self.agents.meter.invalidate();
                    self.hosts.on_agent_change(&mut self.server, agent);
                }
                self.core.handle(event, self.now_ms);
            }
        }
        for key in touched {
            let cache = &self.core.cache;
            let report = self.agents.on_task_change(cache, &key, self.now_ms);
            if let Some(report) = report {
                self.report(&key, &report);
            }
        }
        busy
    }

    fn perform(&mut self, effect: Effect) {
        let response = match effect {
            Effect::Submit(batch, operations) => {
                let operations: Vec<_> = operations.iter().map(|one| one.to_json()).collect();
                Event::BatchCompleted(batch, self.transact(&operations))
            }
            Effect::VerifyOwners(owners) => {
                let exists = |of: &OwnerRef| {
                    let object = self
                        .server
                        .objects
                        .get(&of.object.resource_type.plural, &of.object.key);
                    object.is_some_and(|object| ModelMetadata::of(object).uid == Some(&*of.uid))
                };
                let verified = owners.into_iter().map(|owner| {
                    let there = exists(&owner);
                    (owner, Some(there))
                });
                Event::OwnersVerified(verified.collect())
            }
            Effect::PurgeNamespace(namespace) => {
                Event::NamespacePurged(namespace, NamespaceContents::default())
            }
            // Heartbeats are not simulated: agents are always reachable.
            Effect::SetHeartbeatInterval(_) => return,
        };
        self.responses.push(response);
    }

    /// Applies a transaction. Kubernetes Event objects are acknowledged but not stored, since
    /// nothing reads them.
    fn transact(&mut self, operations: &[TransactionOperation]) -> BatchResponse {
        if operations.iter().all(|one| one.target.resource == "events") {
            return BatchResponse::applied(operations.iter().map(|one| &one.body));
        }
        self.server.transact(operations)
    }
}

/// Returns the task that a watch event concerns.
fn task_key(event: &Event) -> Option<ObjectKey> {
    let Event::Watched(WatchedEvent::Task(
        ListWatchEvent::Item(task) | ListWatchEvent::Deleted(task),
    )) = event
    else {
        return None;
    };
    let metadata = &task.metadata;
    let namespace = metadata.namespace.as_deref().unwrap_or_default();
    Some(ObjectKey::new(namespace, metadata.name.as_deref()?))
}
