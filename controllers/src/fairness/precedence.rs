//! The DRF order across the pool tree: who is in it, who is served next, and who is ahead of whom.

use std::sync::Arc;

use super::claim::{DrfClaim, NextRequest, Precedence};
use super::{Shares, parent_of};
use crate::ledger::{is_within, self_and_ancestors};
use crate::model::{ObjectKey, ObjectName};

/// A framework that requests resources in a pool.
#[derive(Clone, Debug)]
pub(crate) struct Contender {
    /// The framework.
    pub framework: ObjectKey,
    /// The pool that would be charged.
    pub pool: ObjectName,
    /// What the framework requests.
    pub next: Arc<NextRequest>,
}

impl Shares {
    /// Returns the request with which the framework is in the pool's DRF order.
    pub(crate) fn request_of(
        &self,
        framework: &ObjectKey,
        pool: &ObjectName,
    ) -> Option<&NextRequest> {
        Some(self.frameworks.get(framework)?.active_pools.get(pool)?)
    }

    /// Like [`Self::set_request`], unless only the age of the request differs.
    pub(crate) fn activate(
        &mut self,
        framework: &ObjectKey,
        pool: &ObjectName,
        next: Arc<NextRequest>,
    ) {
        if !self
            .request_of(framework, pool)
            .is_some_and(|known| known.is_like(&next))
        {
            self.set_request(framework, pool, next);
        }
    }

    /// Adds the framework to the pool's DRF order, or updates what it requests next.
    pub fn set_request(
        &mut self,
        framework: &ObjectKey,
        pool: &ObjectName,
        next: Arc<NextRequest>,
    ) {
        let entry = self.frameworks.entry(framework.clone()).or_default();
        let node = self.pools.get_mut(pool);
        entry.accrue(node.as_ref().and_then(|node| node.half_life()), self.now);
        let claim = node
            .as_ref()
            .map(|node| entry.claim(node, &next, &self.basis));
        entry.active_pools.insert(pool.clone(), next);
        self.outdated.insert(pool.clone());
        if let Some(node) = node {
            node.frameworks.set(framework, claim, &self.basis);
        } else {
            self.ensure_node(pool);
            self.rerank(framework, pool);
        }
    }

    /// Removes the framework from the pool's DRF order, because it has no demand or cannot get
    /// more.
    pub fn deactivate(&mut self, framework: &ObjectKey, pool: &ObjectName) {
        let Some(entry) = self.frameworks.get_mut(framework) else {
            return;
        };
        if entry.active_pools.remove(pool).is_none() {
            return;
        }
        if entry.is_idle() {
            self.frameworks.remove(framework);
        }
        if let Some(node) = self.pools.get_mut(pool) {
            node.frameworks.set(framework, None, &self.basis);
            self.outdated.insert(pool.clone());
            if node.is_idle() {
                self.propagate(pool);
            }
        }
    }

    /// Returns the framework to serve next, and its pool. The result stays the same until that
    /// framework is charged, deactivated or activated with another request.
    #[expect(clippy::should_implement_trait, reason = "it does not advance")]
    pub fn next(&mut self) -> Option<(ObjectKey, ObjectName)> {
        self.update_claims();
        let (top, _) = self.pools.get_mut("")?.pools.first(&self.basis)?;
        let top = top.clone();
        self.next_in(&top)
    }

    /// Returns who is next in the pool's subtree.
    fn next_in(&self, pool: &str) -> Option<(ObjectKey, ObjectName)> {
        let node = self.pools.get(pool)?;
        match &node.next_child {
            Some(child) => self.next_in(child),
            None => Some((node.next_framework.clone()?, node.name.clone())),
        }
    }

    /// Takes the result of [`Self::next`]. Returns who would be next instead, at each level at which past
    /// usage has decided.
    pub(crate) fn overtaken_by(
        &self,
        next: &(ObjectKey, ObjectName),
    ) -> Vec<(ObjectKey, ObjectName)> {
        let (_, pool) = next;
        let own = self.pools.get(pool);
        let sibling =
            own.and_then(|node| Some((node.frameworks.overtakable.clone()?, pool.clone())));
        let levels = self.self_and_ancestors(pool).chain(self.pools.get(""));
        let others = levels.filter_map(|node| {
            let child = node.pools.overtakable.as_ref()?;
            if *child == node.name {
                Some((node.next_framework.clone()?, child.clone()))
            } else {
                self.next_in(child)
            }
        });
        others
            .chain(sibling)
            .filter(|client| client != next)
            .collect()
    }

    /// Recomputes the outdated claims. A child's name sorts after its parent's, so each is computed
    /// once.
    fn update_claims(&mut self) {
        while let Some(name) = self.outdated.pop_last() {
            let Some((node, parent)) = self.pools.get_mut(&name).zip(parent_of(&name)) else {
                continue;
            };
            node.accrue(self.now);
            let claim = node.update_claim(&self.basis);
            if let Some(above) = self.pools.get_mut(parent) {
                above.pools.set(&name, claim, &self.basis);
                self.outdated
                    .extend((!parent.is_empty()).then(|| above.name.clone()));
            }
        }
    }

    /// Brings the past usage of a framework and of its pools up to the present, for [`Self::precedence`].
    /// Otherwise only a charge or a turn in the order does.
    pub(crate) fn accrue_usage(&mut self, framework: &ObjectKey, pool: &ObjectName) {
        let half_life = self.pools.get(pool).and_then(|node| node.half_life());
        if let Some(entry) = self.frameworks.get_mut(framework) {
            entry.accrue(half_life, self.now);
        }
        for level in self_and_ancestors(pool) {
            if let Some(node) = self.pools.get_mut(level) {
                node.accrue(self.now);
            }
        }
    }

    /// Returns why `own` would be served before `other` if only these two had demand, or `None` if
    /// it would not.
    #[must_use]
    pub(crate) fn precedence(&self, own: &Contender, other: &Contender) -> Option<Precedence> {
        let theirs = self.claim_against(other, &own.pool)?;
        self.claim_against(own, &other.pool)?
            .precedes(&theirs, &self.basis)
    }

    /// Returns the contender's claim at the level where its path and that of `other` part.
    fn claim_against(&self, contender: &Contender, other: &str) -> Option<DrfClaim> {
        let Contender {
            framework,
            pool,
            next,
        } = contender;
        if **pool == *other {
            return Some(self.frameworks.get(framework)?.claim(
                self.pools.get(pool)?,
                next,
                &self.basis,
            ));
        }
        let direct = self.pools.get(pool)?.direct_claim(next, &self.basis);
        let levels = self_and_ancestors(pool).take_while(|level| !is_within(other, level));
        let nodes = levels.filter_map(|level| self.pools.get(level));
        Some(nodes.fold(direct, |claim, node| node.claim_for(claim, &self.basis)))
    }
}
