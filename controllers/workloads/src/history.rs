//! The ControllerRevisions of a StatefulSet or DaemonSet: one for each template that it has had.

use k8s_openapi::api::apps::v1::ControllerRevision;
use k8s_openapi::api::core::v1::PodTemplateSpec;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta};
use k8s_openapi::apimachinery::pkg::runtime::RawExtension;
use serde_json::json;
use stoa_client::kind_cache::KindCache;
use stoa_manifests::codec;

use crate::controller::{BATCH_MAX, SyncContext, short_hash};
use crate::object::ApiObject;
use crate::plan::WritePlan;
use crate::replicas;

/// The label of a Pod that identifies its revision.
pub(crate) const REVISION_LABEL: &str = stoa_manifests::workload::REVISION_LABEL;

/// The name of a StatefulSet's revision is a label value. Of its 63 characters, the hash takes 11.
const NAME_PREFIX_MAX: usize = 52;

/// The revisions of one owner.
#[derive(Debug)]
pub(crate) struct RevisionHistory<'a> {
    /// The name of the revision of the owner's template.
    pub name: String,
    /// The hash in that revision's labels.
    pub hash: String,
    pub collision_count: i32,
    /// The other revisions, oldest first.
    pub old: Vec<&'a ControllerRevision>,
}

/// What decides the revisions of an owner.
#[derive(Debug)]
pub(crate) struct HistoryOwnerSpec<'a> {
    pub selector: &'a LabelSelector,
    pub template: &'a PodTemplateSpec,
    pub collision_count: Option<i32>,
    /// The label in which a revision has its hash.
    pub hash_label: &'static str,
}

/// A name for the object of a template.
#[derive(Debug)]
pub(crate) struct TemplateName {
    pub name: String,
    pub hash: String,
    pub collision_count: i32,
}

impl TemplateName {
    /// Returns the first name that no object of `store` has, from this collision count on.
    pub(crate) fn unused<K: ApiObject>(
        owner: &impl ApiObject,
        prefix_max: usize,
        (template, mut collision_count): (&PodTemplateSpec, i32),
        store: &KindCache<K>,
    ) -> Self {
        let prefix = owner.name().get(..prefix_max).unwrap_or(owner.name());
        loop {
            let hash = short_hash(format!("{collision_count}{}", json!(template)).as_bytes());
            let name = format!("{}-{hash}", prefix.trim_end_matches('.'));
            if store.object(&owner.key().sibling(&name)).is_none() {
                return Self {
                    name,
                    hash,
                    collision_count,
                };
            }
            collision_count = collision_count.checked_add(1).unwrap_or(0);
        }
    }
}

impl<'a> RevisionHistory<'a> {
    /// Returns the history, and the plan that makes the owner's template its newest revision.
    ///
    /// # Errors
    /// The plan that must be applied first, or that reports why the revision cannot be stored.
    pub(crate) fn sync(
        owner: &impl ApiObject,
        source: &HistoryOwnerSpec<'_>,
        context: &SyncContext<'a>,
    ) -> Result<(Self, WritePlan), WritePlan> {
        let store = &context.cache.revisions;
        let mut old = replicas::claim(owner, source.selector, store, context)?;
        old.sort_by_key(|one| (one.revision, one.created()));
        let data = Some(patch_of(source.template));
        let found = old
            .iter()
            .rposition(|one| one.data == data)
            .map(|index| old.remove(index));
        let next = old.last().map_or(1, |last| last.revision.saturating_add(1));
        let mut plan = WritePlan::default();
        let collision_count = source.collision_count.unwrap_or(0);
        if let Some(found) = found {
            if found.revision < next && context.failure.is_none() {
                plan.patch(found, json!({ "revision": next }));
            }
            let hash = found
                .label(source.hash_label)
                .unwrap_or_default()
                .to_owned();
            return Ok((
                Self {
                    name: found.name().to_owned(),
                    hash,
                    collision_count,
                    old,
                },
                plan,
            ));
        }
        if let Some(failure) = context.failure {
            plan.warn(
                owner,
                "FailedCreate",
                format!("Error creating: {}", failure.message),
            );
            return Err(plan);
        }
        let template = (source.template, collision_count);
        let name = TemplateName::unused(owner, NAME_PREFIX_MAX, template, store);
        // The garbage collector would have to delete it again.
        if !owner.is_terminating() {
            let metadata = source.metadata(owner, &name);
            plan.create(&ControllerRevision {
                metadata,
                data,
                revision: next,
            });
        }
        let TemplateName {
            name,
            hash,
            collision_count,
        } = name;
        Ok((
            Self {
                name,
                hash,
                collision_count,
                old,
            },
            plan,
        ))
    }
}

impl HistoryOwnerSpec<'_> {
    fn metadata(&self, owner: &impl ApiObject, name: &TemplateName) -> ObjectMeta {
        let template = self.template.metadata.clone().unwrap_or_default();
        let mut labels = template.labels.unwrap_or_default();
        labels.insert(self.hash_label.to_owned(), name.hash.clone());
        ObjectMeta {
            name: Some(name.name.clone()),
            namespace: Some(owner.namespace().to_owned()),
            labels: Some(labels),
            annotations: owner.meta().annotations.clone(),
            owner_references: Some(vec![owner.as_controller()]),
            ..ObjectMeta::default()
        }
    }
}

/// Deletes the first `count` of these revisions.
pub(crate) fn prune<'a>(
    plan: &mut WritePlan,
    unused: impl Iterator<Item = &'a ControllerRevision>,
    count: usize,
) {
    let surplus = unused.take(count.min(BATCH_MAX));
    surplus
        .filter(|one| !one.is_terminating())
        .for_each(|one| plan.delete(one));
}

/// Returns by how many `count` revisions exceed a `revisionHistoryLimit`.
pub(crate) fn surplus(count: usize, limit: Option<i32>) -> usize {
    let limit = limit.and_then(|limit| usize::try_from(limit).ok());
    limit.map_or(0, |limit| count.saturating_sub(limit))
}

/// Returns the template that a revision records.
pub(crate) fn template_of(revision: &ControllerRevision) -> Option<PodTemplateSpec> {
    codec::from_value::<PodTemplateSpec>(&revision.data.as_ref()?.0["spec"]["template"]).ok()
}

/// Returns the strategic merge patch that `kubectl rollout undo` sends to restore a template.
fn patch_of(template: &PodTemplateSpec) -> RawExtension {
    let mut patch = json!({ "spec": { "template": template } });
    patch["spec"]["template"]["$patch"] = "replace".into();
    RawExtension(patch)
}
