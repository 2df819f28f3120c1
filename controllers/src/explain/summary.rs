//! Condenses the per-agent results into a one-line summary and a hint about what the task is
//! waiting for.

use manifests::explain::{Cause, Explanation, Refused};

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
    }
}

/// Summarises the rejections of all agents. `wanted` describes the requested resources.
pub(super) fn summarise(found: Vec<Refused>, wanted: &str) -> Explanation {
    let Some(first) = found.first() else {
        let detail = "there is no agent".to_owned();
        return single_cause(Cause::NoAgents, detail, Some("an agent to join".to_owned()));
    };
    // Prefer a reservation or a guarantee as the main cause, because the user can change those.
    let lead = found
        .iter()
        .find(|r| matches!(r.cause, Cause::Reserved | Cause::Guaranteed))
        .unwrap_or(first);
    let agents = found
        .iter()
        .fold(0_u32, |sum, refused| sum.saturating_add(refused.agents));
    let summary = if agents == 1 {
        format!("the only agent cannot take it now: {}", lead.detail)
    } else {
        format!("none of {agents} agents can take it now: {}", lead.detail)
    };
    Explanation {
        summary,
        waits_for: Some(waits_for(&found, lead.cause, wanted)),
        refusals: found,
    }
}

fn waits_for(found: &[Refused], lead: Cause, wanted: &str) -> String {
    let hopeless = |refused: &Refused| matches!(refused.cause, Cause::TooLarge | Cause::Constraint);
    if found.iter().all(hopeless) {
        return format!("an agent that meets its constraints and has {wanted}");
    }
    match lead {
        Cause::Reserved => "that reservation to end, or other resources to become free".to_owned(),
        Cause::Guaranteed => "that guarantee to be used or lowered".to_owned(),
        Cause::AgentNotReady | Cause::Cordoned => "an agent to become ready".to_owned(),
        Cause::DiskPressure => "free space on that disk, or another agent".to_owned(),
        Cause::NoFramework
        | Cause::NoAgents
        | Cause::Constraint
        | Cause::TooLarge
        | Cause::Insufficient
        | Cause::QuotaLimit
        | Cause::FairShare
        | Cause::Backoff
        | Cause::Group => format!("{wanted} to become free"),
    }
}
