//! Claims of address blocks, and changes of the range that they lie in.

use serde_json::{Value, json};
use stoa_objects::status::StatusError;

use super::rig::EngineFixture;

async fn claim(fixture: &EngineFixture, agent: &str, block: &str) -> Result<Value, StatusError> {
    let patch = json!({"status": {"podCidr": block, "address": "10.0.0.4:5051"}});
    fixture.merge("agents", agent, "status", patch).await
}

async fn cluster() -> EngineFixture {
    let fixture = EngineFixture::start().await;
    let spec = json!({"cidr": "10.192.0.0/23", "blockPrefix": 24});
    let network = json!({"metadata": {"name": "default"}, "spec": spec});
    fixture.create("podnetworks", network).await.unwrap();
    for name in ["a1", "a2"] {
        let agent = json!({"metadata": {"name": name}, "spec": {}});
        fixture.create("agents", agent).await.unwrap();
    }
    claim(&fixture, "a1", "10.192.0.0/24").await.unwrap();
    fixture
}

#[tokio::test]
async fn a_block_has_one_agent_until_that_is_deleted_or_moves() {
    let fixture = cluster().await;
    let block = fixture.get("podblocks", "10.192.0.0-24").await.unwrap();
    assert_eq!(block["spec"]["agent"], "a1");
    assert_eq!(block["spec"]["address"], "10.0.0.4");
    let refusals = [
        ("10.192.0.0/24", "agent a1 has it"),
        ("10.192.0.0/25", "must be a /24 of 10.192.0.0/23"),
        ("10.192.2.0/24", "must be a /24 of 10.192.0.0/23"),
        ("10.192.1.1/24", "is not a valid subnet"),
    ];
    for (block, wanted) in refusals {
        let refused = claim(&fixture, "a2", block).await.unwrap_err();
        assert_eq!(refused.code(), 422);
        assert!(refused.message().contains(wanted), "{refused}");
    }
    let deletion = fixture.delete("podblocks", "10.192.0.0-24", json!({}));
    assert_eq!(deletion.await.unwrap_err().code(), 403);

    claim(&fixture, "a2", "10.192.1.0/24").await.unwrap();
    fixture.delete("agents", "a1", json!({})).await.unwrap();
    claim(&fixture, "a2", "10.192.0.0/24").await.unwrap();
    let blocks = fixture.list("podblocks", "").await.unwrap();
    assert_eq!(blocks.names(), ["10.192.0.0-24"]);
}

#[tokio::test]
async fn the_node_shows_the_block_but_cannot_change_it() {
    let fixture = cluster().await;
    let cordon = json!({"spec": {"unschedulable": true}});
    let node = fixture.merge("nodes", "a1", "", cordon).await.unwrap();
    assert_eq!(node["spec"]["podCIDRs"], json!(["10.192.0.0/24"]));
    assert_eq!(node["status"]["capacity"]["pods"], "253");
    let moved = json!({"spec": {"podCIDR": "10.192.1.0/24"}});
    let refused = fixture.merge("nodes", "a1", "", moved).await;
    assert_eq!(refused.unwrap_err().code(), 422);
}

#[tokio::test]
async fn the_range_changes_only_if_every_block_stays_valid() {
    let fixture = cluster().await;
    let changes = [
        (json!({"cidr": "10.192.1.0/24"}), false),
        (json!({"blockPrefix": 25}), false),
        (json!({"cidr": "wide"}), false),
        (json!({"cidr": "10.0.0.0/8"}), false),
        (json!({"cidr": "10.192.0.0/12"}), true),
    ];
    for (spec, is_accepted) in changes {
        let changed = fixture.merge("podnetworks", "default", "", json!({"spec": spec}));
        assert_eq!(changed.await.is_ok(), is_accepted, "{spec}");
    }
}
