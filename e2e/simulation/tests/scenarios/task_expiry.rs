//! The lifetime of a task after its end, and what outlasts it.

use serde_json::json;
use stoa_controllers::model::ObjectKey;
use stoa_simulation::allocator::{ControllerSimulation, SimScenario};

use crate::run;

const CLUSTER: &str = "pool p
    agent n1 cpus=4
    framework f pool=p
    framework brief pool=p ttl=10s";

#[test]
fn a_task_expires_only_with_a_lifetime_and_while_nothing_needs_it() {
    let brief = "task t framework=brief cpus=1";
    let dependant =
        "task t framework=brief cpus=1; task u framework=f cpus=1 success=t; pass 1; finish t";
    let group = "group g framework=brief size=2 cpus=1; pass 1; finish g-1";
    for (start, rest, kept) in [
        ("task t framework=f cpus=1", "finish t; pass 60000", "t"),
        (
            "task t framework=f cpus=1 ttl=0s",
            "finish t; pass 4000",
            "t",
        ),
        (
            "task t framework=f cpus=1 ttl=0s",
            "finish t; pass 5000",
            "",
        ),
        (
            "task t framework=brief cpus=1 ttl=1h",
            "finish t; pass 60000",
            "t",
        ),
        (
            "task t framework=brief cpus=1 restart=OnFailure",
            "fail t; pass 60000",
            "t",
        ),
        (brief, "run t; pass 20000; finish t; pass 9000", "t"),
        (brief, "fail t; pass 10000", ""),
        (brief, "finish t; leader 2; pass 60000", ""),
        (brief, "finish t; framework brief pool=p; pass 60000", "t"),
        (
            brief,
            "fail t; pass 9000; edit t framework=brief cpus=2; pass 60000",
            "t",
        ),
        (dependant, "pass 60000", "t u"),
        (dependant, "pass 60000; finish u; pass 5000", "u"),
        (group, "pass 60000", "g-1 g-2"),
        (group, "finish g-2; pass 60000", ""),
    ] {
        let script = format!("{CLUSTER}; {start}; pass 1; {rest}; show tasks").replace(';', "\n");
        let shown = run(&script).unwrap();
        let names = shown
            .lines()
            .filter_map(|line| line.split_whitespace().next());
        assert_eq!(Vec::from_iter(names).join(" "), kept, "{script}");
    }
}

#[test]
fn a_mesos_task_expires_only_after_its_updates_are_acknowledged() {
    let mut sim = ControllerSimulation::default();
    let scenario: SimScenario = format!("{CLUSTER}\ntask t framework=brief cpus=1\nfinish t")
        .parse()
        .unwrap();
    for (_, command) in &scenario.commands {
        sim.execute(command).unwrap();
        sim.run_until_idle().unwrap();
    }
    let key = ObjectKey::new("default", "t");
    for (updates, is_kept) in [(json!([{}]), true), (json!(null), false)] {
        let patch = json!({"spec": {"mesos": {}}, "status": {"updates": updates}});
        sim.server.patch("tasks", &key, &patch).unwrap();
        sim.run_until_idle().unwrap();
        sim.advance(20_000).unwrap();
        assert_eq!(sim.server.get("tasks", &key).is_some(), is_kept);
    }
}
