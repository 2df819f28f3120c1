//! Reservations that belong to one task, and tasks that name or refuse a reservation.

use serde_json::{Value, json};
use stoa_controllers::core::ScoreScope;
use stoa_controllers::model::ObjectKey;
use stoa_simulation::allocator::ControllerSimulation;

use crate::check;
use crate::external_tasks::{play, played};

/// Accepts all offers together for these pending tasks. Returns the message of a refusal.
fn launch(sim: &mut ControllerSimulation, tasks: &[&str]) -> Result<(), String> {
    let open = sim.server.all("offers");
    let open = open.filter(|offer| offer["status"]["phase"] != "Accepted");
    let mut names = open.map(|offer| offer["metadata"]["name"].as_str().unwrap().to_owned());
    let first = ObjectKey::new("default", &names.next().unwrap());
    let tasks = Value::from_iter(tasks.iter().map(|name| json!({ "name": name })));
    let body = json!({"tasks": tasks, "offers": Value::from_iter(names), "refuseSeconds": 1});
    let accepted = sim.accept(&[(first, body)]);
    play(sim, "pass 1500");
    accepted.map_err(|refusal| refusal.message)
}

fn source(sim: &ControllerSimulation, task: &str) -> Value {
    let task = sim.server.get("tasks", &ObjectKey::new("default", task));
    task.unwrap()["spec"]["reservation"].clone()
}

/// Returns whom each offer of a reservation is for.
fn reserved_offers(sim: &ControllerSimulation) -> Value {
    let specs = sim.server.all("offers").map(|offer| &offer["spec"]);
    let reserved = specs.filter(|spec| !spec["reservation"].is_null());
    reserved.map(|spec| spec["reservedFor"].clone()).collect()
}

#[test]
fn a_restarting_database_keeps_its_reservation_from_an_equal_task() {
    for lend in ["", "lend"] {
        check(
            &format!(
                "pool p
                 agent n1 cpus=2
                 framework f pool=p
                 reservation r pool=p cpus=2 task=db {lend}
                 pass 100
                 task db framework=f cpus=2 restart=Always
                 pass 100
                 run db
                 task backup framework=f cpus=2 restart=Always
                 pass 100
                 fail db
                 pass 100
                 leader 2
                 pass 60000
                 show tasks"
            ),
            "backup Pending -
             db Staging n1",
        );
    }
}

#[test]
fn an_external_scheduler_cannot_give_the_databases_reservation_to_its_backup() {
    let mut sim = played(
        "pool p
         agent n1 cpus=2
         reservation r pool=p cpus=2 framework=e task=db lend
         pass 100
         framework e pool=p external
         task db framework=e cpus=2 restart=Always
         pass 1000",
    );
    launch(&mut sim, &["db"]).unwrap();
    play(
        &mut sim,
        "run db
         task backup framework=e cpus=2
         pass 1000
         fail db
         pass 20000",
    );
    assert_eq!(reserved_offers(&sim), json!(["db"]));

    let refusal = launch(&mut sim, &["backup"]).unwrap_err();
    let cause = "reservation default/r holds resources for task db";
    assert!(refusal.contains(cause), "{refusal}");
    launch(&mut sim, &["db"]).unwrap();
    assert_eq!(source(&sim, "db"), "default/r");
}

#[test]
fn scores_and_choices_keep_a_reservation_for_its_task() {
    let mut sim = played(
        "pool p
         agent n1 cpus=4
         reservation own pool=p cpus=2 task=db
         reservation foreign pool=p cpus=2 task=huge
         pass 100
         framework f pool=p
         task huge framework=f cpus=9
         framework e pool=p external chooses
         task backup framework=e cpus=2
         task db framework=e cpus=2
         pass 1000",
    );
    let key = ObjectKey::new("default", "e");
    let now = sim.server.now_ms.into();
    let scores = sim.core.scores(&key, ScoreScope::AllAgents, now).unwrap();
    let offers = scores.capacity.iter().flatten().map(|free| &free.offer);
    let reserved =
        offers.filter_map(|offer| offer.reservation.as_ref().zip(offer.reserved_for.as_ref()));
    assert_eq!(
        json!(Vec::from_iter(reserved)),
        json!([["default/own", "db"]])
    );
    let fitting = scores.units.iter().flatten().filter(|task| {
        let score = scores.classes[task.class.unwrap()].get("n1");
        score.is_some_and(|score| score.refusal.is_none())
    });
    assert_eq!(Vec::from_iter(fitting.map(|task| &task.name)), ["db"]);

    play(
        &mut sim,
        "choose backup agent=n1\npass 1000\nchoose db agent=n1",
    );
    assert_eq!(source(&sim, "backup"), Value::Null);
    assert_eq!(source(&sim, "db"), "default/own");
}

#[test]
fn each_task_of_an_accept_gets_the_source_that_it_may_use() {
    let mut sim = played(
        "pool p
         agent n1 cpus=6
         reservation own pool=p cpus=2 task=db
         reservation any pool=p cpus=2
         pass 100
         framework e pool=p external
         task free framework=e cpus=2 except=*
         task wide framework=e cpus=3 except=any
         task large framework=e cpus=3 only=any
         task named framework=e cpus=2 only=any
         task db framework=e cpus=2
         pass 1000",
    );
    for (task, cause) in [
        ("wide", "a reservation that it refuses"),
        ("large", "too little free in reservation default/any"),
    ] {
        let refusal = launch(&mut sim, &[task]).unwrap_err();
        assert!(refusal.contains(cause), "{refusal}");
    }

    launch(&mut sim, &["free", "db", "named"]).unwrap();
    let sources = ["free", "db", "named"].map(|task| source(&sim, task));
    assert_eq!(json!(sources), json!([null, "default/own", "default/any"]));
}

#[test]
fn a_reservation_is_offered_only_to_who_could_launch_its_task() {
    check(
        "pool p
         agent n1 cpus=2
         reservation r pool=p cpus=2 task=db
         pass 100
         framework m pool=p external mesos=GPU_RESOURCES
         connect m
         framework other/e pool=p external
         pass 1000
         show offers
         framework e pool=p external
         show offers
         accept n1 tasks=db cpus=1 refuse=1
         pass 5000
         show offers
         show tasks",
        "e on n1: cpus 2 of default/r Open
         db Staging n1",
    );
}

/// A scheduler may run further tasks in a reservation, and replace its task by one of another name.
#[test]
fn a_lent_reservation_serves_others_while_its_task_runs_or_has_ended() {
    let mut sim = played(
        "pool p
         agent n1 cpus=3
         reservation r pool=p cpus=3 framework=e task=db lend
         pass 100
         framework e pool=p external
         task db framework=e cpus=2
         task sidecar framework=e cpus=1
         pass 1000",
    );
    launch(&mut sim, &["db"]).unwrap();
    assert_eq!(reserved_offers(&sim), json!([null]));
    launch(&mut sim, &["sidecar"]).unwrap();

    play(&mut sim, "fail db\ntask db-2 framework=e cpus=2\npass 2000");
    launch(&mut sim, &["db-2"]).unwrap();
    assert_eq!(source(&sim, "db-2"), "default/r");
}

#[test]
fn a_task_prefers_its_own_reservation_and_others_stay_out() {
    check(
        "pool p
         agent n1 cpus=8
         agent n2 cpus=2
         framework f pool=p
         framework other/f pool=p
         reservation any pool=p cpus=2 select=agent:n1
         reservation own pool=p cpus=2 select=agent:n2 task=db
         pass 100
         task other/db framework=f cpus=1 constraint=agent:n2
         task early framework=f cpus=1 constraint=agent:n2
         pass 120000
         show why
         task db framework=f cpus=1
         pass 100
         show tasks",
        "early: none of 2 agents can take it now: reservation default/own holds resources for task db (closest: n2)
         db: none of 2 agents can take it now: a reservation of another namespace holds resources for another pool (closest: n2)
         db Staging n2
         early Pending -
         db Pending -",
    );
}

#[test]
fn a_task_waits_for_the_reservation_that_it_names() {
    check(
        "pool p
         pool q
         agent n1 cpus=16
         framework f pool=p
         reservation theirs pool=q cpus=1
         reservation other/hidden pool=q cpus=1
         reservation own pool=p cpus=1 task=db
         reservation small pool=p cpus=1
         reservation later pool=p cpus=1 starts=2000
         reservation vast pool=p cpus=64
         pass 100
         task a framework=f cpus=1 only=r
         task b framework=f cpus=1 only=theirs
         task c framework=f cpus=1 only=other/hidden
         task d framework=f cpus=1 only=own
         task e framework=f cpus=2 only=small
         task f framework=f cpus=1 only=later
         task g framework=f cpus=1 only=vast
         task h count=2 framework=f cpus=1 only=small
         pass 3000
         show why
         reservation r pool=p cpus=1
         finish h-1
         pass 1000000
         show shares",
        "a: its reservation default/r does not exist
         b: its reservation default/theirs is for pool q
         c: its reservation other/hidden does not exist, or is not for it
         d: its reservation default/own is kept for task db
         e: it can never start: it needs 2 cpus, and its reservation default/small has 1
         f: its reservation default/later starts at 1970-01-01T00:33:20Z
         g: its reservation default/vast has no agent yet
         h-2: the only agent cannot take it now: has too little free in reservation default/small, the only one that it uses
         f 3",
    );
}

#[test]
fn a_task_stays_out_of_the_reservations_that_it_refuses() {
    check(
        "pool p
         agent n1 cpus=2
         framework f pool=p
         reservation r pool=p cpus=1
         pass 100
         task t count=2 framework=f cpus=1 except=r
         pass 2000
         show why
         task u framework=f cpus=1
         show shares",
        "t-2: the only agent cannot take it now: has the capacity in a reservation that it refuses
         f 2",
    );
}

#[test]
fn only_tasks_that_are_in_the_way_are_preempted() {
    let cluster = "pool p preempts
         agent n1 cpus=4
         framework f pool=p
         reservation r pool=p cpus=1
         reservation own pool=p cpus=1 task=db
         pass 100
         task inside framework=f cpus=1 priority=2 only=r
         task outside framework=f cpus=2 priority=1
         pass 1000";
    let evictions = "pass 3000
         show status kind=tasks name=inside fields=eviction.attempt
         show status kind=tasks name=outside fields=eviction.attempt";
    for (urgent, expected) in [
        ("cpus=1 only=r", "0\nnull"),
        ("cpus=1 except=r", "null\n0"),
        ("cpus=3", "null\nnull"),
        ("cpus=1 only=own", "null\nnull"),
    ] {
        let urgent = format!("task urgent framework=f priority=9 {urgent}");
        check(&format!("{cluster}\n{urgent}\n{evictions}"), expected);
    }
}

#[test]
fn a_nested_reservation_takes_nothing_from_a_task() {
    check(
        "pool p
         agent n1 cpus=4
         reservation own pool=p cpus=2 task=db
         pass 100
         reservation part pool=p cpus=1 from=own
         pass 100
         show status kind=reservations name=part fields=message",
        r#""0 of 1 agents: reservation default/own belongs to one task, so `task` must name the same""#,
    );
}
