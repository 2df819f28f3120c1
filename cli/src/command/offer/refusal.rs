//! Reads and prints the causes for which the server refuses an accept or a decline.

use kube::core::response::StatusCause;
use stoa_client::ApiRequestError;
use stoa_manifests::accept::RefusalCause;

use crate::cluster::ClusterConnection;
use crate::exit::CliError;
use crate::name::TargetName;

/// The causes that another offer may not have, since it differs in agent, pool or size.
const CAUSES_IN_OFFER: [RefusalCause; 10] = [
    RefusalCause::OfferEnded,
    RefusalCause::AgentUnavailable,
    RefusalCause::AgentUnsuitable,
    RefusalCause::InsufficientResources,
    RefusalCause::ClaimUnavailable,
    RefusalCause::AffinityViolated,
    RefusalCause::VolumeUnavailable,
    RefusalCause::CapacityHeld,
    RefusalCause::MaxRunningReached,
    RefusalCause::BidTooLow,
];

pub(super) fn has_offer_ended(error: &ApiRequestError) -> bool {
    has_only(error, &[RefusalCause::OfferEnded])
}

pub(super) fn may_pass_with_another_offer(error: &ApiRequestError) -> bool {
    has_only(error, &CAUSES_IN_OFFER)
}

/// Converts the failure of `action`, with a line for each cause. `tasks` are those of the request.
pub(super) fn explain(
    cluster: &ClusterConnection,
    error: ApiRequestError,
    action: &str,
    tasks: &[TargetName],
) -> CliError {
    let mut lines = Vec::from_iter(causes(&error).iter().map(|cause| line(cause, tasks)));
    if has_offer_ended(&error) {
        let namespace = cluster.namespace_flag(&cluster.namespace);
        lines.push(format!(
            "`stoa get offers{namespace}` lists the current offers"
        ));
    }
    let plain = cluster.to_cli_error(error);
    if lines.is_empty() {
        return plain;
    }
    CliError::new(format!("cannot {action}"))
        .with_code(plain.code())
        .hint(lines.join("\n"))
}

/// `task/big: InsufficientResources: needs ...`.
fn line(cause: &StatusCause, tasks: &[TargetName]) -> String {
    let mut tasks = tasks.iter().enumerate();
    let task = tasks.find(|(n, _)| cause.field.starts_with(&format!("tasks[{n}]")));
    let subject = task.map_or_else(String::new, |(_, name)| format!("task/{name}: "));
    let message = cause.message.trim_start_matches("Invalid value: ");
    format!("{subject}{}: {message}", cause.reason)
}

fn has_only(error: &ApiRequestError, wanted: &[RefusalCause]) -> bool {
    let is_wanted = |cause: &StatusCause| wanted.iter().any(|it| it.reason() == cause.reason);
    !causes(error).is_empty() && causes(error).iter().all(is_wanted)
}

fn causes(error: &ApiRequestError) -> &[StatusCause] {
    match error {
        ApiRequestError::Status(status) => &status.causes,
        ApiRequestError::NoResponse(_) => &[],
    }
}
