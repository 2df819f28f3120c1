//! Scenarios for task groups.

use serde_json::json;
use stoa_controllers::model::ObjectKey;
use stoa_simulation::allocator::{ControllerSimulation, ScenarioBackend, SimScenario};

use crate::check;

#[test]
fn a_gang_starts_all_or_nothing() {
    check(
        "pool p
         agent n1 cpus=3
         agent n2 cpus=3
         framework f pool=p
         task x framework=f cpus=2
         group g framework=f size=3 cpus=2
         show tasks
         finish x
         show tasks
         agent n3 cpus=3
         show tasks
         pass 1000
         show status kind=taskgroups name=g fields=phase,running",
        "g-1 Pending -
         g-2 Pending -
         g-3 Pending -
         x Staging n1
         g-1 Pending -
         g-2 Pending -
         g-3 Pending -
         x Finished n1
         g-1 Staging n1
         g-2 Staging n2
         g-3 Staging n3
         x Finished n1
         \"Running\" 3",
    );
}

#[test]
fn a_gang_can_require_a_single_agent() {
    check(
        "pool p
         agent n1 cpus=3
         agent n2 cpus=5
         framework f pool=p
         group g framework=f size=2 cpus=2 same
         show tasks",
        "g-1 Staging n2
         g-2 Staging n2",
    );
}

#[test]
fn members_are_deleted_with_their_group() {
    check(
        "pool p
         agent n1 cpus=8
         framework f pool=p
         group g framework=f size=2 cpus=100
         show tasks
         delete g kind=taskgroups
         show tasks",
        "g-1 Pending -
         g-2 Pending -",
    );
}

#[test]
fn a_group_whose_members_were_deleted_does_not_run_again() {
    check(
        "pool p
         agent n1 cpus=4
         framework f pool=p
         group g framework=f size=2 cpus=1
         show tasks
         finish g-1
         finish g-2
         show status kind=taskgroups name=g fields=phase
         delete g-1
         delete g-2
         show tasks
         pass 5000
         show tasks",
        "g-1 Staging n1
         g-2 Staging n1
         \"Finished\"",
    );
}

#[test]
fn a_group_follows_its_spec() {
    check(
        "pool p
         agent n1 cpus=8
         framework f pool=p
         group g framework=f size=2 cpus=1
         show tasks
         group g framework=f size=3 cpus=1
         show tasks
         finish g-1
         delete g-1
         group g framework=f size=2 cpus=1
         finish g-3
         pass 1000
         show tasks
         finish g-2
         show status kind=taskgroups name=g fields=phase,finished",
        "g-1 Staging n1
         g-2 Staging n1
         g-1 Staging n1
         g-2 Staging n1
         g-3 Staging n1
         g-2 Staging n1
         \"Finished\" 2",
    );
}

#[test]
fn members_that_are_deleted_before_the_start_are_left_out() {
    check(
        "pool p
         agent n1 cpus=2
         framework f pool=p
         group g framework=f size=3 cpus=1
         show tasks
         delete g-3
         show tasks
         finish g-1
         finish g-2
         show status kind=taskgroups name=g fields=phase,finished,failed",
        "g-1 Pending -
         g-2 Pending -
         g-3 Pending -
         g-1 Staging n1
         g-2 Staging n1
         \"Failed\" 2 1",
    );
}

#[test]
fn a_group_waits_while_a_member_name_is_taken() {
    check(
        "pool p
         agent n1 cpus=8
         framework f pool=p
         task g-1 framework=f cpus=1
         group g framework=f size=2 cpus=1
         show tasks
         finish g-1
         show status kind=taskgroups name=g fields=phase,finished
         delete g-1
         show tasks",
        "g-1 Staging n1
         \"Pending\" 0
         g-1 Staging n1
         g-2 Staging n1",
    );
}

#[test]
fn same_agent_members_restart_together() {
    check(
        "pool p
         agent n1 cpus=2
         framework f pool=p
         group g framework=f size=2 cpus=1 same restart=OnFailure
         show tasks
         agent n2 cpus=1
         agent n1 cpus=2 cordoned
         fail g-1
         fail g-2
         pass 5000
         show tasks
         agent n3 cpus=2
         show tasks",
        "g-1 Staging n1
         g-2 Staging n1
         g-1 Pending -
         g-2 Pending -
         g-1 Staging n3
         g-2 Staging n3",
    );
}

/// The second member is requeued while the first one's binding is pending.
#[test]
fn same_agent_members_stay_together_when_requeued() {
    let mut sim = ControllerSimulation::new(ScenarioBackend::Verbs);
    let script = "pool p
        agent n1 cpus=2
        framework f pool=p
        group g framework=f size=2 cpus=1 same
        agent n2 cpus=8";
    let scenario: SimScenario = script.parse().unwrap();
    for (_, command) in &scenario.commands {
        sim.execute(command).unwrap();
        sim.run_until_idle().unwrap();
    }
    let members = ["g-1", "g-2"].map(|name| ObjectKey::new("default", name));
    let back = json!({ "spec": { "agent": null }, "status": { "state": "Pending", "attempt": 1 } });
    for key in &members {
        sim.server.patch("tasks", key, &back).unwrap();
        while sim.deliver("tasks") {}
        sim.step().unwrap();
        assert_eq!(sim.core.queue.claimed(), 1, "the first is under way");
    }
    sim.run_until_idle().unwrap();
    for key in &members {
        let task = sim.server.get("tasks", key).unwrap();
        assert_eq!(task["spec"]["agent"], "n1", "{key}");
    }
}
