//! `stoa apply`.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::ValueEnum;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::api::storage::v1::StorageClass;
use serde_json::Value;
use stoa_client::Api;
use stoa_manifests::codec;
use stoa_manifests::kinds::{API_VERSION, Reservation, ReservationStatus, StoaKindInfo};
use stoa_manifests::{storage, validate};
use tokio::time::Instant;

use crate::apply::{self, Applied, Options};
use crate::cluster::{CliRequest, ClusterConnection, with_query};
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliExitCode, CliResult};
use crate::header::{ObjectHeader, ObjectIdentity};
use crate::kinds::Kinds;
use crate::output::{self, OutputFormat};
use crate::progress::{ProgressDisplay, ProgressTarget, TrackedKey};
use crate::selection::read_all;
use crate::source::{
    FieldValidationArg, LoadedManifests, ManifestFlags, ManifestObject, require_objects,
};
use crate::wait::{self, WaitTimeout};

/// Timeout for the initial list of tasks, independent of `--timeout`.
const FIRST_LIST_TIMEOUT: Duration = Duration::from_secs(10);

/// Flags of `apply`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    manifests: ManifestFlags,
    /// Fail if the objects do not fit into one transaction, instead of applying them in steps
    #[arg(long)]
    atomic: bool,
    /// Use server-side apply, which tracks the owner of each field
    #[arg(long)]
    server_side: bool,
    /// With --server-side: take ownership of fields that other managers own
    #[arg(long, requires = "server_side")]
    force_conflicts: bool,
    /// Wait until tasks and Jobs have finished, workloads have rolled out and other objects are ready, or for CONDITION on each object
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "", value_name = "CONDITION")]
    wait: Option<String>,
    /// How long to wait; 0s checks once, a negative value waits a week
    #[arg(
        long,
        default_value = "5m",
        requires = "wait",
        allow_hyphen_values = true,
        value_name = "TIME"
    )]
    timeout: WaitTimeout,
    /// Only show what would happen, validated locally (client) or by the server
    #[arg(long, default_value = "none", num_args = 0..=1, default_missing_value = "client", value_name = "WHERE")]
    dry_run: DryRun,
    /// How to handle unknown fields
    #[arg(long, default_value = "strict", value_name = "HOW")]
    validate: FieldValidationArg,
    /// Apply the valid documents even if others are invalid (the exit code is still 1)
    #[arg(long)]
    continue_on_error: bool,
    /// Output format: yaml, json, name or jsonpath=TEMPLATE
    #[arg(short, long, value_name = "FORM")]
    output: Option<OutputFormat>,
    #[command(flatten)]
    connect: ConnectionFlags,
}

/// The dry-run mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum DryRun {
    /// No dry run.
    None,
    /// Validate locally, without contacting a server.
    Client,
    /// Send the request to the server, which does not persist it.
    Server,
}

impl DryRun {
    /// Returns what follows the line about a write.
    pub(crate) const fn suffix(self) -> &'static str {
        match self {
            Self::None => "",
            Self::Client => " (client dry run)",
            Self::Server => " (server dry run)",
        }
    }

    /// Sends the write that `request` builds for a path, as far as this mode allows.
    pub(crate) async fn send(
        self,
        cluster: &ClusterConnection,
        path: String,
        request: impl FnOnce(String) -> CliRequest,
    ) -> CliResult {
        let path = match self {
            Self::None => path,
            Self::Client => return Ok(()),
            Self::Server => with_query(&path, &[("dryRun", "All")]),
        };
        cluster.write(request(path)).await.map(drop)
    }
}

/// Runs `apply`.
pub(crate) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    let connect = args.connect.clone().or(outer);
    let loaded = if args.atomic {
        args.manifests.load_for_transaction(args.validate)?
    } else {
        args.manifests.load(args.validate)?
    };
    let bad = check_manifests(&loaded, args.continue_on_error)?;
    if args.dry_run == DryRun::Client {
        print_client_dry_run(&loaded.objects, args.output.as_ref())?;
        return bad.map_or(Ok(()), Err);
    }
    let cluster = connect.cluster().await?;
    let options = Options {
        atomic: args.atomic,
        server_side: args.server_side,
        force_conflicts: args.force_conflicts,
        dry_run: args.dry_run == DryRun::Server,
        continue_on_error: args.continue_on_error,
        quiet: false,
        validation: args.validate,
    };
    let form = args.output.clone();
    let suffix = args.dry_run.suffix();
    let mut on_applied = |one: &Applied| match &form {
        None => output::line(&one.result_line(suffix)),
        Some(_) => Ok(()),
    };
    let locations = loaded.objects.iter().map(|given| given.location.clone());
    let positions: BTreeMap<_, usize> = locations.zip(0..).collect();
    let mut applied = apply::apply_all(&cluster, loaded.objects, options, &mut on_applied).await?;
    if let Some(form) = &form {
        // A script finds an object by its position in the file.
        applied.sort_by_key(|one| positions.get(&one.location));
        print(&applied, form)?;
    }
    if matches!(args.dry_run, DryRun::None)
        && let Some(condition) = &args.wait
    {
        wait_for_applied(&cluster, &applied, condition, args.timeout.deadline()).await?;
    }
    bad.map_or(Ok(()), Err)
}

/// Prints the manifests' warnings and errors. Invalid documents fail immediately, or, with
/// `continue_on_error`, are returned as an error to report after the valid ones are applied.
pub(crate) fn check_manifests(
    loaded: &LoadedManifests,
    continue_on_error: bool,
) -> CliResult<Option<CliError>> {
    let Some(count) = loaded.report_problems() else {
        return require_objects(&loaded.objects).map(|()| None);
    };
    if continue_on_error {
        let good = loaded.objects.len();
        return Ok(Some(CliError::new(format!(
            "{count}; the {good} valid documents were applied"
        ))));
    }
    Err(
        CliError::new(format!("{count} in the manifests; nothing was applied"))
            .hint(apply::FIX_OR_CONTINUE),
    )
}

fn print_client_dry_run(objects: &[ManifestObject], form: Option<&OutputFormat>) -> CliResult {
    let kinds = Kinds::built_in();
    for given in objects {
        output::warn(&server_warnings(given));
        let object = &given.object;
        let label = match kinds.for_object(object) {
            Some(kind) => kind.label(),
            None => ObjectHeader::of(object).kind_label(),
        };
        match form {
            None => {
                let name = ObjectIdentity::of(object).name;
                output::line(&format!("{label}/{name} applied (client dry run)"))?;
            }
            Some(form) => form.print(object, &label)?,
        }
    }
    Ok(())
}

/// Returns those of a server's warnings that depend only on the object.
fn server_warnings(given: &ManifestObject) -> Vec<String> {
    let header = ObjectHeader::of(&given.object);
    if header.api_version != API_VERSION {
        return Vec::new();
    }
    let warnings = validate::warnings(header.kind, &given.object);
    let locate = |text: &String| format!("{}: {text}", given.location);
    warnings.iter().map(locate).collect()
}

fn print(applied: &[Applied], form: &OutputFormat) -> CliResult {
    match (form, applied) {
        (OutputFormat::Yaml(_) | OutputFormat::Json(_) | OutputFormat::JsonPath(_), [one]) => {
            form.print(&one.object, "")
        }
        (OutputFormat::Yaml(_) | OutputFormat::Json(_) | OutputFormat::JsonPath(_), _) => {
            let items: Vec<_> = applied.iter().map(|one| one.object.clone()).collect();
            form.print_manifests(&items)
        }
        (OutputFormat::Wide | OutputFormat::Name, _) => applied
            .iter()
            .try_for_each(|one| form.print(&one.object, &one.kind.label())),
    }
}

async fn wait_for_applied(
    cluster: &ClusterConnection,
    applied: &[Applied],
    condition: &str,
    deadline: Instant,
) -> CliResult {
    let waits = applied.iter().map(async |applied| {
        let goal = match condition {
            "" if applied.kind.kind == "PersistentVolumeClaim" => {
                claim_condition(cluster, &applied.object).await
            }
            "" if starts_later(&applied.object) => {
                Some(format!("condition={}", ReservationStatus::CONFIRMED))
            }
            "" => default_condition(&applied.kind.kind),
            text => Some(text.to_owned()),
        };
        if let Some(goal) = goal {
            let goal: wait::WaitGoal = goal.parse().map_err(CliError::usage)?;
            wait::until(cluster, &applied.target()?, &goal, deadline).await?;
        }
        Ok(())
    });
    read_all(waits).await?;
    if condition.is_empty() {
        wait_for_tasks(cluster, applied, deadline).await
    } else {
        Ok(())
    }
}

/// Whether the object is a Reservation whose start is still ahead.
fn starts_later(object: &Value) -> bool {
    let is_reservation = ObjectHeader::of(object).kind == "Reservation";
    let reservation = is_reservation.then(|| codec::from_value::<Reservation>(object).ok());
    let start = reservation.flatten().and_then(|it| it.spec.starts_at);
    start.is_some_and(|at| at.0 > crate::ambient::now())
}

/// Returns the condition that a bare `--wait` waits for. Tasks have none: they are followed until
/// they finish.
fn default_condition(kind: &str) -> Option<String> {
    let ready = match kind {
        "CustomResourceDefinition" => Some("Established"),
        _ => StoaKindInfo::lookup(kind)?.ready_condition,
    };
    ready.map(|condition| format!("condition={condition}"))
}

/// Returns the condition that a claim is bound, unless its class may wait for a task.
async fn claim_condition(cluster: &ClusterConnection, claim: &Value) -> Option<String> {
    let claim = codec::from_value::<PersistentVolumeClaim>(claim).ok()?;
    let name = storage::class_name(&claim);
    if !name.is_empty() {
        let classes = Api::<StorageClass>::all(cluster.client().clone());
        let class = classes.get_opt(name).await.ok()?;
        if class.as_ref().is_some_and(storage::waits_for_consumer) {
            return None;
        }
    }
    Some("jsonpath={.status.phase}=Bound".to_owned())
}

/// Waits for the applied tasks to finish, and for the workloads to roll out or finish. For an updated
/// task, waits for its new run.
async fn wait_for_tasks(
    cluster: &ClusterConnection,
    applied: &[Applied],
    deadline: Instant,
) -> CliResult {
    let goals = applied.iter();
    let goals: Vec<_> = goals
        .filter_map(|one| {
            let mut found = progress_target(&one.object, one.namespace())?;
            if let ProgressTarget::Group(_, uid, _) = &mut found {
                *uid = ObjectIdentity::of(&one.object).uid.map(str::to_owned);
            }
            Some(found)
        })
        .collect();
    let mut progress = ProgressDisplay::start(vec![cluster.clone()], goals);
    progress.follow_workloads(applied.iter().map(|one| &one.object));
    if progress.is_empty() {
        return Ok(());
    }
    // Check once even if the timeout is zero.
    progress.wait_for_initial_list(FIRST_LIST_TIMEOUT).await;
    let mut done = progress.is_done().await;
    while !done && Instant::now() < deadline {
        let step = tokio::time::timeout_at(deadline, progress.step()).await;
        done = step.unwrap_or(false);
    }
    Box::pin(progress.finish()).await;
    if !done {
        let text = format!("timed out waiting for {} to finish", progress.noun());
        return Err(CliError::new(text)
            .with_code(CliExitCode::Timeout)
            .hint(progress.unfinished().join("\n")));
    }
    let failures = progress.failures();
    if failures.is_empty() {
        return output::line(&progress.summary());
    }
    let lines: Vec<_> = failures
        .iter()
        .map(|e| format!("{}: {}", e.subject, e.reason))
        .collect();
    Err(CliError::new(progress.summary()).hint(lines.join("\n")))
}

/// Returns what to wait for in this object: a task, the task of a Pod, or the tasks of a group.
pub(crate) fn progress_target(object: &Value, namespace: &str) -> Option<ProgressTarget> {
    let key = |name: String| TrackedKey {
        namespace: namespace.to_owned(),
        name,
    };
    let name = ObjectIdentity::of(object).name;
    match ObjectHeader::of(object).kind {
        "Task" | "Pod" => Some(ProgressTarget::Task(key(name.to_owned()))),
        "TaskGroup" => {
            let members = object["spec"]["tasks"].as_array().into_iter().flatten();
            let members = members.filter_map(|member| {
                let spec = codec::from_value(&member["spec"]);
                let member = member["name"].as_str()?;
                Some((key(format!("{name}-{member}")), spec.ok()))
            });
            Some(ProgressTarget::Group(
                key(name.to_owned()),
                None,
                members.collect(),
            ))
        }
        _ => None,
    }
}
