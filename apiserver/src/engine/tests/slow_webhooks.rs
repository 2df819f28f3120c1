//! A controller can have its transaction rejected instead of waiting for a slow webhook.

use serde_json::json;
use stoa_client::transaction::{AVOID_SLOW_WEBHOOKS, SLOW_WEBHOOK_CODE};
use stoa_objects::params::Params;
use stoa_objects::status::StatusError;
use stoa_objects::user::User;

use super::rig::{EngineFixture, config_map, json_body, now};
use super::webhooks::TestWebhookServer;
use crate::call::{Annotations, TransactionCall};

/// Creates a ConfigMap whose label `name` is its name.
async fn create(fixture: &EngineFixture, name: &str) -> Result<(), StatusError> {
    let mut object = config_map(name, "1");
    object["metadata"]["labels"] = json!({"name": name});
    let operation = json!({
        "apiVersion": "v1", "resource": "configmaps", "namespace": "default", "name": name,
        "verb": "create", "body": object,
    });
    let transaction =
        json!({"apiVersion": "stoa.dev/v1", "kind": "Transaction", "operations": [operation]});
    let call = TransactionCall {
        is_in_process: true,
        user: User::controllers(),
        body: json_body(&transaction),
        params: Params::parse(&format!("{AVOID_SLOW_WEBHOOKS}=true")).unwrap(),
        now: now(),
        seed: fixture.seed(),
        runs_admission: true,
        annotations: Annotations::default(),
    };
    fixture.engine.transaction(call).await.map(drop)
}

#[tokio::test]
async fn only_the_writes_that_a_hanging_webhook_matches_are_rejected() {
    let fixture = EngineFixture::start().await;
    let hooks = TestWebhookServer::start().await;
    let fields =
        json!({"timeoutSeconds": 30, "objectSelector": {"matchLabels": {"name": "matched"}}});
    hooks.validating(&fixture, &["/hang"], fields).await;

    for _ in 0..3 {
        let failure = create(&fixture, "matched").await.unwrap_err();
        assert_eq!(failure.code(), SLOW_WEBHOOK_CODE);
    }
    assert!(hooks.received().len() <= 1, "only the first write waits");
    create(&fixture, "other").await.unwrap();
}
