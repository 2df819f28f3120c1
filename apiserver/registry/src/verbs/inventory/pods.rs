//! Recreates a Pod that is newer than the snapshot, if the snapshot has its workload. The workload's
//! controller then keeps, counts or replaces it by its own rules.
//!
//! The Pod is made from the workload's template. The agent contributes its name, its revision and a few
//! fields of its containers, so it cannot name a Secret or a volume that the template does not have.

use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{DaemonSet, Deployment, ReplicaSet, StatefulSet};
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::core::v1::{Container, Node, Pod, PodSpec, ReplicationController};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::{Resource, ResourceExt};
use serde::de::DeserializeOwned;
use stoa_manifests::kinds::Task;
use stoa_manifests::kinds::agent_group::BORROWED;
use stoa_manifests::restore::{PodOrigin, RECOUNT_ANNOTATION, with_reported_fields};
use stoa_manifests::selector::tolerates;
use stoa_manifests::wire::KnownRun;
use stoa_manifests::workload::{self, JOB_FINALIZER, REVISION_LABEL, pod_from_template};
use stoa_objects::keys;

use super::{InventoryPlan, key_of, own_key};
use crate::verbs::{delete, paired};

/// On the template of a ReplicaSet that stands for a lost revision. It makes the template differ from the
/// Deployment's.
const LOST_REVISION_ANNOTATION: &str = "stoa.dev/lost-revision";

/// Keeps a batch of one run within the size of a transaction.
const REMOVED_PODS_MAX: usize = 200;

impl InventoryPlan<'_, '_> {
    /// Creates the Pod of a run, with a pending Task. Returns `None` if it cannot.
    pub(super) fn recreate_pod(&mut self, run: &KnownRun) -> Option<()> {
        let known = run
            .pod
            .as_ref()
            .filter(|pod| self.precedes_restore(Some(&pod.origin.created)))?;
        let origin = &known.origin;
        let (kind, name) = origin.workload.split_once('/')?;
        let scheduled = (kind == "Job")
            .then(|| self.record_scheduled_run(run, name))
            .flatten();
        let mut pod = match kind {
            _ if known.is_abandoned => None,
            "Job" => self.job_pod(run, name, origin, scheduled),
            _ if run.is_over => None,
            _ => self.replica(run, kind, name, origin),
        }?;
        pod.metadata.uid = Some(known.uid.clone());
        pod.metadata.creation_timestamp = Some(origin.created.clone());
        let spec = pod.spec.as_mut().filter(|spec| self.may_run(spec, run))?;
        spec.scheduling_gates = None;
        set_reported(&mut spec.containers, &known.containers);
        set_reported(
            spec.init_containers.get_or_insert_default(),
            &known.init_containers,
        );
        self.remove_predecessor(run, origin)?;
        let mut pod = self.create(&pod)?;
        let names = (&*run.namespace, &*run.name);
        if let Err(refused) =
            paired::pod::sync(self.staged, self.context, names, &mut Default::default())
        {
            tracing::warn!(%refused, "cannot create the Task of an adopted Pod");
            delete::remove(self.staged, &own_key(&pod));
            return None;
        }
        // Admission would look for the ControllerRevision, which may be newer than the snapshot too.
        if matches!(kind, "StatefulSet" | "DaemonSet") {
            pod.labels_mut()
                .insert(REVISION_LABEL.to_owned(), origin.revision.clone());
            self.put(&pod);
        }
        Some(())
    }

    /// Whether the scheduler could have given this agent such a Pod, and the run can go on.
    fn may_run(&self, spec: &PodSpec, run: &KnownRun) -> bool {
        let node = self.staged.peek::<Node>(&key_of::<Node>(None, self.name));
        let tolerations = spec.tolerations.as_deref().unwrap_or_default();
        let mut borrowed = self
            .agent
            .spec
            .taints
            .iter()
            .filter(|taint| taint.key == BORROWED);
        // Before its start, it may wait for a Volume that was lost before the agent saw it.
        let mut volumes = spec.volumes.iter().flatten();
        let has_claim = volumes
            .any(|volume| volume.persistent_volume_claim.is_some() || volume.ephemeral.is_some());
        // The claim may have got another volume while this agent was missing.
        let claims = spec
            .volumes
            .iter()
            .flatten()
            .filter_map(|volume| volume.persistent_volume_claim.as_ref());
        let mut agents =
            claims.filter_map(|claim| self.agent_of_claim(&run.namespace, &claim.claim_name));
        node.is_some_and(|node| workload::selects_node(spec, &node))
            && agents.all(|agent| agent == self.name)
            && borrowed.all(|taint| tolerates(tolerations, taint))
            && (run.started_us.is_some() || !has_claim)
    }

    /// Removes the Pod that had the run's name earlier. Returns `None` if a later one has it.
    fn remove_predecessor(&mut self, run: &KnownRun, origin: &PodOrigin) -> Option<()> {
        let Some(task) = self.read::<Task>(Some(&run.namespace), &run.name) else {
            return Some(());
        };
        let pod: Pod = self.read(Some(&run.namespace), &run.name)?;
        let is_earlier = PodOrigin::of(&task)?.workload == origin.workload
            && pod.creation_timestamp()? <= origin.created;
        is_earlier.then(|| {
            delete::remove(self.staged, &own_key(&pod));
            delete::remove(self.staged, &own_key(&task));
        })
    }

    /// Reads a workload of the run's namespace, unless it is being deleted.
    fn owner<K: Resource<DynamicType = ()> + DeserializeOwned>(
        &mut self,
        run: &KnownRun,
        name: &str,
    ) -> Option<K> {
        let owner: K = self.read(Some(&run.namespace), name)?;
        owner.meta().deletion_timestamp.is_none().then_some(owner)
    }

    /// Returns the Pod of a workload that keeps its Pods running.
    fn replica(
        &mut self,
        run: &KnownRun,
        kind: &str,
        name: &str,
        origin: &PodOrigin,
    ) -> Option<Pod> {
        let pod_name = run.name.clone();
        match kind {
            "Deployment" => {
                let deployment = self.owner(run, name)?;
                let set = self.ensure_replica_set(&deployment, &origin.revision)?;
                self.replica(run, "ReplicaSet", &set, origin)
            }
            "ReplicaSet" => {
                let set: ReplicaSet = self.owner(run, name)?;
                Some(pod_from_template(
                    &set,
                    set.spec.as_ref()?.template.as_ref()?,
                    pod_name,
                ))
            }
            "ReplicationController" => {
                let owner: ReplicationController = self.owner(run, name)?;
                Some(pod_from_template(
                    &owner,
                    owner.spec.as_ref()?.template.as_ref()?,
                    pod_name,
                ))
            }
            "DaemonSet" => {
                let set: DaemonSet = self.owner(run, name)?;
                let mut pod = pod_from_template(&set, &set.spec.as_ref()?.template, pod_name);
                workload::add_daemon_tolerations(pod.spec.as_mut()?);
                Some(pod)
            }
            "StatefulSet" => stateful_pod(&self.owner(run, name)?, pod_name),
            _ => None,
        }
    }

    /// Returns the name of the Deployment's ReplicaSet with this hash, and has all of them recounted.
    fn ensure_replica_set(&mut self, deployment: &Deployment, hash: &str) -> Option<String> {
        let namespace = deployment.namespace()?;
        let name = format!("{}-{hash}", deployment.name_any());
        match self.read::<ReplicaSet>(Some(&namespace), &name) {
            Some(set) if set.annotations().contains_key(RECOUNT_ANNOTATION) => return Some(name),
            Some(_) => {}
            None => {
                let mut set = workload::replica_set(deployment, name.clone(), hash);
                let metadata = set.spec.as_mut()?.template.as_mut()?.metadata.as_mut()?;
                let annotations = metadata.annotations.get_or_insert_default();
                annotations.insert(LOST_REVISION_ANNOTATION.to_owned(), hash.to_owned());
                self.create(&set)?;
            }
        }
        let prefix = keys::object(
            "apps",
            "replicasets",
            Some(&namespace),
            &deployment.name_any(),
        );
        let uid = deployment.uid()?;
        for key in self.staged.keys(&prefix) {
            let mut set: ReplicaSet = paired::read(self.staged, &key)?;
            if set.owner_references().iter().any(|owner| owner.uid == uid) {
                set.annotations_mut()
                    .insert(RECOUNT_ANNOTATION.to_owned(), "true".to_owned());
                // The Deployment waits for a status that counts the Pods of today.
                set.status.get_or_insert_default().observed_generation = None;
                self.put(&set);
            }
        }
        self.remove_pending_pods(&namespace, &deployment.name_any());
        Some(name)
    }

    /// Removes the Pods of a Deployment that has moved on, if they are not placed. They would start beside
    /// their successors, beyond the surge. One that an agent reports later is created again.
    fn remove_pending_pods(&mut self, namespace: &str, deployment: &str) {
        let workload = format!("Deployment/{deployment}");
        let keys = self
            .staged
            .keys(&key_of::<Task>(Some(namespace), deployment));
        let tasks = keys.iter().filter_map(|key| self.staged.peek::<Task>(key));
        let pending = tasks.filter(|task| {
            task.spec.agent.is_none()
                && PodOrigin::of(task).is_some_and(|origin| origin.workload == workload)
        });
        for task in Vec::from_iter(pending.take(REMOVED_PODS_MAX)) {
            for key in [
                key_of::<Pod>(Some(namespace), &task.name_any()),
                own_key(&task),
            ] {
                // The read fails the write if the task is placed meanwhile.
                if self.staged.read(&key).is_some() {
                    delete::remove(self.staged, &key);
                }
            }
        }
    }

    /// If the Job of this name is a CronJob's, keeps that from running it again. Returns the Job.
    fn record_scheduled_run(&mut self, run: &KnownRun, job: &str) -> Option<Job> {
        let (name, number) = job.rsplit_once('-')?;
        let number: i64 = number.parse().ok()?;
        let mut cron_job: CronJob = self.owner(run, name)?;
        // The name counts minutes or seconds.
        let possible = cron_job.creation_timestamp()?.0..=self.context.now;
        let times = [number.checked_mul(60)?, number].map(Timestamp::from_second);
        let time = times
            .into_iter()
            .flatten()
            .find(|time| possible.contains(time))?;
        let last = &mut cron_job.status.get_or_insert_default().last_schedule_time;
        *last = last.take().max(Some(Time(time)));
        self.put(&cron_job);
        Some(workload::scheduled_job(&cron_job, number, time.to_string()))
    }

    /// Returns the Pod of a Job. `scheduled` is created if the Job is missing.
    fn job_pod(
        &mut self,
        run: &KnownRun,
        name: &str,
        origin: &PodOrigin,
        scheduled: Option<Job>,
    ) -> Option<Pod> {
        let uid = Some(origin.revision.clone());
        let job = self.owner(run, name).or_else(|| {
            let mut job = scheduled?;
            job.metadata.uid.clone_from(&uid);
            self.create(&job)
        });
        let job = job.filter(|job| job.uid() == uid && !workload::is_array(job))?;
        let mut pod = pod_from_template(&job, &job.spec.as_ref()?.template, run.name.clone());
        pod.finalizers_mut().push(JOB_FINALIZER.to_owned());
        if let Some(index) = origin.index {
            workload::set_completion_index(&mut pod, &job, index);
        }
        Some(pod)
    }
}

/// Returns `None` for an ordinal beyond the set's replicas: scaling it down could delete its claims.
pub(super) fn stateful_pod(set: &StatefulSet, name: String) -> Option<Pod> {
    let spec = set.spec.as_ref()?;
    let ordinal: i64 = name
        .strip_prefix(&set.name_any())?
        .strip_prefix('-')?
        .parse()
        .ok()?;
    let first = i64::from(
        spec.ordinals
            .as_ref()
            .and_then(|ordinals| ordinals.start)
            .unwrap_or(0),
    );
    let mut pod = pod_from_template(set, &spec.template, name);
    workload::set_ordinal(&mut pod, spec, ordinal);
    (first..first + i64::from(spec.replicas?))
        .contains(&ordinal)
        .then_some(pod)
}

/// Replaces the template's containers with those that run. Otherwise the agent would change them in place.
fn set_reported(template: &mut Vec<Container>, running: &[Container]) {
    let merged = running.iter().map(|running| {
        let base = template
            .iter()
            .find(|container| container.name == running.name);
        with_reported_fields(base.cloned().unwrap_or_default(), running)
    });
    *template = merged.collect();
}
