//! CEL policies as clients see them: `authorizer` checks, warnings, and audit annotations.

use std::time::Duration;

use serde_json::{Value, json};
use stoa_apiserver::AuditOptions;
use stoa_apiserver::audit::AuditPolicy;

use crate::rig::{TestApiServer, create, raw};

const POLICIES: &str = "/apis/admissionregistration.k8s.io/v1/validatingadmissionpolicies";
const BINDINGS: &str = "/apis/admissionregistration.k8s.io/v1/validatingadmissionpolicybindings";
const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";
const MAPS: &str = "/api/v1/namespaces/default/configmaps";

/// Creates a policy on ConfigMaps, and a binding for it.
async fn create_policy(admin: &kube::Client, name: &str, spec: Value, actions: Value) {
    let mut whole = json!({
        "matchConstraints": {"resourceRules": [{
            "operations": ["CREATE", "UPDATE"], "apiGroups": [""], "apiVersions": ["v1"],
            "resources": ["configmaps"],
        }]},
    });
    for (field, value) in spec.as_object().unwrap() {
        whole[field] = value.clone();
    }
    create(
        admin,
        POLICIES,
        &json!({"metadata": {"name": name}, "spec": whole}),
    )
    .await;
    let spec = json!({"policyName": name, "validationActions": actions});
    create(
        admin,
        BINDINGS,
        &json!({"metadata": {"name": name}, "spec": spec}),
    )
    .await;
}

async fn create_as(admin: &kube::Client, user: &str, map: &Value) -> (u16, Value) {
    let headers = [("impersonate-user", user)];
    raw(admin, "POST", MAPS, &headers, map.to_string()).await
}

/// Creates a Role on ConfigMaps and binds it to these subjects.
async fn grant(admin: &kube::Client, name: &str, verb: &str, subjects: Value) {
    let rules = json!([{"apiGroups": [""], "resources": ["configmaps"], "verbs": [verb]}]);
    let role = json!({"metadata": {"name": name}, "rules": rules});
    create(admin, &format!("{RBAC}/namespaces/default/roles"), &role).await;
    let reference = json!({"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": name});
    let binding = json!({"metadata": {"name": name}, "roleRef": reference, "subjects": subjects});
    create(
        admin,
        &format!("{RBAC}/namespaces/default/rolebindings"),
        &binding,
    )
    .await;
}

/// `ann` and `bob` may create ConfigMaps, and `ann` may also delete them. The policy denies
/// creation to users who cannot delete, and references to what a service account cannot read.
#[tokio::test(flavor = "multi_thread")]
async fn a_policy_checks_permissions() {
    let server = TestApiServer::start().await;
    let admin = server.admin().await;
    let user =
        |name: &str| json!({"apiGroup": "rbac.authorization.k8s.io", "kind": "User", "name": name});
    let robot = json!({"kind": "ServiceAccount", "name": "robot", "namespace": "default"});
    grant(
        &admin,
        "makers",
        "create",
        json!([user("ann"), user("bob")]),
    )
    .await;
    grant(&admin, "cleaners", "delete", json!([user("ann")])).await;
    grant(&admin, "readers", "get", json!([robot])).await;
    let spec = json!({
        "variables": [{"name": "account", "expression": "object.data.?account.orValue('robot')"},
                      {"name": "access", "expression": "authorizer.serviceAccount('default', variables.account)"}],
        "validations": [
            {"expression": "authorizer.requestResource.check('delete').allowed()",
             "messageExpression": "request.userInfo.username + ' cannot clean up'", "reason": "Forbidden"},
            {"expression": "variables.access.group('').resource('configmaps').namespace('default').check('get').allowed()",
             "messageExpression": "variables.account + ' cannot read it'"},
        ],
    });
    create_policy(&admin, "access", spec, json!(["Deny"])).await;
    let map = |name: &str, account: &str| json!({"metadata": {"name": name}, "data": {"account": account}});
    assert_eq!(create_as(&admin, "ann", &map("a", "robot")).await.0, 201);
    let said = |response: &Value| response["message"].as_str().unwrap_or_default().to_owned();
    let denied = |name: &str, text: &str| {
        format!(
            "configmaps \"{name}\" is forbidden: ValidatingAdmissionPolicy 'access' with binding \
             'access' denied request: {text}"
        )
    };
    let (code, response) = create_as(&admin, "bob", &map("b", "robot")).await;
    assert_eq!(
        (code, said(&response)),
        (403, denied("b", "bob cannot clean up"))
    );
    let (code, response) = create_as(&admin, "ann", &map("c", "stranger")).await;
    assert_eq!(
        (code, said(&response)),
        (422, denied("c", "stranger cannot read it"))
    );
    // A newly granted permission takes effect immediately.
    grant(&admin, "more", "delete", json!([user("bob")])).await;
    assert_eq!(create_as(&admin, "bob", &map("b", "robot")).await.0, 201);
    server.stop().await;
}

/// Returns the code and annotations of each ConfigMap write in the audit log.
fn annotated(log: &str) -> Vec<(u64, Value)> {
    let notes = log
        .lines()
        .map(|line| serde_json::from_str::<Value>(line).unwrap());
    let ours = notes.filter(|note| {
        note["objectRef"]["resource"] == "configmaps"
            || note["objectRef"]["resource"] == "transactions"
    });
    ours.map(|note| {
        let code = note["responseStatus"]["code"].as_u64().unwrap();
        (code, note["annotations"].clone())
    })
    .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn policies_warn_and_annotate_the_audit_log() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("audit.json");
    let rules = "apiVersion: audit.k8s.io/v1\nkind: Policy\nrules:\n\
                 - {level: None, userGroups: ['stoa:controllers', 'stoa:servers']}\n- {level: Metadata}\n";
    let audit = AuditOptions {
        path: path.clone(),
        policy: AuditPolicy::parse(rules).unwrap(),
        file_bytes_max: 1 << 20,
        backups: 1,
        age_max: Duration::ZERO,
    };
    let server = TestApiServer::with_options(dir, |options| options.audit = Some(audit)).await;
    let admin = server.admin().await;
    let spec = json!({
        "validations": [{"expression": "object.data.size() < 2", "message": "too much"}],
        "auditAnnotations": [{"key": "size", "valueExpression": "string(object.data.size())"}],
    });
    create_policy(&admin, "sizes", spec, json!(["Audit", "Warn"])).await;
    let map = |name: &str, data: Value| json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name, "namespace": "default"}, "data": data});
    let (small, large) = (json!({"a": "1"}), json!({"a": "1", "b": "2"}));
    create(&admin, MAPS, &map("small", small.clone())).await;
    let request = http::Request::post(MAPS).header("content-type", "application/json");
    let body = map("large", large.clone()).to_string().into_bytes();
    let response = admin
        .send(request.body(body.into()).unwrap())
        .await
        .unwrap();
    let warning = "299 - \"Validation failed for ValidatingAdmissionPolicy 'sizes' with binding 'sizes': too much\"";
    assert_eq!(response.headers()["warning"], warning);
    let op = |map: Value| json!({"apiVersion": "v1", "resource": "configmaps", "namespace": "default", "verb": "create", "body": map});
    let bundle = json!({"apiVersion": "stoa.dev/v1", "kind": "Transaction", "operations": [
        op(map("s", small)), op(map("l", large)),
    ]});
    let transactions = "/apis/stoa.dev/v1/transactions";
    let done = raw(&admin, "POST", transactions, &[], bundle.to_string()).await;
    assert_eq!(done.0, 200, "{}", done.1);
    drop(admin);
    let _dir = server.stop().await;
    let failure = r#"[{"message":"too much","policy":"sizes","binding":"sizes","expressionIndex":0,"validationActions":["Audit","Warn"]}]"#;
    let key = "validation.policy.admission.k8s.io/validation_failure";
    assert_eq!(
        annotated(&std::fs::read_to_string(&path).unwrap()),
        [
            (201, json!({"sizes/size": "1"})),
            (201, json!({"sizes/size": "2", key: failure})),
            (200, json!({"stoa.dev/transaction": "operations[0]"})),
            (200, json!({"stoa.dev/transaction": "operations[1]"})),
            (200, json!({"sizes/size": "1, 2", key: failure})),
        ]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_policy_can_use_time_zones() {
    let server = TestApiServer::start().await;
    let admin = server.admin().await;
    let spec = json!({
        "variables": [{"name": "at", "expression": "timestamp(object.data.at)"}],
        "validations": [{
            "expression": "variables.at.getHours(object.data.place) < 17",
            "messageExpression": "'nobody works at ' + string(variables.at.getHours(object.data.place))",
        }],
    });
    create_policy(&admin, "hours", spec, json!(["Deny"])).await;
    let map = |place: &str| json!({"metadata": {"name": "m"}, "data": {"at": "2026-07-15T20:30:00Z", "place": place}});
    for (place, code, text) in [
        ("America/New_York", 201, ""),
        ("Europe/Berlin", 422, "denied request: nobody works at 22"),
        (
            "Europe/Atlantis",
            422,
            "denied request: expression 'variables.at.getHours(object.data.place) < 17' resulted in error: \
             unknown time zone Europe/Atlantis",
        ),
    ] {
        let response = raw(&admin, "POST", MAPS, &[], map(place).to_string()).await;
        let said = response.1["message"].as_str().unwrap_or_default();
        assert!(
            response.0 == code && said.ends_with(text),
            "{place} {response:?}"
        );
    }
    server.stop().await;
}
