//! Each operation of a transaction is treated as a separate request.

use serde_json::{Value, json};
use stoa_apiserver::audit::AuditPolicy;

use super::{ADMIN, JANE, TenantFixture, assert_refused};

const SECRETS: &str = "/api/v1/namespaces/b/secrets";

fn creation(resource: &str, name: &str, body: &Value) -> Value {
    json!({"apiVersion": "v1", "resource": resource, "namespace": "b", "name": name, "verb": "create", "body": body})
}

async fn submit(
    tenant: &TenantFixture,
    user: &str,
    id: &str,
    operations: &[Value],
) -> (u16, Value) {
    let body = json!({"apiVersion": "stoa.dev/v1", "kind": "Transaction", "requestId": id, "operations": operations});
    let path = "/apis/stoa.dev/v1/transactions";
    tenant.send(user, "POST", path, &body).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_request_id_returns_only_its_own_objects() {
    let tenant = TenantFixture::start().await;
    let rule = json!({"apiGroups": [""], "resources": ["secrets"], "verbs": ["create"]});
    tenant.grant("bot", "maker", rule).await;
    let secret = json!({"metadata": {"name": "db", "annotations": {"a": "marker"}}});
    tenant.create(ADMIN, SECRETS, &secret).await;
    let create = async |name| {
        submit(
            &tenant,
            "bot",
            "1",
            &[creation("secrets", name, &json!({}))],
        )
        .await
    };
    let first = create("mine").await;
    assert_eq!(first.0, 200);
    assert_eq!(create("mine").await, first, "a retry applies once");
    assert_refused(&create("db").await, 409, "already exists");
    let path = format!("{SECRETS}/db");
    assert_eq!(tenant.send(ADMIN, "DELETE", &path, &json!({})).await.0, 200);
    let (_, second) = create("db").await;
    assert!(!second.to_string().contains("marker"), "{second}");
    tenant.server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_name_that_is_taken_is_not_replaced_by_a_generated_one() {
    let tenant = TenantFixture::start().await;
    let rule = json!({"apiGroups": [""], "resources": ["secrets"], "resourceNames": ["settings"], "verbs": ["create"]});
    tenant.grant("bot", "one", rule).await;
    let secret = json!({"metadata": {"name": "settings"}});
    tenant.create(ADMIN, SECRETS, &secret).await;
    for (name, metadata) in [
        ("settings", json!({"generateName": "set"})),
        ("", json!({"name": "settings", "generateName": "set"})),
    ] {
        let operation = creation("secrets", name, &json!({"metadata": metadata}));
        let response = submit(&tenant, "bot", name, &[operation]).await;
        assert_refused(&response, 409, "already exists");
    }
    tenant.server.stop().await;
}

const POLICY: &str = "
apiVersion: audit.k8s.io/v1
kind: Policy
rules:
- {level: Metadata, resources: [{resources: [secrets]}]}
- {level: None, resources: [{resources: [serviceaccounts]}]}
- {level: RequestResponse}
";

#[tokio::test(flavor = "multi_thread")]
async fn each_operation_is_audited_at_the_level_of_its_resource() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("audit.log");
    let tenant = TenantFixture::audited(dir, AuditPolicy::parse(POLICY).unwrap()).await;
    let secret =
        json!({"metadata": {"annotations": {"a": "marker"}}, "stringData": {"password": "marker"}});
    let generated = json!({"metadata": {"generateName": "map-"}, "data": {"a": "public"}});
    let operations = [
        creation("secrets", "db", &secret),
        creation("serviceaccounts", "bot", &json!({})),
        creation("configmaps", "", &generated),
    ];
    let (code, outcome) = submit(&tenant, JANE, "1", &operations).await;
    assert_eq!(code, 200, "{outcome}");
    assert_eq!(
        submit(&tenant, "nobody", "2", &operations[..1]).await.0,
        403
    );
    let _dir = tenant.server.stop().await;

    let text = std::fs::read_to_string(&path).unwrap();
    assert!(!text.contains("marker"));
    let records = text.lines().map(|line| serde_json::from_str(line).unwrap());
    let records = records.filter(|record: &Value| record["impersonatedUser"].is_object());
    let records: Vec<Value> = records
        .map(|record| {
            let (target, part) = (
                &record["objectRef"],
                &record["annotations"]["stoa.dev/transaction"],
            );
            let bodies = ["requestObject", "responseObject"]
                .map(|body| record[body]["data"]["a"] == "public");
            json!([
                target["resource"],
                target["name"],
                part,
                record["responseStatus"]["code"],
                bodies
            ])
        })
        .collect();
    let (none, name) = ([false, false], &outcome["results"][2]["metadata"]["name"]);
    assert_eq!(
        records,
        [
            json!(["secrets", "db", "operations[0]", 200, none]),
            json!(["configmaps", name, "operations[2]", 200, [true, true]]),
            json!(["transactions", null, null, 200, none]),
            json!(["secrets", "db", "operations[0]", 403, none]),
            json!(["transactions", null, null, 403, none]),
        ]
    );
}
