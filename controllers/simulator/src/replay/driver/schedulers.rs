//! Runs the external schedulers of a replay. Requests take no time.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use stoa_client::FailureStatus;
use stoa_controllers::core::ScoreScope;
use stoa_controllers::model::ObjectKey;
use stoa_framework::FrameworkScheduler;
use stoa_manifests::accept::PlacementScores;
use stoa_manifests::bundle::{TransactionOperation, TransactionVerb};

use super::ReplayDriver;
use crate::replay::plan::{ReplayPlan, SchedulerModel};
use crate::replay::report::SchedulerReport;
use crate::scheduler::{SchedulerServer, SimulatedScheduler, UnusedOffers, scheduler_lease};
use crate::server::{key_of, offers};

/// Returns the scheduler for the framework of this name, or `None` for the plan's.
pub(in crate::replay) type SchedulerFactory<'a> =
    &'a mut dyn FnMut(&str) -> Option<Box<dyn FrameworkScheduler>>;

#[derive(Default)]
pub(super) struct ReplaySchedulers {
    /// By framework.
    running: BTreeMap<ObjectKey, SimulatedScheduler>,
    /// When the scheduler of each framework is killed.
    deaths: BTreeMap<ObjectKey, u64>,
    pub(super) reports: Vec<SchedulerReport>,
}

impl ReplaySchedulers {
    pub(super) fn next_ms(&self) -> Option<u64> {
        let rounds = self.running.values().map(SimulatedScheduler::due_ms);
        rounds.chain(self.deaths.values().copied()).min()
    }

    /// Returns how long the slowest may take to launch a task: the rest of one round, and the next.
    pub(super) fn delay_ms(&self) -> u64 {
        let rounds = self.running.values().map(|scheduler| scheduler.round_ms);
        rounds.max().unwrap_or(0).saturating_mul(2)
    }
}

impl ReplayDriver<'_> {
    pub(super) fn start_schedulers(
        &mut self,
        plan: &ReplayPlan,
        new_scheduler: SchedulerFactory<'_>,
    ) {
        for key in Vec::from_iter(self.server.objects.all("frameworks").map(key_of)) {
            let scheduler = match new_scheduler(&key.name) {
                Some(own) => SimulatedScheduler::library(&self.server.objects, &key, own),
                None => self.start_model(plan, &key),
            };
            let spec = match scheduler {
                Some(scheduler) => {
                    self.schedulers.running.insert(key.clone(), scheduler);
                    self.server.objects.record_changes();
                    json!({ "scheduler": "External" })
                }
                None if plan.scheduler(&key).is_some() => {
                    json!({ "scheduler": "Builtin", "demand": null })
                }
                None => continue,
            };
            let patch = json!({ "spec": spec });
            self.server.patch("frameworks", &key, &patch).ok();
        }
    }

    /// Returns the framework's scheduler by the plan, or `None` for the built-in one.
    fn start_model(&mut self, plan: &ReplayPlan, key: &ObjectKey) -> Option<SimulatedScheduler> {
        let report = plan.scheduler(key)?;
        let model = report.model;
        self.schedulers.reports.push(report);

        let unused_offers = match model {
            SchedulerModel::Builtin {} => return None,
            SchedulerModel::Declines {} => UnusedOffers::Decline,
            SchedulerModel::Holds {} => UnusedOffers::Hold,
            SchedulerModel::Library {}
            | SchedulerModel::Slow { .. }
            | SchedulerModel::Dead { .. } => UnusedOffers::Suppress,
        };
        let mut scheduler = SimulatedScheduler::best_fit(&self.server.objects, key, unused_offers)?;
        if let SchedulerModel::Slow { round_time } = model {
            scheduler.round_ms = round_time.ms();
        }
        if let SchedulerModel::Dead { at } = model {
            let at_ms = self.start_ms.saturating_add(at.ms());
            self.schedulers.deaths.insert(key.clone(), at_ms);
        }
        Some(scheduler)
    }

    /// Runs one scheduler that is due, so that each sees what the earlier ones have caused. Returns false if none is.
    pub(super) fn run_schedulers(&mut self) -> bool {
        let now_ms = self.now_ms;
        let deaths = &mut self.schedulers.deaths;
        let killed = deaths.extract_if(.., |_, at_ms| *at_ms <= now_ms).next();
        if let Some((key, _)) = killed {
            // Only the last renewal of a Lease has an effect, and a day would have thousands.
            let lease = scheduler_lease(&key, now_ms, None);
            self.server.put("leases", lease).ok();
            self.schedulers.running.remove(&key);
            return true;
        }

        let running = &mut self.schedulers.running;
        for (resource, update) in self.server.objects.take_changes() {
            for scheduler in running.values_mut() {
                scheduler.observe(&resource, &update);
            }
        }
        let due = running
            .extract_if(.., |_, scheduler| scheduler.due_ms() <= now_ms)
            .next();
        let Some((key, mut scheduler)) = due else {
            return false;
        };
        scheduler.run(self, now_ms);
        if !scheduler.is_finished() {
            self.schedulers.running.insert(key, scheduler);
        }
        true
    }
}

impl SchedulerServer for ReplayDriver<'_> {
    fn scores(&mut self, framework: &ObjectKey) -> Option<PlacementScores> {
        self.core
            .scores(framework, ScoreScope::AllAgents, self.now_ms.into())
    }

    fn submit(&mut self, mut operations: Vec<TransactionOperation>) -> Result<(), FailureStatus> {
        for operation in &mut operations {
            let namespace = operation.target.namespace.as_deref().unwrap_or_default();
            let key = ObjectKey::new(namespace, &operation.target.name);
            if operation.subresource.as_deref() == Some("accept") {
                let tasks = operation.body["tasks"].as_array().into_iter().flatten();
                let new = tasks.filter_map(|task| task["metadata"]["name"].as_str());
                self.parents.extend(new.map(|name| key.sibling(name)));
            } else if operation.verb == TransactionVerb::Create && operation.subresource.is_none() {
                operation.body["metadata"]["namespace"] = Value::from(&*key.namespace);
                self.parents.insert(key);
            }
        }
        let reviewer = &mut |review| self.core.review_launch(review, self.now_ms.into());
        offers::transact(&mut self.server, operations, reviewer)
    }
}

#[cfg(test)]
mod tests;
