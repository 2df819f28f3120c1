//! Binds reservations to agents: as many as asked for, each with the room, and says why not.
//!
//! One that is exclusive and drains may take an agent on which others run: nobody new starts there from then on, and the
//! others are moved away within disruption budgets. One that is cut out of another takes its resources from what that one
//! holds. One that has expired is deleted.
//!
//! `choice.rs` chooses the agents, `room.rs` judges one of them, `cut.rs` knows what is cut out of what, and
//! `headroom.rs` what the limits of pools allow.

mod choice;

mod cut;

mod expiry;

mod headroom;

mod report;

mod room;

use super::asked::{Asked, moves};
use super::{Agenda, Cluster, Reconciler, Tended};
use crate::budgets::Budgets;
use crate::effect::Outcome;
use crate::evict::{Why, is_stopping};
use crate::model::{Reservation, Thing};
use crate::world::{Change, World};

/// Looks in a second while a reservation waits for room: each judges every agent, and whatever the
/// allocator does may have made room.
const LOOKS_MAX: usize = 20;

/// Agents judged in a second: in a large cluster there are fewer looks, so that they cost the leader no more.
const JUDGED_MAX: usize = 100_000;

/// Tasks that a disruption budget keeps on a reserved agent are looked at again after this.
const RETRY_MS: u64 = 2_000;

/// All reservations are looked at together, because they choose among the same agents. While any
/// write is under way none is looked at: the ledger knows of a choice only once its write was seen.
#[derive(Debug, Default)]
pub(super) struct Reservations {
    agenda: Agenda<()>,
    /// The present second, and how often room was looked for in it.
    looks: (u64, usize),
    /// What the ledger counted when room was last looked for: none has appeared while it is the same.
    stamp: Option<u64>,
    /// Tasks that make way.
    asked: Asked,
    /// When a reservation expires, or tasks that had to stay may go.
    next_ms: Option<u64>,
}

impl Reconciler for Reservations {
    fn observe(&mut self, change: &Change, _world: &World, _now_ms: u64) {
        if let Change::Task(delta) = change {
            self.asked.observe(delta);
        }
        let is_limited = matches!(change, Change::Pool(delta)
            if delta.old.as_ref().map(|pool| &pool.limits) != delta.new.as_ref().map(|pool| &pool.limits));
        if is_limited
            || change.alters_pool_access()
            || matches!(change, Change::Reservation(_) | Change::Agent(_))
        {
            self.agenda.mark(());
        }
    }

    fn tend(&mut self, cluster: Cluster<'_>, now_ms: u64) -> Tended {
        let mut tended = Tended::default();
        let world = cluster.world;
        let stamp = cluster.ledger.stamp();
        let bound = |r: &Reservation| r.status.phase.as_deref() == Some("Bound");
        let waiting = self.stamp != Some(stamp)
            && !world
                .reservations
                .iter()
                .all(|reservation| bound(reservation));
        // After a refusal everything waits for the pause.
        let rest_ms = self
            .agenda
            .next_ms()
            .or_else(|| self.rest_ms(waiting, world.agents.len(), now_ms));
        // It is set again with the next look, which may have to wait for an answer.
        let due = self.next_ms.take_if(|at_ms| *at_ms <= now_ms).is_some();
        if due || waiting && rest_ms.is_none() {
            self.agenda.mark(());
        }
        if !self.agenda.take(now_ms).is_empty() {
            self.stamp = Some(stamp);
            self.next_ms = world
                .reservations
                .iter()
                .filter_map(|reservation| expiry::next_ms(reservation, now_ms))
                .min();
            reconcile(&cluster, &mut tended, now_ms);
            tended.writes.iter().for_each(|_| self.agenda.sent(()));
            self.make_way(world, &mut tended, now_ms);
        }
        let times = [self.agenda.next_ms().or(rest_ms), self.next_ms];
        tended.wake_ms = times.into_iter().flatten().min();
        tended
    }

    fn settled(&mut self, about: &Thing, outcome: &Outcome, now_ms: u64) {
        if about.sort.plural == "tasks" {
            if outcome.is_err() && self.asked.forget(&about.key).is_some() {
                self.next_ms = Some(now_ms.saturating_add(RETRY_MS));
            }
            return;
        }
        self.agenda.settled(&(), outcome.is_ok(), now_ms);
        if outcome.is_ok() {
            self.agenda.mark(());
        }
    }
}

impl Reservations {
    /// When room may be looked for again, if that was done often enough in this second.
    fn rest_ms(&mut self, waiting: bool, agents: usize, now_ms: u64) -> Option<u64> {
        let second = now_ms / 1_000;
        if self.looks.0 != second {
            self.looks = (second, 0);
        }
        self.looks.1 += usize::from(waiting);
        let most = (JUDGED_MAX / agents.max(1)).clamp(1, LOOKS_MAX);
        (self.looks.1 > most).then_some((second + 1) * 1_000)
    }

    /// Moves tasks of other pools away from agents that are held exclusively.
    fn make_way(&mut self, world: &World, tended: &mut Tended, now_ms: u64) {
        let mut budgets: Option<Budgets> = None;
        let (mut is_held_up, reservations) = (false, world.reservations.iter());
        for of in reservations.filter(|of| of.exclusive && of.drain && !of.meta.deleting) {
            let agents = of.status.agents.iter();
            let there = agents.flat_map(|agent| room::foreigners(world, of, agent));
            for task in there.filter(|task| moves(task) && !is_stopping(task)) {
                if self.asked.contains(&task.key) {
                    continue;
                }
                let budgets = budgets.get_or_insert_with(|| Budgets::of(world));
                if self.asked.is_full() || budgets.may_stop(task).is_err() {
                    is_held_up = true;
                    continue;
                }
                budgets.spend(task);
                let agent = task.agent.as_deref().unwrap_or_default();
                let why = if of.key.namespace == task.key.namespace {
                    format!(
                        "agent {agent} is reserved for pool {} by {}",
                        of.pool, of.key
                    )
                } else {
                    format!("agent {agent} is held by a reservation of another namespace")
                };
                let (write, record) = self.asked.ask(task, Why::Moved, why, now_ms);
                tended.writes.push(write);
                tended.records.push(record);
            }
        }
        if is_held_up {
            let retry_ms = now_ms.saturating_add(RETRY_MS);
            self.next_ms = Some(self.next_ms.map_or(retry_ms, |at_ms| at_ms.min(retry_ms)));
        }
    }
}

/// The status every reservation should have and has not, and the end of those that have expired.
fn reconcile(cluster: &Cluster<'_>, tended: &mut Tended, now_ms: u64) {
    let world = cluster.world;
    // Of those that hold more than they may, the one that changed last gives way, not those whose limit it shares. One
    // that is being deleted does too: a finalizer may keep it.
    let excessive = world
        .reservations
        .iter()
        .filter(|of| choice::holds_too_much(cluster, of));
    if let Some(of) = excessive.max_by_key(|of| of.meta.version) {
        let status = choice::bind(cluster, of, now_ms);
        if status.agents != of.status.agents {
            tended.records.extend(report::records(of, &status));
            tended.writes.push(report::write(of, &status));
            return;
        }
    }
    for of in world.reservations.iter().filter(|r| !r.meta.deleting) {
        if let Some((write, record)) = expiry::end(of, now_ms) {
            tended.writes.push(write);
            tended.records.push(record);
            continue;
        }
        let status = choice::bind(cluster, of, now_ms);
        if status == of.status {
            continue;
        }
        tended.records.extend(report::records(of, &status));
        tended.writes.push(report::write(of, &status));
        // The ledger does not know yet which agents were chosen here: the next chooses later.
        if status.agents != of.status.agents {
            break;
        }
    }
}

#[cfg(test)]
mod tests;
