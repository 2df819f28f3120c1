//! Makes the placeholders in the queue match what their owners want.

use std::sync::Arc;

use smol_str::format_smolstr;
use stoa_manifests::kinds::Scheduler;

use super::context::{DemandContext, DemandView};
use super::wanted::Wanted;
use super::{Demands, OwnerDemand, infer, is_guess, reservation};
use crate::fairness::FairShares;
use crate::model::{CachedMeta, CachedTask, ObjectKey, ObjectKeyExt};
use crate::object_cache::ObjectDelta;
use crate::preempt::Preemptor;
use crate::time::UnixMillis;

impl Demands {
    /// Updates the demands that are due. Returns the placeholders that were added or removed.
    pub(crate) fn update(
        &mut self,
        context: &mut DemandContext<'_>,
    ) -> Vec<ObjectDelta<CachedTask>> {
        let mut deltas = Vec::new();
        self.outdated.append(&mut context.queue.grown_externals);
        for owner in self.take_due(context.now) {
            let Some(demand) = self.entries.get_mut(&owner) else {
                continue;
            };
            let wanted = match owner.placeholder_owner() {
                Some((_, name)) => demand.for_reservation(context, &self.fair_shares, &owner, name),
                None => demand.for_framework(
                    &context.view(&self.fair_shares),
                    context.preemptor,
                    &owner,
                ),
            };
            let is_gone = wanted.is_none();
            let known = (deltas.len(), demand.source);
            let mut wanted = wanted.unwrap_or_default();
            let pending = wanted.pending.take();
            let may_preempt = wanted.may_preempt;
            self.timer_at = self.timer_at.into_iter().chain(wanted.timer_at).min();
            demand.replace_placeholders(context, &owner, wanted, &mut deltas);
            let has_changed = demand.apply_pending(context, &owner, pending, may_preempt);
            self.has_changed_queue |= has_changed;
            demand
                .explanation
                .take_if(|_| demand.placeholders.is_empty() && demand.first_pending.is_none());
            if has_changed || known != (deltas.len(), demand.source) {
                self.changed.insert(owner.clone());
            }
            if is_gone {
                self.entries.remove(&owner);
                if context
                    .cache
                    .placeholders
                    .frameworks
                    .remove(&owner)
                    .is_some()
                {
                    context.shares.set_default_pool(&owner, None);
                }
            }
        }
        deltas
    }
}

impl OwnerDemand {
    /// Returns `None` if the framework is gone or no longer external.
    fn for_framework(
        &mut self,
        view: &DemandView<'_>,
        preemptor: &Preemptor,
        owner: &ObjectKey,
    ) -> Option<Wanted> {
        let framework = view.cache.frameworks.get(owner);
        let framework = framework.filter(|framework| framework.scheduler == Scheduler::External)?;
        let nominated = self
            .placeholders
            .iter()
            .filter(|task| preemptor.is_nominated(&task.key));
        let nominated: Vec<Arc<CachedTask>> = nominated.cloned().collect();
        Some(infer::wanted(view, framework, self, &nominated))
    }

    /// Returns `None` if the reservation is gone or has all its agents.
    fn for_reservation(
        &mut self,
        context: &mut DemandContext<'_>,
        fair_shares: &FairShares,
        owner: &ObjectKey,
        name: &str,
    ) -> Option<Wanted> {
        let found = context
            .cache
            .reservations
            .get(&owner.sibling(name))
            .cloned();
        let found = found
            .as_deref()
            .filter(|reservation| reservation::lacks_agents(reservation));
        let timer_at = self
            .reservation
            .update_hold(owner, found, context.ledger, context.now);
        let found = found?;
        if timer_at.is_some() {
            return Some(Wanted {
                timer_at,
                ..Wanted::default()
            });
        }
        let frameworks = &mut context.cache.placeholders.frameworks;
        if frameworks
            .get(owner)
            .is_none_or(|known| known.pool != found.pool)
        {
            frameworks.insert(
                owner.clone(),
                Arc::new(reservation::framework(owner, found)),
            );
            context.shares.set_default_pool(owner, Some(&found.pool));
        }
        Some(self.reservation.wanted(&context.view(fair_shares), found))
    }

    /// Returns when the wait began. As with a queue of tasks, it goes on while the framework uses
    /// what it gets. It begins again with a new guess.
    fn update_wait(&mut self, wanted: &Wanted, now: UnixMillis) -> UnixMillis {
        let is_waiting = wanted.is_offered || !wanted.tasks.is_empty();
        let guess = wanted.source.filter(|source| is_guess(*source));
        let known = self
            .since
            .filter(|(_, known)| guess.is_none() || guess == *known);
        self.since = is_waiting.then(|| known.unwrap_or((now, guess)));
        self.since.map_or(now, |(since, _)| since)
    }

    /// Keeps the placeholders that are still wanted, the nominated ones first, and adds the rest.
    fn replace_placeholders(
        &mut self,
        context: &mut DemandContext<'_>,
        owner: &ObjectKey,
        mut wanted: Wanted,
        deltas: &mut Vec<ObjectDelta<CachedTask>>,
    ) {
        let DemandContext {
            cache,
            queue,
            shares,
            preemptor,
            now,
            ..
        } = context;
        let known = deltas.len();
        let is_queued = |task: &CachedTask| queue.position(&task.key).is_some();
        let since = self.update_wait(&wanted, *now);
        self.placeholders
            .sort_by_key(|task| !preemptor.is_nominated(&task.key));
        for old in self
            .placeholders
            .extract_if(.., |task| !is_queued(task) || !wanted.take(task))
        {
            cache.placeholders.tasks.remove(&old.key);
            deltas.push(ObjectDelta {
                old: Some(old),
                new: None,
            });
        }
        for like in &wanted.tasks {
            self.sequence += 1;
            let prefix = if owner.placeholder_owner().is_some() {
                ""
            } else {
                "framework/"
            };
            let key = owner.sibling(&format_smolstr!("{prefix}{}/{}", owner.name, self.sequence));
            let created_at = Some(like.meta.created_at)
                .filter(|at| *at > UnixMillis::EPOCH)
                .unwrap_or(since);
            let new = cache.add_placeholder(CachedTask {
                meta: CachedMeta {
                    uid: key.to_string(),
                    created_at,
                    ..CachedMeta::default()
                },
                key,
                framework: owner.clone(),
                queued_us: i64::try_from(created_at.ms().saturating_mul(1_000)).unwrap_or(i64::MAX),
                never_preempts: !wanted.may_preempt,
                is_guess: wanted.source.is_some_and(is_guess),

                ..CachedTask::clone(like)
            });
            self.placeholders.push(Arc::clone(&new));
            deltas.push(ObjectDelta {
                old: None,
                new: Some(new),
            });
        }
        if !wanted.tasks.is_empty() {
            preemptor.forget_failures(owner);
        }
        for delta in &deltas[known..] {
            queue.observe(cache, delta, *now);
        }
        self.source = if self.placeholders.is_empty() {
            None
        } else {
            wanted.source
        };

        if deltas.len() > known {
            self.request = queue
                .first_unit(cache, owner)
                .map(|unit| queue.next_request(shares, &unit));
        }
    }
}
