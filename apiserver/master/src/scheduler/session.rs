//! `Session`: one framework's stream. Our objects go in as they change, Mesos's events come out.
//!
//! Everything that must not be forgotten is in the objects. What a session remembers is what it has told on
//! this very stream; the next stream begins anew from the objects.

mod inverse;
mod reconcile;

use std::collections::{BTreeMap, BTreeSet};

use manifests::kinds::{Framework, Offer, OfferPhase, Task};
use manifests::lifecycle::TaskState;
use mesos::status::{self, Abilities};
use serde_json::{Value, json};

pub use self::inverse::Windows;
use super::{check, events};

/// Label of tasks that were launched as one group: when one ends badly, the others are stopped.
pub const GROUP: &str = "mesos.stoa.dev/group";

/// Pause before an update is told again that was not acknowledged; doubled each time, as in Mesos.
const AGAIN_MS: u64 = 10_000;

/// Longest of those pauses.
const AGAIN_MAX_MS: u64 = 600_000;

/// What a session asks of the edge.
#[derive(Clone, Debug, PartialEq)]
pub enum Out {
    /// An event for the stream.
    Tell(Value),
    /// The update needs no acknowledgement by the framework: it does not know such states.
    Acknowledge {
        /// Name of the Task.
        task: String,
        /// Of the update.
        uuid: String,
    },
    /// A message of an executor was told.
    Delivered {
        /// Name of the executor's Task.
        task: String,
        /// Id of the message.
        letter: String,
    },
    /// The task is to be stopped, because another of its group ended badly.
    Kill(String),
    /// The framework is taken to be disconnected in this version of it, because its server was silent for a while.
    /// It is not: it would get no offers, and its tasks would be stopped in the end.
    Stay(String),
    /// The stream ends with this event.
    End(Value),
}

/// One framework's stream.
#[derive(Debug)]
pub struct Session {
    stream: String,
    /// How the framework describes itself.
    info: Value,
    can: Abilities,
    /// Role and pool of each, in the framework's words.
    roles: Vec<(String, String)>,
    tasks: BTreeMap<String, Known>,
    /// Names of tasks by their ids in Mesos.
    ids: BTreeMap<String, String>,
    /// Names of executors by their agents.
    hosts: BTreeMap<String, BTreeSet<String>>,
    /// Groups of which tasks ended badly, and those tasks.
    broken: BTreeMap<String, BTreeSet<String>>,
    /// Offers that the framework knows and has not answered.
    offers: BTreeSet<String>,
    /// Offers that it answered: their end is no news.
    answered: BTreeSet<String>,
    notices: inverse::Notices,
    /// The version of the framework in which it is taken to be disconnected.
    missed: Option<String>,
    /// Updates wait: see [`Session::speak`].
    quiet: bool,
}

/// A task of the framework.
#[derive(Debug, Default)]
struct Known {
    /// Its id in Mesos; empty for an executor.
    id: String,
    agent: Option<String>,
    state: TaskState,
    /// Its present status.
    status: Value,
    /// What the framework has not acknowledged.
    updates: Vec<Value>,
    told: Option<Told>,
    group: Option<String>,
    /// It was asked to stop.
    killed: bool,
    /// The executor that it is.
    executor: Option<String>,
    /// Messages that were told.
    letters: BTreeSet<String>,
    /// Not named yet by a list that has begun.
    stale: bool,
}

/// The update that was told last.
#[derive(Debug)]
struct Told {
    uuid: String,
    again_ms: u64,
    pause_ms: u64,
}

impl Session {
    /// The stream of this id for a framework that describes itself so.
    #[must_use]
    pub fn new(stream: &str, info: &Value) -> Self {
        Self {
            stream: stream.to_owned(),
            info: info.clone(),
            can: Abilities::of(info),
            roles: roles(info),
            tasks: BTreeMap::new(),
            ids: BTreeMap::new(),
            hosts: BTreeMap::new(),
            broken: BTreeMap::new(),
            offers: BTreeSet::new(),
            answered: BTreeSet::new(),
            notices: inverse::Notices::default(),
            missed: None,
            quiet: true,
        }
    }

    /// The framework itself changed.
    pub fn framework(&mut self, now: &Framework) -> Option<Out> {
        if let Some(info) = &now.spec.mesos {
            (self.can, self.roles) = (Abilities::of(info), roles(info));
            self.info.clone_from(info);
        }
        let status = now.status.clone().unwrap_or_default();
        if status.ended_at.is_some() || now.metadata.deletion_timestamp.is_some() {
            return Some(Out::End(events::error("Framework has been removed")));
        }
        let connection = status.connection?;
        if connection.stream != self.stream {
            return Some(Out::End(events::error("Framework failed over")));
        }
        let version = now.metadata.resource_version.clone();
        self.missed = version.filter(|_| !connection.connected);
        self.missed.clone().map(Out::Stay)
    }

    /// An offer was made or has changed. `address`: of its agent.
    pub fn offer(&mut self, offer: &Offer, address: &str) -> Option<Out> {
        let name = offer.metadata.name.clone().unwrap_or_default();
        let phase = offer
            .status
            .as_ref()
            .map(|status| status.phase)
            .unwrap_or_default();
        let open = phase == OfferPhase::Open && offer.metadata.deletion_timestamp.is_none();
        if !open {
            return self.offer_gone(&name);
        }
        if self.answered.contains(&name) || !self.offers.insert(name.clone()) {
            return None;
        }
        let pool = &offer.spec.pool;
        let own = self.roles.iter().find(|(_, own)| own == pool);
        let role = own.map_or_else(|| mesos::names::role(pool), |(role, _)| role.clone());
        let mut shown = mesos::offer::of(&name, &offer.spec, &role, address, self.can);
        let executors = self.executors_on(&offer.spec.agent);
        let executors: Vec<Value> = executors.map(|(_, id)| json!({"value": id})).collect();
        if !executors.is_empty() {
            shown["executor_ids"] = executors.into();
        }
        Some(Out::Tell(events::offer(&shown)))
    }

    /// The executors on an agent that have not ended: the name of each, and its id.
    fn executors_on(&self, agent: &str) -> impl Iterator<Item = (&str, &str)> {
        let names = self.hosts.get(agent).into_iter().flatten();
        names.filter_map(move |name| {
            let task = self.tasks.get(name)?;
            let id = task.executor.as_deref()?;
            (!task.state.is_terminal()).then_some((name.as_str(), id))
        })
    }

    /// An offer is gone.
    pub fn offer_gone(&mut self, name: &str) -> Option<Out> {
        self.answered.remove(name);
        self.offers
            .remove(name)
            .then(|| Out::Tell(events::rescind(name)))
    }

    /// The framework answers these offers.
    pub fn answer<'a>(&mut self, offers: impl IntoIterator<Item = &'a str>) {
        for offer in offers {
            if self.offers.remove(offer) {
                self.answered.insert(offer.to_owned());
            }
        }
    }

    /// The offers that stand: after a list, what it does not name is gone.
    pub fn offers_are(&mut self, names: &BTreeSet<String>) -> Vec<Out> {
        self.answered.retain(|name| names.contains(name));
        let gone: Vec<String> = self.offers.difference(names).cloned().collect();
        gone.iter()
            .filter_map(|name| self.offer_gone(name))
            .collect()
    }

    /// A list of tasks begins.
    pub fn tasks_begin(&mut self) {
        for task in self.tasks.values_mut() {
            task.stale = true;
        }
    }

    /// A list of tasks is complete: what it did not name is gone.
    pub fn tasks_end(&mut self) -> Vec<Out> {
        // With nothing to tell there is nothing to wait for.
        self.quiet &= self.tasks.values().any(|task| !task.updates.is_empty());
        let gone = self.tasks.iter().filter(|(_, task)| task.stale);
        let gone: Vec<String> = gone.map(|(name, _)| name.clone()).collect();
        gone.iter().flat_map(|name| self.task_gone(name)).collect()
    }

    /// A task was made or has changed.
    pub fn task(&mut self, task: &Task, now_ms: u64) -> Vec<Out> {
        let name = task.metadata.name.clone().unwrap_or_default();
        let info = task.spec.mesos.clone().unwrap_or_default();
        let from = task.status.clone().unwrap_or_default();
        let id = match &info.task {
            Some(info) => mesos::launch::id(info).to_owned(),
            None if info.executor.is_some() => String::new(),
            // One that was made by other means; it is the framework's all the same.
            None => name.clone(),
        };
        let executor = info
            .executor
            .as_ref()
            .and_then(|info| check::text(&info["executor_id"]));
        let mut out = Vec::new();
        let known = self.tasks.entry(name.clone()).or_default();
        let before = (!known.status.is_null()).then_some(known.state);
        known.stale = false;
        known.agent = from.agent.clone().or_else(|| task.spec.agent.clone());
        known.state = from.state;
        known.status = status::of(task, &id);
        known.updates.clone_from(&from.updates);
        known.executor = executor.map(str::to_owned);
        known.killed = task.spec.killed;
        let labels = task.metadata.labels.as_ref();
        let group = labels.and_then(|labels| labels.get(GROUP).cloned());
        known.group.clone_from(&group);
        if let (Some(executor), Some(agent)) = (known.executor.clone(), known.agent.clone()) {
            let here = self.hosts.entry(agent.clone()).or_default();
            here.insert(name.clone());
            let there: BTreeSet<&String> = from.outbox.iter().map(|letter| &letter.id).collect();
            known.letters.retain(|letter| there.contains(letter));
            for letter in &from.outbox {
                if known.letters.insert(letter.id.clone()) {
                    out.push(Out::Tell(events::message(&agent, &executor, &letter.data)));
                    out.push(Out::Delivered {
                        task: name.clone(),
                        letter: letter.id.clone(),
                    });
                }
            }
            let ends = from.state.is_terminal() && before.is_some_and(|state| !state.is_terminal());
            if ends {
                let status = from
                    .signal
                    .unwrap_or_else(|| from.exit_code.unwrap_or(0) << 8);
                out.push(Out::Tell(events::executor_lost(&agent, &executor, status)));
            }
        } else {
            self.ids.insert(id, name.clone());
            out.extend(self.tell(&name, now_ms));
        }
        let failed = from.state.is_terminal() && from.state != TaskState::Finished;
        if let Some(group) = group.filter(|_| failed)
            && self.broken.entry(group).or_default().insert(name)
        {
            out.extend(self.stop_groups());
        }
        out
    }

    /// Stops the tasks that were launched with one that ended badly.
    fn stop_groups(&self) -> Vec<Out> {
        if self.broken.is_empty() {
            return Vec::new();
        }
        let left = self.tasks.iter().filter(|(_, task)| {
            let is_left = !task.killed && !task.state.is_terminal();
            let mut group = task.group.iter().filter(|_| is_left);
            group.any(|group| self.broken.contains_key(group))
        });
        left.map(|(name, _)| Out::Kill(name.clone())).collect()
    }

    /// Tells of updates from now on, beginning with those that wait. A framework that comes back may have
    /// hundreds, and works on them one by one: offers that came behind them would wait for all.
    pub fn speak(&mut self, now_ms: u64) -> Vec<Out> {
        if !std::mem::take(&mut self.quiet) {
            return Vec::new();
        }
        let names: Vec<String> = self.tasks.keys().cloned().collect();
        let told = names.iter().filter_map(|name| self.tell(name, now_ms));
        told.collect()
    }

    /// Tells the oldest update that is not acknowledged, unless it was told.
    fn tell(&mut self, name: &str, now_ms: u64) -> Option<Out> {
        if self.quiet {
            return None;
        }
        let task = self.tasks.get_mut(name)?;
        let update = task.updates.first()?;
        let uuid = update["uuid"].as_str().unwrap_or_default().to_owned();
        let pause_ms = match &task.told {
            Some(told) if told.uuid == uuid && now_ms < told.again_ms => return None,
            Some(told) if told.uuid == uuid => (told.pause_ms * 2).min(AGAIN_MAX_MS),
            Some(_) | None => AGAIN_MS,
        };
        let told = status::for_framework(update, self.can);
        task.told = Some(Told {
            uuid: uuid.clone(),
            again_ms: now_ms.saturating_add(pause_ms),
            pause_ms,
        });
        Some(match told {
            Some(status) => Out::Tell(events::update(&status)),
            None => Out::Acknowledge {
                task: name.to_owned(),
                uuid,
            },
        })
    }

    /// A task is gone, and its updates with it: what was not told is told now, and needs no acknowledgement.
    pub fn task_gone(&mut self, name: &str) -> Vec<Out> {
        let Some(task) = self.tasks.remove(name) else {
            return Vec::new();
        };
        if self.ids.get(&task.id).is_some_and(|own| own == name) {
            self.ids.remove(&task.id);
        }
        if let Some(group) = &task.group
            && let Some(ended) = self.broken.get_mut(group)
        {
            ended.remove(name);
            if ended.is_empty() {
                self.broken.remove(group);
            }
        }
        if task.executor.is_some() {
            let here = task.agent.and_then(|agent| self.hosts.get_mut(&agent));
            _ = here.is_some_and(|here| here.remove(name));
            return Vec::new();
        }
        let told = task.told.map(|told| told.uuid);
        let is_told = |update: &&Value| told.as_deref() == update["uuid"].as_str();
        let skip = usize::from(task.updates.first().filter(is_told).is_some());
        let mut left: Vec<Value> = task.updates.into_iter().skip(skip).collect();
        if !task.state.is_terminal() {
            let mut gone = task.status;
            gone["state"] = "TASK_GONE".into();
            gone["source"] = "SOURCE_MASTER".into();
            gone["message"] = "The task was deleted".into();
            left.push(gone);
        }
        let plain = left.into_iter().filter_map(|mut status| {
            _ = status.as_object_mut().and_then(|map| map.remove("uuid"));
            status::for_framework(&status, self.can)
        });
        plain
            .map(|status| Out::Tell(events::update(&status)))
            .collect()
    }

    /// Time has passed: updates that nobody acknowledged are told again, and tasks are stopped that were not known
    /// when another of their group ended, or could not be stopped then.
    pub fn tick(&mut self, now_ms: u64) -> Vec<Out> {
        let due = self.tasks.iter().filter(|(_, task)| {
            let told = task.told.as_ref();
            !task.updates.is_empty() && told.is_some_and(|told| told.again_ms <= now_ms)
        });
        let due: Vec<String> = due.map(|(name, _)| name.clone()).collect();
        let mut out = self.stop_groups();
        out.extend(self.missed.clone().map(Out::Stay));
        out.extend(due.iter().filter_map(|name| self.tell(name, now_ms)));
        out
    }

    /// How the framework describes itself.
    #[must_use]
    pub const fn info(&self) -> &Value {
        &self.info
    }

    /// What the framework can cope with.
    #[must_use]
    pub const fn abilities(&self) -> Abilities {
        self.can
    }

    /// The name of the Task with this id.
    #[must_use]
    pub fn name_of(&self, id: &str) -> Option<&str> {
        self.ids.get(id).map(String::as_str)
    }

    /// The name of the executor's Task on that agent, if it has not ended.
    #[must_use]
    pub fn executor(&self, agent: &str, id: &str) -> Option<&str> {
        let mut here = self.executors_on(agent);
        here.find(|(_, own)| *own == id).map(|(name, _)| name)
    }

    /// True if a Task of this name has ended.
    #[must_use]
    pub fn has_ended(&self, name: &str) -> bool {
        let task = self.tasks.get(name);
        task.is_some_and(|task| task.state.is_terminal())
    }
}

/// Each role of a framework, with its pool.
fn roles(info: &Value) -> Vec<(String, String)> {
    let roles = check::roles(info).into_iter();
    let roles = roles.filter_map(|role| Some((mesos::names::pool(&role).ok()?, role)));
    roles.map(|(pool, role)| (role, pool)).collect()
}

#[cfg(test)]
mod tests;
