//! A scheduler that uses scores, reasons and Volumes, and its test without a cluster.

use stoa_framework::jiff::Timestamp;
use stoa_framework::kinds::{Reservation, VolumeObject};
use stoa_framework::testing::{RoundBuilder, RoundOutcome};
use stoa_framework::{
    AcceptRefusal, Driver, DriverError, FrameworkObject, FrameworkScheduler, ResourceExt, Round,
    TaskUnit,
};

#[derive(Default)]
struct RackSchedulerOfRelease {
    warnings: Vec<String>,
}

impl FrameworkScheduler for RackSchedulerOfRelease {
    fn schedule(&mut self, round: &mut Round<'_>) {
        for unit in &round.pending {
            let launch = unit.best_fit_by(&mut round.offers, |task, offer| {
                let is_unused = offer.launched().next().is_none();
                (task.labels().get("rack")? == offer.attribute("rack")?).then_some(is_unused.into())
            });
            if launch.is_err() {
                round.wait(unit, "its rack is full");
            }
        }
    }

    fn on_warning(&mut self, message: &str) {
        self.warnings.push(message.to_owned());
    }
}

#[expect(dead_code, reason = "it only has to compile")]
async fn run(driver: Driver) -> Result<(), DriverError> {
    let mut scheduler = RackSchedulerOfRelease::default();
    driver.run_until(&mut scheduler, async {}).await
}

#[expect(dead_code, reason = "it only has to compile")]
fn replace_objects(round: &mut Round<'_>, mut unit: TaskUnit) -> Result<(), AcceptRefusal> {
    for volume in round.volumes().chain(round.volume("data")) {
        unit.delete(volume);
        unit.create(VolumeObject::new("new", volume.spec.clone()));
    }
    for reservation in round.reservations() {
        round.delete(reservation);
        round.create(Reservation::new("new", reservation.spec.clone()));
    }
    match round.offers.as_mut_slice() {
        [reserved, free] => reserved.accept_with(free, &unit),
        offers => unit.best_fit(offers),
    }
}

#[expect(dead_code, reason = "it only has to compile")]
fn changed_names(manifest: &str, object: FrameworkObject) -> Vec<String> {
    let builder = RoundBuilder::new()
        .group("group", manifest)
        .volume("volume", manifest)
        .reservation("reservation", manifest)
        .object(object);
    let outcome = RoundOutcome::of(builder.build());
    let created = outcome.created.iter().map(FrameworkObject::name);
    let others = [outcome.deleted, outcome.killed, outcome.declined];
    created.chain(others.into_iter().flatten()).collect()
}

#[test]
fn a_task_runs_only_in_its_rack() {
    let task = |rack| {
        format!("{{metadata: {{labels: {{rack: {rack}}}}}, spec: {{resources: {{cpus: 1}}}}}}")
    };
    let builder = RoundBuilder::new()
        .at(Timestamp::UNIX_EPOCH)
        .offer("a1", "{resources: {cpus: 2}, attributes: {rack: r1}}")
        .task("near", &task("r1"))
        .task("far", &task("r2"));
    assert_eq!(builder.build().now(), Timestamp::UNIX_EPOCH);
    let outcome = builder.run(&mut RackSchedulerOfRelease::default());
    assert_eq!(outcome.launched["near"], "a1");
    assert_eq!(outcome.waiting["far"], "its rack is full");
    assert!(!outcome.wants_offers && !outcome.is_finished);
}
