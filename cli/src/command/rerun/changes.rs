//! What `stoa rerun` changes in a Task's spec or a Job's template.

use std::path::PathBuf;

use jiff::Timestamp;
use k8s_openapi::api::batch::v1::JobSpec;
use k8s_openapi::api::core::v1::{Container, EnvVar};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use stoa_manifests::duration::Span;
use stoa_manifests::kinds::TaskSpec;
use stoa_manifests::resources::{CPUS, DISK, MEM, ResourceList, canonical};
use stoa_manifests::workload::pod_has_peers;

use super::submission::SubmissionChanges;
use crate::command::job_script::{Allocation, JobScript, SbatchLines, variables};
use crate::command::run::docker_size_to_quantity;
use crate::exit::CliResult;
use crate::slurm::export::Export;

/// A Task runs again when its environment changes. This variable has the time of the request.
const RERUN_VARIABLE: &str = "STOA_RERUN";

const MEM_PREFIX: &str = "SLURM_MEM_PER_";

/// The remedies for the usual failures: a bug, and too little time, CPU, memory or disk space.
#[derive(Debug, Default, clap::Args)]
pub(super) struct RerunFlags {
    /// Replace the copy of the script that `stoa run --script` has made
    #[arg(long, value_name = "FILE")]
    script: Option<PathBuf>,
    /// Replace the files that `stoa run --send` has sent, also in the steps with --after-each that share them
    #[arg(long, value_name = "PATH")]
    pub(super) send: Option<PathBuf>,
    /// New CPU request, e.g. 4 or 500m
    #[arg(long, value_name = "N")]
    cpus: Option<String>,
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
    /// The name of the Upload with the new files, once they are sent.
    pub(super) files: Option<String>,
    cpus: Option<String>,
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
            files: None,
            cpus: flags.cpus,
            script,
            time: flags.time,
            mem: flags.mem.map(|size| docker_size_to_quantity(&size)),
            disk: flags.disk.map(|size| docker_size_to_quantity(&size)),
        })
    }

    pub(super) const fn has_any(&self) -> bool {
        let has_size = self.cpus.is_some() || self.mem.is_some() || self.disk.is_some();
        self.script.is_some() || self.time.is_some() || has_size
    }

    /// Returns the changes of an array that follows the named one. It has its own command and resources,
    /// but a colleague cannot run it again with its submitter's variables.
    pub(super) fn for_later_step(&self, shares_files: bool) -> Self {
        Self {
            requested_at: self.requested_at.clone(),
            export: self.export.clone(),
            files: self.files.clone().filter(|_| shares_files),
            ..Self::default()
        }
    }

    /// Returns each new size, after its resource's name in a Task and in a container.
    fn sizes(&self) -> impl Iterator<Item = (&str, &str, &str)> {
        let all = [
            (CPUS, "cpu", &self.cpus),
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
        if self.cpus.is_some() {
            replaced_options.extend(["cpus-per-task", "cpus-per-gpu"]);
        }
        SubmissionChanges {
            files: self.files.as_deref(),
            script: self.script.as_ref(),
            replaced_options,
            variables: None,
        }
    }

    /// Returns the variable that tells a script of its new memory. It replaces all that start with [`MEM_PREFIX`].
    fn mem_variable(&self) -> Option<(&'static str, String)> {
        Allocation::mem_variable(self.mem.as_deref()?)
    }

    /// Returns the variables that tell this script of its new CPUs.
    fn cpu_variables(
        &self,
        script: Option<&str>,
        nodes: Option<u32>,
    ) -> Vec<(&'static str, String)> {
        let Some((script, cpus)) = script.zip(self.cpus.as_deref()) else {
            return Vec::new();
        };
        Allocation::cpu_variables(SbatchLines::parse(script).unwrap_or_default(), cpus, nodes)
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
            // CPUs may be used beyond the request, unless they have a limit already.
            if resource != CPUS || spec.limits.iter().any(|(name, _)| canonical(name) == CPUS) {
                set_size(&mut spec.limits, resource, size);
            }
        }
        let script = spec.script().map(|script| script.text.as_str());
        for (name, value) in self.cpu_variables(script, None) {
            spec.env.insert(name.to_owned(), value);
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
        script: Option<&str>,
    ) -> Result<(), &'static str> {
        let has_peers = job.template.metadata.as_ref().is_some_and(pod_has_peers);
        let nodes = job.completions.filter(|_| has_peers);
        let pod = job.template.spec.get_or_insert_default();
        if let Some(time) = self.time {
            let seconds = time.ms().div_ceil(1_000).cast_signed();
            pod.active_deadline_seconds = Some(seconds);
            // A shorter deadline of the whole Job would stop the run again.
            job.active_deadline_seconds = job.active_deadline_seconds.map(|own| own.max(seconds));
        }
        if let Some(container) = pod.containers.first_mut() {
            for (name, value) in self.cpu_variables(script, nodes.map(i32::unsigned_abs)) {
                let env = container.env.get_or_insert_default();
                env.retain(|variable| variable.name != name);
                env.push(variables::literal(name, &value));
            }
        }
        if script.is_some()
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
            return Err("it has several containers, so --cpus, --mem and --disk do not apply");
        };
        for (_, resource, size) in self.sizes() {
            let resources = only.resources.get_or_insert_default();
            let amount = Quantity(size.to_owned());
            let mut limits = resources.limits.iter();
            if resource != "cpu" || limits.any(|limits| limits.contains_key(resource)) {
                let limits = resources.limits.get_or_insert_default();
                limits.insert(resource.to_owned(), amount.clone());
            }
            let requests = resources.requests.get_or_insert_default();
            requests.insert(resource.to_owned(), amount);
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
    use serde_json::json;
    use stoa_manifests::kinds::TaskStatus;
    use stoa_manifests::lifecycle::{is_outdated, process_at_bind};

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
            changes.apply_to_job(&mut job, None).unwrap();
            assert_eq!(job.active_deadline_seconds, expected);
        }
    }

    #[test]
    fn more_cpus_add_no_limit_and_reach_the_script() {
        let script = json!({"script": {"text": "#SBATCH -n 2 -c 1\ntrue"}});
        let spec = json!({"resources": {"cpus": "2"}, "submission": script});
        let mut spec: TaskSpec = serde_json::from_value(spec).unwrap();
        let changes = RerunChanges {
            cpus: Some("6".to_owned()),
            ..RerunChanges::default()
        };
        changes.apply_to_task(&mut spec).unwrap();
        assert_eq!(
            json!([spec.resources, spec.limits]),
            json!([{"cpus": "6"}, {}])
        );
        assert_eq!(spec.env["SLURM_CPUS_PER_TASK"], "3");
        assert_eq!(spec.env["SLURM_CPUS_ON_NODE"], "6");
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
