//! The shipped alert rules: every metric that they use is exported, and every link points to a
//! section of the runbook.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use serde_json::Value;

use crate::rig::{TIMEOUT, TestApiServer, raw, task};

fn read(path: &str) -> String {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    fs::read_to_string(root.join(path)).unwrap()
}

/// Every rule of the file.
fn rules() -> Vec<Value> {
    let file: Value = serde_saphyr::from_str(&read("manifests/examples/alerts.yaml")).unwrap();
    let groups = file["groups"].as_array().unwrap().iter();
    let rules = groups.flat_map(|group| group["rules"].as_array().unwrap());
    rules.cloned().collect()
}

/// Returns the names of Stoa metrics in an expression.
fn metrics(expression: &str) -> impl Iterator<Item = &str> {
    let words = expression.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    words.filter(|word| word.starts_with("stoa_"))
}

/// The names of all metrics that have a value.
async fn exported(client: &kube::Client) -> BTreeSet<String> {
    let (code, text) = raw(client, "GET", "/metrics", &[], "").await;
    assert_eq!(code, 200, "{text}");
    let lines = text.as_str().unwrap().lines();
    let values = lines.filter(|line| !line.starts_with('#'));
    let name = |line: &str| line.split(['{', ' ']).next().unwrap_or_default().to_owned();
    values.map(name).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_metric_of_an_alert_is_exported() {
    let rules = rules();
    let wanted: BTreeSet<String> = rules
        .iter()
        .flat_map(|rule| metrics(rule["expr"].as_str().unwrap()))
        .map(str::to_owned)
        .collect();
    assert!(wanted.len() >= 10, "{wanted:?}");
    // Peer reachability is exported only by a server that has peers.
    let first = TestApiServer::start().await;
    let second = first.joined_by("s2").await;
    let client = first.admin().await;
    let mut missing = wanted.clone();
    let complete = async {
        while !missing.is_empty() {
            let shown = exported(&client).await;
            missing = wanted.difference(&shown).cloned().collect();
        }
    };
    let is_complete = tokio::time::timeout(TIMEOUT, complete).await.is_ok();
    assert!(is_complete, "not exported: {missing:?}");
    second.stop().await;
    first.stop().await;
}

#[test]
fn every_alert_links_to_its_section() {
    let runbook = read("docs/operate/runbook.md");
    let anchor = |title: &str| title.to_lowercase().replace(' ', "-");
    let sections = runbook.lines().filter_map(|line| line.strip_prefix("## "));
    let sections: BTreeSet<String> = sections.map(anchor).collect();
    for rule in rules() {
        let name = rule["alert"].as_str().unwrap();
        let link = rule["annotations"]["runbook_url"].as_str().unwrap();
        let section = link.strip_prefix("docs/operate/runbook.md#");
        assert!(
            section.is_some_and(|it| sections.contains(it)),
            "{name}: {link}"
        );
        assert!(
            runbook.contains(&format!("`{name}`")),
            "{name} is not explained"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn tasks_and_requests_are_counted_as_they_change() {
    let server = TestApiServer::start().await;
    let client = server.admin().await;
    let metrics = async |line: &str| {
        let (_, text) = raw(&client, "GET", "/metrics", &[], "").await;
        text.as_str().unwrap().lines().any(|it| it == line)
    };
    assert!(metrics("stoa_tasks{state=\"Pending\"} 0").await);
    assert!(metrics("stoa_agents{phase=\"Unreachable\"} 0").await);
    let json = [("content-type", "application/json")];
    let tasks = "/apis/stoa.dev/v1/namespaces/default/tasks";
    for name in ["a", "b"] {
        let (code, response) = raw(&client, "POST", tasks, &json, task(name).to_string()).await;
        assert_eq!(code, 201, "{response}");
    }
    let counted = async { while !metrics("stoa_tasks{state=\"Pending\"} 2").await {} };
    tokio::time::timeout(TIMEOUT, counted).await.unwrap();
    let created = "stoa_requests_total{verb=\"create\",resource=\"tasks\",code=\"201\"} 2";
    assert!(metrics(created).await);
    server.stop().await;
}
