//! `stoa scale`.

use futures::{StreamExt, stream};
use k8s_openapi::api::autoscaling::v1::Scale;
use serde_json::{Value, json};
use stoa_manifests::codec;

use super::apply::DryRun;
use super::selection::SelectionFlags;
use crate::apply::MERGE_PATCH;
use crate::cluster::{CliRequest, ClusterConnection, REQUESTS_MAX};
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliExitCode, CliResult};
use crate::kinds::DiscoveredKind;
use crate::output;
use crate::selection::{Selected, SelectionArgs, overlapped, read_all, write_all, write_order};
use crate::target::TargetObject;
use crate::wait::{self, WaitGoal, WaitTimeout};

/// Built-in kinds that a file with a scalable object often has too.
const WITHOUT_SCALE: [&str; 12] = [
    "ConfigMap",
    "CronJob",
    "DaemonSet",
    "Framework",
    "HorizontalPodAutoscaler",
    "Ingress",
    "Job",
    "Namespace",
    "ResourcePool",
    "Secret",
    "Service",
    "Task",
];

/// Flags of `scale`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    objects: SelectionFlags,
    /// Scale all objects of the kind in the namespace
    #[arg(long)]
    all: bool,
    /// Desired number of replicas
    #[arg(long, value_name = "N")]
    replicas: u32,
    /// Scale only if this is the current number of replicas
    #[arg(long, value_name = "N")]
    current_replicas: Option<u32>,
    /// Scale only if the object has this resourceVersion
    #[arg(long, value_name = "VERSION")]
    resource_version: Option<String>,
    /// Wait this long for the replicas of a workload to be available; 0s does not wait
    #[arg(
        long,
        default_value = "0s",
        allow_hyphen_values = true,
        value_name = "TIME"
    )]
    timeout: WaitTimeout,
    /// Only show what would happen
    #[arg(long, default_value = "none", num_args = 0..=1, require_equals = true, default_missing_value = "server", value_name = "WHERE")]
    dry_run: DryRun,
    #[command(flatten)]
    connect: ConnectionFlags,
}

/// Runs `scale`.
pub(crate) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    let selection = SelectionArgs {
        all: args.all,
        ..args.objects.args()
    };
    let mut selected = selection.objects(&args.connect.clone().or(outer)).await?;
    args.objects
        .skip_other_kinds(&mut selected, may_have_scale)?;
    selected.require_any()?;
    let Selected {
        cluster,
        targets,
        mut failure,
    } = selected;
    if args.resource_version.is_some() && targets.len() > 1 {
        return Err(
            CliError::usage("--resource-version applies to one object").hint("use one name")
        );
    }

    // kubectl passes over a name that does not exist, and stops at any other error. So the
    // preconditions are checked first, and nothing after such an error is written.
    let checks = targets.iter().map(|one| scale_patch(&cluster, one, &args));
    let mut checks = overlapped(REQUESTS_MAX, checks).zip(stream::iter(&targets));
    let mut patches = Vec::new();
    while let Some((patch, one)) = checks.next().await {
        let may_be_missing = !selection.words.is_empty() && may_have_scale(&one.kind);
        let is_passed_over =
            |error: &CliError| may_be_missing && error.code() == CliExitCode::NotFound;
        let stops = patch.as_ref().is_err_and(|error| !is_passed_over(error));
        patches.push((one, patch));
        if stops {
            break;
        }
    }
    drop(checks);

    let writes = patches.into_iter();
    let writes = writes.map(|(one, patch)| (write_order(one), scale(&cluster, one, &args, patch)));
    let scaled = write_all(writes, &mut failure).await;
    if args.dry_run == DryRun::None && !args.timeout.is_zero() {
        let deadline = args.timeout.deadline();
        let goal = WaitGoal::RolledOut;
        let waits = scaled.into_iter();
        read_all(waits.map(|one| wait::until(&cluster, one, &goal, deadline))).await?;
    }
    failure.result()
}

/// A custom resource may have the name of a built-in kind, and a scale of its own.
fn may_have_scale(kind: &DiscoveredKind) -> bool {
    let group = &*kind.group;
    let is_built_in = !group.contains('.') || ["stoa.dev", "networking.k8s.io"].contains(&group);
    !(is_built_in && WITHOUT_SCALE.contains(&&*kind.kind))
}

/// Checks the preconditions, and returns the patch of the object's scale.
async fn scale_patch(
    cluster: &ClusterConnection,
    one: &TargetObject,
    args: &Args,
) -> CliResult<Value> {
    if !may_have_scale(&one.kind) {
        let text = format!("{} has no replicas to scale", one.label());
        return Err(CliError::new(text).with_code(CliExitCode::NotFound));
    }
    let path = format!("{}/scale", one.path());
    let mut version = args.resource_version.clone();
    if args.current_replicas.is_some() || args.dry_run == DryRun::Client {
        let now = codec::from_value::<Scale>(&cluster.fetch(CliRequest::get(&path)).await?);
        let now = now.map_err(|e| CliError::new("cannot decode the scale").with_cause(e))?;
        let current = now.spec.and_then(|spec| spec.replicas).unwrap_or(0);
        if let Some(expected) = args.current_replicas
            && i64::from(current) != i64::from(expected)
        {
            let label = one.label();
            return Err(CliError::new(format!(
                "{label} has {current} replicas, not {expected}"
            )));
        }
        // Fail if another client scales the object concurrently.
        version = version.or(now.metadata.resource_version);
    }
    let mut patch = json!({"spec": {"replicas": args.replicas}});
    if let Some(version) = version {
        patch["metadata"] = json!({"resourceVersion": version});
    }
    Ok(patch)
}

async fn scale<'a>(
    cluster: &ClusterConnection,
    one: &'a TargetObject,
    args: &Args,
    patch: CliResult<Value>,
) -> CliResult<&'a TargetObject> {
    let patch = patch?;
    let path = format!("{}/scale?fieldManager=stoa-scale", one.path());
    let request = |path| CliRequest::patch(path, MERGE_PATCH, &patch);
    args.dry_run.send(cluster, path, request).await?;
    output::line(&format!("{} scaled{}", one.label(), args.dry_run.suffix()))?;
    Ok(one)
}
