//! Converts a Chronos job to a CronJob, or to a Job if it runs once and at once.

pub(crate) mod interval;

use std::collections::BTreeMap;

use k8s_openapi::api::batch::v1::{CronJob, CronJobSpec, Job, JobSpec, JobTemplateSpec};
use k8s_openapi::api::core::v1::Container;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::{Value, json};

use crate::field::SourceField;
use crate::name::path_name;
use crate::ports::MarathonNetwork;
use crate::template::{self, MesosAmounts, TemplateBuilder, escape, set_variable};
use crate::{constraints, docker};

/// The resources of a job that names none, or 0.
const DEFAULT_AMOUNTS: MesosAmounts = MesosAmounts {
    cpus: 0.1,
    mem: 128.0,
    disk: 256.0,
    gpus: 0,
};

/// What Chronos's API adds to a job.
const STATUS_FIELDS: [&str; 5] = [
    "successCount",
    "errorCount",
    "errorsSinceLastSuccess",
    "lastSuccess",
    "lastError",
];

pub(crate) fn convert(job: &SourceField<'_>) -> Value {
    job.skip(&STATUS_FIELDS);
    reject_unsupported(job);
    let name = job.get("name").required_text().unwrap_or_default();
    let name = name.trim().to_owned();
    if !name
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || " _.-#".contains(c))
    {
        job.get("name").error(format!(
            "{name:?} is not a job's name: use letters, digits, '_', '.' and '-'"
        ));
    }
    let pod = template(job, &name);
    let mut annotations = notes(job);
    let schedule = interval::convert(
        &job.get("schedule"),
        &job.get("scheduleTimeZone"),
        &mut annotations,
    );
    let metadata = ObjectMeta {
        name: Some(pod.name.clone()),
        annotations: Some(annotations),
        ..ObjectMeta::default()
    };
    let suspend = job.get("disabled").flag().filter(|disabled| *disabled);
    let spec = JobSpec {
        backoff_limit: Some(job.get("retries").count().unwrap_or(2)),
        active_deadline_seconds: job
            .get("maxCompletionTime")
            .count()
            .filter(|s| *s > 0)
            .map(i64::from),
        template: pod.build(),
        ..JobSpec::default()
    };
    let late_s = interval::seconds(&job.get("epsilon")).unwrap_or(60);
    let policy = if job.get("concurrent").flag() == Some(true) {
        "Allow"
    } else {
        "Forbid"
    };
    let Some((schedule, time_zone)) = schedule else {
        let spec = Some(JobSpec { suspend, ..spec });
        return json!(Job {
            metadata,
            spec,
            status: None
        });
    };
    let spec = CronJobSpec {
        schedule,
        time_zone,
        suspend,
        concurrency_policy: Some(policy.to_owned()),
        starting_deadline_seconds: Some(late_s),
        job_template: JobTemplateSpec {
            metadata: None,
            spec: Some(spec),
        },
        ..CronJobSpec::default()
    };
    json!(CronJob {
        metadata,
        spec,
        status: None
    })
}

/// Returns the annotations that keep what describes the job to people.
fn notes(job: &SourceField<'_>) -> BTreeMap<String, String> {
    let notes = [
        ("name", "name"),
        ("owner", "owner"),
        ("ownerName", "owner-name"),
        ("description", "description"),
    ];
    let notes = notes.into_iter().filter_map(|(field, key)| {
        Some((format!("stoa.dev/chronos-{key}"), job.get(field).text()?))
    });
    notes.collect()
}

fn reject_unsupported(job: &SourceField<'_>) {
    // It only affects the jobs that have this one as a parent.
    job.skip(&["softError"]);
    for (key, advice) in [
        (
            "async",
            "a run ends when its command exits, so let the command wait for its work",
        ),
        (
            "highPriority",
            "remove it, and set priorityClassName in the converted Pod",
        ),
        (
            "dataProcessingJobType",
            "nothing counts processed elements, so remove it",
        ),
    ] {
        if job.get(key).flag() == Some(true) {
            job.get(key).unsupported(advice);
        }
    }
    job.get("parents")
        .unsupported("no job starts another. Give it a schedule, or run both commands in one job");
    for key in ["executor", "executorFlags", "taskInfoData"] {
        job.get(key).unsupported("run the program with command");
    }
    job.get("container")
        .get("networkInfos")
        .unsupported("a Pod joins the one Pod network, so remove it");
}

fn template(job: &SourceField<'_>, name: &str) -> TemplateBuilder {
    let source = job.get("container");
    let mut pod = TemplateBuilder::new(
        "stoa.dev/chronos-job",
        path_name(name),
        source.get("image").is_set(),
    );
    pod.fetch(&job.get("fetch"));
    pod.fetch(&job.get("uris"));
    source.get("type").choice(&["DOCKER", "MESOS"]);
    source.skip(&["networkName"]);
    let network = MarathonNetwork::from_docker(&source.get("network"));
    network
        .unwrap_or(MarathonNetwork::Host)
        .apply(&mut pod, &source.get("network"));
    let mut container = Container {
        name: "main".to_owned(),
        ..Container::default()
    };
    let read = DEFAULT_AMOUNTS.read(job);
    let or = |amount: f64, default| if amount > 0.0 { amount } else { default };
    let amounts = MesosAmounts {
        cpus: or(read.cpus, DEFAULT_AMOUNTS.cpus),
        mem: or(read.mem, DEFAULT_AMOUNTS.mem),
        disk: or(read.disk, DEFAULT_AMOUNTS.disk),
        ..read
    };
    amounts.apply(&mut container, None);
    pod.task_variables(&mut container);
    for (variable, value) in [
        ("CHRONOS_JOB_NAME", escape(name)),
        (
            "CHRONOS_JOB_OWNER",
            escape(&job.get("owner").text().unwrap_or_default()),
        ),
        ("CHRONOS_RESOURCE_CPU", format!("{:?}", amounts.cpus)),
        ("CHRONOS_RESOURCE_MEM", format!("{:?}", amounts.mem)),
        ("CHRONOS_RESOURCE_DISK", format!("{:?}", amounts.disk)),
        ("mesos_task_id", "$(STOA_TASK)".to_owned()),
    ] {
        set_variable(&mut container, variable, value);
    }
    set_command(&pod, &mut container, job);
    template::set_task_user(&mut container, &job.get("runAsUser"));
    docker::image(&mut pod, &mut container, &source);
    docker::job_volumes(&mut pod, &mut container, &source.get("volumes"));
    for item in job.get("environmentVariables").items() {
        let name = item.get("name").required_text().unwrap_or_default();
        set_variable(&mut container, &name, pod.literal(&item.get("value")));
    }
    constraints::convert(&mut pod, &job.get("constraints"));
    pod.spec.containers.push(container);
    pod.spec.restart_policy = Some("Never".to_owned());
    pod
}

fn set_command(pod: &TemplateBuilder, container: &mut Container, job: &SourceField<'_>) {
    let command = job.get("command");
    let arguments = pod.words(&job.get("arguments"));
    let has_shell = job.get("shell").flag() != Some(false);
    let text = pod.literal(&command);
    if text.contains("CHRONOS_JOB_RUN_") {
        command.error("CHRONOS_JOB_RUN_TIME and CHRONOS_JOB_RUN_ATTEMPT have no counterpart in Stoa; use `date`, and $STOA_TASK to name the run");
    }
    if text.is_empty() {
        if !pod.has_image {
            command.error("a job needs command or container.image");
        }
        container.args = arguments;
    } else if has_shell {
        let words: Vec<_> = std::iter::once(text)
            .chain(arguments.into_iter().flatten())
            .collect();
        container.command = Some(vec!["/bin/sh".to_owned(), "-c".to_owned(), words.join(" ")]);
    } else {
        (container.command, container.args) = (Some(vec![text]), arguments);
    }
}
