//! `Waits`: who waits, and when each is looked at. A task is looked at when it has come, when its time has come, and when
//! there is something new to tell it. While nothing changes nobody is, however many wait.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use manifests::explain::{Cause, Explanation};
use serde_json::json;

use super::reasons::{self, First};
use super::summary::simple;
use super::survey::Survey;
use super::topics::{Subject, Topics, is_about};
use crate::effect::{Record, Token, Write};
use crate::model::{Key, Task};
use crate::offers::Allocator;
use crate::preempt::Preemptor;
use crate::queue::{Queue, Standing};
use crate::world::{Change, Delta, World};
use crate::{ops, story};

/// Most waits are shorter than this, and need no explanation.
const PATIENCE_MS: u64 = 300;

/// Pause between two looks.
const LOOK_MS: u64 = 250;

/// Explanations written in one look: 200 each second.
const WRITES_MAX: usize = 50;

/// Explanations on their way at once. Where the server is slower than this, they wait.
const FLYING_MAX: usize = 500;

/// Tasks and classes looked at in one look: some milliseconds. The others have their turn in the next.
const STEPS_MAX: usize = 2_000;

/// Agents judged in one look. 50,000 take three seconds, and a tenth of a second of work.
const AGENTS_MAX: usize = 4_000;

/// Who waits for longer is worth an event: most waits for a free slot are shorter.
const TELL_MS: u64 = 3_000;

/// A written explanation is looked at again after this: the write may have been refused.
const CHECK_MS: u64 = 10_000;

/// A class is explained anew no sooner than this, and later where there are many agents.
const PAUSE_MS: u64 = 1_000;

/// So many agents make the pause longer by a millisecond: 50,000 by ten seconds.
const AGENTS_PER_MS: u64 = 5;

/// What is kept of each task that waits.
#[derive(Debug)]
struct Wait {
    since_ms: u64,
    /// Its class, once it was looked at.
    subject: Option<Subject>,
    /// When it is looked at next.
    at_ms: Option<u64>,
    /// Its wait was told as an event.
    told: bool,
}

/// Who waits, and who is to be told why.
#[derive(Debug, Default)]
pub struct Waits {
    tasks: BTreeMap<Key, Wait>,
    topics: Topics,
    /// Tasks to look at, by time.
    agenda: BTreeSet<(u64, Key)>,
    /// Tasks that pause between two runs, and are to be told so.
    pausing: BTreeSet<Key>,
    /// The class whose agents are being asked.
    survey: Option<(Subject, Survey)>,
    /// Explanations that are being written.
    flying: BTreeSet<Key>,
    /// Why nothing at all is placed for the moment.
    held: Option<Explanation>,
    /// Counts what may change an explanation.
    changes: u64,
    /// No look before this.
    next_ms: u64,
    /// For so long a class is not explained anew. It never gets shorter, so that classes are due in the order in which they
    /// were explained.
    pause_ms: u64,
    /// Counts the tasks, classes and agents looked at.
    steps: u64,
}

/// What a look may read.
#[derive(Clone, Copy)]
struct View<'a> {
    world: &'a World,
    allocator: &'a Allocator,
    preemptor: &'a Preemptor,
    queue: &'a Queue,
    now_ms: u64,
}

impl Waits {
    /// When to look again; `None` while nobody waits, or nothing has changed since all were told why.
    #[must_use]
    pub fn next_ms(&self, queue: &Queue) -> Option<u64> {
        if queue.is_empty() {
            return None;
        }
        let owes = self.topics.owing() > 0 || !self.pausing.is_empty() || self.survey.is_some();
        let times = [
            owes.then_some(self.next_ms),
            self.agenda.first().map(|(at, _)| *at),
            self.topics.next_ms(self.changes),
        ];
        let next = times.into_iter().flatten().min();
        next.map(|at| at.max(self.next_ms))
    }

    /// How many tasks, classes and agents were looked at so far: what waiting costs.
    #[must_use]
    pub fn steps(&self) -> u64 {
        self.steps
    }

    /// Nothing is placed for this reason, or there is none.
    pub fn hold(&mut self, why: Option<Explanation>) {
        if self.held != why {
            self.held = why;
            self.changes += 1;
        }
    }

    /// Something changed: a task waits or does not any more, or others may wait for something else.
    pub fn observe(&mut self, change: &Change, now_ms: u64) {
        let Change::Task(delta) = change else {
            // Those are written all the time, and nobody waits for them.
            let is_idle = matches!(change, Change::Lease(_) | Change::Namespace(_));
            self.changes += u64::from(!is_idle || change.alters_pool_access());
            return;
        };
        let task = delta.latest();
        let waits = delta.new.is_some() && task.is_waiting();
        if !waits {
            self.changes += 1;
            self.forget(&task.key);
            return;
        }
        // One more that waits changes nothing for others, but for those that start with it.
        let is_new = !self.tasks.contains_key(&task.key) || is_another(delta);
        self.changes += u64::from(is_new && task.group.is_some());
        if is_new {
            self.forget(&task.key);
            let wait = Wait {
                since_ms: now_ms,
                subject: None,
                at_ms: None,
                // An earlier leader has told it.
                told: task.waiting.is_some(),
            };
            self.tasks.insert(task.key.clone(), wait);
            self.again(&task.key, now_ms + PATIENCE_MS);
        } else if is_changed(delta) {
            self.again(&task.key, now_ms);
        }
    }

    fn forget(&mut self, task: &Key) {
        self.part(task);
        let at_ms = self.tasks.remove(task).and_then(|wait| wait.at_ms);
        if let Some(at_ms) = at_ms {
            self.agenda.remove(&(at_ms, task.clone()));
        }
    }

    /// The task is looked at then, or earlier if it was to be.
    fn again(&mut self, task: &Key, at_ms: u64) {
        let Some(wait) = self.tasks.get_mut(task) else {
            return;
        };
        if wait.at_ms.is_some_and(|known| known <= at_ms) {
            return;
        }
        if let Some(known) = wait.at_ms.replace(at_ms) {
            self.agenda.remove(&(known, task.clone()));
        }
        self.agenda.insert((at_ms, task.clone()));
    }

    /// The task is no more one of the class of which it was.
    fn part(&mut self, task: &Key) {
        let wait = self.tasks.get_mut(task);
        if let Some(subject) = wait.and_then(|wait| wait.subject.take()) {
            self.topics.leave(&subject, task);
        }
        self.pausing.remove(task);
    }

    /// Explanations to be written now, and events about those who have waited long.
    pub fn look(
        &mut self,
        world: &World,
        allocator: &Allocator,
        preemptor: &Preemptor,
        queue: &Queue,
        now_ms: u64,
    ) -> (Vec<Write>, Vec<Record>) {
        if self.next_ms(queue).is_none_or(|at| now_ms < at) {
            return Default::default();
        }
        self.next_ms = now_ms + LOOK_MS;
        let view = View {
            world,
            allocator,
            preemptor,
            queue,
            now_ms,
        };
        let records = self.visit(view);
        self.reckon(view);
        let mut writes = Vec::new();
        self.write_pauses(view, &mut writes);
        self.write_owed(view, &mut writes);
        (writes, records)
    }

    /// Looks at the tasks whose time has come.
    fn visit(&mut self, view: View<'_>) -> Vec<Record> {
        let mut records = Vec::new();
        for _ in 0..STEPS_MAX {
            if self.agenda.first().is_none_or(|(at, _)| *at > view.now_ms) {
                break;
            }
            let Some((_, key)) = self.agenda.pop_first() else {
                break;
            };
            self.steps += 1;
            records.extend(self.visit_one(view, &key));
        }
        records
    }

    /// Finds out where the task stands; the event that tells a long wait.
    fn visit_one(&mut self, view: View<'_>, key: &Key) -> Option<Record> {
        let (task, now_ms) = (view.world.tasks.get(key)?, view.now_ms);
        let wait = self.tasks.get_mut(key)?;
        wait.at_ms = None;
        let (framework, class) = match view.queue.standing(key) {
            Some(Standing::InLine { framework, class }) => (framework, class),
            Some(Standing::Parked(until_ms)) => {
                self.part(key);
                self.pausing.insert(key.clone());
                self.again(key, until_ms.max(now_ms) + PATIENCE_MS);
                return None;
            }
            // It is on its way to an agent.
            None => {
                self.part(key);
                self.again(key, now_ms + PAUSE_MS);
                return None;
            }
        };
        let same = wait
            .subject
            .take_if(|known| is_about(known, framework, class));
        let subject = same.unwrap_or_else(|| Arc::new((framework.clone(), class.clone())));
        self.part(key);
        self.topics.join(&subject, key, task.waiting, now_ms);
        let wait = self.tasks.get_mut(key)?;
        wait.subject = Some(Arc::clone(&subject));
        if wait.told {
            return None;
        }
        let tell_ms = wait.since_ms + TELL_MS;
        if now_ms < tell_ms {
            self.again(key, tell_ms);
            return None;
        }
        let Some(said) = self.topics.said(&subject) else {
            self.again(key, now_ms + TELL_MS);
            return None;
        };
        wait.told = true;
        story::waits(task, &said.text)
    }

    /// Finds out what the classes wait for, as far as this look goes.
    fn reckon(&mut self, view: View<'_>) {
        let mut budget = AGENTS_MAX;
        for _ in 0..STEPS_MAX {
            let next = self.survey.take().or_else(|| self.begin(view));
            let Some((subject, mut survey)) = next else {
                if self.topics.due(self.changes, view.now_ms).is_none() {
                    return;
                }
                continue;
            };
            let before = budget;
            let done = survey.go_on(view.world, view.allocator, &mut budget, view.now_ms);
            self.steps += u64::try_from(before - budget).unwrap_or(u64::MAX);
            if !done {
                self.survey = Some((subject, survey));
                return;
            }
            let why = reasons::last(view.world, view.allocator, survey);
            self.say(view, &subject, why);
        }
    }

    /// Begins with the class that is due. `None`: there is none, or it is explained without asking the agents.
    fn begin(&mut self, view: View<'_>) -> Option<(Subject, Survey)> {
        let subject = self.topics.due(self.changes, view.now_ms)?;
        self.steps += 1;
        if let Some(member) = self.topics.stranger(&subject, view.queue) {
            self.part(&member);
            self.again(&member, view.now_ms);
            return None;
        }
        if let Some(held) = &self.held {
            let why = held.clone();
            self.say(view, &subject, why);
            return None;
        }
        if reasons::is_next(view.world, view.queue, &subject) {
            self.topics.postpone(&subject, view.now_ms + PATIENCE_MS);
            return None;
        }
        let (framework, class) = &*subject;
        let victims = view.preemptor.victims_of(framework, class);
        if let Some(why) = reasons::making_room(victims, &framework.namespace) {
            self.say(view, &subject, why);
            return None;
        }
        match reasons::first(view.world, view.allocator, view.queue, &subject) {
            First::Ask(survey) => Some((subject, *survey)),
            First::Said(why) => {
                self.say(view, &subject, why);
                None
            }
        }
    }

    fn say(&mut self, view: View<'_>, subject: &Subject, why: Explanation) {
        let agents = u64::try_from(view.world.agents.len()).unwrap_or(0);
        self.pause_ms = self.pause_ms.max(PAUSE_MS + agents / AGENTS_PER_MS);
        let next_ms = view.now_ms + self.pause_ms;
        self.topics
            .reckoned(subject, why, self.changes, view.now_ms, next_ms);
    }

    /// Tells tasks that pause until when they do.
    fn write_pauses(&mut self, view: View<'_>, writes: &mut Vec<Write>) {
        // The other half is for those who wait for room.
        while writes.len() < WRITES_MAX / 2 && self.flying.len() < FLYING_MAX {
            let Some(key) = self.pausing.pop_first() else {
                return;
            };
            self.steps += 1;
            let Some(Standing::Parked(at)) = view.queue.standing(&key) else {
                continue;
            };
            let text = format!("its next run begins not before {}", ops::time(at));
            let why = simple(Cause::Backoff, text, None);
            let task = view.world.tasks.get(&key);
            if let Some(task) = task.filter(|task| task.waiting != Some(why.mark())) {
                self.send(task, &why, writes);
                self.again(&key, view.now_ms + CHECK_MS);
            }
        }
    }

    /// Tells tasks the explanation of their class, one of each class in turn.
    fn write_owed(&mut self, view: View<'_>, writes: &mut Vec<Write>) {
        let mut idle = 0;
        for _ in 0..STEPS_MAX {
            let full = writes.len() >= WRITES_MAX || self.flying.len() >= FLYING_MAX;
            if full || idle >= self.topics.owing() {
                return;
            }
            let Some(subject) = self.topics.next_owing() else {
                return;
            };
            self.steps += 1;
            // A write changes the task's version, and whoever places it now would be refused.
            if self.held.is_none() && reasons::is_next(view.world, view.queue, &subject) {
                idle += 1;
                continue;
            }
            idle = 0;
            let Some((key, said)) = self.topics.tell(&subject) else {
                continue;
            };
            let task = view.world.tasks.get(&key);
            let Some(task) = task.filter(|task| task.waiting != Some(said.mark)) else {
                continue;
            };
            let stays = matches!(view.queue.standing(&key), Some(Standing::InLine { .. }));
            if stays && !self.flying.contains(&key) {
                self.send(task, &said.text, writes);
                self.again(&key, view.now_ms + CHECK_MS);
            } else {
                self.again(&key, view.now_ms + PATIENCE_MS);
            }
        }
    }

    fn send(&mut self, task: &Task, why: &Explanation, writes: &mut Vec<Write>) {
        self.flying.insert(task.key.clone());
        writes.push(write(task, why));
    }

    /// A write was answered.
    pub fn settled(&mut self, task: &Key) {
        self.flying.remove(task);
    }

    /// True while an explanation of the task is being written: its version is about to change.
    #[must_use]
    pub fn is_writing(&self, task: &Key) -> bool {
        self.flying.contains(task)
    }
}

/// The name is now another task's, or it waits for another run.
fn is_another(delta: &Delta<Task>) -> bool {
    let both = delta.old.as_ref().zip(delta.new.as_ref());
    both.is_some_and(|(old, new)| old.meta.uid != new.meta.uid || old.attempt != new.attempt)
}

/// It asks for something else, or for another time.
fn is_changed(delta: &Delta<Task>) -> bool {
    let both = delta.old.as_ref().zip(delta.new.as_ref());
    both.is_some_and(|(old, new)| {
        old.shape.id != new.shape.id
            || old.expected_ms != new.expected_ms
            || old.not_before_ms != new.not_before_ms
    })
}

fn write(task: &Task, explanation: &Explanation) -> Write {
    // A merge patch keeps what it does not name: fields that are empty now are named as null.
    let waiting = json!({
        "summary": explanation.summary,
        "waitsFor": explanation.waits_for,
        "refusals": explanation.refusals,
    });
    let body = json!({ "metadata": ops::guarded(task), "status": { "waiting": waiting } });
    Write::cold(
        Token::Explain(task.key.clone()),
        vec![ops::patch_status("tasks", &task.key, body)],
    )
}
