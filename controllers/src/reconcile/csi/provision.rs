//! Provisioning. The Volume records the intent before any call. Once its agent reports the handle, one
//! transaction creates the PersistentVolume and binds the claim. A Volume that loses its claim before
//! that is deleted.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{
    NodeSelector, PersistentVolume, PersistentVolumeClaim, PersistentVolumeSpec, VolumeNodeAffinity,
};
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kube::ResourceExt;
use serde_json::{Value, json};
use stoa_manifests::bundle::{TransactionOperation, TransactionVerb};
use stoa_manifests::csi::{
    self, METADATA_PARAMETERS, PROVISIONER_ANNOTATIONS, PROVISIONING_ANNOTATION, RESERVED_PREFIX,
    SELECTED_NODE_ANNOTATION,
};
use stoa_manifests::kinds::{CsiVolumeSpec, VolumeObject, VolumeSpec};
use stoa_manifests::storage::{
    self, PROVISIONED_BY_ANNOTATION, STORAGE, VOLUME_NAMESPACE, VOLUME_SIZE_MIN,
};

use super::{controller_agent, is_selected};
use crate::model::{CachedAgent, CachedVolume, ObjectKey, RawObject};
use crate::object_cache::{ObjectCache, object_ref};
use crate::txn;

/// Bounds the size of a Volume for a class that allows many hosts.
const TOPOLOGIES_MAX: usize = 64;

/// Creates the Volume of an unbound claim, or leaves the claim to an external provisioner.
pub(super) fn for_claim(cache: &ObjectCache, key: &ObjectKey) -> Option<Vec<TransactionOperation>> {
    let cached = cache.claims.get(key).filter(|claim| is_unbound(claim))?;
    let claim = &cached.object;
    let class = class_of(cache, claim).filter(|class| csi::is_driver(&class.provisioner))?;
    let volume_key = ObjectKey::new(VOLUME_NAMESPACE, &storage::provisioned_name(claim));
    if cache.volumes.get(&volume_key).is_some() || claim.spec.as_ref()?.selector.is_some() {
        return None;
    }
    let is_built_in = cache.has_csi_controller(&class.provisioner);
    let node = match claim.annotations().get(SELECTED_NODE_ANNOTATION) {
        Some(name) if cache.agents.get(name.as_str()).is_none() => {
            return Some(annotate(cached, json!({SELECTED_NODE_ANNOTATION: null})));
        }
        _ if !is_built_in => {
            let is_due = !claim.annotations().contains_key(PROVISIONER_ANNOTATIONS[0])
                && (storage::waits_for_consumer(class) || cache.matching_volumes(claim).is_empty());
            let annotations = PROVISIONER_ANNOTATIONS.map(|key| (key, class.provisioner.clone()));
            return is_due.then(|| annotate(cached, Value::from_iter(annotations)));
        }
        _ if storage::has_data_source(claim) => return None,
        Some(name) => candidates(cache, class).find(|agent| *agent.name == **name)?,
        None if storage::waits_for_consumer(class) => return None,
        None if !cache.matching_volumes(claim).is_empty() => return None,
        None => {
            // The uid spreads the volumes over the topologies.
            let all: Vec<_> = candidates(cache, class)
                .filter(|agent| agent.is_schedulable())
                .collect();
            let spread: usize = cached.meta.uid.bytes().map(usize::from).sum();
            all[spread.checked_rem(all.len())?]
        }
    };
    let topology = node.csi_plugin(&class.provisioner)?.topology.clone();
    let terms = csi::topology_terms(std::slice::from_ref(&topology));
    let agent = controller_agent(cache, &class.provisioner, terms.as_deref(), &node.name)?;
    let allowed = if class.allowed_topologies.is_some() {
        candidates(cache, class)
            .filter_map(|agent| Some(&agent.csi_plugin(&class.provisioner)?.topology))
            .collect()
    } else {
        BTreeSet::new()
    };
    let others = allowed.into_iter().filter(|other| **other != topology);
    let spec = VolumeSpec {
        agent: agent.name.to_string(),
        pool: "default".to_owned(),
        size: storage::requested_size(claim)
            .max(VOLUME_SIZE_MIN)
            .bytes_text(),
        csi: Some(CsiVolumeSpec {
            driver: class.provisioner.clone(),
            parameters: parameters(class, key, &volume_key.name),
            access_modes: claim.spec.as_ref()?.access_modes.clone()?,
            block: storage::is_block_claim(claim),
            mount_options: class.mount_options.clone().unwrap_or_default(),
            other_topologies: others.take(TOPOLOGIES_MAX).cloned().collect(),
            topology,
        }),
        ..VolumeSpec::default()
    };
    let mut volume = VolumeObject::new(&volume_key.name, spec);
    volume.metadata.namespace = Some(VOLUME_NAMESPACE.to_owned());
    volume.metadata.annotations = Some([(PROVISIONING_ANNOTATION.into(), key.to_string())].into());
    Some(vec![txn::create("volumes", &volume_key, json!(volume))])
}

fn annotate(
    claim: &RawObject<PersistentVolumeClaim>,
    annotations: Value,
) -> Vec<TransactionOperation> {
    let mut metadata = txn::preconditions(&claim.meta);
    metadata["annotations"] = annotations;
    vec![txn::patch_object(
        &object_ref(claim),
        json!({ "metadata": metadata }),
    )]
}

/// Binds or deletes a Volume that is being provisioned, or passes a Volume to another agent.
pub(super) fn for_volume(
    cache: &ObjectCache,
    key: &ObjectKey,
) -> Option<Vec<TransactionOperation>> {
    let cached = cache.volumes.get(key)?;
    let volume = &cached.object;
    let meta = &cached.meta;
    let spec = volume.spec.csi.as_ref()?;
    let created = volume
        .status
        .as_ref()
        .and_then(|status| status.csi.as_ref());
    if !meta.deleting
        && let Some(claim) = volume.annotations().get(PROVISIONING_ANNOTATION)
    {
        let claim = ObjectKey::parse(claim).and_then(|key| cache.claims.get(&key));
        let is_own = |claim: &PersistentVolumeClaim| storage::provisioned_name(claim) == *key.name;
        match claim.filter(|claim| is_unbound(claim) && is_own(&claim.object)) {
            // The transaction that binds the claim changes the Volume's version.
            None => {
                return Some(vec![txn::delete(
                    "volumes",
                    key,
                    &meta.uid,
                    Some(meta.version),
                )]);
            }
            Some(claim) if created.is_some() => return bind(cache, claim, cached),
            Some(_) => {}
        }
    }
    let requested = std::slice::from_ref(&spec.topology);
    let terms = csi::topology_terms(created.map_or(requested, |created| &created.topologies));
    let agent = controller_agent(cache, &spec.driver, terms.as_deref(), &volume.spec.agent);
    let agent = agent.filter(|agent| *agent.name != *volume.spec.agent)?;
    let body = json!({"metadata": txn::preconditions(meta), "spec": {"agent": &*agent.name}});
    Some(vec![txn::patch("volumes", key, body)])
}

fn is_unbound(claim: &RawObject<PersistentVolumeClaim>) -> bool {
    !claim.meta.deleting && storage::volume_name(&claim.object).is_none()
}

fn class_of<'a>(cache: &'a ObjectCache, claim: &PersistentVolumeClaim) -> Option<&'a StorageClass> {
    let key = ObjectKey::new("", storage::class_name(claim));
    cache.storage_classes.get(&key).map(|class| &class.object)
}

/// Returns the agents for which a volume of the class may be provisioned.
fn candidates<'a>(
    cache: &'a ObjectCache,
    class: &StorageClass,
) -> impl Iterator<Item = &'a CachedAgent> + use<'a> {
    let terms = csi::with_driver(storage::allowed_terms(class), &class.provisioner);
    let agents = cache.agents.iter().map(AsRef::as_ref);
    agents.filter(move |agent| is_selected(terms.as_deref(), agent))
}

/// Returns the parameters of a class, with the variables in the names of Secrets replaced, and the claim's metadata.
fn parameters(class: &StorageClass, claim: &ObjectKey, volume: &str) -> BTreeMap<String, String> {
    let mut all = class.parameters.clone().unwrap_or_default();
    for (key, value) in all
        .iter_mut()
        .filter(|(key, _)| key.starts_with(RESERVED_PREFIX))
    {
        *value = value
            .replace("${pv.name}", volume)
            .replace("${pvc.namespace}", &claim.namespace);
        // The author of a claim must not choose the namespace.
        if key.ends_with("-name") {
            *value = value.replace("${pvc.name}", &claim.name);
        }
    }
    let names = [&*claim.name, &*claim.namespace, volume];
    all.extend(
        METADATA_PARAMETERS
            .iter()
            .zip(names)
            .map(|(key, name)| ((*key).to_owned(), name.to_owned())),
    );
    all
}

fn bind(
    cache: &ObjectCache,
    claim: &RawObject<PersistentVolumeClaim>,
    data: &CachedVolume,
) -> Option<Vec<TransactionOperation>> {
    let spec = data.object.spec.csi.as_ref()?;
    let status = data.object.status.as_ref()?;
    let created = status.csi.as_ref()?;
    let affinity =
        csi::topology_terms(&created.topologies).map(|node_selector_terms| VolumeNodeAffinity {
            required: Some(NodeSelector {
                node_selector_terms,
            }),
        });
    let class = class_of(cache, &claim.object);
    let mut volume = PersistentVolume {
        spec: Some(PersistentVolumeSpec {
            access_modes: Some(spec.access_modes.clone()),
            capacity: Some([(STORAGE.to_owned(), Quantity(status.size.clone()?))].into()),
            csi: Some(spec.source(created)),
            mount_options: Some(spec.mount_options.clone()),
            node_affinity: affinity,
            volume_mode: spec.block.then(|| storage::BLOCK.to_owned()),
            // Without a class, the server's default retains the data.
            persistent_volume_reclaim_policy: class.and_then(|class| class.reclaim_policy.clone()),
            storage_class_name: Some(storage::class_name(&claim.object).to_owned()),
            ..PersistentVolumeSpec::default()
        }),
        ..PersistentVolume::default()
    };
    volume.metadata.name = Some(data.key.name.to_string());
    volume.metadata.annotations =
        Some([(PROVISIONED_BY_ANNOTATION.into(), spec.driver.clone())].into());
    storage::bind(&mut claim.object.clone(), &mut volume);
    let mut target = txn::core_target("persistentvolumes", &data.key);
    target.namespace = None;
    let create = TransactionOperation {
        target,
        subresource: None,
        verb: TransactionVerb::Create,
        body: json!(volume),
    };
    let to_volume = json!({"metadata": txn::preconditions(&claim.meta), "spec": {"volumeName": &*data.key.name}});
    let mut provisioned = txn::preconditions(&data.meta);
    provisioned["annotations"] = json!({PROVISIONING_ANNOTATION: null});
    Some(vec![
        create,
        txn::patch_object(&object_ref(claim), to_volume),
        txn::patch("volumes", &data.key, json!({ "metadata": provisioned })),
    ])
}
