//! A resource means the same under each of its names.

use serde_json::{Value, json};

use super::pods::pod;
use super::rig::{EngineFixture, named, task};

fn gpu_pod(name: &str, count: u32) -> Value {
    let mut object = pod(name);
    object["spec"]["containers"][0]["resources"]["limits"] = json!({"nvidia.com/gpu": count});
    object
}

#[tokio::test]
async fn a_gpu_quota_counts_pods_and_tasks_under_any_name() {
    for entry in ["requests.nvidia.com/gpu", "limits.nvidia.com/gpu", "gpus"] {
        let fixture = EngineFixture::start().await;
        let quota = named("q", json!({"hard": {entry: 3}}));
        fixture.create("resourcequotas", quota).await.unwrap();
        fixture.create("pods", pod("plain")).await.unwrap();
        fixture.create("pods", gpu_pod("p", 1)).await.unwrap();
        for (name, resource) in [("a", "gpus"), ("b", "amd.com/gpu")] {
            let mut object = task(name);
            object["spec"]["resources"] = json!({resource: 1});
            fixture.create("tasks", object).await.unwrap();
        }
        let refused = fixture.create("pods", gpu_pod("more", 1)).await;
        assert_eq!(refused.unwrap_err().code(), 403, "{entry}");
        let quota = fixture.get("resourcequotas", "q").await.unwrap();
        assert_eq!(quota["status"]["used"][entry], "3");
    }
}

#[tokio::test]
async fn a_limit_range_applies_under_any_name() {
    let fixture = EngineFixture::start().await;
    let limits = json!({"limits": [
        {"type": "Pod", "max": {"gpus": 2}},
        {"type": "Container", "defaultRequest": {"cpus": "2", "mem": "1Mi"}},
    ]});
    fixture
        .create("limitranges", named("r", limits))
        .await
        .unwrap();
    let created = fixture.create("pods", gpu_pod("p", 2)).await.unwrap();
    assert_eq!(
        created["spec"]["containers"][0]["resources"]["requests"],
        json!({"cpu": "1", "memory": "1Mi", "nvidia.com/gpu": "2"})
    );
    let refused = fixture.create("pods", gpu_pod("q", 3)).await.unwrap_err();
    let expected = "maximum nvidia.com/gpu usage per Pod is 2, but limit is 3";
    assert!(refused.message().contains(expected), "{refused}");
    let crossed = json!({"limits": [{"type": "Pod", "min": {"cpu": 2}, "max": {"cpus": 1}}]});
    let refused = fixture.create("limitranges", named("s", crossed)).await;
    assert!(refused.unwrap_err().message().contains("min[cpu]"));
}

#[tokio::test]
async fn a_limit_on_a_resource_that_no_agent_has_gets_a_warning() {
    let fixture = EngineFixture::start().await;
    let limits = json!({"quota": {"limits": {"gpu": 1, "amd.com/gpu": 1, "cpu": 1}}});
    let early = named("early", limits.clone());
    assert!(
        fixture
            .create_warned("resourcepools", early)
            .await
            .1
            .is_empty()
    );
    fixture
        .create("agents", named("a1", json!({})))
        .await
        .unwrap();
    let status = json!({"status": {"capacity": {"cpus": 8, "gpus": 2, "nvidia.com/gpu": 2}}});
    fixture
        .merge("agents", "a1", "status", status)
        .await
        .unwrap();
    let node = fixture.get("nodes", "a1").await.unwrap();
    assert_eq!(node["status"]["capacity"]["nvidia.com/gpu"], "2");
    let hard = json!({"hard": {"requests.gpu": 1, "requests.nvidia.com/gpu": 1, "pods": 1}});
    for (plural, spec, path) in [
        ("resourcepools", limits, "spec.quota.limits.gpu"),
        ("resourcequotas", hard, "spec.hard[requests.gpu]"),
    ] {
        let (_, warnings) = fixture.create_warned(plural, named("x", spec)).await;
        let expected = format!("{path}: no agent has the resource \"gpu\"; check its name");
        assert_eq!(warnings, [expected]);
    }
}

#[tokio::test]
async fn two_names_of_one_resource_are_rejected() {
    let fixture = EngineFixture::start().await;
    let pool = |other: &str| {
        named(
            "p",
            json!({"quota": {"limits": {other: 1, "nvidia.com/gpu": 2}}}),
        )
    };
    for other in ["amd.com/gpu", "gpus"] {
        let refused = fixture.create("resourcepools", pool(other)).await;
        assert!(refused.unwrap_err().message().contains("is an alias of"));
    }
}
