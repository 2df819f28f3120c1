//! Which namespace may use which pool: `spec.namespaces` of pools, and the annotation that confines a namespace.
//!
//! The API server applies the same rule to writes. Here it also holds for objects that are older than the rule.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Namespace;
use manifests::kinds::pool::POOLS_ANNOTATION;

use super::{Change, Delta, World};
use crate::model::{Framework, Name, Pool, Whole, is_within, lineage};

/// Why a namespace may not use a pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PoolDenied<'a> {
    /// This pool is for other namespaces.
    Closed(&'a str),
    /// The namespace is confined to other pools than this one.
    Confined(&'a str),
}

impl fmt::Display for PoolDenied<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Closed(pool) => write!(
                f,
                "this namespace may not use pool {pool}, which is for other namespaces (`spec.namespaces`)"
            ),
            Self::Confined(pool) => write!(
                f,
                "this namespace may not use pool {pool}: its annotation {POOLS_ANNOTATION} confines it to other pools"
            ),
        }
    }
}

/// The pools of each confined namespace.
#[derive(Debug, Default)]
pub(super) struct Confinements(BTreeMap<Name, Vec<String>>);

impl Confinements {
    pub(super) fn observe(&mut self, delta: &Delta<Whole<Namespace>>) {
        let name = &delta.latest().key.name;
        match annotation(delta.new.as_deref()) {
            Some(pools) => {
                let pools = pools.split(',').map(|pool| pool.trim().to_owned());
                self.0.insert(name.clone(), pools.collect());
            }
            None => _ = self.0.remove(name),
        }
    }
}

fn annotation(namespace: Option<&Whole<Namespace>>) -> Option<&String> {
    let annotations = namespace?.kind.metadata.annotations.as_ref()?;
    annotations.get(POOLS_ANNOTATION)
}

impl World {
    /// The namespaces that the pool names, or else the nearest pool above it; `None` if none names any.
    #[must_use]
    pub fn namespaces_of(&self, pool: &str) -> Option<&[String]> {
        let pools = lineage(pool).filter_map(|name| self.pools.get(name));
        let mut lists = pools.map(|pool| pool.namespaces.as_slice());
        lists.find(|list| !list.is_empty())
    }

    /// Why the namespace may not use the pool; `None` if it may. The pool need not exist.
    #[must_use]
    pub fn pool_denied<'p>(&self, namespace: &str, pool: &'p str) -> Option<PoolDenied<'p>> {
        let allowed = self.confinements.0.get(namespace);
        if allowed.is_some_and(|allowed| !allowed.iter().any(|one| is_within(pool, one))) {
            return Some(PoolDenied::Confined(pool));
        }
        let named = self.namespaces_of(pool)?;
        (!named.iter().any(|one| one == namespace)).then_some(PoolDenied::Closed(pool))
    }

    /// The pool, if it exists and the framework's namespace may use it.
    #[must_use]
    pub fn usable_pool(&self, framework: &Framework, pool: &str) -> Option<&Arc<Pool>> {
        let denied = self.pool_denied(&framework.key.namespace, pool);
        self.pools.get(pool).filter(|_| denied.is_none())
    }

    /// The pool in which a built-in framework takes its turn: the first that it may use. `None` also while its
    /// `spec.pool` does not exist.
    #[must_use]
    pub fn home_pool(&self, framework: &Framework) -> Option<&Arc<Pool>> {
        self.pools.get(&framework.pool)?;
        let mut pools = framework.all_pools();
        pools.find_map(|pool| self.usable_pool(framework, pool))
    }

    /// The pool's name, if a message in the namespace may have it. A tenant's pool is named after its namespace.
    #[must_use]
    pub fn visible_pool<'p>(&self, namespace: &str, pool: &'p str) -> Option<&'p str> {
        self.pool_denied(namespace, pool).is_none().then_some(pool)
    }
}

impl Change {
    /// True if it may change which namespace may use which pool.
    #[must_use]
    pub fn alters_pool_access(&self) -> bool {
        fn named(pool: Option<&Pool>) -> &[String] {
            pool.map_or(&[], |pool| &pool.namespaces)
        }
        if let Self::Pool(delta) = self {
            return named(delta.old.as_deref()) != named(delta.new.as_deref());
        }
        matches!(self, Self::Namespace(delta)
            if annotation(delta.old.as_deref()) != annotation(delta.new.as_deref()))
    }
}
