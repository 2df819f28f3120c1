//! Resolves the claims of a task into its shape, and again whenever they change. Placement,
//! preemption and explanations then treat a claim like any other rule, and the volume that is still
//! to be created like any other request for disk.

use std::collections::BTreeSet;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::ResourceExt;
use stoa_manifests::csi::{self, PROVISIONING_ANNOTATION, SELECTED_NODE_ANNOTATION};
use stoa_manifests::kinds::ClaimReference;
use stoa_manifests::resources::{DISK, Milli, Resources};
use stoa_manifests::storage::import::{AWAITS_DATA_PROBLEM, local_terms, lost_advice};
use stoa_manifests::storage::{self, LOCAL_DRIVER, NO_PROVISIONER, VOLUME_NAMESPACE};

use super::{CacheChange, ObjectCache};
use crate::model::{
    CachedTask, ClaimLocation, ClaimRule, CsiClaim, ObjectKey, TaskShape, VolumeCandidate,
};

impl ObjectCache {
    /// Returns the PersistentVolume with this name.
    #[must_use]
    pub(crate) fn persistent_volume(&self, name: &str) -> Option<&PersistentVolume> {
        let found = self.persistent_volumes.get(&ObjectKey::new("", name));
        found.map(|volume| &volume.object)
    }

    /// Whether an agent calls the driver's controller service. Otherwise the driver's own sidecars do.
    #[must_use]
    pub(crate) fn has_csi_controller(&self, driver: &str) -> bool {
        let mut plugins = self
            .agents
            .iter()
            .filter_map(|agent| agent.csi_plugin(driver));
        plugins.any(|plugin| plugin.controller)
    }

    /// Returns the existing PersistentVolumes that can serve an unbound claim, best first.
    #[must_use]
    pub(crate) fn matching_volumes(&self, claim: &PersistentVolumeClaim) -> Vec<&PersistentVolume> {
        match storage::volume_name(claim) {
            Some(name) => storage::matching_volumes(claim, self.persistent_volume(name)),
            None => {
                let all = self.persistent_volumes.iter();
                storage::matching_volumes(claim, all.map(|volume| &volume.object))
            }
        }
    }

    /// Returns where a claim can be mounted.
    ///
    /// # Errors
    /// Why it cannot be mounted yet, as a predicate that completes "the claim ...".
    pub(crate) fn locate_claim(
        &self,
        claim: &PersistentVolumeClaim,
    ) -> Result<ClaimLocation, String> {
        let Some(name) = storage::volume_name(claim) else {
            return self.locate_unbound(claim);
        };
        let problem = |text| format!("names the PersistentVolume {name}, which {text}");
        let volume = self.persistent_volume(name);
        let volume = volume.ok_or_else(|| problem("does not exist"))?;
        if !storage::are_bound(claim, volume) {
            storage::check_match(claim, volume).map_err(problem)?;
            return Err("is not bound yet".to_owned());
        }
        if is_lost(claim) {
            return Err(lost_advice(claim));
        }
        if let Some(name) = storage::local_volume_name(volume) {
            let key = ObjectKey::new(VOLUME_NAMESPACE, name);
            return Ok(ClaimLocation::Volume(key));
        }
        if storage::awaits_import(claim) {
            return Err(AWAITS_DATA_PROBLEM.to_owned());
        }
        Ok(ClaimLocation::OneOf(vec![candidate(volume)]))
    }

    fn locate_unbound(&self, claim: &PersistentVolumeClaim) -> Result<ClaimLocation, String> {
        let name = storage::class_name(claim);
        let class = self.storage_classes.get(&ObjectKey::new("", name));
        let is_static = || {
            let mut volumes = self.persistent_volumes.iter();
            volumes.any(|volume| storage::has_class_of(&volume.object, claim))
        };
        let class = class.map(|class| &class.object).ok_or_else(|| match name {
            "" => "has no StorageClass, and matches no PersistentVolume".to_owned(),
            // The class of static volumes need not exist.
            _ if is_static() => format!("matches no PersistentVolume of the class {name}"),
            _ => format!("names the StorageClass {name}, which does not exist"),
        })?;
        let candidates = match class.provisioner.as_str() {
            LOCAL_DRIVER => {
                storage::local_size(claim)?;
                vec![VolumeCandidate {
                    name: storage::provisioned_name(claim),
                    terms: local_terms(claim, class),
                }]
            }
            _ if storage::awaits_import(claim) => return Err(AWAITS_DATA_PROBLEM.to_owned()),
            NO_PROVISIONER if storage::waits_for_consumer(class) => {
                let matching = self.matching_volumes(claim).into_iter();
                matching.map(candidate).collect()
            }
            NO_PROVISIONER => Vec::new(),
            _ => vec![self.to_be_provisioned(claim, class)?],
        };
        if candidates.is_empty() {
            return Err(format!("matches no PersistentVolume of the class {name}"));
        }
        Ok(ClaimLocation::OneOf(candidates))
    }

    /// Returns the volume that a CSI plugin would provision for the claim's first task.
    fn to_be_provisioned(
        &self,
        claim: &PersistentVolumeClaim,
        class: &StorageClass,
    ) -> Result<VolumeCandidate, String> {
        let driver = &class.provisioner;
        let name = storage::provisioned_name(claim);
        let data = self.volumes.get(&ObjectKey::new(VOLUME_NAMESPACE, &name));
        let is_selected = claim.annotations().contains_key(SELECTED_NODE_ANNOTATION);
        if claim
            .spec
            .as_ref()
            .is_some_and(|spec| spec.selector.is_some())
        {
            Err("has a selector, so no volume is provisioned for it".to_owned())
        } else if storage::has_data_source(claim) && self.has_csi_controller(driver) {
            Err(storage::DATA_SOURCE_PROBLEM.to_owned())
        } else if let Some(problem) =
            data.and_then(|volume| volume.object.status.as_ref()?.message.as_ref())
        {
            Err(format!("is not provisioned yet: {problem}"))
        } else if is_selected || !storage::waits_for_consumer(class) {
            let kind = if driver.contains('/') {
                "provisioner"
            } else {
                "CSI plugin"
            };
            Err(format!("waits for the {kind} {driver} to provision it"))
        } else {
            let terms = self.provisioning_terms(claim, class)?;
            Ok(VolumeCandidate { name, terms })
        }
    }

    /// Completes the tasks among these changes, and adds a change for each task whose claims they
    /// affect.
    pub(super) fn resolve_claims(&mut self, changes: &mut Vec<CacheChange>) {
        let mut claims = BTreeSet::new();
        for change in changes.iter_mut() {
            if let CacheChange::Task(delta) = change
                && let Some(resolved) = delta.new.as_ref().and_then(|task| self.resolved(task, &[]))
            {
                delta.new = self
                    .tasks
                    .replace_derived(resolved)
                    .and_then(|delta| delta.new);
            }
            claims.extend(self.affected_claims(change));
        }
        let tasks = claims.iter().flat_map(|claim| self.users_of(claim));
        let tasks: BTreeSet<ObjectKey> = tasks.map(|task| task.key.clone()).collect();
        for key in tasks {
            let task = self.tasks.get(&key).map(Arc::clone);
            let resolved = task.and_then(|task| self.resolved(&task, &[]));
            let delta = resolved.and_then(|task| self.tasks.replace_derived(task));
            changes.extend(delta.map(CacheChange::Task));
        }
    }

    /// Returns the claims that a change may bind, move, resize or block. Of the unbound ones, it has
    /// only those that a task names.
    #[allow(
        clippy::wildcard_enum_match_arm,
        reason = "no other kind concerns claims"
    )]
    pub(crate) fn affected_claims(&self, change: &CacheChange) -> Vec<ObjectKey> {
        let mut found = Vec::new();
        match change {
            CacheChange::Claim(delta) => found.push(delta.latest().key.clone()),
            CacheChange::Volume(delta) if &*delta.latest().key.namespace == VOLUME_NAMESPACE => {
                let volume = self.persistent_volume(&delta.latest().key.name);
                found.extend(volume.and_then(claim_key));
                let claim = delta
                    .latest()
                    .object
                    .annotations()
                    .get(PROVISIONING_ANNOTATION);
                found.extend(claim.and_then(|claim| ObjectKey::parse(claim)));
            }
            CacheChange::PersistentVolume(delta) => {
                found.extend(
                    delta
                        .versions()
                        .filter_map(|volume| claim_key(&volume.object)),
                );
            }
            _ => {}
        }
        if change.concerns_unbound_claims() {
            let used = self.index.claim_users.keys();
            let used = used.filter_map(|key| self.claims.get(key));
            let unbound = used.filter(|claim| !storage::is_bound(&claim.object));
            found.extend(unbound.map(|claim| claim.key.clone()));
        }
        found
    }

    /// Returns the task with what its claims now require, unless it has that already. `newer` are
    /// claims that the cache may lack.
    pub(super) fn resolved(
        &mut self,
        task: &CachedTask,
        newer: &[PersistentVolumeClaim],
    ) -> Option<CachedTask> {
        let mut rules = Vec::<ClaimRule>::new();
        let mut new_disk = Milli::default();
        for reference in &task.claims {
            if rules.iter().all(|rule| *rule.name != reference.claim_name) {
                let (rule, size) = self.resolve(task, reference, newer);
                rules.push(rule);
                new_disk = new_disk.checked_add(size).unwrap_or(Milli::MAX);
            }
        }
        if task.shape.claims().eq(&rules) && task.new_volume_disk == new_disk {
            return None;
        }
        let adjust = |resources: &mut Resources| {
            let own = resources.get(DISK).saturating_sub(task.new_volume_disk);
            resources.set(DISK, own.checked_add(new_disk).unwrap_or(Milli::MAX));
        };
        let mut resolved = task.clone();
        let mut shape = TaskShape::clone(&task.shape);
        adjust(&mut shape.resources);
        resolved.bound_resources.iter_mut().for_each(adjust);
        shape.rules.get_or_insert_default().claims = rules;
        (resolved.shape, resolved.new_volume_disk) = (self.shapes.intern(&shape), new_disk);
        Some(resolved)
    }

    /// Returns where a task can mount a claim, and the disk that it needs for a new Volume.
    fn resolve(
        &self,
        task: &CachedTask,
        reference: &ClaimReference,
        newer: &[PersistentVolumeClaim],
    ) -> (ClaimRule, Milli) {
        let claim = self.claims.get(&task.key.sibling(&reference.claim_name));
        let claim = claim.map(|claim| &claim.object).or_else(|| {
            let wanted = (Some(&*task.key.namespace), Some(&*reference.claim_name));
            newer.iter().find(|claim| {
                (
                    claim.metadata.namespace.as_deref(),
                    claim.metadata.name.as_deref(),
                ) == wanted
            })
        });
        let location = claim.ok_or("does not exist".to_owned()).and_then(|claim| {
            let pod_uid = task.pod.as_ref().map(|pod| pod.uid.as_str());
            storage::check_usable(claim, reference, pod_uid)?;
            self.locate_claim(claim)
        });
        let size = claim.and_then(|claim| self.new_volume_size(task, claim));
        let driver = claim.and_then(|claim| self.csi_driver_of(claim));
        let rule = ClaimRule {
            name: reference.claim_name.as_str().into(),
            location: location.unwrap_or_else(ClaimLocation::Blocked),
            csi: driver.map(|driver| CsiClaim {
                driver: driver.into(),
                key: task.key.sibling(&reference.claim_name),
            }),
        };
        (rule, size.unwrap_or_default())
    }

    /// A task's binding and the objects that it writes arrive on separate watches. The task pays for
    /// the new Volume until that has arrived, so that its space is never free in between.
    fn new_volume_size(&self, task: &CachedTask, claim: &PersistentVolumeClaim) -> Option<Milli> {
        let class = ObjectKey::new("", storage::class_name(claim));
        let name = storage::provisioned_name(claim);
        let is_new = match storage::volume_name(claim) {
            Some(bound) => task.is_active() && bound == name,
            None => true,
        };
        // The cache may still have the Volume that an import has taken from the claim.
        let data = self.volumes.get(&ObjectKey::new(VOLUME_NAMESPACE, &name));
        let is_charged = data.is_some_and(|data| {
            task.is_active() || self.agents.get(data.object.spec.agent.as_str()).is_some()
        });
        let is_local = self.storage_classes.get(&class)?.object.provisioner == LOCAL_DRIVER;
        if !is_new || !is_local || is_charged {
            return None;
        }
        storage::local_size(claim).ok()
    }
}

impl CacheChange {
    /// Whether the change may give any unbound claim a volume, or take one from it.
    #[must_use]
    pub(crate) fn concerns_unbound_claims(&self) -> bool {
        let Self::PersistentVolume(delta) = self else {
            return matches!(
                self,
                Self::StorageClass(_) | Self::CsiDriver(_) | Self::StorageCapacity(_)
            );
        };
        let mut versions = delta.versions();
        versions.any(|volume| storage::claim_ref(&volume.object).is_none_or(|to| to.uid.is_none()))
    }
}

fn is_lost(claim: &PersistentVolumeClaim) -> bool {
    let status = claim.status.as_ref();
    status.is_some_and(|status| status.phase.as_deref() == Some("Lost"))
}

fn candidate(volume: &PersistentVolume) -> VolumeCandidate {
    let terms = storage::node_terms(volume).map(<[_]>::to_vec);
    let source = volume.spec.as_ref().and_then(|spec| spec.csi.as_ref());
    VolumeCandidate {
        name: volume.metadata.name.clone().unwrap_or_default(),
        terms: match source.filter(|source| csi::is_driver(&source.driver)) {
            Some(source) => csi::with_driver(terms, &source.driver),
            None => terms,
        },
    }
}

fn claim_key(volume: &PersistentVolume) -> Option<ObjectKey> {
    let to = storage::claim_ref(volume)?;
    Some(ObjectKey::new(to.namespace.as_ref()?, to.name.as_ref()?))
}
