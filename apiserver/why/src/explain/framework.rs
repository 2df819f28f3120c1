//! Explains an external framework: whether it gets offers, its demand, and what blocks the next offer.
//!
//! The causes come from the allocator (`status.demand` and the condition `Offered`), which words them
//! for the readers of the framework's namespace.

use manifests::accept::WaitReasons;
use manifests::codec;
use manifests::condition::Condition;
use manifests::explain::Explanation;
use manifests::kinds::framework::SCHEDULER_LEASE_PREFIX;
use manifests::kinds::{
    Agent, DemandSource, DemandStatus, Framework, Offer, OfferOutcome, PastOffer, ResourcePool,
};
use manifests::resources::ResourceList;
use serde::Deserialize;

use super::pool::{self, format_resources};
use super::{count, details, first_names};

const OFFERED: &str = "Offered";

const REASONS_MAX: usize = 10;

/// Without it, a Mesos framework gets no offers from agents with GPUs.
const GPU_CAPABILITY: &str = "GPU_RESOURCES";

#[derive(Default, Deserialize)]
#[serde(default)]
struct FrameworkInfoOutline {
    capabilities: Vec<CapabilityOutline>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct CapabilityOutline {
    r#type: String,
}

/// An external framework and the objects that explain it.
#[derive(Debug)]
pub(crate) struct FrameworkOffers {
    pub(crate) framework: Framework,
    /// Its outstanding offers.
    pub(crate) offers: Vec<Offer>,
    /// All agents, if it [lacks the GPU capability](lacks_gpu_capability) and the user may list them.
    pub(crate) agents: Option<Vec<Agent>>,
}

/// Whether this is a Mesos framework that gets no offers from agents with GPUs.
pub(crate) fn lacks_gpu_capability(framework: &Framework) -> bool {
    framework.spec.mesos.as_ref().is_some_and(|info| {
        let info: FrameworkInfoOutline = codec::from_value(info).unwrap_or_default();
        let mut capabilities = info.capabilities.iter();
        !capabilities.any(|one| one.r#type == GPU_CAPABILITY)
    })
}

/// If the framework's scheduler is lost, says since when, and what happens to its tasks.
pub(crate) fn lost_scheduler(framework: &Framework) -> Option<Vec<String>> {
    let status = framework.status.as_ref()?;
    let since = status.scheduler_lost_at.as_ref()?.0;
    let name = framework.metadata.name.as_deref().unwrap_or_default();
    let spec = &framework.spec;
    let outcome = match spec.failover_timeout.filter(|_| spec.failover_teardown) {
        _ if status.ended_at.is_some() => {
            "it has ended, and its tasks are stopped; delete it and create it again".to_owned()
        }
        Some(timeout) => format!(
            "its tasks are stopped after its failover timeout of {} s",
            timeout.ms() / 1_000
        ),
        None => "its running tasks continue, and the others wait for a scheduler".to_owned(),
    };
    let lease = format!("lease/{SCHEDULER_LEASE_PREFIX}{name}");
    let summary = format!("framework/{name} has no scheduler: {lease} expired at {since:.0}");
    Some(vec![summary, outcome])
}

/// Returns the reasons that the scheduler gives for the most tasks.
fn scheduler_reasons(framework: &Framework) -> impl Iterator<Item = String> {
    let mut all = Vec::from_iter(WaitReasons::of(framework).0);
    all.sort_by_key(|(_, tasks)| std::cmp::Reverse(tasks.len()));
    all.into_iter().take(REASONS_MAX).map(|(reason, tasks)| {
        let subject = match &tasks[..] {
            [only] => format!("task/{only}"),
            _ => count(tasks.len(), "task"),
        };
        super::pod::one_line(&format!("its scheduler says of {subject}: {reason}"))
    })
}

impl FrameworkOffers {
    /// Says whether the framework gets offers and what blocks them, starting with a one-line summary.
    fn obstacles(&self) -> Vec<String> {
        if let Some(lines) = lost_scheduler(&self.framework) {
            return lines;
        }
        let name = self.framework.metadata.name.as_deref().unwrap_or_default();
        let mut lines = vec![format!("framework/{name} {}", self.headline())];
        lines.extend(self.waiting().into_iter().flat_map(details));
        let closed_pools = self.offered("True").and_then(|one| one.message.clone());
        lines.extend(closed_pools);
        lines.extend(self.disconnection());
        // The allocator names the capability only while it is in the way of a waiting task.
        if !lines.iter().any(|line| line.contains(GPU_CAPABILITY)) {
            lines.extend(self.gpu_note());
        }
        lines.extend(scheduler_reasons(&self.framework));
        lines.extend(self.outstanding());
        lines.extend(self.demand().and_then(backoff));
        lines
    }

    /// Returns the [obstacles](Self::obstacles), the demand, the last offers and the false conditions.
    pub(crate) fn describe(&self) -> Vec<String> {
        let mut lines = self.obstacles();
        let demand = self.demand().cloned().unwrap_or_default();
        lines.push(format!("demand: {}", format_demand(&demand)));
        lines.extend(demand.last_offers.iter().rev().map(format_past_offer));
        let is_notable =
            |one: &&Condition| one.kind != OFFERED && (one.kind != "Ready" || one.status != "True");
        let others = self.conditions().filter(is_notable);
        lines.extend(others.map(super::workload::condition_line));
        lines
    }

    fn headline(&self) -> String {
        if let Some(waiting) = self.waiting() {
            return format!("waits for an offer: {}", waiting.summary);
        }
        if let Some(closed) = self.offered("False") {
            let cause = closed.message.as_ref().or(closed.reason.as_ref());
            return format!("gets no offers: {}", cause.map_or("", String::as_str));
        }
        match (self.offers.len(), self.offered("True")) {
            (0, None) => "gets no offers: the allocator has not considered it yet".to_owned(),
            (0, Some(_)) => "has no outstanding offer".to_owned(),
            (offers, _) => format!("has {}", count(offers, "outstanding offer")),
        }
    }

    fn conditions(&self) -> impl Iterator<Item = &Condition> {
        self.framework.status.iter().flat_map(|it| &it.conditions)
    }

    fn offered(&self, status: &str) -> Option<&Condition> {
        let mut conditions = self.conditions();
        conditions.find(|one| one.kind == OFFERED && one.status == status)
    }

    fn demand(&self) -> Option<&DemandStatus> {
        self.framework.status.as_ref()?.demand.as_ref()
    }

    /// Returns what blocks the next offer. It is outdated once the framework takes no offers.
    fn waiting(&self) -> Option<&Explanation> {
        let reason = self.offered("False").and_then(|one| one.reason.as_deref());
        let is_closed = matches!(reason, Some("Ended" | "Disconnected" | "Suppressed"));
        self.demand()?.waiting.as_ref().filter(|_| !is_closed)
    }

    fn disconnection(&self) -> Option<String> {
        let status = self.framework.status.as_ref()?;
        let connection = status.connection.as_ref();
        let lost = connection.filter(|one| !one.connected && status.ended_at.is_none())?;
        let timeout = self.framework.spec.failover_timeout;
        Some(format!(
            "disconnected since {}; its tasks are stopped after its failover timeout of {} s",
            lost.since.as_ref()?.0,
            timeout.map_or(0, |timeout| timeout.ms() / 1_000)
        ))
    }

    fn gpu_note(&self) -> Option<String> {
        if !lacks_gpu_capability(&self.framework) {
            return None;
        }
        let excluded = match &self.agents {
            None => String::new(),
            Some(all) => {
                let with_gpus = all.iter().filter(|agent| has_gpus(agent));
                let names = with_gpus.filter_map(|agent| agent.metadata.name.clone());
                let names: Vec<_> = names.collect();
                names.first()?;
                format!(
                    ": {} of {} ({})",
                    names.len(),
                    all.len(),
                    first_names(&names)
                )
            }
        };
        Some(format!(
            "it lacks the capability {GPU_CAPABILITY}, so it gets no offers from agents with GPUs{excluded}"
        ))
    }

    fn outstanding(&self) -> Option<String> {
        let offers = self.offers.iter().map(|Offer { spec, .. }| {
            let resources = spec.resources.exact().unwrap_or_default().without_ports();
            format!("{} ({resources})", spec.agent)
        });
        let offers: Vec<_> = offers.collect();
        (!offers.is_empty()).then(|| {
            let offers = first_names(&offers);
            format!("its scheduler has yet to accept or decline what is offered on {offers}")
        })
    }
}

fn has_gpus(agent: &Agent) -> bool {
    let allocatable = agent.status.as_ref().map(|it| it.allocatable.exact());
    let allocatable = allocatable.and_then(Result::ok).unwrap_or_default();
    !allocatable.get("gpus").is_zero()
}

fn format_demand(demand: &DemandStatus) -> String {
    if demand.size.is_empty() {
        return "no task waits for an offer".to_owned();
    }
    let source = demand.source.map_or("", |source| match source {
        DemandSource::Pending => "; the size is that of its pending tasks",
        DemandSource::Requested => "; it has requested that size",
        DemandSource::Declared => {
            "; the size is declared in its spec.demand.tasks or its pool's frameworkDemand"
        }
        DemandSource::Launched => "; the size is that of the task that it launched last",
        DemandSource::Share => {
            "; the size is a guess: what its pool's guarantee or fair share leaves"
        }
        DemandSource::Agent => "; the size is a guess, for which no task is preempted: it has launched nothing that shows it",
    });
    let tasks = count(demand.count as usize, "task");
    let size = &demand.size;
    format!(
        "{tasks} of {} without an offer{source}",
        format_resources(size)
    )
}

fn backoff(demand: &DemandStatus) -> Option<String> {
    Some(format!(
        "backoff: no task is preempted for it until {}, because it has left capacity unused that was held for it ({} in a row)",
        demand.backoff_until.as_ref()?.0,
        count(demand.wasted as usize, "time")
    ))
}

fn format_past_offer(offer: &PastOffer) -> String {
    let outcome = match offer.outcome {
        OfferOutcome::Accepted => "accepted",
        OfferOutcome::Declined => "declined",
        OfferOutcome::Expired => "expired",
        OfferOutcome::Rescinded => "rescinded",
    };
    let at = offer.at.0;
    let agent = &offer.agent;
    let resources = format_resources(&offer.resources);
    format!("offer {outcome} at {at}: {resources} on {agent}")
}

/// Says which part of its pool's allocation a framework uses, for the resource where that is largest.
pub(crate) fn share_line(framework: &Framework, primary: &ResourcePool) -> Option<String> {
    // The status does not say how much of its usage is charged to each of several pools.
    if !framework.spec.pools.is_empty() {
        return None;
    }
    let exact = |list: &ResourceList| list.exact().unwrap_or_default().without_ports();
    let used = exact(&framework.status.as_ref()?.used);
    // The two statuses are written at different times.
    let allocated = exact(&primary.status.as_ref()?.allocated).max(&used);
    let (resource, share) = used.dominant_share(&allocated)?;
    let name = pool::name(primary);
    Some(format!(
        "its share is {share} of the {resource} that pool {name} holds"
    ))
}

#[cfg(test)]
mod tests;
