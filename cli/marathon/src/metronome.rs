//! Converts a job of Metronome, DC/OS's job scheduler, to a CronJob for each of its schedules.

use std::collections::BTreeMap;

use k8s_openapi::api::batch::v1::{CronJob, CronJobSpec, JobSpec, JobTemplateSpec};
use k8s_openapi::api::core::v1::Container;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::{Value, json};

use crate::chronos::interval::time_zone;
use crate::deployment::{labels_annotation, set_identity_variables};
use crate::field::SourceField;
use crate::name::{MarathonId, path_name};
use crate::ports::MarathonNetwork;
use crate::template::{self, TemplateBuilder};
use crate::{app, constraints, docker};

/// What Metronome's API adds to a job.
const STATUS_FIELDS: [&str; 3] = ["activeRuns", "history", "historySummary"];

/// Metronome's default for `startingDeadlineSeconds`.
const STARTING_DEADLINE_S: i32 = 900;

/// Metronome's default for `maxLaunchDelay`, which its API adds to every job.
const LAUNCH_DELAY_S: i32 = 3_600;

pub(crate) fn convert(job: &SourceField<'_>) -> Vec<Value> {
    job.skip(&STATUS_FIELDS);
    job.get("dependencies")
        .unsupported("no job starts another. Give it a schedule, or run both commands in one job");
    let id = job.get("id").required_text().unwrap_or_default();
    // The dots of an id are the slashes of Marathon's.
    let path = id.replace('.', "/");
    let mut annotations = BTreeMap::from([("stoa.dev/metronome-id".to_owned(), id)]);
    let description = job.get("description").text();
    annotations.extend(description.map(|text| ("stoa.dev/metronome-description".to_owned(), text)));
    annotations.extend(labels_annotation(job));
    let job_template = JobTemplateSpec {
        metadata: None,
        spec: Some(job_spec(job, path_name(&path))),
    };
    let cron_job = |path: &str, spec| {
        json!(CronJob {
            metadata: ObjectMeta {
                name: Some(path_name(path)),
                annotations: Some(annotations.clone()),
                ..ObjectMeta::default()
            },
            spec: CronJobSpec {
                job_template: job_template.clone(),
                ..spec
            },
            status: None,
        })
    };
    let schedules = job.get("schedules").items();
    if schedules.is_empty() {
        job.get("schedules").warn(format!(
            "there is none, so the CronJob is suspended; start a run with `kubectl create job NAME --from cronjob/{}`",
            path_name(&path)
        ));
        let never = CronJobSpec {
            schedule: "@yearly".to_owned(),
            suspend: Some(true),
            ..CronJobSpec::default()
        };
        return vec![cron_job(&path, never)];
    }
    let each = schedules.iter().enumerate().map(|(index, item)| {
        match (index, item.get("id").text().unwrap_or(index.to_string())) {
            (0, _) => cron_job(&path, schedule(item)),
            (_, id) => cron_job(&format!("{path}/{id}"), schedule(item)),
        }
    });
    each.collect()
}

fn schedule(item: &SourceField<'_>) -> CronJobSpec {
    item.skip(&["nextRunAt"]);
    let cron = item.get("cron");
    let schedule = cron.required_text().map(|text| cron_line(&text));
    let schedule =
        schedule.and_then(|line| line.map_or_else(|problem| cron.invalid(problem), Some));
    let zone = time_zone(&item.get("timezone"));
    let is_serial = item.get("concurrencyPolicy").choice(&["ALLOW", "FORBID"]) == Some("FORBID");
    let late_s = item.get("startingDeadlineSeconds").count();
    CronJobSpec {
        schedule: schedule.unwrap_or_default(),
        time_zone: zone.and_then(|zone| zone.iana_name().map(str::to_owned)),
        concurrency_policy: Some(if is_serial { "Forbid" } else { "Allow" }.to_owned()),
        starting_deadline_seconds: Some(late_s.unwrap_or(STARTING_DEADLINE_S).into()),
        suspend: (item.get("enabled").flag() == Some(false)).then_some(true),
        ..CronJobSpec::default()
    }
}

/// Metronome also has a year, calls Sunday 7 as well as 0, and requires both day fields to match.
fn cron_line(text: &str) -> Result<String, String> {
    let fields: Vec<_> = text.split_whitespace().collect();
    let ([minute, hour, day, month, weekdays] | [minute, hour, day, month, weekdays, "*"]) =
        fields[..]
    else {
        return Err(format!(
            "{text:?} must have five fields; a CronJob has no year"
        ));
    };
    let weekdays = weekdays
        .split(',')
        .map(|part| match part.strip_suffix("-7") {
            _ if matches!(part, "7" | "7-7") => "0".to_owned(),
            Some(first) => format!("{first}-6,0"),
            None => part.to_owned(),
        });
    let weekdays = weekdays.collect::<Vec<_>>().join(",");
    if [day, &weekdays]
        .iter()
        .all(|days| !matches!(*days, "*" | "?" | "*/1"))
    {
        return Err(format!(
            "{text:?} has no counterpart in Stoa; a CronJob runs if either day field matches, so \
             set one to * and test it in the command"
        ));
    }
    let line = format!("{minute} {hour} {day} {month} {weekdays}");
    match stoa_cron::Schedule::parse(&line) {
        Ok(_) => Ok(line),
        Err(error) => Err(format!(
            "{text:?} is not the schedule of a CronJob: {error}"
        )),
    }
}

fn job_spec(job: &SourceField<'_>, name: String) -> JobSpec {
    let run = job.get("run");
    let delay = run.get("maxLaunchDelay");
    if delay
        .count()
        .is_some_and(|delay_s| delay_s != LAUNCH_DELAY_S)
    {
        delay.warn("has no effect: a run waits until an agent has capacity");
    }
    let restart = run.get("restart");
    let retries = restart.get("policy").choice(&["NEVER", "ON_FAILURE"]) == Some("ON_FAILURE");
    // In Metronome it only ends the retries.
    let deadline = restart.get("activeDeadlineSeconds");
    let deadline_s = deadline.count().filter(|seconds| retries && *seconds > 0);
    if deadline_s.is_some() {
        deadline.warn("also stops an attempt that is still running at that time");
    }
    let mut pod = pod(job, name);
    pod.spec.restart_policy = Some(if retries { "OnFailure" } else { "Never" }.to_owned());
    JobSpec {
        backoff_limit: Some(if retries { i32::MAX } else { 0 }),
        active_deadline_seconds: deadline_s.map(i64::from),
        template: pod.build(),
        ..JobSpec::default()
    }
}

fn pod(job: &SourceField<'_>, name: String) -> TemplateBuilder {
    let run = job.get("run");
    let docker = run.get("docker");
    let ucr = run.get("ucr");
    let networks = run.get("networks");
    let has_image = docker.is_set() || ucr.is_set();
    let mut pod = TemplateBuilder::new("stoa.dev/metronome-job", name, has_image);
    pod.fetch(&run.get("artifacts"));
    pod.declare_secrets(&run.get("secrets"));
    let network = MarathonNetwork::from_list(&networks).unwrap_or(MarathonNetwork::Host);
    network.apply(&mut pod, &networks);
    let mut container = Container {
        name: "main".to_owned(),
        ..Container::default()
    };
    pod.task_variables(&mut container);
    let id = MarathonId::default().resolve(&job.get("id"));
    set_identity_variables(&mut container, &id, job);
    app::set_resources(&mut container, &run);
    app::set_command(&pod, &mut container, &run);
    template::set_task_user(&mut container, &run.get("user"));
    if docker.is_set() {
        docker.get("image").required_text();
        docker::image(&mut pod, &mut container, &docker);
        if ucr.is_set() {
            ucr.error("cannot be combined with docker");
        }
    } else if ucr.is_set() {
        set_ucr_image(&mut container, &ucr);
        // Mesos's own containerizer starts a command in the sandbox.
        let needs_sandbox = run.get("cmd").is_set() && !pod.uris.is_empty();
        container.working_dir = needs_sandbox.then(|| pod.sandbox().to_owned());
    }
    docker::job_volumes(&mut pod, &mut container, &run.get("volumes"));
    pod.environment(&mut container, &run.get("env"));
    constraints::convert(&mut pod, &run.get("placement").get("constraints"));
    let grace_s = run.get("taskKillGracePeriodSeconds").number(i32::MAX);
    pod.spec.termination_grace_period_seconds = grace_s.map(|seconds| seconds.ceil() as i64);
    pod.spec.containers.push(container);
    pod
}

fn set_ucr_image(container: &mut Container, ucr: &SourceField<'_>) {
    let image = ucr.get("image");
    container.image = image.get("id").required_text();
    image.get("kind").choice(&["docker"]);
    docker::set_pull_policy(container, &image.get("forcePull"));
    docker::set_privileged(container, &ucr.get("privileged"));
}
