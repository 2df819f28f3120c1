//! The legacy endpoints, checked for the fields that public clients read.

use super::*;
use crate::operator::query::Query;
use crate::operator::{legacy, metrics};

fn page(write: legacy::WriteEndpointFn, query: &str) -> Value {
    let (snapshot, query) = (cluster(), Query::parse(query));
    let mut writer = ResponseWriter::legacy_json();
    write(
        &OperatorView::new(&snapshot),
        &details(),
        &query,
        &mut writer,
    );
    serde_json::from_slice(&writer.finish()).unwrap()
}

fn assert_fields(page: &Value, fields: &[(&str, Value)]) {
    for (path, wanted) in fields {
        assert_eq!(page.pointer(path), Some(wanted), "{path} of {page:#}");
    }
}

#[test]
fn state_has_the_fields_that_mesos_dns_and_uis_read() {
    let state = page(legacy::state, "");
    let spark = state["frameworks"]
        .as_array()
        .unwrap()
        .iter()
        .position(|f| f["id"] == "spark");
    let spark = &state["frameworks"][spark.unwrap()];
    assert_fields(
        &state,
        &[
            ("/version", json!("1.11.0")),
            ("/id", json!("m1")),
            ("/pid", json!("master@127.0.0.1:5050")),
            ("/leader", json!("master@127.0.0.1:5050")),
            ("/leader_info/hostname", json!("127.0.0.1")),
            ("/activated_slaves", json!(1)),
            ("/unreachable_slaves", json!(1)),
            ("/slaves/0/id", json!("a1")),
            ("/slaves/0/pid", json!("slave(1)@10.0.0.5:7000")),
            ("/slaves/0/hostname", json!("10.0.0.5")),
            ("/slaves/0/active", json!(true)),
            ("/slaves/0/attributes/rack", json!("r1")),
            ("/slaves/0/resources/mem", json!(8_192.0)),
            ("/slaves/0/used_resources/cpus", json!(2.5)),
            ("/slaves/0/reserved_resources/eng/mem", json!(1_024.0)),
            ("/slaves/0/unreserved_resources/mem", json!(7_168.0)),
            ("/recovered_slaves/0/id", json!("a2")),
            ("/completed_frameworks", json!([])),
            ("/orphan_tasks", json!([])),
            ("/unregistered_frameworks", json!([])),
        ],
    );
    assert_fields(
        spark,
        &[
            ("/name", json!("Spark")),
            ("/active", json!(true)),
            ("/role", json!("eng/batch")),
            ("/webui_url", json!("http://h:4040")),
            ("/failover_timeout", json!(60.0)),
            ("/tasks/0/id", json!("1")),
            ("/tasks/0/slave_id", json!("a1")),
            ("/tasks/0/state", json!("TASK_RUNNING")),
            ("/tasks/0/resources/ports", json!("[31000-31001]")),
            ("/tasks/0/resources/gpus", json!(0)),
            ("/tasks/0/labels/0/key", json!("k")),
            ("/tasks/0/discovery/name", json!("web")),
            ("/tasks/0/statuses/0/state", json!("TASK_RUNNING")),
            ("/tasks/0/statuses/0/timestamp", json!(1_767_225_601.0)),
            ("/completed_tasks/0/id", json!("3")),
            ("/executors/0/executor_id", json!("E")),
            ("/executors/0/command/argv", json!([])),
            ("/offers/0/id", json!("o1")),
        ],
    );
}

#[test]
fn state_summary_counts_tasks() {
    let summary = page(legacy::summary, "");
    assert_fields(
        &summary,
        &[
            ("/slaves/0/TASK_RUNNING", json!(2)),
            ("/slaves/0/TASK_FINISHED", json!(2)),
            ("/slaves/0/framework_ids", json!(["eng:own", "spark"])),
            ("/frameworks/1/id", json!("spark")),
            ("/frameworks/1/TASK_RUNNING", json!(1)),
            ("/frameworks/1/slave_ids", json!(["a1"])),
        ],
    );
}

#[test]
fn tasks_are_filtered_sorted_and_limited() {
    for (query, wanted) in [
        ("", 4),
        ("limit=-1&order=asc", 4),
        ("limit=1", 1),
        ("offset=3", 1),
        ("offset=9", 0),
        ("limit=x", 4),
        ("task_id=1", 1),
        ("task_id=nobody", 0),
        ("framework_id=spark", 3),
        ("framework_id=spark&task_id=own.1", 0),
    ] {
        let tasks = page(legacy::tasks, query);
        assert_eq!(tasks["tasks"].as_array().unwrap().len(), wanted, "{query}");
    }
}

#[test]
fn other_endpoints_have_the_fields_that_tools_read() {
    assert_fields(
        &page(legacy::slaves, ""),
        &[
            ("/slaves/0/id", json!("a1")),
            ("/slaves/0/reserved_resources_full/eng/0/role", json!("eng")),
            ("/slaves/0/used_resources_full/0/name", json!("cpus")),
        ],
    );
    assert_eq!(page(legacy::slaves, "slave_id=x")["slaves"], json!([]));
    let frameworks = page(legacy::frameworks, "framework_id=spark");
    assert_eq!(frameworks["frameworks"].as_array().unwrap().len(), 1);
    let roles = page(legacy::roles, "");
    assert_fields(
        &roles,
        &[
            ("/roles/0/name", json!("*")),
            ("/roles/1/name", json!("eng")),
            ("/roles/1/weight", json!(2.0)),
            ("/roles/1/quota/guarantee/cpus", json!(1.0)),
            ("/roles/1/allocated/cpus", json!(1.5)),
            ("/roles/2/name", json!("eng/batch")),
            ("/roles/2/frameworks", json!(["spark"])),
        ],
    );
    let quotas = read::quotas(&cluster());
    assert_eq!(
        quotas["configs"][0]["limits"],
        json!({"cpus": {"value": 2.0}, "gpus": {"value": 0.0}})
    );
}

#[test]
fn metrics_have_mesos_names() {
    let snapshot = cluster();
    let metrics = metrics::collect(&OperatorView::new(&snapshot), &details());
    for (name, wanted) in [
        ("master/elected", 1.0),
        ("master/uptime_secs", 60.0),
        ("master/cpus_total", 8.0),
        ("master/cpus_used", 2.5),
        ("master/cpus_percent", 0.3125),
        ("master/mem_total", 16_384.0),
        ("master/slaves_active", 1.0),
        ("master/slaves_unreachable", 1.0),
        ("master/frameworks_active", 2.0),
        ("master/tasks_running", 2.0),
        ("master/tasks_finished", 2.0),
        ("master/outstanding_offers", 1.0),
        ("master/messages_kill_task", 0.0),
        ("master/slave_removals", 0.0),
        ("master/frameworks/Spark/spark/tasks/active/running", 1.0),
        ("allocator/mesos/quota/roles/eng/resources/cpus/limit", 2.0),
    ] {
        assert_eq!(metrics.get(name), Some(&wanted), "{name}");
    }
}

#[test]
fn revocable_cpus_are_counted_apart() {
    use stoa_manifests::kinds::{Agent, Task};
    let mut snapshot = cluster();
    let mut idle = agent("a1", "Ready", false);
    idle["status"]["revocable"] = json!({"cpus": "2"});
    put::<Agent>(&mut snapshot, idle);
    let mut borrower = task("5", "Running", &json!([]));
    borrower["status"]["process"] = json!({"revocable": true, "since": 0});
    let added = put::<Task>(&mut snapshot, borrower).unwrap();

    let resources = added["task_added"]["task"]["resources"].as_array().unwrap();
    let cpus = resources.iter().find(|resource| resource["name"] == "cpus");
    assert_eq!(cpus.unwrap()["revocable"], json!({}));

    let view = OperatorView::new(&snapshot);
    let metrics = metrics::collect(&view, &details());
    for (name, wanted) in [
        ("master/cpus_total", 8.0),
        ("master/cpus_used", 2.5),
        ("master/cpus_revocable_total", 2.0),
        ("master/cpus_revocable_used", 1.0),
        ("master/cpus_revocable_percent", 0.5),
        ("master/mem_revocable_used", 0.0),
    ] {
        assert_eq!(metrics.get(name), Some(&wanted), "{name}");
    }
}
