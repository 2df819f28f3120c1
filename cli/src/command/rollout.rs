//! `stoa rollout`: the status, history and control of a workload's updates.

mod history;

mod status;

use serde_json::{Value, json};
use stoa_client::ListWatchUpdate;
use stoa_why::Diagnosis;
use stoa_why::workload::{PodOwnerKind, WorkloadView};

use super::apply::DryRun;
use super::selection::SelectionFlags;
use crate::apply::MERGE_PATCH;
use crate::cluster::{CliRequest, ClusterConnection, JSON, with_query};
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliExitCode, CliResult};
use crate::follow::ChangeFeed;
use crate::kinds::DiscoveredKind;
use crate::selection::SelectionArgs;
use crate::target::TargetObject;
use crate::wait::WaitTimeout;
use crate::{ambient, output};
use history::RolloutHistory;
use status::RolloutReport;

/// The kinds that have revisions.
const KINDS: [&str; 3] = ["Deployment", "StatefulSet", "DaemonSet"];

/// The annotation of a template with which kubectl, too, forces new Pods.
const RESTARTED_AT: &str = "kubectl.kubernetes.io/restartedAt";

/// Flags of `rollout`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: RolloutCommand,
    #[command(flatten)]
    connect: ConnectionFlags,
}

#[derive(Debug, clap::Subcommand)]
enum RolloutCommand {
    /// Show the progress of a rollout until it is complete
    Status {
        /// Wait for the rollout to complete
        #[arg(short, long, default_value = "true", num_args = 0..=1, require_equals = true, default_missing_value = "true", action = clap::ArgAction::Set, value_name = "BOOL")]
        watch: bool,
        /// Fail if a Deployment is at another revision; 0 follows the latest
        #[arg(long, default_value_t = 0, value_name = "N")]
        revision: u32,
        /// How long to wait; 0s means no limit
        #[arg(
            long,
            default_value = "0s",
            allow_hyphen_values = true,
            value_name = "TIME"
        )]
        timeout: WaitTimeout,
        #[command(flatten)]
        target: RolloutTarget,
    },
    /// List the revisions
    History {
        /// Show the Pod template of this revision
        #[arg(long, default_value_t = 0, value_name = "N")]
        revision: u32,
        #[command(flatten)]
        target: RolloutTarget,
    },
    /// Return to an earlier revision
    Undo {
        /// The revision to return to; 0 means the previous one
        #[arg(long, default_value_t = 0, value_name = "N")]
        to_revision: u32,
        /// Only show what would happen
        #[arg(long, default_value = "none", num_args = 0..=1, require_equals = true, default_missing_value = "server", value_name = "WHERE")]
        dry_run: DryRun,
        #[command(flatten)]
        target: RolloutTarget,
    },
    /// Replace all Pods by a rolling update
    Restart(RolloutTarget),
    /// Keep a Deployment from rolling out changes of its template
    Pause(RolloutTarget),
    /// Let a paused Deployment roll out again
    Resume(RolloutTarget),
}

/// The flags that all subcommands share.
#[derive(Debug, clap::Args)]
struct RolloutTarget {
    #[command(flatten)]
    objects: SelectionFlags,
    #[command(flatten)]
    connect: ConnectionFlags,
}

/// Runs `rollout`. An error does not stop the remaining objects.
pub(crate) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    let (RolloutCommand::Status { target, .. }
    | RolloutCommand::History { target, .. }
    | RolloutCommand::Undo { target, .. }
    | RolloutCommand::Restart(target)
    | RolloutCommand::Pause(target)
    | RolloutCommand::Resume(target)) = &args.command;
    let outer = args.connect.clone().or(outer);
    let is_status = matches!(args.command, RolloutCommand::Status { .. });
    let selection = SelectionArgs {
        kind_means_all: true,
        is_read_only: is_status || matches!(args.command, RolloutCommand::History { .. }),
        ..target.objects.args()
    };
    let mut selected = selection
        .objects(&target.connect.clone().or(&outer))
        .await?;
    let has_rollouts = |kind: &DiscoveredKind| KINDS.contains(&&*kind.kind);
    target
        .objects
        .skip_other_kinds(&mut selected, has_rollouts)?;
    if is_status {
        // A script would take success for a finished rollout.
        selected.require_any()?;
    }
    selected
        .for_each(async |cluster, one| Box::pin(run_one(cluster, one, &args.command)).await)
        .await
}

async fn run_one(
    cluster: &ClusterConnection,
    one: &TargetObject,
    command: &RolloutCommand,
) -> CliResult {
    let object = cluster.fetch(CliRequest::get(one.path())).await?;
    let no_rollouts = || {
        CliError::new(format!("{} has no rollouts", one.label()))
            .hint("only Deployments, StatefulSets and DaemonSets have them")
    };
    if !KINDS.contains(&&*one.kind.kind) {
        return Err(no_rollouts());
    }
    let view = WorkloadView::read(&object).ok_or_else(no_rollouts)?;

    let subject = RolloutSubject { cluster, one, view };
    match *command {
        RolloutCommand::Status {
            watch,
            revision,
            timeout,
            ..
        } => subject.status(watch, revision.into(), timeout).await,
        RolloutCommand::History { revision, .. } => {
            let text = subject.history().await?.render(revision.into())?;
            output::line(&format!("{}\n{text}", one.label()))
        }
        RolloutCommand::Undo {
            to_revision,
            dry_run,
            ..
        } => subject.undo(to_revision.into(), dry_run).await,
        RolloutCommand::Restart(_) => {
            subject.reject_paused("restart")?;
            let annotations = json!({RESTARTED_AT: ambient::now().to_string()});
            let spec = json!({"template": {"metadata": {"annotations": annotations}}});
            subject.patch_spec(&spec, "restarted").await
        }
        RolloutCommand::Pause(_) => subject.set_paused(true).await,
        RolloutCommand::Resume(_) => subject.set_paused(false).await,
    }
}

/// One workload, as it was when the command started.
struct RolloutSubject<'a> {
    cluster: &'a ClusterConnection,
    one: &'a TargetObject,
    view: WorkloadView,
}

impl RolloutSubject<'_> {
    async fn status(mut self, watch: bool, revision: i64, timeout: WaitTimeout) -> CliResult {
        let deadline = timeout.zero_as_unlimited().deadline();
        let followed = tokio::time::timeout_at(deadline, self.follow(watch, revision)).await;
        let failure = match followed {
            Ok(outcome) => match outcome? {
                Some(message) => CliError::new(message),
                None => return Ok(()),
            },
            Err(_elapsed) => CliError::new(format!("timed out waiting for {}", self.one.label()))
                .with_code(CliExitCode::Timeout),
        };
        let causes = stoa_why::lines(&self.diagnosis().causes(&self.view).await);
        Err(if causes.is_empty() {
            failure
        } else {
            failure.hint(causes.join("\n"))
        })
    }

    /// Prints each change of the status. Returns a message if the rollout has failed.
    async fn follow(&mut self, watch: bool, revision: i64) -> CliResult<Option<String>> {
        let path = self.one.kind.collection_path(Some(&self.one.namespace));
        let field = format!("metadata.name={}", self.one.name);
        let path = with_query(&path, &[("fieldSelector", &field)]);
        let mut feed = ChangeFeed::new(self.cluster, path, JSON).retry_forever();
        let mut printed = String::new();
        let mut exists = true;
        loop {
            match status::report(&self.view, revision) {
                RolloutReport::Waiting(line) if watch && line == printed => {}
                RolloutReport::Waiting(line) if watch => {
                    output::line(&line)?;
                    printed = line;
                }
                RolloutReport::Waiting(line) | RolloutReport::Complete(line) => {
                    return output::line(&line).map(|()| None);
                }
                RolloutReport::Failed(message) => return Ok(Some(message)),
            }
            match feed.next().await? {
                ListWatchUpdate::Reset => exists = false,
                ListWatchUpdate::Item(object) => {
                    exists = true;
                    if let Some(view) = WorkloadView::read(&object) {
                        self.view = view;
                    }
                }
                ListWatchUpdate::Synced(_) if exists => {}
                ListWatchUpdate::Synced(_) | ListWatchUpdate::Deleted(_) => {
                    let text = format!("{} was deleted while waiting for it", self.one.label());
                    return Err(CliError::new(text).with_code(CliExitCode::NotFound));
                }
            }
        }
    }

    fn diagnosis(&self) -> Diagnosis<'_> {
        Diagnosis::new(self.cluster.client(), &self.one.namespace)
    }

    async fn history(&self) -> CliResult<RolloutHistory> {
        let reader = self.diagnosis();
        let selector = self.view.selector();
        let failed = |error| self.cluster.to_cli_error(error);
        Ok(if self.view.kind == PodOwnerKind::Deployment {
            let sets = reader.list("apis/apps/v1", "replicasets", &selector);
            RolloutHistory::of_replica_sets(&self.view, sets.await.map_err(failed)?)
        } else {
            let all = reader.list("apis/apps/v1", "controllerrevisions", &selector);
            RolloutHistory::of_controller_revisions(&self.view, all.await.map_err(failed)?)
        })
    }

    async fn undo(&self, to_revision: i64, dry_run: DryRun) -> CliResult {
        self.reject_paused("roll back")?;
        let label = self.one.label();
        let (number, patch) = self.history().await?.undo(&self.view, to_revision)?;
        let Some(patch) = patch else {
            return output::line(&format!(
                "{label} skipped rollback (current template already matches revision {number})"
            ));
        };
        self.patch("application/json-patch+json", &patch, dry_run)
            .await?;
        output::line(&format!("{label} rolled back{}", dry_run.suffix()))
    }

    fn reject_paused(&self, verb: &str) -> CliResult {
        if !self.view.spec.paused {
            return Ok(());
        }
        let label = self.view.label();
        let flag = self.cluster.namespace_flag(&self.one.namespace);
        Err(
            CliError::new(format!("cannot {verb} {label}, because it is paused"))
                .hint(format!("run `stoa rollout resume {label}{flag}` first")),
        )
    }

    async fn set_paused(&self, paused: bool) -> CliResult {
        let (done, unchanged) = if paused {
            ("paused", "is already paused")
        } else {
            ("resumed", "is not paused")
        };
        let label = self.one.label();
        if self.view.kind != PodOwnerKind::Deployment {
            return Err(CliError::new(format!(
                "{label} cannot be {done}: only a Deployment can"
            )));
        }
        if self.view.spec.paused == paused {
            return Err(CliError::new(format!("{label} {unchanged}")));
        }
        self.patch_spec(&json!({"paused": paused.then_some(true)}), done)
            .await
    }

    async fn patch_spec(&self, spec: &Value, done: &str) -> CliResult {
        self.patch(MERGE_PATCH, &json!({"spec": spec}), DryRun::None)
            .await?;
        output::line(&format!("{} {done}", self.one.label()))
    }

    async fn patch(&self, media: &'static str, patch: &Value, dry_run: DryRun) -> CliResult {
        let path = with_query(&self.one.path(), &[("fieldManager", "stoa-rollout")]);
        let request = |path| CliRequest::patch(path, media, patch);
        dry_run.send(self.cluster, path, request).await
    }
}
