//! Decides which namespaces may use which pools. The inputs are each pool's `spec.namespaces` and
//! the namespace annotation that confines a namespace to certain pools.
//!
//! The API server enforces the same rule on writes. The check here also covers objects that were
//! created before the restriction.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Namespace;
use stoa_manifests::kinds::pool::POOLS_ANNOTATION;

use super::{CacheChange, ObjectCache, ObjectDelta};
use crate::model::{
    CachedFramework, CachedPool, ObjectName, RawObject, is_within, self_and_ancestors,
};

/// Why a namespace may not use a pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PoolDenied<'a> {
    /// The pool is restricted to other namespaces.
    Restricted(&'a str),
    /// The namespace is confined to other pools.
    Confined(&'a str),
}

impl fmt::Display for PoolDenied<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Restricted(pool) => write!(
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

/// The allowed pools of each confined namespace.
#[derive(Debug, Default)]
pub(super) struct NamespacePoolIndex(BTreeMap<ObjectName, Vec<String>>);

impl NamespacePoolIndex {
    pub(super) fn observe(&mut self, delta: &ObjectDelta<RawObject<Namespace>>) {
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

fn annotation(namespace: Option<&RawObject<Namespace>>) -> Option<&String> {
    let annotations = namespace?.object.metadata.annotations.as_ref()?;
    annotations.get(POOLS_ANNOTATION)
}

impl ObjectCache {
    /// Returns the pool's `spec.namespaces` or, if that is empty, the list of the nearest ancestor
    /// that has one.
    #[must_use]
    pub(crate) fn namespaces_of(&self, pool: &str) -> Option<&[String]> {
        let pools = self_and_ancestors(pool).filter_map(|name| self.pools.get(name));
        let mut lists = pools.map(|pool| pool.namespaces.as_slice());
        lists.find(|list| !list.is_empty())
    }

    /// Returns why the namespace may not use the pool, or `None` if it may. The pool need not
    /// exist.
    #[must_use]
    pub(crate) fn pool_denied<'p>(&self, namespace: &str, pool: &'p str) -> Option<PoolDenied<'p>> {
        let allowed = self.confinements.0.get(namespace);
        if allowed.is_some_and(|allowed| !allowed.iter().any(|ancestor| is_within(pool, ancestor)))
        {
            return Some(PoolDenied::Confined(pool));
        }
        let named = self.namespaces_of(pool)?;
        (!named.iter().any(|name| name == namespace)).then_some(PoolDenied::Restricted(pool))
    }

    /// Returns the pool if it exists and the framework's namespace may use it.
    #[must_use]
    pub(crate) fn usable_pool(
        &self,
        framework: &CachedFramework,
        pool: &str,
    ) -> Option<&Arc<CachedPool>> {
        if self.pool_denied(&framework.key.namespace, pool).is_some() {
            return None;
        }
        self.pools.get(pool)
    }

    /// Returns the pool in which a built-in framework is scheduled: the first of its pools that it
    /// may use. Returns `None` if it may use none, or if its `spec.pool` does not exist.
    #[must_use]
    pub(crate) fn scheduling_pool(&self, framework: &CachedFramework) -> Option<&Arc<CachedPool>> {
        self.pools.get(&framework.pool)?;
        let mut pools = framework.all_pools();
        pools.find_map(|pool| self.usable_pool(framework, pool))
    }

    /// Returns the pool's name if messages shown in `namespace` may reveal it. Other names are
    /// hidden because a tenant's pool is named after the tenant's namespace.
    #[must_use]
    pub(crate) fn visible_pool<'p>(&self, namespace: &str, pool: &'p str) -> Option<&'p str> {
        self.pool_denied(namespace, pool).is_none().then_some(pool)
    }
}

impl CacheChange {
    /// Whether the change may affect which namespaces may use which pools.
    #[must_use]
    pub(crate) fn alters_pool_access(&self) -> bool {
        fn namespaces(pool: Option<&CachedPool>) -> &[String] {
            pool.map_or(&[], |pool| &pool.namespaces)
        }
        if let Self::Pool(delta) = self {
            return namespaces(delta.old.as_deref()) != namespaces(delta.new.as_deref());
        }
        matches!(self, Self::Namespace(delta)
            if annotation(delta.old.as_deref()) != annotation(delta.new.as_deref()))
    }
}
