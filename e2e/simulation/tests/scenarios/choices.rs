//! An external scheduler chooses among all agents. `obstacles.rs` checks each placement rule for a choice.

use stoa_controllers::core::ScoreScope;
use stoa_controllers::model::ObjectKey;
use stoa_manifests::accept::PlacementScores;
use stoa_simulation::allocator::{ControllerSimulation, ScenarioBackend, SimScenario};

use crate::check;

const CLUSTER: &str = "pool p
    framework e pool=p external chooses
    agent n1 cpus=2
    agent n2 cpus=2";

#[test]
fn a_task_that_fits_gets_no_offer_and_runs_where_it_is_chosen() {
    check(
        &format!(
            "{CLUSTER}
             task t framework=e cpus=1
             pass 3000
             show offers
             show why
             choose t agent=n2
             show tasks"
        ),
        "t: framework e can choose free capacity that fits it, and has not launched it
         t Staging n2",
    );
}

#[test]
fn a_choice_takes_back_only_the_idle_offer_in_its_way() {
    check(
        &format!(
            "{CLUSTER}
             framework holder pool=p external timeout=1h
             pass 100
             task t framework=e cpus=2
             choose t agent=n2
             show tasks
             show offers"
        ),
        "t Staging n2
         holder on n1: cpus 2 Open",
    );
}

#[test]
fn a_choice_can_ask_for_an_offer_of_an_agent_that_another_framework_holds() {
    check(
        &format!(
            "{CLUSTER}
             framework holder pool=p external timeout=1h
             pass 6000
             task t framework=e cpus=1
             choose t agent=n2 offer
             pass 1000
             show tasks
             show offers"
        ),
        "t Pending -
         holder on n1: cpus 2 Open
         e on n2: cpus 2 Open",
    );
}

#[test]
fn choices_for_a_full_agent_start_in_the_order_of_the_queue() {
    check(
        "pool p policy=Priority
         framework e pool=p external chooses
         agent n1 cpus=1
         task first framework=e cpus=1
         choose first agent=n1
         pass 100
         run first
         task routine framework=e cpus=1
         task urgent framework=e cpus=1 priority=9
         choose routine agent=n1
         choose urgent agent=n1
         finish first
         show tasks",
        "first Finished n1
         routine Pending -
         urgent Staging n1",
    );
}

#[test]
fn a_waiting_choice_can_be_changed_and_withdrawn() {
    check(
        &format!(
            "{CLUSTER}
             task busy framework=e cpus=2
             choose busy agent=n1
             pass 100
             run busy
             task changed framework=e cpus=1
             task withdrawn framework=e cpus=1
             choose changed agent=n1
             choose withdrawn agent=n1
             pass 1000
             choose changed agent=n2
             choose withdrawn
             finish busy
             show tasks"
        ),
        "busy Finished n1
         changed Staging n2
         withdrawn Pending -",
    );
}

#[test]
fn only_a_choice_that_may_preempt_evicts_and_only_on_its_agent() {
    check(
        "pool p policy=Priority preempts
         framework e pool=p external chooses
         framework b pool=p
         agent n1 cpus=1
         agent n2 cpus=1
         task low framework=b cpus=1 count=2
         pass 100
         run low-1
         run low-2
         task high framework=e cpus=1 priority=9
         choose high agent=n2
         pass 5000
         show tasks
         choose high agent=n2 preempts
         pass 5000
         killed low-2
         show tasks",
        "high Pending -
         low-1 Running n1
         low-2 Running n2
         high Staging n2
         low-1 Running n1
         low-2 Killed n2",
    );
}

#[test]
fn a_gang_starts_once_each_of_its_tasks_has_a_choice() {
    check(
        &format!(
            "{CLUSTER}
             group g framework=e size=2 cpus=2
             pass 100
             choose g-1 agent=n2
             show tasks
             choose g-2 agent=n1
             show tasks"
        ),
        "g-1 Pending -
         g-2 Pending -
         g-1 Staging n2
         g-2 Staging n1",
    );
}

#[test]
fn a_choice_does_not_narrow_the_domains_of_a_spread() {
    check(
        "pool p
         framework e pool=p external chooses
         agent n1 cpus=4 rack=r1
         agent n2 cpus=4 rack=r2
         task web framework=e cpus=1 count=2 label=app:web spread=rack:1
         choose web-1 agent=n1
         choose web-2 agent=n1
         show tasks",
        "web-1 Staging n1
         web-2 Pending -",
    );
}

#[test]
fn a_task_that_competes_for_freed_capacity_gets_its_turn_as_an_offer() {
    check(
        "pool p
         pool q
         framework e pool=p external chooses
         framework b pool=q
         agent n1 cpus=2
         task backlog framework=b cpus=1 count=4
         pass 100
         run backlog-1
         task t framework=e cpus=1
         pass 1000
         finish backlog-1
         show offers",
        "e on n1: cpus 1 Open",
    );
}

fn scores_after(script: &str) -> impl FnMut() -> PlacementScores + use<> {
    let mut sim = ControllerSimulation::new(ScenarioBackend::Model);
    for (_, command) in script.parse::<SimScenario>().unwrap().commands {
        sim.execute(&command).unwrap();
    }
    sim.run_until_idle().unwrap();
    move || {
        let key = ObjectKey::new("default", "e");
        let now = sim.server.now_ms.into();
        sim.core.scores(&key, ScoreScope::AllAgents, now).unwrap()
    }
}

fn listed(scores: &PlacementScores) -> String {
    let names = scores.units.iter().flatten().map(|task| &*task.name);
    Vec::from_iter(names).join(" ")
}

#[test]
fn scores_list_the_tasks_in_the_order_of_each_policy() {
    for (policy, expected) in [
        ("policy=Fifo", "old urgent short rich"),
        ("policy=Priority", "urgent old short rich"),
        ("policy=Priority ageing=1s", "old urgent short rich"),
        ("policy=ShortestJobFirst", "short old urgent rich"),
        ("policy=LimitedPrice", "rich urgent old short"),
    ] {
        let mut scores = scores_after(&format!(
            "pool p {policy}
             framework e pool=p external chooses
             agent n1 cpus=2
             task old framework=e cpus=1 lasts=1h
             pass 10000
             task urgent framework=e cpus=2 priority=5 lasts=2h
             pass 10
             task short framework=e cpus=1 lasts=1s
             pass 10
             task rich framework=e cpus=1 bid=3"
        ));
        assert_eq!(listed(&scores()), expected, "{policy}");
    }
}

#[test]
fn scores_count_idle_offers_as_free_and_show_the_limits() {
    let mut scores = scores_after(
        "pool p limits=cpus:3 cap=2
         pool q
         framework e pool=p external chooses
         framework holder pool=q external timeout=1h
         framework b pool=q
         agent n1 cpus=4 rack=r1
         agent n2 cpus=4 rack=r2
         agent n3 cpus=4 rack=r1
         task busy framework=b cpus=1 constraint=agent:n3
         pass 6000
         task t framework=e cpus=1 constraint=rack:r1",
    );
    let scores = scores();
    let free = scores.capacity.iter().flatten().map(|free| {
        let resources = free.offer.resources.exact().unwrap();
        format!("{}: {resources}, load {}", free.offer.agent, free.load)
    });
    assert_eq!(
        Vec::from_iter(free),
        ["n1: cpus 4, load 0", "n3: cpus 3, load 0.25"]
    );
    let headroom = &scores.headroom["p"];
    assert_eq!(headroom.tasks, Some(2));
    assert_eq!(headroom.resources.exact().unwrap().to_string(), "cpus 3");
}

#[test]
fn what_a_guarantee_holds_costs_more_than_any_preference() {
    let mut scores = scores_after(&format!(
        "{CLUSTER}
         pool q guarantees=cpus:2
         task t framework=e cpus=1"
    ));
    let mut costs = Vec::from_iter(scores().classes[0].values().map(|score| score.cost));
    costs.sort_by(f64::total_cmp);
    // A preference has a weight of at most 100, and each unit of that costs 8.
    assert!(costs[1] - costs[0] > 800.0, "{costs:?}");
}

#[test]
fn a_choice_does_not_take_a_fresh_offer_for_which_another_framework_waits() {
    for (rival, expected) in [
        ("", "t Staging n1"),
        ("task w framework=r cpus=1", "t Pending -\nw Pending -"),
    ] {
        check(
            &format!(
                "pool p
                 pool q
                 pool s
                 agent n1 cpus=3
                 framework e pool=p external chooses
                 task a framework=e cpus=2
                 choose a agent=n1
                 pass 100
                 framework holder pool=s external
                 pass 100
                 framework r pool=q external
                 {rival}
                 pass 100
                 task t framework=e cpus=1
                 choose t agent=n1
                 show tasks"
            ),
            &format!("a Staging n1\n{expected}"),
        );
    }
}

#[test]
fn a_task_that_was_left_to_its_scheduler_keeps_its_turn_when_a_rival_arrives() {
    check(
        "pool p
         pool q
         framework e pool=p external chooses
         framework b pool=q
         agent n1 cpus=2
         task first framework=b cpus=1
         pass 100
         task t framework=e cpus=1
         pass 1000
         task second framework=b cpus=1
         show offers",
        "e on n1: cpus 1 Open",
    );
}

#[test]
fn nothing_is_evicted_when_a_scheduler_without_work_hands_over() {
    check(
        "agent n1 cpus=1
         pool p guarantees=cpus:1 lend
         pool q
         framework e pool=p external chooses
         framework b pool=q
         task borrower framework=b cpus=1
         pass 100
         run borrower
         framework e pool=p external
         pass 5000
         show status kind=tasks name=borrower fields=eviction",
        "null",
    );
}

#[test]
fn why_names_a_chosen_agent_that_does_not_exist() {
    check(
        &format!(
            "{CLUSTER}
             task t framework=e cpus=1
             choose t agent=nope
             pass 3000
             show why"
        ),
        "t: its scheduler has chosen agent nope, which does not exist",
    );
}
