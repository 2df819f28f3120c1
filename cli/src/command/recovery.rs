//! `stoa recovery`: lists what a restore holds, and keeps or discards it.

use clap::Subcommand;
use k8s_openapi::api::core::v1::Event;
use serde_json::json;
use stoa_manifests::kinds::Task;
use stoa_manifests::kinds::recovery::{RecoveryState, RecoveryStateSpec, RecoveryStatus};
use stoa_manifests::restore::{HOLD_LABEL, TASK_UNKNOWN, VOLUME_UNKNOWN};
use stoa_why::restore::{DifferenceState, RestoreDifference};

use crate::apply::MERGE_PATCH;
use crate::cluster::{CliRequest, ClusterConnection, decode, items};
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliExitCode, CliResult};
use crate::output::{self, Grid, OutputFormat};
use crate::selection::report_no_match;

const STATE_PATH: &str = "/apis/stoa.dev/v1/recoverystates/cluster";

/// Flags of `recovery`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    action: RecoveryCommand,
}

#[derive(Debug, Subcommand)]
enum RecoveryCommand {
    /// List the credentials, volumes and hosts that are held, and the runs that were stopped
    List {
        /// Output format: yaml, json, name or jsonpath=TEMPLATE
        #[arg(short, long, value_name = "FORM")]
        output: Option<OutputFormat>,
        #[command(flatten)]
        connect: ConnectionFlags,
    },
    /// End the hold: earlier credentials work again, and volumes and hosts are managed like any other
    Keep {
        /// Names from `stoa recovery list`
        #[arg(value_name = "NAME", required_unless_present = "all")]
        names: Vec<String>,
        /// Keep everything that is held
        #[arg(long, conflicts_with = "names")]
        all: bool,
        #[command(flatten)]
        connect: ConnectionFlags,
    },
    /// Revoke the earlier credentials, or delete volumes with their data, or Agents. An AgentGroup
    /// then stops the agent's host
    Discard {
        /// Names from `stoa recovery list`
        #[arg(value_name = "NAME", required = true)]
        names: Vec<String>,
        #[command(flatten)]
        connect: ConnectionFlags,
    },
}

/// Runs `recovery`.
pub(crate) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    let (RecoveryCommand::List { connect, .. }
    | RecoveryCommand::Keep { connect, .. }
    | RecoveryCommand::Discard { connect, .. }) = &args.action;
    let cluster = connect.clone().or(outer).cluster().await?;
    let request = CliRequest::get(STATE_PATH);
    let state: RecoveryState = decode(&cluster.fetch(request).await?)?;
    let status = state.status.unwrap_or_default();
    let found = stoa_why::restore_differences(cluster.client(), &status).await;
    let found = found.map_err(|error| cluster.to_cli_error(error))?;
    match args.action {
        RecoveryCommand::List { output, .. } => list(&cluster, &status, &found, output).await,
        RecoveryCommand::Keep { all: true, .. } => {
            let (unreported, held): (Vec<_>, _) = found
                .iter()
                .partition(|it| it.state == DifferenceState::NotReported);
            output::warn(&Vec::from_iter(unreported.iter().map(|it| {
                format!("{} has not reported, so it stays in the list", it.id())
            })));
            if found.is_empty() {
                report_no_match();
            }
            decide(&cluster, held, keep, "kept").await
        }
        RecoveryCommand::Keep { names, .. } => {
            decide(&cluster, named(&found, &names)?, keep, "kept").await
        }
        RecoveryCommand::Discard { names, .. } => {
            let chosen = named(&found, &names)?;
            check_hosts_are_empty(&found, &chosen)?;
            for one in &chosen {
                check_unused(&cluster, one).await?;
            }
            decide(
                &cluster,
                chosen,
                |one| discard(one, &state.spec),
                "discarded",
            )
            .await
        }
    }
}

async fn list(
    cluster: &ClusterConnection,
    status: &RecoveryStatus,
    found: &[RestoreDifference],
    form: Option<OutputFormat>,
) -> CliResult {
    match form {
        Some(OutputFormat::Name) => return found.iter().try_for_each(|it| output::line(&it.id())),
        Some(OutputFormat::Wide) | None => {}
        Some(form) => return form.print(&json!({ "items": found }), ""),
    }
    let Some(restore) = &status.restore else {
        return output::line("This cluster was not restored.");
    };
    let progress = if status.awaits_inventories() {
        " Agents are still reporting, so more may follow."
    } else if found.is_empty() {
        " Nothing is held."
    } else {
        ""
    };
    output::line(&format!("Restored at {:.0}.{progress}", restore.at.0))?;
    if !found.is_empty() {
        let mut grid = Grid::new(&["NAME", "AGENT", "STATE", "DETAIL"]);
        for one in found {
            grid.add_row(vec![
                one.id(),
                one.agent.clone(),
                format!("{:?}", one.state),
                one.detail.clone(),
            ]);
        }
        output::line(&grid.render())?;
    }
    for reason in [TASK_UNKNOWN, VOLUME_UNKNOWN] {
        let path = format!("/api/v1/namespaces/default/events?fieldSelector=reason%3D{reason}");
        let mut events = items::<Event>(cluster.fetch(CliRequest::get(path)).await?);
        // The snapshot may have those of an earlier restore.
        events.retain(|it| {
            it.last_timestamp
                .as_ref()
                .is_some_and(|at| at.0.as_second() >= restore.at.0.as_second())
        });
        for event in events {
            let agent = event.involved_object.name.unwrap_or_default();
            output::line(&format!(
                "agent/{agent}: {}",
                event.message.unwrap_or_default()
            ))?;
        }
    }
    Ok(())
}

fn named<'a>(
    found: &'a [RestoreDifference],
    names: &[String],
) -> CliResult<Vec<&'a RestoreDifference>> {
    let find = |name: &String| {
        found.iter().find(|it| it.id() == *name).ok_or_else(|| {
            CliError::new(format!("the restore does not hold {name:?}"))
                .with_code(CliExitCode::NotFound)
                .hint("use a whole name from `stoa recovery list`")
        })
    };
    names.iter().map(find).collect()
}

/// Checks that no held volume is lost only because its host is discarded.
fn check_hosts_are_empty(found: &[RestoreDifference], chosen: &[&RestoreDifference]) -> CliResult {
    let loses_host = |it: &&RestoreDifference| {
        it.namespace.is_some()
            && chosen
                .iter()
                .any(|host| host.namespace.is_none() && host.agent == it.agent)
    };
    found.iter().find(loses_host).map_or(Ok(()), |volume| {
        let text = format!("agent/{} has {}", volume.agent, volume.id());
        Err(CliError::new(text).hint("discard that volume first, or keep the agent"))
    })
}

/// Checks that no task mounts a Volume. Its data would be deleted when that task ends.
async fn check_unused(cluster: &ClusterConnection, one: &RestoreDifference) -> CliResult {
    let Some(namespace) = &one.namespace else {
        return Ok(());
    };
    let path = format!(
        "/apis/stoa.dev/v1/namespaces/{namespace}/tasks?fieldSelector=spec.agent%3D{}",
        one.agent
    );
    let tasks = items::<Task>(cluster.fetch(CliRequest::get(path)).await?);
    let user = tasks.into_iter().find(|task| {
        let mut mounted = task.spec.volumes.iter().flat_map(|it| &it.persistent);
        mounted.any(|it| it.name == one.name)
            && task.status.as_ref().is_some_and(|it| it.state.is_active())
    });
    user.and_then(|task| task.metadata.name)
        .map_or(Ok(()), |task| {
            Err(
                CliError::new(format!("{} is in use: task/{task} mounts it", one.id()))
                    .hint("delete that task first"),
            )
        })
}

/// Sends the requests for each object. Nothing is sent if one of them cannot be decided so.
async fn decide(
    cluster: &ClusterConnection,
    chosen: Vec<&RestoreDifference>,
    plan: impl Fn(&RestoreDifference) -> CliResult<Vec<CliRequest>>,
    done: &str,
) -> CliResult {
    let plans: CliResult<Vec<_>> = chosen.iter().copied().map(plan).collect();
    for (one, requests) in chosen.iter().zip(plans?) {
        for request in requests {
            cluster.fetch(request).await?;
        }
        output::line(&format!("{} {done}", one.id()))?;
    }
    Ok(())
}

fn keep(one: &RestoreDifference) -> CliResult<Vec<CliRequest>> {
    let unlabel = json!({ "metadata": { "labels": { HOLD_LABEL: null } } });
    let release = CliRequest::patch(object_path(one), MERGE_PATCH, &unlabel);
    match one.state {
        DifferenceState::NotReported => {
            Err(CliError::new(format!("{} has not reported", one.id()))
                .hint("start that agent, or discard it if its host is gone"))
        }
        DifferenceState::Unconfirmed => {
            let admit = json!({ "spec": { "holdCredentialsBefore": null } });
            Ok(vec![CliRequest::patch(STATE_PATH, MERGE_PATCH, &admit)])
        }
        // Only the hold has kept the policy Delete from taking effect.
        DifferenceState::Released => {
            let retain = json!({ "spec": { "persistentVolumeReclaimPolicy": "Retain" } });
            Ok(vec![
                CliRequest::patch(persistent_volume_path(one), MERGE_PATCH, &retain),
                release,
            ])
        }
        DifferenceState::Bound
        | DifferenceState::AwaitingClaim
        | DifferenceState::NewVolume
        | DifferenceState::HeldHost => Ok(vec![release]),
    }
}

fn discard(one: &RestoreDifference, spec: &RecoveryStateSpec) -> CliResult<Vec<CliRequest>> {
    let delete = |path| CliRequest::delete(path, &json!({}));
    match one.state {
        DifferenceState::Unconfirmed => {
            let revoke = json!({ "spec": {
                "holdCredentialsBefore": null,
                "revokeCredentialsBefore": spec.hold_credentials_before,
            } });
            Ok(vec![CliRequest::patch(STATE_PATH, MERGE_PATCH, &revoke)])
        }
        DifferenceState::Bound => {
            Err(
                CliError::new(format!("{} is in use: {}", one.id(), one.detail))
                    .hint("delete that claim first"),
            )
        }
        DifferenceState::AwaitingClaim | DifferenceState::Released => Ok(vec![
            delete(persistent_volume_path(one)),
            delete(object_path(one)),
        ]),
        DifferenceState::NewVolume | DifferenceState::HeldHost | DifferenceState::NotReported => {
            Ok(vec![delete(object_path(one))])
        }
    }
}

fn object_path(one: &RestoreDifference) -> String {
    match &one.namespace {
        Some(namespace) => format!(
            "/apis/stoa.dev/v1/namespaces/{namespace}/volumes/{}",
            one.name
        ),
        None => format!("/apis/stoa.dev/v1/agents/{}", one.name),
    }
}

fn persistent_volume_path(one: &RestoreDifference) -> String {
    format!("/api/v1/persistentvolumes/{}", one.name)
}
