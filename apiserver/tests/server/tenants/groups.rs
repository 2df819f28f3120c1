//! The members that the controllers create for a group are admitted as if its author had created
//! them.

use serde_json::{Value, json};
use stoa_apiserver::pki::CertSubject;

use super::{ADMIN, JANE, MERGE, TASKS, TenantFixture, assert_refused};
use crate::rig::raw;

const GROUPS: &str = "/apis/stoa.dev/v1/namespaces/b/taskgroups";
const ADMISSION: &str = "/apis/admissionregistration.k8s.io/v1";

/// Jane's group, and a client with the controllers' permissions.
async fn start() -> (TenantFixture, kube::Client) {
    let tenant = TenantFixture::start().await;
    let group = json!({
        "metadata": {"name": "g"}, "spec": {"framework": "f", "tasks": [{"name": "a", "spec": {"command": ["id"]}}]},
    });
    let group = tenant.create(JANE, GROUPS, &group).await;
    assert_eq!(group["status"]["author"]["username"], JANE);
    assert_eq!(group["spec"]["tasks"][0]["spec"]["namespaceUser"], true);
    let controllers = tenant
        .server
        .as_subject(&CertSubject::Server("s".into()))
        .await;
    (tenant, controllers)
}

async fn make_member(controllers: &kube::Client, mut spec: Value) -> (u16, Value) {
    json_patch::merge(&mut spec, &json!({"framework": "f", "group": "g"}));
    let task = json!({"metadata": {"name": "g-a"}, "spec": spec});
    raw(controllers, "POST", TASKS, &[], task.to_string()).await
}

fn rules() -> Value {
    json!([{"apiGroups": ["stoa.dev"], "apiVersions": ["v1"], "resources": ["tasks", "tasks/status"], "operations": ["*"]}])
}

#[tokio::test(flavor = "multi_thread")]
async fn members_need_the_permissions_of_the_author() {
    let (tenant, controllers) = start().await;
    let forged = json!({"status": {"author": {"username": "admin", "groups": ["system:masters"]}}});
    for (user, path) in [(JANE, "g"), (ADMIN, "g/status")] {
        let group = tenant
            .patch(user, &format!("{GROUPS}/{path}"), &forged)
            .await;
        assert_eq!(group["status"]["author"]["username"], JANE);
    }
    let response = make_member(&controllers, json!({"image": "oci:/images/a"})).await;
    assert_refused(&response, 403, "needs hostpaths, which user \"jane\"");
    let (_, member) = make_member(&controllers, json!({"command": ["id"]})).await;
    assert_eq!(member["spec"]["namespaceUser"], true);
    tenant.server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn policies_see_members_and_their_author() {
    let (tenant, controllers) = start().await;
    let expression = "request.userInfo.username != 'jane' || has(object.spec.image)";
    let spec = json!({"matchConstraints": {"resourceRules": rules()}, "validations": [{"expression": expression}]});
    let policy = json!({"metadata": {"name": "image"}, "spec": spec});
    let policies = format!("{ADMISSION}/validatingadmissionpolicies");
    tenant.create(ADMIN, &policies, &policy).await;
    let spec = json!({"policyName": "image", "validationActions": ["Deny"]});
    let binding = json!({"metadata": {"name": "image"}, "spec": spec});
    let bindings = format!("{ADMISSION}/validatingadmissionpolicybindings");
    tenant.create(ADMIN, &bindings, &binding).await;
    assert_refused(
        &make_member(&controllers, json!({"command": ["id"]})).await,
        403,
        "denied",
    );
    assert_eq!(
        make_member(&controllers, json!({"image": "app"})).await.0,
        201
    );
    let rewrite = json!({"apiVersion": "stoa.dev/v1", "kind": "Transaction", "operations": [{
        "apiVersion": "stoa.dev/v1", "resource": "tasks", "namespace": "b", "name": "g-a",
        "verb": "patch", "subresource": "member", "body": {"spec": {"command": ["id"]}},
    }]});
    let path = "/apis/stoa.dev/v1/transactions";
    let response = raw(&controllers, "POST", path, &[], rewrite.to_string()).await;
    assert_refused(&response, 403, "denied");
    tenant.server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_webhook_that_is_down_refuses_members_and_lets_tasks_end() {
    let (tenant, controllers) = start().await;
    assert_eq!(
        make_member(&controllers, json!({"command": ["id"]}))
            .await
            .0,
        201
    );
    // The port is bound but not listening.
    let closed = tokio::net::TcpSocket::new_v4().unwrap();
    closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let hooks = json!({"metadata": {"name": "down"}, "webhooks": [{
        "name": "down.example.com", "rules": rules(), "sideEffects": "None", "admissionReviewVersions": ["v1"],
        "clientConfig": {"url": format!("https://{}/", closed.local_addr().unwrap())},
    }]});
    let path = format!("{ADMISSION}/validatingwebhookconfigurations");
    tenant.create(ADMIN, &path, &hooks).await;
    for (method, path, body) in [
        (
            "PATCH",
            "g-a/status",
            json!({"status": {"state": "Killed"}}),
        ),
        ("PATCH", "g-a", json!({"metadata": {"finalizers": []}})),
        ("DELETE", "g-a", json!({})),
    ] {
        let headers: Vec<_> = (method == "PATCH").then_some(MERGE).into_iter().collect();
        let (code, response) = raw(
            &controllers,
            method,
            &format!("{TASKS}/{path}"),
            &headers,
            body.to_string(),
        )
        .await;
        assert_eq!(code, 200, "{method} {path}: {response}");
    }
    let response = make_member(&controllers, json!({"command": ["id"]})).await;
    assert_refused(&response, 403, "down.example.com");
    tenant.server.stop().await;
}
