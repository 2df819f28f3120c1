//! Explains an external framework: whether it gets offers, its demand, and what blocks the next offer.
//!
//! The causes come from the allocator (`status.demand` and the condition `Offered`), which words them
//! for the readers of the framework's namespace.

use serde::Deserialize;
use stoa_manifests::accept::WaitReasons;
use stoa_manifests::codec;
use stoa_manifests::condition::Condition;
use stoa_manifests::explain::Explanation;
use stoa_manifests::kinds::framework::SCHEDULER_LEASE_PREFIX;
use stoa_manifests::kinds::{
    Agent, DemandSource, DemandStatus, Framework, Offer, OfferOutcome, PastOffer, ResourcePool,
};
use stoa_manifests::resources::ResourceList;

use super::pool::{self, format_resources};
use super::{details, first_names};
use crate::finding::{Finding, ObjectName, Phrase, Reason, finding, phrase};

const OFFERED: &str = "Offered";

/// The condition that says why the scheduler has released its Lease.
const SCHEDULER_RELEASED: &str = "SchedulerReleased";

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
        !capabilities.any(|capability| capability.r#type == GPU_CAPABILITY)
    })
}

/// If the framework's scheduler is lost, says since when, and what happens to its tasks.
pub(crate) fn lost_scheduler(framework: &Framework) -> Option<Vec<Finding>> {
    let status = framework.status.as_ref()?;
    let since = status.scheduler_lost_at.as_ref()?.0;
    let name = framework.metadata.name.as_deref().unwrap_or_default();
    let spec = &framework.spec;
    let mut conditions = status.conditions.iter();
    let release = conditions.find(|condition| condition.kind == SCHEDULER_RELEASED);
    let is_stopped = release.is_some_and(|release| release.reason.as_deref() == Some("Stopped"));
    let outcome = match spec.failover_timeout {
        _ if status.ended_at.is_some() => {
            finding!(
                Failover,
                "it has ended, and its tasks are stopped; delete it and create it again"
            )
        }
        Some(timeout) if spec.failover_teardown && !is_stopped => finding!(
            Failover,
            "its tasks are stopped after its failover timeout of {timeout} s",
            timeout = timeout.ms() / 1_000
        ),
        Some(_) | None => finding!(
            Failover,
            "its running tasks continue, and the others wait for a scheduler"
        ),
    };
    let lease = format!("lease/{SCHEDULER_LEASE_PREFIX}{name}");
    let subject = ObjectName::new("framework", name);
    let summary = match release.and_then(|release| release.message.as_deref()) {
        Some(cause) => finding!(
            SchedulerLost,
            "{subject} has no scheduler since {since}: {cause}, and no other has taken {lease}",
            subject,
            since = format!("{since:.0}"),
            cause,
            lease
        ),
        None => finding!(
            SchedulerLost,
            "{subject} has no scheduler: {lease} expired at {since}",
            subject,
            lease,
            since = format!("{since:.0}")
        ),
    };
    Some(vec![summary, outcome])
}

/// Returns the reasons that the scheduler gives for the most tasks.
fn scheduler_reasons(framework: &Framework) -> impl Iterator<Item = Finding> {
    let mut all = Vec::from_iter(WaitReasons::of(framework).0);
    all.sort_by_key(|(_, tasks)| std::cmp::Reverse(tasks.len()));
    all.into_iter().take(REASONS_MAX).map(|(reason, tasks)| {
        let subject = match &tasks[..] {
            [only] => phrase!("{task}", task = ObjectName::new("task", only)),
            _ => phrase!("{count} tasks", count = tasks.len()),
        };
        finding!(
            SchedulerNote,
            "its scheduler says of {subject}: {reason}",
            subject,
            reason = reason.trim_end()
        )
        .on_one_line()
    })
}

impl FrameworkOffers {
    /// Says whether the framework gets offers and what blocks them, starting with a one-line summary.
    fn obstacles(&self) -> Vec<Finding> {
        if let Some(findings) = lost_scheduler(&self.framework) {
            return findings;
        }
        let name = self.framework.metadata.name.as_deref().unwrap_or_default();
        let mut findings = vec![finding!(
            State,
            "{subject} {headline}",
            subject = ObjectName::new("framework", name),
            headline = self.headline()
        )];
        findings.extend(self.waiting().into_iter().flat_map(details));

        let closed_pools = self
            .offered("True")
            .and_then(|condition| condition.message.clone());
        findings.extend(closed_pools.map(|message| Finding::quote(Reason::Condition, &message)));
        findings.extend(self.disconnection());

        // The allocator names the capability only while it is in the way of a waiting task.
        if !findings
            .iter()
            .any(|line| line.quoted_text().contains(GPU_CAPABILITY))
        {
            findings.extend(self.gpu_note());
        }
        findings.extend(scheduler_reasons(&self.framework));
        let mut conditions = self.conditions();
        if !conditions.any(|condition| condition.kind == SCHEDULER_RELEASED) {
            findings.extend(self.outstanding());
        }
        findings.extend(self.demand().and_then(backoff));
        findings
    }

    /// Returns the [obstacles](Self::obstacles), the demand, the last offers and the false conditions.
    pub(crate) fn describe(&self) -> Vec<Finding> {
        let mut findings = self.obstacles();
        let demand = self.demand().cloned().unwrap_or_default();
        findings.push(finding!(
            Demand,
            "demand: {demand}",
            demand = format_demand(&demand)
        ));
        findings.extend(demand.last_offers.iter().rev().map(format_past_offer));
        let is_notable = |condition: &&Condition| {
            condition.kind != OFFERED && (condition.kind != "Ready" || condition.status != "True")
        };
        let others = self.conditions().filter(is_notable);
        findings.extend(others.map(super::workload::condition_line));
        findings
    }

    fn headline(&self) -> Phrase {
        if let Some(waiting) = self.waiting() {
            return phrase!("waits for an offer: {summary}", summary = waiting.summary);
        }
        if let Some(closed) = self.offered("False") {
            let cause = closed.message.as_ref().or(closed.reason.as_ref());
            return phrase!(
                "gets no offers: {cause}",
                cause = cause.map_or("", String::as_str)
            );
        }
        match (self.offers.len(), self.offered("True")) {
            (0, None) => phrase!("gets no offers: the allocator has not considered it yet"),
            (0, Some(_)) => phrase!("has no outstanding offer"),
            (offers, _) => phrase!(
                "has {offers}",
                offers = Phrase::count(offers, "outstanding offer")
            ),
        }
    }

    fn conditions(&self) -> impl Iterator<Item = &Condition> {
        self.framework
            .status
            .iter()
            .flat_map(|status| &status.conditions)
    }

    fn offered(&self, status: &str) -> Option<&Condition> {
        let mut conditions = self.conditions();
        conditions.find(|condition| condition.kind == OFFERED && condition.status == status)
    }

    fn demand(&self) -> Option<&DemandStatus> {
        self.framework.status.as_ref()?.demand.as_ref()
    }

    /// Returns what blocks the next offer. It is outdated once the framework takes no offers.
    fn waiting(&self) -> Option<&Explanation> {
        let reason = self
            .offered("False")
            .and_then(|condition| condition.reason.as_deref());
        let is_closed = matches!(reason, Some("Ended" | "Disconnected" | "Suppressed"));
        if is_closed {
            return None;
        }
        self.demand()?.waiting.as_ref()
    }

    fn disconnection(&self) -> Option<Finding> {
        let status = self.framework.status.as_ref()?;
        let connection = status.connection.as_ref();
        let lost =
            connection.filter(|connection| !connection.connected && status.ended_at.is_none())?;
        let timeout = self.framework.spec.failover_timeout;
        Some(finding!(
            SchedulerLost,
            "disconnected since {since}; its tasks are stopped after its failover timeout of \
             {timeout} s",
            since = lost.since.as_ref()?.0,
            timeout = timeout.map_or(0, |timeout| timeout.ms() / 1_000)
        ))
    }

    fn gpu_note(&self) -> Option<Finding> {
        if !lacks_gpu_capability(&self.framework) {
            return None;
        }
        let excluded = match &self.agents {
            None => Phrase::default(),
            Some(all) => {
                let with_gpus = all.iter().filter(|agent| has_gpus(agent));
                let names: Vec<_> = with_gpus
                    .filter_map(|agent| agent.metadata.name.clone())
                    .collect();
                if names.is_empty() {
                    return None;
                }
                phrase!(
                    ": {with_gpus} of {total} ({agents})",
                    with_gpus = names.len(),
                    total = all.len(),
                    agents = first_names(&names)
                )
            }
        };
        Some(finding!(
            GpuCapabilityMissing,
            "it lacks the capability {gpu_capability}, so it gets no offers from agents with \
             GPUs{excluded}",
            gpu_capability = GPU_CAPABILITY,
            excluded
        ))
    }

    fn outstanding(&self) -> Option<Finding> {
        let offers: Vec<_> = self
            .offers
            .iter()
            .map(|Offer { spec, .. }| {
                let resources = spec.resources.exact().unwrap_or_default().without_ports();
                format!("{} ({resources})", spec.agent)
            })
            .collect();
        (!offers.is_empty()).then(|| {
            let offers = first_names(&offers);
            finding!(
                OutstandingOffers,
                "its scheduler has yet to accept or decline what is offered on {offers}",
                offers
            )
        })
    }
}

fn has_gpus(agent: &Agent) -> bool {
    let allocatable = agent
        .status
        .as_ref()
        .map(|status| status.allocatable.exact())
        .and_then(Result::ok)
        .unwrap_or_default();
    !allocatable.get("gpus").is_zero()
}

fn format_demand(demand: &DemandStatus) -> Phrase {
    if demand.size.is_empty() {
        return phrase!("no task waits for an offer");
    }
    let source = demand.source.map(|source| match source {
        DemandSource::Pending => phrase!("; the size is that of its pending tasks"),
        DemandSource::Requested => phrase!("; it has requested that size"),
        DemandSource::Declared => {
            phrase!("; the size is declared in its spec.demand.tasks or its pool's frameworkDemand")
        }
        DemandSource::Launched => phrase!("; the size is that of the task that it launched last"),
        DemandSource::Share => {
            phrase!("; the size is a guess: what its pool's guarantee or fair share leaves")
        }
        DemandSource::Agent => phrase!(
            "; the size is a guess, for which no task is preempted: it has launched nothing that \
             shows it"
        ),
    });
    let tasks = Phrase::count(demand.count as usize, "task");
    let size = &demand.size;
    phrase!(
        "{tasks} of {size} without an offer{source}",
        tasks,
        size = format_resources(size),
        source
    )
}

fn backoff(demand: &DemandStatus) -> Option<Finding> {
    Some(finding!(
        Backoff,
        "backoff: no task is preempted for it until {backoff_until}, because it has left \
         capacity unused that was held for it ({times} in a row)",
        backoff_until = demand.backoff_until.as_ref()?.0,
        times = Phrase::count(demand.wasted as usize, "time")
    ))
}

fn format_past_offer(offer: &PastOffer) -> Finding {
    let outcome = match offer.outcome {
        OfferOutcome::Accepted => "accepted",
        OfferOutcome::Declined => "declined",
        OfferOutcome::Expired => "expired",
        OfferOutcome::Rescinded => "rescinded",
    };
    let at = offer.at.0;
    let agent = &offer.agent;
    let resources = format_resources(&offer.resources);
    finding!(
        PastOffer,
        "offer {outcome} at {at}: {resources} on {agent}",
        outcome,
        at,
        resources,
        agent
    )
}

/// Says which part of its pool's allocation a framework uses, for the resource where that is largest.
pub(crate) fn share_line(framework: &Framework, primary: &ResourcePool) -> Option<Finding> {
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
    Some(finding!(
        Share,
        "its share is {share} of the {resource} that {pool} holds",
        share,
        resource,
        pool = ObjectName::pool(name)
    ))
}

#[cfg(test)]
mod tests;
