//! Agents receive the ConfigMaps and Secrets that their own tasks reference, and the tokens of their
//! own Pods, and no others.

use std::time::Duration;

use serde_json::{Value, json};
use stoa_apiserver::AuditOptions;
use stoa_apiserver::audit::AuditPolicy;
use stoa_apiserver::pki::CertSubject;
use stoa_manifests::wire::{ConfigRequest, ConfigResponse, ConfigTask, TaskConfigResult};

use crate::logs::bind_task;
use crate::rig::{JSON, MERGE, TestApiServer, create, framework, raw, task};

const TASKS: &str = "/apis/stoa.dev/v1/namespaces/default/tasks";
const CONFIG: &str = "/apis/stoa.dev/v1/agents/a1/config";

/// Records config requests at the highest level.
const POLICY: &str = "
apiVersion: audit.k8s.io/v1
kind: Policy
rules:
- {level: RequestResponse, resources: [{group: stoa.dev, resources: ['agents/config']}]}
- {level: None}
";

/// Creates a task that references the ConfigMap `c`, the Secret `s` and a missing one, and a Secret
/// that it does not reference.
async fn create_objects(server: &TestApiServer, admin: &kube::Client) -> ConfigTask {
    let core = |plural: &str| format!("/api/v1/namespaces/default/{plural}");
    let map = json!({"metadata": {"name": "c"}, "data": {"k": "v"}});
    create(admin, &core("configmaps"), &map).await;
    for name in ["s", "other"] {
        let secret = json!({"metadata": {"name": name}, "stringData": {"k": "hunter2"}});
        create(admin, &core("secrets"), &secret).await;
    }
    create(
        admin,
        "/apis/stoa.dev/v1/namespaces/default/frameworks",
        &framework(),
    )
    .await;
    let mut wanted = task("t");
    wanted["spec"]["envFrom"] = json!([{"configMapRef": {"name": "c"}}]);
    wanted["spec"]["volumes"] = json!([
        {"name": "s", "secret": {"secretName": "s"}},
        {"name": "none", "secret": {"secretName": "none", "optional": true}},
    ]);
    let made = create(admin, TASKS, &wanted).await;
    bind_task(server, "127.0.0.1:1").await;
    ConfigTask {
        namespace: "default".into(),
        name: "t".into(),
        uid: made["metadata"]["uid"].as_str().unwrap().to_owned(),
        seen: String::new(),
    }
}

async fn fetch_config(client: &kube::Client, agent: &str, tasks: &[ConfigTask]) -> ConfigResponse {
    let request = ConfigRequest {
        tasks: tasks.to_vec(),
    };
    let body = serde_json::to_vec(&request).unwrap();
    let path = format!("/apis/stoa.dev/v1/agents/{agent}/config");
    let (code, response) = raw(client, "POST", &path, &[JSON], body).await;
    assert_eq!(code, 200, "{response}");
    serde_json::from_value(response).unwrap()
}

fn version(response: &ConfigResponse) -> String {
    match response.tasks.as_slice() {
        [TaskConfigResult::Changed { version, .. }] => version.clone(),
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn agents_read_the_config_that_their_tasks_reference() {
    let server = TestApiServer::start().await;
    let admin = server.admin().await;
    let mut wanted = create_objects(&server, &admin).await;
    let agent = server.as_subject(&CertSubject::Agent("a1".into())).await;

    let response = fetch_config(&agent, "a1", std::slice::from_ref(&wanted)).await;
    let names: Vec<&str> = response.objects.keys().map(String::as_str).collect();
    assert_eq!(names, ["configmaps/default/c", "secrets/default/s"]);
    assert_eq!(response.objects["configmaps/default/c"].text["k"], "v");
    assert_eq!(
        response.objects["secrets/default/s"].bytes["k"].0,
        b"hunter2"
    );
    wanted.seen = version(&response);

    let mut foreign = wanted.clone();
    foreign.uid = "another".into();
    let mut missing = wanted.clone();
    missing.name = "missing".into();
    let response = fetch_config(&agent, "a1", &[wanted.clone(), foreign, missing]).await;
    let expected = [
        TaskConfigResult::Unchanged,
        TaskConfigResult::NotYours,
        TaskConfigResult::NotYours,
    ];
    assert_eq!(response.tasks, expected);
    assert!(response.objects.is_empty());

    let other = json!({"data": {"k": "w"}}).to_string();
    let one = "/api/v1/namespaces/default/configmaps/c";
    assert_eq!(raw(&admin, "PATCH", one, &[MERGE], other).await.0, 200);
    let response = fetch_config(&agent, "a1", std::slice::from_ref(&wanted)).await;
    assert_ne!(version(&response), wanted.seen);
    assert_eq!(response.objects["configmaps/default/c"].text["k"], "w");

    let other = server.as_subject(&CertSubject::Agent("a2".into())).await;
    let response = fetch_config(&other, "a2", &[wanted]).await;
    assert_eq!(response.tasks, [TaskConfigResult::NotYours]);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn other_users_cannot_read_an_agents_config() {
    let server = TestApiServer::start().await;
    let admin = server.admin().await;
    let everything = json!({
        "metadata": {"name": "all"},
        "rules": [{"apiGroups": ["*"], "resources": ["*"], "verbs": ["*"]}],
    });
    let rbac = "/apis/rbac.authorization.k8s.io/v1";
    create(&admin, &format!("{rbac}/clusterroles"), &everything).await;
    let binding = json!({
        "metadata": {"name": "all"},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "all"},
        "subjects": [{"apiGroup": "rbac.authorization.k8s.io", "kind": "User", "name": "eve"}],
    });
    create(&admin, &format!("{rbac}/clusterrolebindings"), &binding).await;
    let body = r#"{"tasks":[]}"#;
    let eve = [JSON, ("impersonate-user", "eve")];
    assert_eq!(raw(&admin, "POST", CONFIG, &eve, body).await.0, 403);
    let other = server.as_subject(&CertSubject::Agent("a2".into())).await;
    assert_eq!(raw(&other, "POST", CONFIG, &[JSON], body).await.0, 403);

    let agent = server.as_subject(&CertSubject::Agent("a1".into())).await;
    let many = ConfigRequest {
        tasks: vec![ConfigTask::default(); 513],
    };
    for (body, code) in [
        (body.to_owned(), 200),
        ("{}".to_owned(), 400),
        (serde_json::to_string(&many).unwrap(), 400),
    ] {
        assert_eq!(raw(&agent, "POST", CONFIG, &[JSON], body).await.0, code);
    }
    assert_eq!(raw(&agent, "GET", CONFIG, &[], "").await.0, 403);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_audit_log_lists_the_objects_read_but_not_their_data() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("audit.json");
    let audit = AuditOptions {
        path: path.clone(),
        policy: AuditPolicy::parse(POLICY).unwrap(),
        file_bytes_max: 1 << 20,
        backups: 1,
        age_max: Duration::ZERO,
    };
    let server = TestApiServer::with_options(dir, |options| options.audit = Some(audit)).await;
    let admin = server.admin().await;
    let wanted = create_objects(&server, &admin).await;
    let agent = server.as_subject(&CertSubject::Agent("a1".into())).await;
    fetch_config(&agent, "a1", &[wanted]).await;
    drop((admin, agent));
    let _dir = server.stop().await;
    let text = std::fs::read_to_string(&path).unwrap();
    let note: Value = serde_json::from_str(text.lines().next().unwrap()).unwrap();
    assert_eq!(note["user"]["username"], "stoa:agent:a1");
    assert_eq!(
        note["annotations"]["stoa.dev/read"],
        "configmaps/default/c secrets/default/s"
    );
    // Both in plaintext and in its JSON encoding.
    assert!(!text.contains("hunter2") && !text.contains("aHVudGVyMg"));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_agent_gets_tokens_only_for_its_own_pods() {
    let server = TestApiServer::start().await;
    let admin = server.admin().await;
    let core = |path: &str| format!("/api/v1/namespaces/default/{path}");
    for name in ["own", "other"] {
        create(
            &admin,
            &core("serviceaccounts"),
            &json!({"metadata": {"name": name}}),
        )
        .await;
    }
    for name in ["t", "unbound"] {
        let spec =
            json!({"serviceAccountName": "own", "containers": [{"name": "c", "image": "app"}]});
        create(
            &admin,
            &core("pods"),
            &json!({"metadata": {"name": name}, "spec": spec}),
        )
        .await;
    }
    bind_task(&server, "127.0.0.1:1").await;
    for (agent, account, pod, expected) in [
        ("a1", "own", Some("t"), 201),
        ("a1", "own", None, 403),
        ("a1", "own", Some("unbound"), 403),
        ("a1", "other", Some("t"), 403),
        ("a2", "own", Some("t"), 403),
    ] {
        let client = server.as_subject(&CertSubject::Agent(agent.into())).await;
        let bound = pod.map(|name| json!({"apiVersion": "v1", "kind": "Pod", "name": name}));
        let body = json!({"spec": {"boundObjectRef": bound}}).to_string();
        let path = core(&format!("serviceaccounts/{account}/token"));
        let (code, reply) = raw(&client, "POST", &path, &[JSON], body).await;
        assert_eq!(code, expected, "{agent} {account} {pod:?}: {reply}");
    }
    let client = server.as_subject(&CertSubject::Agent("a1".into())).await;
    let bound = json!({"apiVersion": "v1", "kind": "Pod", "name": "t"});
    let body = json!({"spec": {"boundObjectRef": bound, "audiences": ["vault"]}}).to_string();
    let path = core("serviceaccounts/own/token");
    let (code, reply) = raw(&client, "POST", &path, &[JSON], body).await;
    assert_eq!(code, 403, "{reply}");

    // A token lasts while its Pod stops.
    let body = json!({"spec": {"boundObjectRef": bound}}).to_string();
    let (_, reply) = raw(&client, "POST", &path, &[JSON], body).await;
    let bearer = format!("Bearer {}", reply["status"]["token"].as_str().unwrap());
    let anonymous = server.anonymous().await;
    for (grace_s, expected) in [(30, 200), (0, 401)] {
        raw(
            &admin,
            "DELETE",
            &core(&format!("pods/t?gracePeriodSeconds={grace_s}")),
            &[],
            "",
        )
        .await;
        let (code, _) = raw(&anonymous, "GET", "/api", &[("authorization", &bearer)], "").await;
        assert_eq!(code, expected);
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn agents_read_only_the_certificates_that_ingresses_name() {
    let server = TestApiServer::start().await;
    let admin = server.admin().await;
    for name in ["cert", "foreign", "other", "ca"] {
        let data = json!({"tls.crt": "c", "tls.key": "k", "ca.crt": "c", "ca.crl": "l".repeat(70_000), "password": "hunter2"});
        let secret = json!({"metadata": {"name": name}, "stringData": data});
        create(&admin, "/api/v1/namespaces/default/secrets", &secret).await;
    }
    for (class, secrets) in [("stoa", ["cert", "gone"]), ("nginx", ["foreign", "cert"])] {
        let spec = json!({
            "ingressClassName": class,
            "defaultBackend": {"service": {"name": "web", "port": {"number": 80}}},
            "tls": secrets.map(|name| json!({"secretName": name})),
        });
        let annotations = json!({"nginx.ingress.kubernetes.io/auth-tls-secret": "default/ca"});
        let path = "/apis/networking.k8s.io/v1/namespaces/default/ingresses";
        create(
            &admin,
            path,
            &json!({"metadata": {"name": class, "annotations": annotations}, "spec": spec}),
        )
        .await;
    }
    let agent = server.as_subject(&CertSubject::Agent("a1".into())).await;
    let fetch = async |name: &str, secrets: Value| {
        let path = format!("/apis/stoa.dev/v1/agents/{name}/ingresssecrets");
        let body = Value::from_iter([("secrets", secrets)]).to_string();
        raw(&agent, "POST", &path, &[JSON], body).await
    };
    let named =
        |ingress, secret| json!({"namespace": "default", "ingress": ingress, "secret": secret});
    let mut cert = named("stoa", "cert");
    let (_, response) = fetch("a1", json!([cert, named("stoa", "ca")])).await;
    let of_ca = json!({"bytes": {"ca.crt": "Yw==", "ca.crl": ""}});
    assert_eq!(response["secrets"][1]["data"], of_ca, "{response}");
    let expected = json!({"bytes": {"tls.crt": "Yw==", "tls.key": "aw=="}});
    assert_eq!(response["secrets"][0]["data"], expected, "{response}");

    cert["seen"] = response["secrets"][0]["version"].clone();
    let (gone, other) = (named("stoa", "gone"), named("stoa", "other"));
    let wanted = json!([
        cert,
        gone,
        other,
        named("nginx", "foreign"),
        named("none", "cert")
    ]);
    let expected = ["unchanged", "missing", "notNamed", "notNamed", "notNamed"];
    let expected = json!({"secrets": expected.map(|kind| json!({"type": kind}))});
    assert_eq!(fetch("a1", wanted).await, (200, expected));
    assert_eq!(fetch("a2", json!([cert])).await.0, 403);
    assert_eq!(fetch("a1", json!(vec![cert; 129])).await.0, 400);
    let spec = json!({"taints": [{"key": "stoa.dev/borrowed", "effect": "NoSchedule"}]});
    let borrowed = json!({"metadata": {"name": "a1"}, "spec": spec});
    create(&admin, "/apis/stoa.dev/v1/agents", &borrowed).await;
    assert_eq!(fetch("a1", json!([])).await.0, 403);
    server.stop().await;
}
