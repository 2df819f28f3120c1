//! `PilotTemplate`: what an array's Job says about its pilots.

use k8s_openapi::api::batch::v1::{Job, JobSpec};
use k8s_openapi::api::core::v1::{Container, Taint, Toleration};
use serde_json::json;
use stoa_manifests::accept::POOL_ANNOTATION;
use stoa_manifests::kinds::gpu::GpuSelector;
use stoa_manifests::resources::{GPUS, Milli, canonical};
use stoa_manifests::selector::tolerates;

use super::results::counts_disruptions;
use crate::cache::WorkloadCache;
use crate::controller::short_hash;
use crate::endpoint_task::EndpointTask;
use crate::object::{ApiObject, ObjectKey};

/// The annotation of a template with the files that the agent fetches into the sandbox.
const URIS_ANNOTATION: &str = "stoa.dev/uris";

/// It is kept until the Job changes, because the template may have a long script.
#[derive(Debug)]
pub(super) struct PilotTemplate {
    pub job_uid: String,
    pub hash: String,
    /// It is equal for the arrays of a namespace whose pilots wait for the same capacity.
    pub demand: String,
    pub has_gpus: bool,
    /// Whether an index would find what the one before it has left in a volume or a fetched file, or
    /// would get its GPU although that may be broken.
    pub needs_pilot_per_index: bool,
    /// Whether an index that may have started must not simply start again. A pilot then holds one
    /// index at a time, so that its loss leaves only that one in doubt.
    pub counts_disruptions: bool,
    /// The size of the template and of the Job's annotations, which each write of the Job repeats.
    pub bytes: usize,
    tolerations: Vec<Toleration>,
}

impl PilotTemplate {
    pub(super) fn new(job: &Job, spec: &JobSpec) -> Self {
        let mut template = spec.template.clone();
        let pod = template.spec.get_or_insert_default();
        // A longer time limit is passed on to the pilots that run.
        pod.active_deadline_seconds = None;
        let mut volumes = pod.volumes.iter().flatten();
        let has_empty_dir = volumes.any(|volume| volume.empty_dir.is_some());
        let has_gpus = pod.containers.iter().any(requests_gpus);
        let tolerations = pod.tolerations.clone().unwrap_or_default();
        let resources = pod.containers.first().map(|container| &container.resources);
        let placement = json!([
            resources,
            pod.node_selector,
            pod.affinity,
            pod.tolerations,
            pod.volumes,
            pod.priority_class_name,
            pod.scheduler_name,
        ]);

        let annotations = template
            .metadata
            .as_ref()
            .and_then(|metadata| metadata.annotations.as_ref());
        let has_uris = annotations.is_some_and(|all| all.contains_key(URIS_ANNOTATION));
        let choices = [
            POOL_ANNOTATION,
            GpuSelector::MODEL_ANNOTATION,
            GpuSelector::MEMORY_ANNOTATION,
        ];
        let choices = choices.map(|key| annotations.and_then(|all| all.get(key)));
        let demand = short_hash(json!([placement, choices]).to_string().as_bytes());
        let text = json!(template).to_string();
        let job_annotations = job.metadata.annotations.iter().flatten();
        Self {
            job_uid: job.uid().to_owned(),
            hash: short_hash(text.as_bytes()),
            demand: format!("{}/{demand}", job.namespace()),
            has_gpus,
            needs_pilot_per_index: has_empty_dir || has_uris || has_gpus,
            counts_disruptions: counts_disruptions(spec),
            bytes: text.len() + job_annotations.map(|(_, value)| value.len()).sum::<usize>(),
            tolerations,
        }
    }

    /// Whether the pilot's agent would get no new pilot.
    pub(super) fn is_agent_closed(&self, task: &EndpointTask, cache: &WorkloadCache) -> bool {
        let name = task.spec.agent.as_deref().unwrap_or_default();
        cache
            .agents
            .object(&ObjectKey::new("", name))
            .is_some_and(|agent| {
                let mut taints = agent.spec.taints.iter();
                agent.spec.unschedulable
                    || agent.spec.drain.is_some()
                    || taints.any(|taint| self.is_repelled(task, taint, cache))
            })
    }

    fn is_repelled(&self, task: &EndpointTask, taint: &Taint, cache: &WorkloadCache) -> bool {
        if taint.effect == "PreferNoSchedule" || tolerates(&self.tolerations, taint) {
            return false;
        }
        let key = ObjectKey::new(task.namespace(), &task.spec.framework);
        let framework = cache.frameworks.object(&key);
        if framework.is_some_and(|framework| tolerates(&framework.spec.tolerations, taint)) {
            return false;
        }
        let mut pools = cache.pools_of(&key);
        !pools.any(|pool| tolerates(&pool.spec.tolerations, taint))
    }
}

fn requests_gpus(container: &Container) -> bool {
    let resources = container.resources.iter();
    let lists = resources.flat_map(|own| own.limits.iter().chain(&own.requests));
    lists.flatten().any(|(name, amount)| {
        canonical(name) == GPUS && amount.0.parse::<Milli>().is_ok_and(|count| count.get() > 0)
    })
}
