//! A scheduler that uses every method of `stoa-framework`.

use std::cmp::Reverse;
use std::time::Duration;

use client::rate_limit::{TokenBucket, TokenRate};
use manifests::accept::{GangId, check_pending};
use stoa_framework::kinds::{Offer, Task};
use stoa_framework::kube::Client;
use stoa_framework::{
    AcceptRefusal, AgentOffer, Driver, DriverError, FrameworkScheduler, RefusalCause, ResourceExt,
    Round, TaskState, TaskUnit,
};

#[derive(Default)]
struct LargestFirstOfRelease {
    refused: Vec<String>,
    deleted: Option<Task>,
    is_done: bool,
}

impl FrameworkScheduler for LargestFirstOfRelease {
    fn schedule(&mut self, round: &mut Round<'_>) {
        round.pending.extend(self.deleted.take().map(TaskUnit::new));
        round
            .pending
            .sort_by_cached_key(|unit| (Reverse(unit.resources().get("cpus")), unit.name()));
        for unit in round.pending.iter().filter(|unit| unit.check().is_ok()) {
            unit.first_fit(&mut round.offers).ok();
        }
        for name in self.refused.drain(..) {
            if let Some(reservation) = round.reservation(&name) {
                round.reserve("spare", reservation.spec.clone());
                round.unreserve(&name);
            } else if round.task(&name).is_some() {
                round.kill(&name);
            }
        }
        if self.is_done {
            round.finish();
        } else if round.tasks().next().is_none() {
            round.request_offers();
        }
    }

    fn on_update(&mut self, task: &Task) {
        self.is_done = task.status.iter().any(|it| it.state == TaskState::Finished);
    }

    fn on_deleted(&mut self, task: &Task) {
        self.deleted = Some(Task::new(&task.name_any(), task.spec.clone()));
    }

    fn on_refusal(&mut self, name: &str, refusal: &AcceptRefusal) {
        if refusal.cause != RefusalCause::OfferEnded {
            self.refused.push(name.to_owned());
        }
    }
}

#[expect(dead_code, reason = "it only has to compile")]
async fn run(client: Option<Client>) -> Result<(), DriverError> {
    let driver = match client {
        Some(client) => Driver::new(client, "mine").namespace("team"),
        None => Driver::connect("mine").await?,
    };
    driver.run(&mut LargestFirstOfRelease::default()).await
}

#[expect(dead_code, reason = "it only has to compile")]
fn respond(offer: &Offer, unit: &TaskUnit, now: jiff::Timestamp) -> Result<(), AcceptRefusal> {
    for task in unit.tasks().filter(|it| GangId::of(&it.spec).is_none()) {
        let status = task.status.clone().unwrap_or_default();
        check_pending(&task.name_any(), false, &task.spec, &status, now)?;
    }
    let mut offer = AgentOffer::new(offer, now);
    let has_token = TokenBucket::default()
        .take(TokenRate::per_second(1, 1), Duration::ZERO)
        .is_ok();
    if has_token
        && offer.spec().agent == "a1"
        && offer.free().get("cpus").get() > 0
        && offer.fits(unit)
    {
        return offer.accept(unit);
    }
    offer.decline(Duration::from_secs(1));
    Ok(())
}

#[test]
fn the_scheduler_launches_the_largest_task() {
    let outcome = stoa_framework::testing::RoundBuilder::new()
        .offer("a1", "{resources: {cpus: 2}}")
        .task("small", "{spec: {resources: {cpus: 1}}}")
        .task("large", "{spec: {resources: {cpus: 2}}}")
        .run(&mut LargestFirstOfRelease::default());
    assert_eq!(Vec::from_iter(outcome.launched.keys()), ["large"]);
}
