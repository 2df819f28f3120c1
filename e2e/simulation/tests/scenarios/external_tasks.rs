//! Where external frameworks get offers, and what their waiting tasks may do to others.

use serde_json::json;
use stoa_controllers::model::ObjectKey;
use stoa_simulation::allocator::{ControllerSimulation, ScenarioBackend, SimScenario};

use crate::check;

#[test]
fn offers_rotate_through_all_agents_of_a_limited_pool() {
    check(
        "pool a limits=cpus:2
         framework e pool=a external
         agent n1 cpus=2
         agent n2 cpus=2
         agent n3 cpus=2
         decline n1 refuse=1
         pass 2000
         decline n2 refuse=1
         show offers",
        "e on n3: cpus 2 Open",
    );
}

#[test]
fn a_gang_under_a_limit_is_offered_what_its_members_need() {
    check(
        "pool a limits=cpus:6
         framework e pool=a external
         agent n1 cpus=4
         agent n2 cpus=4
         show offers
         group g framework=e size=2 cpus=3
         pass 1000
         show offers",
        "e on n1: cpus 4 Open
         e on n2: cpus 2 Open
         e on n1: cpus 3 Open
         e on n2: cpus 3 Open",
    );
}

#[test]
fn a_gang_that_cannot_start_evicts_nothing() {
    check(
        "pool a guarantees=cpus:8 lend
         pool b
         framework other pool=b
         agent n1 cpus=4
         agent n2 cpus=4
         task b count=2 framework=other cpus=4
         pass 1000
         framework e pool=a external suppressed
         group g framework=e size=3 cpus=2.5
         pass 1000
         framework e pool=a external
         pass 60000
         show shares
         show status kind=tasks name=b-1 fields=eviction
         show status kind=tasks name=b-2 fields=eviction",
        "other 2
         null
         null",
    );
}

/// One member would fit within the guarantee, and the gang does not.
#[test]
fn the_members_of_a_deleted_gang_evict_nothing() {
    for scheduler in ["", "external"] {
        check(
            &format!(
                "pool a guarantees=cpus:4 lend
                 pool b
                 framework other pool=b
                 agent n1 cpus=4
                 agent n2 cpus=4
                 task b count=2 framework=other cpus=4
                 pass 1000
                 framework e pool=a {scheduler}
                 group g framework=e size=2 cpus=4
                 pass 8000
                 delete g kind=taskgroups
                 pass 8000
                 show status kind=tasks name=b-1 fields=eviction
                 show status kind=tasks name=b-2 fields=eviction"
            ),
            "null
             null",
        );
    }
}

#[test]
fn a_task_gets_an_offer_from_an_agent_that_only_it_tolerates() {
    check(
        "pool a
         framework e pool=a external
         agent n1 cpus=4 taint=gpu:NoSchedule
         task t framework=e cpus=1 tolerates=gpu
         show offers",
        "e on n1: cpus 1 Open",
    );
}

#[test]
fn each_task_has_its_own_cause() {
    check(
        "pool a
         framework e pool=a external
         agent n1 cpus=4 rack=r1
         task fits framework=e cpus=1
         task huge framework=e cpus=777
         task racked framework=e cpus=1 constraint=rack:attic
         pass 2000
         show why",
        "fits: framework e was offered capacity that fits it, and has not launched it
         huge: it can never start on the only agent: needs 777 cpus, 4 in total
         racked: it can never start on the only agent: requires rack In [attic]",
    );
}

#[test]
fn a_task_behind_a_decline_says_so() {
    check(
        "pool a
         framework e pool=a external
         agent n1 cpus=4
         decline n1 refuse=3600
         task t framework=e cpus=1
         pass 2000
         show why",
        "t: framework e has left an offer unused that fits it",
    );
}

#[test]
fn below_a_cap_a_mesos_framework_is_offered_whole_agents() {
    check(
        "pool a cap=3
         framework e pool=a external mesos=GPU_RESOURCES
         connect e server=s1
         agent n1 cpus=8
         accept n1 tasks=t cpus=1 refuse=0
         show offers",
        "e on n1: cpus 7 Open",
    );
}

#[test]
fn the_offers_of_a_suppressed_mesos_framework_end_with_it() {
    check(
        "pool a
         framework e pool=a external mesos=GPU_RESOURCES
         connect e server=s1
         agent n1 cpus=4
         pass 100
         framework e pool=a external mesos=GPU_RESOURCES suppressed
         show offers
         end e
         show offers",
        "e on n1: cpus 4 Open",
    );
}

#[test]
fn a_slow_scheduler_keeps_an_offer_beside_a_stream_of_built_in_tasks() {
    check(
        "pool a
         pool b
         framework e pool=a external
         framework f pool=b
         agent n1 cpus=8
         pass 6000
         task t1 framework=f cpus=1
         pass 31000
         pass 6000
         task t2 framework=f cpus=1
         pass 6000
         task t3 framework=f cpus=1
         show offers
         pass 6000
         task t4 framework=f cpus=1
         pass 6000
         task t5 framework=f cpus=1
         show offers
         show shares",
        "e on n1: cpus 2.5 Open
         e on n1: cpus 2.5 Open
         f 5",
    );
}

#[test]
fn a_stream_of_small_tasks_leaves_offers_that_fit_a_large_task() {
    let mut sim = played(
        "pool a
         pool b
         framework e pool=a external
         framework f pool=b
         agent n1 cpus=4
         accept n1 tasks=first cpus=3 refuse=0
         finish first",
    );
    for round in 0..20 {
        let offers = |sim: &ControllerSimulation| {
            Vec::from_iter(
                sim.server
                    .all("offers")
                    .map(|it| it["metadata"]["name"].clone()),
            )
        };
        let before = offers(&sim);
        play(
            &mut sim,
            &format!("pass 6000\ntask t{round} framework=f cpus=0.1\npass 1000\nfinish t{round}"),
        );
        // The first rounds show that the agent is contended.
        if round > 2 {
            assert_eq!(offers(&sim), before, "round {round}");
            play(
                &mut sim,
                &format!("accept n1 tasks=e{round} cpus=3 all refuse=0\nfinish e{round}\npass 100"),
            );
        }
    }
}

#[test]
fn a_new_reservation_is_offered_despite_a_decline() {
    check(
        "pool a
         framework e pool=a external
         agent n1 cpus=4
         decline n1 refuse=3600
         reservation r pool=a cpus=2
         pass 1000
         show offers",
        "e on n1: cpus 2 of default/r Open",
    );
}

#[test]
fn many_small_offers_are_rescinded_together() {
    let names = Vec::from_iter((0..40).map(|n| format!("t{n}")));
    let ends = names.iter().map(|name| format!("finish {name}\npass 10\n"));
    let script = format!(
        "pool a
         pool b
         framework e pool=a external
         framework f pool=b
         agent n1 cpus=4
         accept n1 tasks={} cpus=0.1
         {}
         task large framework=f cpus=3
         pass 100
         show status kind=tasks name=large fields=state",
        names.join(","),
        String::from_iter(ends)
    );
    check(&script, r#""Staging""#);
}

#[test]
fn one_accept_combines_reserved_and_unreserved_offers() {
    check(
        "pool a
         agent n1 cpus=4
         reservation r pool=a cpus=2
         pass 1000
         framework e pool=a external
         accept n1 tasks=t cpus=3 all refuse=0
         show offers",
        "e on n1: cpus 1 Open",
    );
}

#[test]
fn a_reservation_for_one_framework_serves_no_other_of_its_pool() {
    check(
        "pool a
         agent n1 cpus=2
         reservation r pool=a framework=db cpus=2
         pass 1000
         framework batch pool=a
         framework e pool=a external
         task t framework=batch cpus=1
         pass 2000
         show why
         show offers
         framework db pool=a external
         show offers",
        "t: the only agent cannot take it now: reservation default/r holds resources for framework db
         db on n1: cpus 2 of default/r Open",
    );
}

pub(crate) fn play(sim: &mut ControllerSimulation, script: &str) {
    for (_, command) in &script.parse::<SimScenario>().unwrap().commands {
        sim.execute(command).unwrap();
    }
    sim.run_until_idle().unwrap();
}

pub(crate) fn played(script: &str) -> ControllerSimulation {
    let mut sim = ControllerSimulation::new(ScenarioBackend::Verbs);
    play(&mut sim, script);
    sim
}

#[test]
fn a_mesos_framework_gets_no_offer_on_which_its_task_would_be_dropped_again() {
    let mut sim = played(
        "pool a
         framework other pool=a
         agent n1 cpus=4 rack=r1
         task x framework=other cpus=1 apart=app:web@rack
         pass 1000
         agent n2 cpus=4 rack=r1
         framework e pool=a external mesos=GPU_RESOURCES
         connect e server=s1",
    );
    let offer = sim.server.all("offers").next().unwrap();
    let offer = ObjectKey::new("default", offer["metadata"]["name"].as_str().unwrap());
    let mesos = json!({ "task": { "task_id": { "value": "t" } } });
    let spec = json!({ "command": ["true"], "resources": { "cpus": 1 }, "mesos": mesos });
    let task = json!({ "metadata": { "name": "t", "labels": { "app": "web" } }, "spec": spec });
    let refused = sim
        .accept(&[(offer, json!({ "tasks": [task] }))])
        .unwrap_err();
    assert!(refused.message.contains("anti-affinity"), "{refused}");

    play(
        &mut sim,
        "decline n1 refuse=0\ndecline n2 refuse=0\npass 5000",
    );
    assert_eq!(sim.server.all("offers").count(), 0);
    assert_eq!(
        condition(&sim, "AgentsWithheld").unwrap(),
        "it gets no offers from n1, n2 until 1970-01-01T00:26:41Z, because its last dropped launch would \
         be dropped there again: on n1, rack r1 has a task whose anti-affinity excludes it"
    );
    play(&mut sim, "finish x\npass 2000");
    assert_eq!(sim.server.all("offers").count(), 2);
    assert_eq!(condition(&sim, "AgentsWithheld"), None);
}

/// Returns the message of a condition of the framework `e`.
fn condition(sim: &ControllerSimulation, kind: &str) -> Option<String> {
    let framework = sim
        .server
        .get("frameworks", &ObjectKey::new("default", "e"))?;
    let mut conditions = framework["status"]["conditions"].as_array()?.iter();
    let found = conditions.find(|condition| condition["type"] == kind)?;
    Some(found["message"].as_str()?.to_owned())
}

#[test]
fn the_backoff_after_many_declines_is_not_blamed_on_the_framework() {
    let cluster = "pool a\nagent n1 cpus=4\nframework e pool=a external";
    let mut sim = played(&format!("{cluster}\ndecline n1 refuse=60\npass 3000"));
    let own = condition(&sim, "Offered").unwrap();
    assert!(own.contains("`refuseSeconds`"), "{own}");

    sim = played(cluster);
    for _ in 0..21 {
        while sim.server.all("offers").next().is_none() {
            play(&mut sim, "pass 1000");
        }
        play(&mut sim, "decline n1 refuse=1");
    }
    play(&mut sim, "pass 3000");
    assert_eq!(
        condition(&sim, "Offered").unwrap(),
        "it has declined more than 16 offers in a row, so the allocator backs off: declined resources \
         are offered again after 30 s or when it revives offers (`spec.demand.revived`)"
    );
}

#[test]
fn booked_capacity_is_not_offered_again_after_a_refusal() {
    let mut sim = played(
        "pool a
         pool b
         agent n1 cpus=4
         reservation r pool=b cpus=3 starts=5000
         pass 1000
         framework e pool=a external",
    );
    let accept: SimScenario = "accept n1 tasks=t cpus=2".parse().unwrap();
    let refused = sim.execute(&accept.commands[0].1).unwrap_err().to_string();
    assert!(refused.contains("reservation default/r"), "{refused}");
    play(&mut sim, "decline n1\npass 6000");
    let offered = sim
        .server
        .all("offers")
        .map(|it| &it["spec"]["resources"]["cpus"]);
    assert_eq!(Vec::from_iter(offered), ["1"]);
}

#[test]
fn a_task_may_use_a_port_of_another_offer_but_not_that_of_a_task() {
    let mut sim = played(
        "pool a
         agent n1 cpus=4 ports=31000-32000
         reservation r pool=a cpus=2
         pass 1000
         framework e pool=a external",
    );
    let mut launch = |name: &str| {
        sim.run_until_idle().unwrap();
        let offer = sim
            .server
            .all("offers")
            .find(|it| it["spec"]["reservation"].is_string());
        let offer = ObjectKey::new(
            "default",
            offer.unwrap()["metadata"]["name"].as_str().unwrap(),
        );
        let ports = json!([{ "containerPort": 31200 }]);
        let spec = json!({ "command": ["true"], "resources": { "cpus": 1 }, "ports": ports });
        let task = json!({ "metadata": { "name": name }, "spec": spec });
        sim.accept(&[(offer, json!({ "tasks": [task], "refuseSeconds": 0 }))])
    };
    launch("first").unwrap();
    let refused = launch("second").unwrap_err();
    assert!(refused.message.contains("port 31200 in use"), "{refused}");
}

#[test]
fn declined_offers_do_not_return_with_each_others_ports_and_all_are_reported() {
    let mut sim = played(
        "pool a
         agent n1 cpus=4 ports=31000-32000
         reservation r pool=a cpus=2
         pass 1000
         framework e pool=a external",
    );
    for _ in 0..2 {
        let offer = sim.server.all("offers").next().unwrap();
        let offer = ObjectKey::new("default", offer["metadata"]["name"].as_str().unwrap());
        sim.reply(&offer, "decline", json!({ "refuseSeconds": 3_600 }))
            .unwrap();
        play(&mut sim, "pass 2000");
    }
    play(&mut sim, "pass 12000");
    assert_eq!(sim.server.all("offers").count(), 0);
    let framework = sim
        .server
        .all("frameworks")
        .find(|it| it["metadata"]["name"] == "e")
        .unwrap();
    assert_eq!(
        framework["status"]["demand"]["lastOffers"][1]["outcome"],
        "Declined"
    );
}
