//! The second half of `stoa up`: applies the manifests and follows their tasks and workloads.

use std::time::Duration;

use stoa_manifests::duration::Span;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::child::ChildEvent;
use super::processes::LocalProcesses;
use super::{START_TIMEOUT, UpSession, detach, report};
use crate::apply::{self, Applied};
use crate::cluster::ClusterConnection;
use crate::command::apply as command;
use crate::exit::{CliError, CliExitCode, CliResult};
use crate::header::ObjectIdentity;
use crate::progress::{ProgressDisplay, ProgressTarget};
use crate::source::LoadedManifests;

/// Effectively no timeout.
const FOREVER: Duration = Duration::from_secs(365 * 86_400);

/// Returns the tasks and groups that the manifests define.
fn progress_targets(cluster: &ClusterConnection, loaded: &LoadedManifests) -> Vec<ProgressTarget> {
    let each = loaded.objects.iter().filter_map(|given| {
        let namespace = ObjectIdentity::of(&given.object).namespace;
        command::progress_target(&given.object, namespace.unwrap_or(&cluster.namespace))
    });
    each.collect()
}

impl UpSession<'_> {
    /// Applies the manifests while the progress display is running, so that it sees every task
    /// state.
    async fn apply(
        &self,
        cluster: &ClusterConnection,
        loaded: LoadedManifests,
        progress: &mut ProgressDisplay,
    ) -> CliResult {
        let options = apply::Options {
            validation: self.args.validate,
            ..apply::Options::default()
        };
        let (sender, mut results) = mpsc::unbounded_channel();
        let mut on_applied = |one: &Applied| {
            sender
                .send((one.result_line(""), one.object.clone()))
                .map_err(|e| CliError::new("the progress display has stopped").with_cause(e))
        };
        let mut applying = std::pin::pin!(apply::apply_all(
            cluster,
            loaded.objects,
            options,
            &mut on_applied
        ));
        let outcome = loop {
            tokio::select! {
                biased;
                Some((line, object)) = results.recv() => {
                    progress.print_message(&line);
                    progress.observe_write(&object);
                }
                outcome = &mut applying => break outcome,
                () = self.interrupted.cancelled() => break Err(CliError::new("interrupted while applying")),
                _ = progress.step() => {}
            }
        };
        while let Ok((line, object)) = results.try_recv() {
            progress.print_message(&line);
            progress.observe_write(&object);
        }
        if outcome.is_err() {
            progress.stop();
        }
        progress.follow_workloads(outcome?.iter().map(|one| &one.object));
        Ok(())
    }

    /// Applies the manifests and shows task progress until Ctrl-C or, with `--exit-when-done`,
    /// until all tasks and workloads are done.
    pub(super) async fn follow(
        &self,
        processes: &mut LocalProcesses,
        clusters: Vec<ClusterConnection>,
        loaded: LoadedManifests,
    ) -> CliResult {
        if self.args.exit_when_done {
            report::delete_finished(&clusters[0], &loaded.objects).await?;
        }
        let goals = progress_targets(&clusters[0], &loaded);
        let mut progress = ProgressDisplay::start(clusters.clone(), goals);
        if !loaded.objects.is_empty() {
            progress.wait_for_initial_list(START_TIMEOUT).await;
            self.apply(&clusters[0], loaded, &mut progress).await?;
        }
        if self.args.in_background {
            detach::report_ready(self.layout)?;
        } else if !self.args.exit_when_done {
            progress.print_message(&format!(
                "running until Ctrl-C; in another terminal: {}",
                self.layout.export_command()
            ));
        }
        let mut open = !progress.is_empty();
        let limit = self.args.timeout.map(Span::as_duration);
        let deadline = Instant::now() + limit.unwrap_or(FOREVER);
        while open || !self.args.exit_when_done {
            tokio::select! {
                done = progress.step(), if open => {
                    open = !done;
                    if done {
                        self.interrupted.run_until_cancelled(Box::pin(progress.finish())).await;
                        let noun = progress.noun();
                        let summary = progress.summary();
                        progress.print_message(&format!("all {noun} done: {summary}"));
                    }
                }
                event = processes.next_event() => match event {
                    ChildEvent::Message(text) => progress.print_message(&text),
                    ChildEvent::Fatal(failure) => return Err(failure),
                },
                () = tokio::time::sleep_until(deadline) => {
                    Box::pin(progress.finish()).await;
                    return Err(CliError::new(format!("timed out; {}", progress.summary()))
                        .with_code(CliExitCode::Timeout)
                        .hint(progress.unfinished().join("\n")));
                }
                () = self.interrupted.cancelled() => {
                    progress.stop();
                    return self.on_interrupt(&mut progress, open);
                }
            }
        }
        report::print(&clusters, &progress, self.layout).await
    }

    /// Handles Ctrl-C. It is the normal way to stop a persistent cluster, but an error for an
    /// unfinished `--exit-when-done` run.
    fn on_interrupt(&self, progress: &mut ProgressDisplay, open: bool) -> CliResult {
        if self.args.exit_when_done && open {
            let unfinished = progress.unfinished().join("\n");
            return Err(
                CliError::new(format!("interrupted; {}", progress.summary())).hint(unfinished),
            );
        }
        // Stdout may be closed by now, which is not an error.
        progress.print_message("stopping");
        Ok(())
    }
}
