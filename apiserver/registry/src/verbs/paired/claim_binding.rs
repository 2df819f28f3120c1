//! Binds the claims of a task in the transaction that binds the task: a claim that has waited for its
//! first task gets a volume on that task's agent.

use std::collections::BTreeMap;

use bytes::Bytes;
use k8s_openapi::api::core::v1::{
    CSIPersistentVolumeSource, Node, NodeSelector, NodeSelectorRequirement, NodeSelectorTerm,
    PersistentVolume, PersistentVolumeClaim, PersistentVolumeSpec, VolumeNodeAffinity,
};
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use serde_json::Value;
use stoa_manifests::codec;
use stoa_manifests::csi::{self, SELECTED_NODE_ANNOTATION};
use stoa_manifests::kinds::{
    BoundClaim, ClaimReference, Task, VOLUME_FINALIZER, Volume, VolumeObject, VolumeSpec,
    VolumeStatus,
};
use stoa_manifests::selector::matches_node;
use stoa_manifests::storage::import::{AWAITS_DATA_PROBLEM, local_terms};
use stoa_manifests::storage::{
    self, AWAITS_IMPORT_ANNOTATION, LOCAL_DRIVER, NO_PROVISIONER, PERSISTENT_VOLUME_FINALIZER,
    PROVISIONED_BY_ANNOTATION, READ_WRITE_ONCE_POD, STORAGE, VOLUME_NAMESPACE,
};
use stoa_objects::keys;
use stoa_objects::status::{GroupResource, StatusError};

use super::claim_objects::{
    CLAIMS, PERSISTENT_VOLUMES, claim_key, persistent_volume_key, volume_key,
};
use super::{claim_import, new_metadata, put, read, restored_claim, retained_volume};
use crate::field::field;
use crate::plugins::pool_access;
use crate::staged_txn::StagedTxn;
use crate::write::WriteContext;

/// The task whose claims are being bound.
struct ClaimingTask<'a> {
    namespace: &'a str,
    agent: &'a str,
    agent_labels: BTreeMap<String, String>,
    pool: &'a str,
    pod_uid: Option<&'a str>,
}

/// Binds the claims of a task that has just been given an agent, and records their volumes in its
/// status.
///
/// # Errors
/// 409 if a claim cannot be used on that agent.
pub(crate) fn bind_claims(
    staged: &mut StagedTxn,
    context: &mut WriteContext<'_>,
    bound: &mut Value,
) -> Result<(), StatusError> {
    let mut volumes = field!(Task, spec.volumes).items(bound).iter();
    if volumes.all(|volume| !field!(Volume, persistent_volume_claim).is_set(volume)) {
        return Ok(());
    }
    let Task { metadata, spec, .. } = codec::from_value(bound).map_err(StatusError::internal)?;
    let agent = spec.agent.as_deref().unwrap_or_default();
    let node = staged.peek::<Node>(&keys::object("", "nodes", None, agent));
    let task = ClaimingTask {
        namespace: metadata.namespace.as_deref().unwrap_or_default(),
        agent,
        agent_labels: node
            .and_then(|node| node.metadata.labels)
            .unwrap_or_default(),
        pool: spec
            .pool
            .as_deref()
            .unwrap_or(stoa_mesos_types::names::DEFAULT_POOL),
        pod_uid: spec.pod.as_ref().map(|pod| pod.uid.as_str()),
    };
    let references = spec.volumes.iter();
    for reference in references.filter_map(|volume| volume.persistent_volume_claim.as_ref()) {
        let name = &reference.claim_name;
        let found = task.bind(staged, context, reference).map_err(|problem| {
            let tasks = GroupResource::new(stoa_manifests::kinds::GROUP, "tasks");
            let text = format!("its claim {name} {problem}");
            StatusError::conflict(&tasks, metadata.name.as_deref().unwrap_or_default(), &text)
        })?;
        field!(Task, status?.process?.claims).insert(bound, name, &found);
    }
    Ok(())
}

/// Binds the written claims whose data still exists, and provisions the local volumes of those for which
/// a node is selected. kube-scheduler binds a Pod only after that.
pub(super) fn bind_written(staged: &mut StagedTxn, context: &mut WriteContext<'_>) {
    let is_claim = |key: &&Bytes| {
        keys::parse(key).is_some_and(|parts| (parts.group, parts.plural) == ("", CLAIMS))
    };
    for key in Vec::from_iter(
        staged
            .writes()
            .map(|(key, _)| key)
            .filter(is_claim)
            .cloned(),
    ) {
        restored_claim::bind(staged, &key);
        retained_volume::bind(staged, &key);
        provision_if_selected(staged, context, &key);
    }
}

fn provision_if_selected(
    staged: &mut StagedTxn,
    context: &mut WriteContext<'_>,
    key: &Bytes,
) -> Option<()> {
    let mut claim: PersistentVolumeClaim = read(staged, key)?;
    let metadata = Some(&claim.metadata).filter(|metadata| {
        metadata.deletion_timestamp.is_none() && storage::volume_name(&claim).is_none()
    })?;
    let agent = metadata
        .annotations
        .as_ref()?
        .get(SELECTED_NODE_ANNOTATION)?;
    let namespace = metadata.namespace.as_ref()?;
    staged
        .peek::<StorageClass>(&class_key(&claim))
        .filter(|class| class.provisioner == LOCAL_DRIVER)?;
    let node = staged.peek::<Node>(&keys::object("", "nodes", None, agent))?;
    let pool = pool_access::default_pool(staged, namespace)
        .unwrap_or_else(|| stoa_mesos_types::names::DEFAULT_POOL.to_owned());
    pool_access::check_pool(staged, namespace, &pool).ok()?;
    let task = ClaimingTask {
        namespace,
        agent,
        agent_labels: node.metadata.labels.unwrap_or_default(),
        pool: &pool,
        pod_uid: None,
    };
    let (volume_key, mut volume) = task.find_volume(staged, context, &claim).ok()?;
    storage::bind(&mut claim, &mut volume);
    put(staged, key, &claim);
    put(staged, &volume_key, &volume);
    Some(())
}

impl ClaimingTask<'_> {
    /// The error completes "the claim ...".
    fn bind(
        &self,
        staged: &mut StagedTxn,
        context: &mut WriteContext<'_>,
        reference: &ClaimReference,
    ) -> Result<BoundClaim, String> {
        let key = claim_key(self.namespace, &reference.claim_name);
        let mut claim: PersistentVolumeClaim = read(staged, &key).ok_or("does not exist")?;
        storage::check_usable(&claim, reference, self.pod_uid)?;
        // Only the agent of a local volume makes a bound task wait for the data.
        if storage::awaits_import(&claim) && !claim_import::is_local(staged, &claim) {
            return Err(AWAITS_DATA_PROBLEM.to_owned());
        }
        if self.select_for_plugin(staged, &mut claim)? {
            put(staged, &key, &claim);
            return Ok(BoundClaim {
                persistent_volume: storage::provisioned_name(&claim),
                csi: true,
                ..BoundClaim::default()
            });
        }
        let volume = match storage::volume_name(&claim) {
            Some(name) => read(staged, &persistent_volume_key(name))
                .filter(|volume| storage::are_bound(&claim, volume))
                .ok_or("is not bound")?,
            None => {
                let (volume_key, mut volume) = self.find_volume(staged, context, &claim)?;
                storage::bind(&mut claim, &mut volume);
                put(staged, &key, &claim);
                put(staged, &volume_key, &volume);
                volume
            }
        };
        self.locate(staged, &volume)
    }

    /// Returns true if the claim waits for a CSI plugin or an external provisioner, which must then
    /// provision it for this agent.
    fn select_for_plugin(
        &self,
        staged: &StagedTxn,
        claim: &mut PersistentVolumeClaim,
    ) -> Result<bool, String> {
        let class = staged
            .peek(&class_key(claim))
            .filter(storage::waits_for_consumer);
        let class = class.filter(|class: &StorageClass| csi::is_driver(&class.provisioner));
        if storage::volume_name(claim).is_some() {
            return Ok(false);
        }
        let Some(class) = class else {
            return Ok(false);
        };

        let terms = csi::with_driver(storage::allowed_terms(&class), &class.provisioner);
        let annotations = claim.metadata.annotations.get_or_insert_default();
        let selected = annotations.entry(SELECTED_NODE_ANNOTATION.to_owned());
        let selected = selected.or_insert_with(|| self.agent.to_owned());
        if *selected == self.agent && self.is_selected(terms.as_deref()) {
            Ok(true)
        } else {
            Err(format!("cannot be provisioned on agent {}", self.agent))
        }
    }

    /// Chooses or provisions the PersistentVolume of an unbound claim.
    fn find_volume(
        &self,
        staged: &mut StagedTxn,
        context: &mut WriteContext<'_>,
        claim: &PersistentVolumeClaim,
    ) -> Result<(Bytes, PersistentVolume), String> {
        let class = read(staged, &class_key(claim)).filter(storage::waits_for_consumer);
        let class: StorageClass = class.ok_or("is not bound")?;
        let volume = match class.provisioner.as_str() {
            LOCAL_DRIVER if self.is_selected(local_terms(claim, &class).as_deref()) => {
                self.provision(staged, context, claim, &class)?
            }
            NO_PROVISIONER => self.choose(staged, claim)?,
            _ => return Err(format!("cannot be provisioned on agent {}", self.agent)),
        };
        let key = persistent_volume_key(volume.metadata.name.as_deref().unwrap_or_default());
        // The read guards the commit, and gives the object its resourceVersion.
        let volume = read(staged, &key).unwrap_or(volume);
        Ok((key, volume))
    }

    fn choose(
        &self,
        staged: &StagedTxn,
        claim: &PersistentVolumeClaim,
    ) -> Result<PersistentVolume, String> {
        let all = staged.keys(&keys::resource_prefix("", PERSISTENT_VOLUMES));
        let all: Vec<PersistentVolume> = all.iter().filter_map(|key| staged.peek(key)).collect();
        let mut matching = storage::matching_volumes(claim, &all).into_iter();
        let found = matching.find(|volume| self.is_selected(storage::node_terms(volume)));
        let none = || format!("matches no PersistentVolume on agent {}", self.agent);
        found.cloned().ok_or_else(none)
    }

    /// Creates the Volume of a claim, and returns the PersistentVolume that describes it.
    fn provision(
        &self,
        staged: &mut StagedTxn,
        context: &mut WriteContext<'_>,
        claim: &PersistentVolumeClaim,
        class: &StorageClass,
    ) -> Result<PersistentVolume, String> {
        let name = storage::provisioned_name(claim);
        let size = storage::local_size(claim)?.bytes_text();
        if staged.exists(&volume_key(&name)) || staged.exists(&persistent_volume_key(&name)) {
            return Err(format!("cannot be provisioned, because {name} exists"));
        }
        let access_modes = claim
            .spec
            .as_ref()
            .and_then(|spec| spec.access_modes.clone());
        let mut modes = access_modes.iter().flatten();
        let spec = VolumeSpec {
            agent: self.agent.to_owned(),
            pool: self.pool.to_owned(),
            size: size.clone(),
            shared: modes.all(|mode| mode != READ_WRITE_ONCE_POD),
            ..VolumeSpec::default()
        };
        // The scheduler has set the space aside. An external framework's offer has not.
        let status = VolumeStatus {
            allocated: context.user.is_system().then(|| size.clone()),
            ..VolumeStatus::default()
        };
        let mut data = VolumeObject::new(&name, spec);
        data.metadata = new_metadata(context, Some(VOLUME_NAMESPACE), &name);
        data.metadata.finalizers = Some(vec![VOLUME_FINALIZER.to_owned()]);
        if storage::awaits_import(claim) {
            let annotation = (AWAITS_IMPORT_ANNOTATION.to_owned(), "true".to_owned());
            data.metadata.annotations = Some([annotation].into());
        }
        data.status = Some(status);
        put(staged, &volume_key(&name), &data);

        let spec = PersistentVolumeSpec {
            access_modes,
            persistent_volume_reclaim_policy: class.reclaim_policy.clone(),
            storage_class_name: class.metadata.name.clone(),
            ..PersistentVolumeSpec::default()
        };
        Ok(local_persistent_volume(context, &data, spec))
    }

    /// Returns what the agent mounts for a bound PersistentVolume.
    fn locate(
        &self,
        staged: &mut StagedTxn,
        volume: &PersistentVolume,
    ) -> Result<BoundClaim, String> {
        let elsewhere = || format!("has a volume that agent {} cannot reach", self.agent);
        if !self.is_selected(storage::node_terms(volume)) {
            return Err(elsewhere());
        }
        let mut found = BoundClaim {
            persistent_volume: volume.metadata.name.clone().unwrap_or_default(),
            ..BoundClaim::default()
        };
        let spec = volume.spec.clone().unwrap_or_default();
        let is_block = storage::is_block_volume(&spec);
        let local = spec.local.as_ref();
        let may_be_disk =
            local.is_some_and(|local| local.fs_type.is_some() || local.path.starts_with("/dev/"));
        if let Some(name) = storage::local_volume_name(volume) {
            let data = staged.peek::<VolumeObject>(&volume_key(name));
            data.filter(|data| data.spec.agent == self.agent)
                .ok_or_else(elsewhere)?;
            found.volume = Some(name.to_owned());
        } else if spec.csi.is_some() || spec.nfs.is_some() || may_be_disk && !is_block {
            found.csi = true;
        } else if let Some(source) = spec.host_path {
            (found.host_path, found.host_path_type) = (Some(source.path), source.type_);
        } else if let Some(source) = spec.local {
            (found.host_path, found.local) = (Some(source.path), !is_block);
            let type_ = if is_block { "BlockDevice" } else { "Directory" };
            found.host_path_type = Some(type_.to_owned());
        } else {
            return Err(elsewhere());
        }
        Ok(found)
    }

    fn is_selected(&self, terms: Option<&[NodeSelectorTerm]>) -> bool {
        let matches = |term| matches_node(term, self.agent, &self.agent_labels);
        terms.is_none_or(|terms| terms.iter().any(matches))
    }
}

/// Returns the PersistentVolume that describes a Volume. `spec` has what the Volume does not determine.
pub(crate) fn local_persistent_volume(
    context: &mut WriteContext<'_>,
    data: &VolumeObject,
    spec: PersistentVolumeSpec,
) -> PersistentVolume {
    let name = data.metadata.name.clone().unwrap_or_default();
    let mut metadata = new_metadata(context, None, &name);
    metadata.finalizers = Some(vec![PERSISTENT_VOLUME_FINALIZER.to_owned()]);
    let provisioner = (PROVISIONED_BY_ANNOTATION.into(), LOCAL_DRIVER.into());
    metadata.annotations = Some([provisioner].into());
    let spec = PersistentVolumeSpec {
        capacity: Some([(STORAGE.to_owned(), Quantity(data.spec.size.clone()))].into()),
        csi: Some(CSIPersistentVolumeSource {
            driver: LOCAL_DRIVER.to_owned(),
            volume_handle: name,
            ..CSIPersistentVolumeSource::default()
        }),
        node_affinity: Some(affinity_to(&data.spec.agent)),
        volume_mode: Some("Filesystem".to_owned()),
        ..spec
    };
    PersistentVolume {
        metadata,
        spec: Some(spec),
        status: None,
    }
}

pub(super) fn class_key(claim: &PersistentVolumeClaim) -> Bytes {
    let name = storage::class_name(claim);
    keys::object("storage.k8s.io", "storageclasses", None, name)
}

fn affinity_to(agent: &str) -> VolumeNodeAffinity {
    let term = NodeSelectorTerm {
        match_fields: None,
        match_expressions: Some(vec![NodeSelectorRequirement {
            key: "kubernetes.io/hostname".to_owned(),
            operator: "In".to_owned(),
            values: Some(vec![agent.to_owned()]),
        }]),
    };
    let node_selector_terms = vec![term];
    VolumeNodeAffinity {
        required: Some(NodeSelector {
            node_selector_terms,
        }),
    }
}
