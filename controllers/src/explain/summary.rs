//! Condenses the per-agent results into a one-line summary and a hint about what the task is
//! waiting for.

use stoa_manifests::explain::{Cause, Explanation, Refused};
use stoa_manifests::resources::Ratio;
use stoa_manifests::resources::Resources;

use super::agent_scan::{AgentRemedy, ClosestAgent};

/// Builds an explanation with a single cause that is not specific to any agent.
pub(super) fn single_cause(cause: Cause, detail: String, waits_for: Option<String>) -> Explanation {
    let refused = Refused {
        agents: 0,
        examples: Vec::new(),
        cause,
        detail: detail.clone(),
    };
    Explanation {
        summary: detail,
        waits_for,
        refusals: vec![refused],
        ..Explanation::default()
    }
}

/// Like [`single_cause`], for a unit that nothing that frees up can help.
pub(super) fn never(cause: Cause, detail: &str, waits_for: String) -> Explanation {
    single_cause(
        cause,
        format!("it can never start: {detail}"),
        Some(waits_for),
    )
}

/// Summarises the rejections of all agents by the first. `closest` is its agent, unless the reason
/// is not specific to one. `wanted` describes the requested resources. `is_gang` says that the unit
/// may need other agents too.
pub(super) fn summarise(
    found: Vec<Refused>,
    closest: Option<&ClosestAgent>,
    wanted: &str,
    is_gang: bool,
) -> Explanation {
    let Some(lead) = found.first() else {
        let detail = "there is no agent".to_owned();
        return single_cause(Cause::NoAgents, detail, Some("an agent to join".to_owned()));
    };
    let agents = found
        .iter()
        .fold(0_u32, |sum, refused| sum.saturating_add(refused.agents));
    let is_hopeless = closest.is_some_and(|closest| closest.remedy >= AgentRemedy::Size);
    let start = match (agents, is_hopeless) {
        (1, false) => "the only agent cannot take it now".to_owned(),
        (1, true) => "it can never start on the only agent".to_owned(),
        (_, false) => format!("none of {agents} agents can take it now"),
        (_, true) => format!("it can never start on any of {agents} agents"),
    };
    let named = if agents > 1
        && let Some(closest) = closest
    {
        format!(" (closest: {})", closest.name)
    } else {
        String::new()
    };
    Explanation {
        summary: format!("{start}: {}{named}", lead.detail),
        waits_for: Some(waits_for(lead.cause.category(), closest, wanted, is_gang)),
        refusals: found,
        ..Explanation::default()
    }
}

#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "`lead` is a category, and most have the same remedy"
)]
fn waits_for(lead: Cause, closest: Option<&ClosestAgent>, wanted: &str, is_gang: bool) -> String {
    let free = format!("{wanted} to become free");
    match closest.map(|closest| closest.remedy) {
        Some(AgentRemedy::Properties) if wanted == Resources::default().to_string() => {
            return "an agent that meets its constraints".to_owned();
        }
        Some(AgentRemedy::Size | AgentRemedy::Properties) => {
            return format!("an agent that meets its constraints and has {wanted}");
        }
        Some(AgentRemedy::OtherTasks) => {
            return "other tasks to start or end, or another agent, so that its affinity and spread rules are met".to_owned();
        }
        Some(AgentRemedy::Capacity | AgentRemedy::Opening) | None => {}
    }
    let first = match lead {
        Cause::Reserved if closest.is_some_and(|agent| agent.is_booked) => {
            "a shorter time limit, that reservation to end (or to start, if it is for the task's pool)"
        }
        Cause::Reserved => "that reservation to end",
        Cause::Guaranteed => "that guarantee to be lowered or lent",
        Cause::FairShare if closest.is_some() => "that task to start",
        Cause::AgentNotReady => "that agent to become ready",
        Cause::Cordoned if closest.is_some_and(|agent| agent.is_ending) => {
            return "another agent".to_owned();
        }
        Cause::Cordoned => match closest.map(|agent| (agent.is_cordoned, agent.awaits_maintenance))
        {
            Some((true, true)) => {
                "that agent to be uncordoned, and its maintenance window to end or be removed"
            }
            Some((false, _)) => "the maintenance window of that agent to end or be removed",
            Some((true, false)) | None => "that agent to be uncordoned",
        },
        Cause::DiskPressure => "free space on that disk, or another agent",
        _ => return free,
    };
    if is_gang
        || lead == Cause::FairShare
        || closest.is_some_and(|closest| closest.lacks > Ratio::ZERO)
    {
        format!("{first}, and {free}")
    } else if matches!(lead, Cause::Reserved | Cause::Guaranteed) {
        format!("{first}, or other resources to become free")
    } else {
        first.to_owned()
    }
}
