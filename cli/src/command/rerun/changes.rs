//! What `stoa rerun` changes in a Task's spec or a Job's template.

use std::path::PathBuf;

use jiff::Timestamp;
use k8s_openapi::api::batch::v1::JobSpec;
use k8s_openapi::api::core::v1::{Container, EnvVar};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use manifests::duration::Span;
use manifests::kinds::TaskSpec;
use manifests::resources::{DISK, MEM, ResourceList, canonical};

use super::submission::SubmissionChanges;
use crate::command::job_script::{Allocation, JobScript, variables};
use crate::command::run::docker_size_to_quantity;
use crate::exit::CliResult;
use crate::slurm::export::Export;

/// A Task runs again when its environment changes. This variable has the time of the request.
const RERUN_VARIABLE: &str = "STOA_RERUN";

const MEM_PREFIX: &str = "SLURM_MEM_PER_";

/// The remedies for the usual failures: a bug, and too little time, memory or disk space.
#[derive(Debug, clap::Args)]
pub(super) struct RerunFlags {
    /// Replace the copy of the script that `stoa run --script` has made
    #[arg(long, value_name = "FILE")]
    script: Option<PathBuf>,
    /// New time limit of each run, e.g. 90min, 01:30:00 or 2-00:00:00
    #[arg(long, value_name = "TIME")]
    time: Option<Span>,
    /// New memory request and limit, e.g. 512m or 2Gi
    #[arg(short, long, visible_alias = "memory", value_name = "SIZE")]
    mem: Option<String>,
    /// New request and limit of disk space in the sandbox, e.g. 20Gi
    #[arg(long, value_name = "SIZE")]
    disk: Option<String>,
    /// Replace the submitter's umask and variables by yours: ALL, NONE, or e.g. DATA,SEED=1. Another user's job needs this
    #[arg(long, value_name = "LIST")]
    export: Option<Export>,
}

#[derive(Debug, Default)]
pub(super) struct RerunChanges {
    pub(super) requested_at: String,
    pub(super) export: Option<Export>,
    script: Option<JobScript>,
    time: Option<Span>,
    mem: Option<String>,
    disk: Option<String>,
}

impl RerunChanges {
    pub(super) fn new(flags: RerunFlags, now: Timestamp) -> CliResult<Self> {
        let script = flags.script.as_deref().map(JobScript::read).transpose()?;
        Ok(Self {
            requested_at: now.to_string(),
            export: flags.export,
            script,
            time: flags.time,
            mem: flags.mem.map(|size| docker_size_to_quantity(&size)),
            disk: flags.disk.map(|size| docker_size_to_quantity(&size)),
        })
    }

    pub(super) const fn has_any(&self) -> bool {
        self.script.is_some() || self.time.is_some() || self.mem.is_some() || self.disk.is_some()
    }

    /// Returns each new size, after its resource's name in a Task and in a container.
    fn sizes(&self) -> impl Iterator<Item = (&str, &str, &str)> {
        let all = [
            (MEM, "memory", &self.mem),
            (DISK, "ephemeral-storage", &self.disk),
        ];
        all.into_iter()
            .filter_map(|(own, of_container, size)| Some((own, of_container, size.as_deref()?)))
    }

    /// Returns the changes of the script. The caller adds those of the variables.
    pub(super) fn of_submission(&self) -> SubmissionChanges<'_> {
        let mut replaced_options = Vec::from_iter(self.time.map(|_| "time"));
        replaced_options.extend(self.export.as_ref().map(|_| "export"));
        if self.mem.is_some() {
            replaced_options.extend(["mem", "mem-per-cpu", "mem-per-gpu"]);
        }
        SubmissionChanges {
            script: self.script.as_ref(),
            replaced_options,
            variables: None,
        }
    }

    /// Returns the variable that tells a script of its new memory. It replaces all that start with [`MEM_PREFIX`].
    fn mem_variable(&self) -> Option<(&'static str, String)> {
        Allocation::mem_variable(self.mem.as_deref()?)
    }

    pub(super) fn apply_to_task(&self, spec: &mut TaskSpec) -> Result<(), &'static str> {
        spec.max_run_time = self.time.or(spec.max_run_time);
        if let Some(first) = spec.containers.first_mut() {
            let env = first.env.get_or_insert_default();
            env.retain(|it| it.name != RERUN_VARIABLE);
            env.push(EnvVar {
                name: RERUN_VARIABLE.to_owned(),
                value: Some(self.requested_at.clone()),
                value_from: None,
            });
            return self.apply_to_containers(&mut spec.containers);
        }
        spec.env
            .insert(RERUN_VARIABLE.to_owned(), self.requested_at.clone());
        for (resource, _, size) in self.sizes() {
            set_size(&mut spec.resources, resource, size);
            set_size(&mut spec.limits, resource, size);
        }
        if spec.script().is_some()
            && let Some((name, value)) = self.mem_variable()
        {
            spec.env.retain(|name, _| !name.starts_with(MEM_PREFIX));
            spec.env.insert(name.to_owned(), value);
        }
        Ok(())
    }

    pub(super) fn apply_to_job(
        &self,
        job: &mut JobSpec,
        has_script: bool,
    ) -> Result<(), &'static str> {
        let pod = job.template.spec.get_or_insert_default();
        if let Some(time) = self.time {
            let seconds = time.ms().div_ceil(1_000).cast_signed();
            pod.active_deadline_seconds = Some(seconds);
            // A shorter deadline of the whole Job would stop the run again.
            job.active_deadline_seconds = job.active_deadline_seconds.map(|own| own.max(seconds));
        }
        if has_script
            && let Some((name, value)) = self.mem_variable()
            && let Some(container) = pod.containers.first_mut()
        {
            let env = container.env.get_or_insert_default();
            env.retain(|variable| !variable.name.starts_with(MEM_PREFIX));
            env.push(variables::literal(name, &value));
        }
        self.apply_to_containers(&mut pod.containers)
    }

    fn apply_to_containers(&self, containers: &mut [Container]) -> Result<(), &'static str> {
        if self.sizes().next().is_none() {
            return Ok(());
        }
        let [only] = containers else {
            return Err("it has several containers, so --mem and --disk do not apply");
        };
        for (_, resource, size) in self.sizes() {
            let resources = only.resources.get_or_insert_default();
            for list in [&mut resources.requests, &mut resources.limits] {
                list.get_or_insert_default()
                    .insert(resource.to_owned(), Quantity(size.to_owned()));
            }
        }
        Ok(())
    }
}

/// Keeps the list's own name for the resource, because a list may have only one.
fn set_size(list: &mut ResourceList, resource: &str, size: &str) {
    let name = list
        .iter()
        .map(|(name, _)| name)
        .find(|name| canonical(name) == resource);
    let name = name.unwrap_or(resource).to_owned();
    list.insert(&name, size);
}

#[cfg(test)]
mod tests {
    use manifests::kinds::TaskStatus;
    use manifests::lifecycle::{is_outdated, process_at_bind};
    use serde_json::json;

    use super::*;

    #[test]
    fn every_form_of_task_runs_again() {
        for spec in [
            json!({"command": ["a"]}),
            json!({"containers": [{"name": "a"}, {"name": "b"}]}),
        ] {
            let mut spec: TaskSpec = serde_json::from_value(spec).unwrap();
            let status = TaskStatus {
                process: Some(process_at_bind(&spec, &TaskStatus::default())),
                ..TaskStatus::default()
            };
            RerunChanges::default().apply_to_task(&mut spec).unwrap();
            assert!(is_outdated(&spec, &status));
        }
    }

    #[test]
    fn more_time_also_raises_the_deadline_of_a_job() {
        let changes = RerunChanges {
            time: Some(Span::from_secs(60)),
            ..RerunChanges::default()
        };
        for (own, expected) in [(None, None), (Some(5), Some(60)), (Some(90), Some(90))] {
            let mut job = JobSpec {
                active_deadline_seconds: own,
                ..JobSpec::default()
            };
            changes.apply_to_job(&mut job, false).unwrap();
            assert_eq!(job.active_deadline_seconds, expected);
        }
    }

    #[test]
    fn more_memory_also_raises_the_default_limit() {
        let spec = json!({"resources": {"memory": "32Mi"}, "limits": {"mem": "1Gi"}});
        let mut spec: TaskSpec = serde_json::from_value(spec).unwrap();
        let changes = RerunChanges {
            mem: Some("4Gi".to_owned()),
            ..RerunChanges::default()
        };
        changes.apply_to_task(&mut spec).unwrap();
        assert_eq!(
            json!([spec.resources, spec.limits]),
            json!([{"memory": "4Gi"}, {"mem": "4Gi"}])
        );
    }
}
