//! Runs external schedulers in a replay, with the driver of `stoa-framework`. Rounds and requests take no time.

use std::collections::BTreeMap;

use client::{FailureStatus, ListWatchUpdate};
use controllers::core::ScoreScope;
use controllers::model::ObjectKey;
use controllers::txn;
use manifests::bundle::{TransactionOperation, TransactionVerb};
use manifests::codec;
use manifests::kinds::Framework;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use stoa_framework::{DriverSession, FrameworkScheduler};

use super::ReplayDriver;
use crate::server::{key_of, offers};

/// The time between rounds without a change. A real driver has more, but a trace lasts for days.
const INTERVAL_WITH_OFFERS_MS: u64 = 1_000;
const INTERVAL_MS: u64 = 10_000;

const WATCHED: [&str; 5] = ["offers", "tasks", "taskgroups", "reservations", "volumes"];

/// Returns the scheduler for the framework of this name, or `None` for the built-in one.
pub(in crate::replay) type SchedulerFactory<'a> =
    &'a mut dyn FnMut(&str) -> Option<Box<dyn FrameworkScheduler>>;

/// By framework.
#[derive(Default)]
pub(super) struct ReplaySchedulers(BTreeMap<ObjectKey, ReplayScheduler>);

struct ReplayScheduler {
    scheduler: Box<dyn FrameworkScheduler>,
    session: DriverSession,
    due_ms: u64,
}

impl ReplaySchedulers {
    pub(super) fn next_ms(&self) -> Option<u64> {
        self.0.values().map(|it| it.due_ms).min()
    }

    fn deliver(&mut self, resource: &str, update: &ListWatchUpdate<Value>) {
        let (ListWatchUpdate::Item(object) | ListWatchUpdate::Deleted(object)) = update else {
            return;
        };
        let namespace = key_of(object).namespace;
        let framework = if resource == "reservations" {
            None
        } else {
            object["spec"]["framework"].as_str()
        };
        for (key, scheduler) in &mut self.0 {
            if key.namespace == namespace && framework.is_none_or(|name| *name == *key.name) {
                scheduler.observe(resource, update);
            }
        }
    }
}

impl ReplayScheduler {
    fn observe(&mut self, resource: &str, update: &ListWatchUpdate<Value>) -> Option<()> {
        let session = &mut self.session;
        match resource {
            "offers" => session.on_offer(&typed(update)?),
            "tasks" => session.on_task(&typed(update)?, &mut *self.scheduler),
            "taskgroups" => session.on_group(&typed(update)?),
            "reservations" => session.on_reservation(&typed(update)?),
            "volumes" => session.on_volume(&typed(update)?),
            _ => return None,
        }
        self.due_ms = 0;
        Some(())
    }
}

fn typed<K: DeserializeOwned>(update: &ListWatchUpdate<Value>) -> Option<ListWatchUpdate<K>> {
    update
        .clone()
        .try_map(|object| codec::from_value(&object))
        .ok()
}

impl ReplayDriver<'_> {
    pub(super) fn start_schedulers(&mut self, new_scheduler: SchedulerFactory<'_>) {
        for object in Vec::from_iter(self.server.objects.all("frameworks").cloned()) {
            let key = key_of(&object);
            let Some((scheduler, framework)) =
                new_scheduler(&key.name).zip(codec::from_value::<Framework>(&object).ok())
            else {
                continue;
            };
            self.server
                .patch(
                    "frameworks",
                    &key,
                    &json!({"spec": {"scheduler": "External"}}),
                )
                .ok();
            let mut one = ReplayScheduler {
                scheduler,
                session: DriverSession::new(&framework),
                due_ms: 0,
            };
            for resource in WATCHED {
                one.observe(resource, &ListWatchUpdate::Synced(String::new()));
            }
            self.schedulers.0.insert(key, one);
            self.server.objects.changes = Some(Vec::new());
        }
        for resource in WATCHED {
            for object in self.server.objects.all(resource) {
                self.schedulers
                    .deliver(resource, &ListWatchUpdate::Item(object.clone()));
            }
        }
    }

    /// Runs one round that is due, so that each sees what the earlier ones have caused. Returns false if none is.
    pub(super) fn run_schedulers(&mut self) -> bool {
        for (resource, update) in self
            .server
            .objects
            .changes
            .iter_mut()
            .flat_map(std::mem::take)
        {
            self.schedulers.deliver(&resource, &update);
        }
        let due = self
            .schedulers
            .0
            .extract_if(.., |_, it| it.due_ms <= self.now_ms)
            .next();
        let Some((key, mut one)) = due else {
            return false;
        };
        let ReplayScheduler {
            scheduler,
            session,
            due_ms,
        } = &mut one;
        let now = txn::timestamp(self.now_ms);
        let scores = session.wants_scores(now).then(|| {
            self.core
                .scores(&key, ScoreScope::AllAgents, self.now_ms.into())
        });
        for request in session.step(&mut **scheduler, scores.flatten().unwrap_or_default(), now) {
            let mut next = Some(request);
            while let Some(request) = next.take() {
                match self.apply(&key, request.operations.clone()) {
                    Ok(()) => session.on_applied(&request, now),
                    Err(failure) => {
                        next = session.on_rejected(request, &failure, &mut **scheduler, now)
                    }
                }
            }
        }
        *due_ms = self.now_ms
            + if session.has_offers() {
                INTERVAL_WITH_OFFERS_MS
            } else {
                INTERVAL_MS
            };
        if !session.is_finished {
            self.schedulers.0.insert(key, one);
        }
        true
    }

    fn apply(
        &mut self,
        framework: &ObjectKey,
        operations: Vec<TransactionOperation>,
    ) -> Result<(), FailureStatus> {
        let mut accepts = Vec::new();
        let mut others = Vec::new();
        for mut operation in operations {
            let key = framework.sibling(&operation.target.name);
            if operation.subresource.as_deref() == Some("accept") {
                let tasks = operation.body["tasks"].as_array().into_iter().flatten();
                let new = tasks.filter_map(|it| it["metadata"]["name"].as_str());
                self.parents.extend(new.map(|name| framework.sibling(name)));
                accepts.push((key, operation.body));
                continue;
            }
            if operation.verb == TransactionVerb::Create && operation.subresource.is_none() {
                operation.body["metadata"]["namespace"] = Value::from(&*key.namespace);
                self.parents.insert(key);
            }
            others.push(operation);
        }
        let reviewer = &mut |review| self.core.review_launch(review, self.now_ms.into());
        offers::accept_all(&mut self.server, &others, &accepts, reviewer)
    }
}

#[cfg(test)]
mod tests;
