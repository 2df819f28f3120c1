//! An unused offer is rescinded before a task waits for it or is preempted.

use serde_json::json;
use stoa_controllers::model::ObjectKey;
use stoa_simulation::allocator::{ControllerSimulation, ScenarioBackend, SimScenario};

use crate::check;

#[test]
fn an_offer_is_rescinded_for_a_gang_that_could_preempt() {
    check(
        "pool p preempts
         pool q weight=100
         agent n1 cpus=8
         framework f pool=p
         task low framework=f cpus=1
         pass 1
         framework e pool=q external
         pass 1
         group g framework=f size=2 cpus=0.5 priority=9
         pass 1000
         show status kind=tasks name=low fields=eviction
         show shares",
        "null
         f 3",
    );
}

#[test]
fn offers_on_several_agents_are_rescinded_for_a_gang_and_no_more() {
    check(
        "pool p
         pool q
         agent n1 cpus=4
         agent n2 cpus=4
         agent n3 cpus=4
         pass 1
         framework e pool=q external
         pass 1
         framework f pool=p
         group g framework=f size=2 cpus=4
         pass 1000
         show shares
         show offers",
        "f 2
         e on n3: cpus 4 Open",
    );
}

#[test]
fn several_offers_of_one_agent_are_merged_for_a_task() {
    check(
        "pool p
         pool q
         agent n1 cpus=4
         framework f pool=p
         task small count=2 framework=f cpus=2
         pass 1
         framework e pool=q external
         pass 1
         finish small-1
         pass 1
         finish small-2
         show offers
         task large framework=f cpus=4
         show shares
         show offers",
        "e on n1: cpus 2 Open
         e on n1: cpus 2 Open
         f 1",
    );
}

#[test]
fn small_offers_of_a_framework_are_merged_for_its_declared_task() {
    check(
        "pool p
         pool q
         agent n1 cpus=4
         framework f pool=p
         task small count=2 framework=f cpus=2
         pass 1
         framework e pool=q external wants=cpus:3 count=1
         pass 1
         finish small-1
         pass 1
         finish small-2
         pass 7000
         show offers",
        "e on n1: cpus 4 Open",
    );
}

#[test]
fn frameworks_that_let_offers_expire_do_not_starve_one_with_a_larger_share() {
    check(
        "pool spark
         pool idle
         agent n1 cpus=4
         framework f pool=spark
         task t framework=f cpus=2
         pass 1
         framework h1 pool=idle external timeout=10s
         framework h2 pool=idle external timeout=10s
         framework h3 pool=idle external timeout=10s
         pass 1
         framework new pool=spark external timeout=1h
         pass 45000
         show offers",
        "new on n1: cpus 2 Open",
    );
}

#[test]
fn a_task_preempts_elsewhere_when_its_nominated_agent_becomes_unusable() {
    for change in ["cordoned", "taint=x"] {
        check(
            &format!(
                "pool p preempts
                 agent n1 cpus=2
                 framework f pool=p
                 task low framework=f cpus=2
                 pass 1
                 agent n2 cpus=2
                 task mid framework=f cpus=2 priority=5
                 pass 1
                 task high framework=f cpus=2 priority=9
                 pass 1000
                 show status kind=tasks name=mid fields=eviction.reason
                 agent n1 cpus=2 {change}
                 pass 1000
                 show status kind=tasks name=mid fields=eviction.reason"
            ),
            r#"null
               "Preempted""#,
        );
    }
}

#[test]
fn a_task_that_waits_for_an_offer_names_it() {
    check(
        "pool p
         pool q weight=100
         agent n1 cpus=4
         framework f pool=p
         task first framework=f cpus=1
         pass 1
         framework e pool=q external
         pass 1
         task second framework=f cpus=1
         pass 2000
         show why
         pass 5000
         show shares",
        "second: the only agent cannot take it now: needs 1 cpus, 0 free; offered and not yet used: cpus 3 on n1 to framework default/e
         f 2",
    );
}

#[test]
fn the_advice_before_a_maintenance_window_is_about_the_window() {
    for (cordon, advice) in [
        (
            "",
            "the maintenance window of that agent to end or be removed",
        ),
        (
            "cordoned",
            "that agent to be uncordoned, and its maintenance window to end or be removed",
        ),
    ] {
        check(
            &format!(
                "pool p
                 agent n1 cpus=4 away=1100..1200 {cordon}
                 framework f pool=p
                 task t framework=f cpus=1 lasts=1h
                 pass 2000
                 show status kind=tasks name=t fields=waiting.waitsFor"
            ),
            &format!("\"{advice}\""),
        );
    }
}

#[test]
fn an_offer_is_rescinded_for_a_resize_that_then_fits() {
    let play = |sim: &mut ControllerSimulation, script: &str| -> Vec<String> {
        let scenario: SimScenario = script.parse().unwrap();
        let commands = scenario.commands.iter();
        commands
            .flat_map(|(_, command)| sim.execute(command).unwrap())
            .collect()
    };
    for (quota, wanted, charged, offered) in [
        ("", "3", "3", &[1][..]),
        ("", "5", "1", &[3]),
        ("guarantees=cpus:3", "3", "1", &[1, 2]),
    ] {
        let mut sim = ControllerSimulation::new(ScenarioBackend::Model);
        let before = format!(
            "agent n1 cpus=4
             pool p
             pool q {quota}
             framework f pool=p
             task web framework=f cpus=1
             pass 1
             run web
             framework e pool=q external
             pass 1
             show offers"
        );
        assert_eq!(play(&mut sim, &before), ["e on n1: cpus 3 Open"]);
        let web = ObjectKey::new("default", "web");
        let resize = json!({"spec": {"pod": {"uid": "u"}, "resources": {"cpus": wanted}}});
        sim.server.patch("tasks", &web, &resize).unwrap();
        let offers = offered
            .iter()
            .map(|cpus| format!("e on n1: cpus {cpus} Open"));
        assert_eq!(
            play(&mut sim, "pass 1000\nshow offers"),
            offers.collect::<Vec<_>>()
        );
        let run = &sim.server.get("tasks", &web).unwrap()["status"]["process"];
        assert_eq!(run["resources"]["cpus"], charged);
    }
}
