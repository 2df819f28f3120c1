//! `stoa offer accept`. It knows no placement rule: it proposes offers until the server takes one.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::json;
use stoa_client::ApiRequestError;
use stoa_manifests::kinds::{Acceptance, AcceptedTask, Offer, Task};
use stoa_manifests::lifecycle::TaskState;
use tokio::time::{Instant, sleep};

use super::search::{OfferCombination, OfferSearchFlags, check_external, combinations};
use super::{OfferResponder, name_parser, object_path, refusal};
use crate::cluster::{CliRequest, CliResponse, decode};
use crate::exit::{CliError, CliExitCode, CliResult};
use crate::name::TargetName;
use crate::output;
use crate::wait::WaitTimeout;

/// Half of the shortest time for which declined resources are not offered.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// More refusals would not fit a screen, and mostly repeat these.
const REFUSALS_SHOWN_MAX: usize = 5;

/// Flags of `offer accept`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Offers to combine. Without any, the open offers of the tasks' framework are tried, reserved
    /// ones first
    #[arg(value_parser = name_parser("offer"), value_name = "OFFER")]
    offers: Vec<TargetName>,
    /// Pending task to launch; repeat the flag, or separate names with commas
    #[arg(long = "task", required = true, value_delimiter = ',', value_parser = name_parser("task"), value_name = "NAME")]
    tasks: Vec<TargetName>,
    #[command(flatten)]
    search: OfferSearchFlags,
    /// How long to wait for an offer that suits the tasks; 0 tries only those that are open
    #[arg(
        long,
        conflicts_with = "offers",
        default_value = "10s",
        allow_hyphen_values = true,
        value_name = "DURATION"
    )]
    timeout: WaitTimeout,
}

/// The tasks to launch, with the framework that accepts for them.
struct AcceptCommand<'a> {
    args: &'a Args,
    responder: &'a OfferResponder,
    framework: String,
}

/// Runs `offer accept`.
pub(super) async fn run(args: &Args, responder: &OfferResponder) -> CliResult {
    let cluster = &responder.cluster;
    let name = &args.tasks[0];
    let request = CliRequest::get(object_path(cluster, "tasks", name));
    let task: Task = decode(&cluster.fetch(request).await?)?;
    let command = AcceptCommand {
        args,
        responder,
        framework: task.spec.framework,
    };
    if let Some(offers) = OfferCombination::new(args.offers.iter().map(ToString::to_string)) {
        let response = command.send(&offers).await;
        return command.print(&offers, &response.map_err(|e| command.explain(&offers, e))?);
    }
    // Without an offer the server cannot report these two mistakes, and the wait would be in vain.
    check_external(cluster, &command.framework).await?;
    let state = task.status.unwrap_or_default().state;
    if state != TaskState::Pending {
        return Err(CliError::new(format!(
            "task {name} is {state}, not Pending"
        )));
    }
    command.search().await
}

impl AcceptCommand<'_> {
    /// Tries each combination of open offers once, and new ones until the timeout.
    async fn search(&self) -> CliResult {
        let deadline = self.args.timeout.deadline();
        let mut tried = BTreeSet::new();
        let mut refusals = Vec::new();
        let mut is_waiting = false;
        loop {
            let open = combinations(&self.open_offers().await?);
            for offers in open.into_iter().filter(|it| tried.insert(it.clone())) {
                match self.send(&offers).await {
                    Ok(response) => return self.print(&offers, &response),
                    Err(error) if refusal::has_offer_ended(&error) => {}
                    Err(error) if refusal::may_pass_with_another_offer(&error) => {
                        refusals.push(self.explain(&offers, error));
                    }
                    Err(error) => return Err(self.explain(&offers, error)),
                }
            }
            if Instant::now() >= deadline {
                return Err(self.search_failure(&refusals));
            }
            if !std::mem::replace(&mut is_waiting, true) {
                output::note(&format!(
                    "waiting for a suitable offer to framework {}",
                    self.framework
                ));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn open_offers(&self) -> CliResult<Vec<Offer>> {
        let mut offers = self.args.search.list(&self.responder.cluster).await?;
        offers.retain(|Offer { spec, .. }| {
            spec.framework == self.framework || spec.shared_with.contains(&self.framework)
        });
        Ok(offers)
    }

    async fn send(&self, offers: &OfferCombination) -> Result<CliResponse, ApiRequestError> {
        let tasks = self.args.tasks.iter().map(|name| AcceptedTask {
            name: Some(name.to_string()),
            ..AcceptedTask::default()
        });
        let body = Acceptance {
            framework: Some(self.framework.clone()),
            tasks: tasks.collect(),
            offers: offers.others.clone(),
            refuse_seconds: Some(self.responder.refuse_seconds),
            ..Acceptance::default()
        };
        let request = CliRequest::post(self.responder.path(&offers.first, "accept"), &json!(body));
        self.responder.cluster.send(request).await
    }

    fn print(&self, offers: &OfferCombination, response: &CliResponse) -> CliResult {
        let write = &self.responder.write;
        output::warn(&response.warnings);
        write.print(&response.value, "accepted")?;
        if write.output.is_some() {
            return Ok(());
        }
        let suffix = write.dry_run.suffix();
        for name in &offers.others {
            output::line(&format!("offer.stoa.dev/{name} accepted{suffix}"))?;
        }
        let agent = decode::<Offer>(&response.value)?.spec.agent;
        for name in &self.args.tasks {
            output::line(&format!("task.stoa.dev/{name} launched on {agent}{suffix}"))?;
        }
        Ok(())
    }

    fn explain(&self, offers: &OfferCombination, error: ApiRequestError) -> CliError {
        let action = format!("accept {}", offers.names().join(" and "));
        refusal::explain(&self.responder.cluster, error, &action, &self.args.tasks)
    }

    fn search_failure(&self, refusals: &[CliError]) -> CliError {
        let cluster = &self.responder.cluster;
        let framework = &self.framework;
        let mut lines =
            Vec::from_iter(refusals.iter().take(REFUSALS_SHOWN_MAX).map(CliError::text));
        if refusals.len() > lines.len() {
            lines.push(format!("and {} more", refusals.len() - lines.len()));
        }
        lines.push(format!(
            "`stoa why task/{} framework/{framework}{}` shows what they wait for",
            self.args.tasks[0],
            cluster.namespace_flag(&cluster.namespace)
        ));
        let failure = if refusals.is_empty() {
            CliError::new(self.args.search.nothing_found(framework)).with_code(CliExitCode::Timeout)
        } else {
            CliError::new(format!("no offer to framework {framework} is suitable"))
        };
        failure.hint(lines.join("\n"))
    }
}
