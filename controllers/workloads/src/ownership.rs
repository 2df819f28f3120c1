//! Which objects belong to an owner: label selectors, adoption and release.

use std::marker::PhantomData;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use serde_json::json;
use stoa_client::index::SelectorIndex;
use stoa_client::kind_cache::{KindCache, ObjectDelta};
use stoa_manifests::selector::matches_labels;

use crate::controller::BATCH_MAX;
use crate::object::{ApiObject, ObjectKey};
use crate::plan::WritePlan;

/// The selectors of the owners of kind `O`, by which they adopt orphans.
#[derive(Debug, Default)]
pub(crate) struct OwnerSelectors<O>(SelectorIndex<ObjectKey>, PhantomData<O>);

/// Returns the objects that `owner` controls. `is_child` may choose them by more than their labels.
///
/// # Errors
/// The plan that must be applied first, if there are orphans that match the selector, or children
/// that no longer match it. An owner that is being deleted adopts and releases nothing.
pub(crate) fn claim_if<'a, K: ApiObject>(
    owner: &impl ApiObject,
    selector: &LabelSelector,
    store: &'a KindCache<K>,
    is_child: impl Fn(&K) -> bool,
) -> Result<Vec<&'a K>, WritePlan> {
    let children = store.controlled_by(owner.namespace(), owner.uid());
    claim_among(owner, selector, store, children, is_child)
}

/// Like [`claim_if`], for an owner that needs only these of the objects that it controls.
pub(crate) fn claim_among<'a, K: ApiObject>(
    owner: &impl ApiObject,
    selector: &LabelSelector,
    store: &'a KindCache<K>,
    children: impl IntoIterator<Item = &'a K>,
    is_child: impl Fn(&K) -> bool,
) -> Result<Vec<&'a K>, WritePlan> {
    let matches = |object: &&K| matches_labels(selector, object.labels()) && is_child(object);
    let (children, strays): (Vec<_>, Vec<_>) = children.into_iter().partition(matches);
    if owner.is_terminating() {
        return Ok(children);
    }
    let orphans = store.selected_orphans(owner.namespace(), selector);
    let orphans = orphans.into_iter().filter(|orphan| is_child(orphan));
    let adopted = orphans.filter(|orphan| !orphan.is_terminating());
    let changes = adopted
        .map(|orphan| (orphan, Some(owner.as_controller())))
        .chain(strays.into_iter().map(|stray| (stray, None)));
    let mut plan = WritePlan::default();
    for (object, added) in changes.take(BATCH_MAX) {
        let mut owners = object.meta().owner_references.clone().unwrap_or_default();
        owners.retain(|other| other.uid != owner.uid());
        owners.extend(added);
        plan.patch(object, json!({ "metadata": { "ownerReferences": owners } }));
    }
    if plan.is_empty() {
        return Ok(children);
    }
    // The garbage collector would delete what an owner adopts after its own deletion.
    plan.require(owner);
    Err(plan)
}

impl<O: ApiObject> OwnerSelectors<O> {
    /// Follows the change of an owner.
    pub(crate) fn update(&mut self, owner: &ObjectDelta<O>, selector: fn(&O) -> LabelSelector) {
        let key = owner.latest().key();
        let selector = owner.new.as_deref().map(selector);
        self.0.set(&key, &key.namespace, selector);
    }

    /// Queues the owners that the change of a child affects: its old and its new controller, and for
    /// an orphan those that may adopt it.
    pub(crate) fn queue_owners<K: ApiObject>(
        &self,
        change: &ObjectDelta<K>,
        queue: &mut Vec<ObjectKey>,
    ) {
        queue.extend(change.both().filter_map(ApiObject::controller_key::<O>));
        let orphan = change.new.as_deref();
        let orphan = orphan.filter(|child| child.controller().is_none());
        if let Some(orphan) = orphan
            && change.differs(|child| (child.labels(), child.controller()))
        {
            queue.extend(self.0.selecting(orphan.namespace(), orphan.labels()));
        }
    }
}
