//! A scheduler that chooses agents, watches ConfigMaps and sets preemption costs, and the API's new types.

use stoa_framework::k8s_openapi::api::core::v1::ConfigMap;
use stoa_framework::kinds::gpu::{GpuCard, GpuHealth, GpuSelector};
use stoa_framework::kinds::ingress_parameters::{
    CertificateReference, IngressIdentity, IngressParameters, IngressParametersSpec,
};
use stoa_framework::kinds::{
    AgentChoice, AgentStatus, ChoiceRequest, FrameworkSpec, OfferSpec, ReservationAffinity,
    ReservationSpec, Task, TaskGroup, TaskSpec,
};
use stoa_framework::testing::RoundBuilder;
use stoa_framework::{
    AcceptRefusal, AgentOffer, Driver, FrameworkObject, FrameworkScheduler, ResourceExt, Round,
    TaskUnit, WatchableObject,
};
use stoa_manifests::duration::Span;

/// Makes each unit wait for the agent that the ConfigMap `pins` has for it.
struct PinningSchedulerOfRelease;

impl FrameworkScheduler for PinningSchedulerOfRelease {
    fn schedule(&mut self, round: &mut Round<'_>) {
        let map = round.object::<ConfigMap>("pins");
        let pins = map.and_then(|map| map.data.clone()).unwrap_or_default();
        for unit in &round.pending {
            match pins.get(&unit.name()) {
                Some(agent) => round.choose(unit, agent).unwrap(),
                None if unit.choice().is_some() => round.withdraw(unit),
                None => {}
            }
        }
        for name in pins.keys() {
            round.set_preemption_cost(name, 10);
        }
    }
}

#[expect(dead_code, reason = "it only has to compile")]
fn watch<K: WatchableObject>(driver: Driver, round: &Round<'_>) -> (Driver, usize) {
    (driver.watch::<K>(), round.objects::<K>().count())
}

#[expect(dead_code, reason = "it only has to compile")]
fn replace_gangs(round: &mut Round<'_>, unit: &TaskUnit) -> Result<(), AcceptRefusal> {
    for group in round.groups().chain(round.group("gang")) {
        round.delete(group);
        round.create(TaskGroup::new("new", group.spec.clone()));
        round.create(FrameworkObject::Group(Box::new(group.clone())));
    }
    round.choose_each(unit, |task| task.name_any())
}

#[expect(dead_code, reason = "it only has to compile")]
fn suits_a_service(offer: &AgentOffer) -> bool {
    offer.load().is_some_and(|load| load < 0.5)
        && !offer.ports().is_empty()
        && offer.maintenance().is_none()
}

#[expect(dead_code, reason = "it only has to compile")]
fn move_choice(task: &Task, agent: String) -> Option<ChoiceRequest> {
    let status = task.status.as_ref()?;
    let choice = AgentChoice {
        agent,
        may_preempt: true,
        ..status.choice.clone()?
    };
    Some(ChoiceRequest {
        choice: Some(choice),
        ..ChoiceRequest::default()
    })
}

#[expect(dead_code, reason = "it only has to compile")]
fn reserve_a_gpu(card: &GpuCard, framework: &FrameworkSpec) -> (TaskSpec, ReservationSpec) {
    let selector = GpuSelector {
        model: Some(card.model.clone()),
        ..GpuSelector::default()
    };
    let affinity = ReservationAffinity {
        only: Some("gpu".to_owned()),
        ..ReservationAffinity::default()
    };
    let ttl = framework.task_ttl_after_finished;
    let task = TaskSpec {
        gpu_selector: Some(Box::new(selector)),
        reservation_affinity: Some(Box::new(affinity)),
        ttl_after_finished: ttl.or(Some(Span::from_hours(1))),
        expect_oom_kills: true,
        ..TaskSpec::default()
    };
    let reservation = ReservationSpec {
        task: Some("train".to_owned()),
        lend: true,
        ..ReservationSpec::default()
    };
    (task, reservation)
}

#[expect(dead_code, reason = "it only has to compile")]
fn has_a_gpu_for_anyone(agent: &AgentStatus, offer: &OfferSpec) -> bool {
    let is_usable = |card: &GpuCard| card.health == GpuHealth::Healthy && card.task_uid.is_none();
    offer.reserved_for.is_none() && agent.gpu_cards.iter().any(is_usable)
}

#[expect(dead_code, reason = "it only has to compile")]
fn ingress_parameters(certificate: CertificateReference) -> IngressParameters {
    let spec = IngressParametersSpec {
        default_certificate: Some(certificate),
        identity: Some(IngressIdentity::default()),
        ..IngressParametersSpec::default()
    };
    IngressParameters::new("default", spec)
}

#[test]
fn a_task_waits_only_for_its_pinned_agent() {
    let outcome = RoundBuilder::new()
        .watched::<ConfigMap>("pins", "{data: {pinned: a1}}")
        .task("pinned", "{spec: {resources: {cpus: 1}}}")
        .task(
            "unpinned",
            "{status: {state: Pending, choice: {agent: a2}}}",
        )
        .run(&mut PinningSchedulerOfRelease);
    assert_eq!(outcome.choices["pinned"].as_deref(), Some("a1"));
    assert_eq!(outcome.choices["unpinned"], None);
    assert_eq!(outcome.preemption_costs["pinned"], 10);
}
