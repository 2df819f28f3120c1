//! Tenant isolation on the Mesos port: what tenants can see and change, and when their credentials
//! stop working.

use serde_json::{Value, json};

use super::fixture::{
    FRAMEWORK_ROLE, MesosTenantFixture, RBAC, STOA, authorization, code_of, core_path, login,
    login_header, named,
};
use super::server::TIMEOUT;

const JSON: &str = "application/json";
const MERGE: &str = "application/merge-patch+json";

/// No credentials.
const LOCAL: &str = "";

/// Creates an agent, and a running task with its framework. All names contain `marker`.
async fn populate(cluster: &MesosTenantFixture, namespace: &str, marker: &str) {
    let (agent, own) = (
        format!("agent-{marker}"),
        format!("{STOA}/namespaces/{namespace}"),
    );
    let object = |name: &str, spec: Value| json!({"metadata": {"name": name}, "spec": spec});
    let windows = json!({"maintenance": [{"from": "2099-01-01T00:00:00Z"}]});
    cluster
        .create(&format!("{STOA}/agents"), &object(&agent, windows))
        .await;
    let ready = json!({"status": {"phase": "Ready", "allocatable": {"cpus": "4"}}});
    cluster
        .send("PATCH", &format!("{STOA}/agents/{agent}/status"), &ready)
        .await;
    let framework = format!("framework-{marker}");
    let spec = json!({"pool": "default", "scheduler": "External"});
    cluster
        .create(&format!("{own}/frameworks"), &object(&framework, spec))
        .await;
    let task = format!("task-{marker}");
    let spec = json!({"framework": framework, "agent": agent, "command": ["true"], "resources": {"cpus": "1"}});
    cluster
        .create(&format!("{own}/tasks"), &object(&task, spec))
        .await;
    for state in ["Staging", "Running"] {
        let status = json!({"status": {"state": state, "agent": agent}});
        cluster
            .send("PATCH", &format!("{own}/tasks/{task}/status"), &status)
            .await;
    }
}

/// Returns the responses of all legacy endpoints and all calls without arguments.
async fn read_all_endpoints(cluster: &MesosTenantFixture, headers: &str) -> String {
    let mut all = String::new();
    for path in stoa_mesos_master::paths() {
        all += &cluster.page(headers, path).await;
    }
    for kind in stoa_mesos_master::operator_calls() {
        if kind != "SUBSCRIBE" {
            let call = json!({"type": kind, kind.to_lowercase(): {}}).to_string();
            all += &cluster
                .request(headers, "POST", "/api/v1", &call)
                .await
                .read_to_end()
                .await;
        }
    }
    let mut events = cluster.events(headers).await;
    events.read_until("HEARTBEAT").await;
    all + &events.text
}

#[test]
fn the_tables_name_every_call_of_the_protocol() {
    let messages = include_str!("../../../../manifests/mesos/src/wire/messages.txt");
    let mut lines = messages.lines();
    let types = lines.find_map(|line| line.strip_prefix("enum master.Call.Type: UNKNOWN 0, "));
    let types = types.unwrap().split(", ");
    let mut types: Vec<_> = types.map(|one| one.split_once(' ').unwrap().0).collect();
    types.sort_unstable();
    assert_eq!(stoa_mesos_master::operator_calls(), types);
}

#[tokio::test(flavor = "multi_thread")]
async fn pages_and_calls_show_what_the_api_would_list() {
    let cluster = MesosTenantFixture::start().await;
    populate(&cluster, "team-a", "payroll").await;
    populate(&cluster, "default", "billing").await;
    let (a, b) = (login_header("team-a"), login_header("team-b"));
    cluster.wait_for_page(&a, "/tasks", "task-payroll").await;
    cluster.wait_for_page(LOCAL, "/tasks", "task-billing").await;

    let seen = read_all_endpoints(&cluster, &b).await;
    assert!(
        !seen.contains("payroll") && !seen.contains("billing"),
        "{seen}"
    );
    let seen = read_all_endpoints(&cluster, LOCAL).await;
    assert!(seen.contains("agent-payroll"), "{seen}");
    assert!(
        !seen.contains("task-payroll") && !seen.contains("framework-payroll"),
        "{seen}"
    );

    // Permissions apply per kind, in any namespace.
    let rule = json!({"apiGroups": ["stoa.dev"], "resources": ["frameworks"], "verbs": ["list"]});
    let role = json!({"metadata": {"name": "lister"}, "rules": [rule]});
    cluster.create(&format!("{RBAC}/clusterroles"), &role).await;
    cluster.bind("team-a", "lister", "team-b").await;
    let seen = read_all_endpoints(&cluster, &b).await;
    assert!(
        seen.contains("framework-payroll") && !seen.contains("task-payroll"),
        "{seen}"
    );
    let mut events = cluster.events(&b).await;
    events.read_until("HEARTBEAT").await;
    assert!(!events.text.contains("payroll"), "list is not watch");

    cluster
        .delete(&format!("{RBAC}/namespaces/team-a/rolebindings/team-a"))
        .await;
    let seen = read_all_endpoints(&cluster, &a).await;
    assert!(!seen.contains("payroll"), "{seen}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_event_stream_carries_permitted_events_and_ends_with_the_permission() {
    let cluster = MesosTenantFixture::start().await;
    let b = login_header("team-b");
    let mut events = cluster.events(&b).await;
    populate(&cluster, "team-a", "payroll").await;
    populate(&cluster, "team-b", "own").await;
    assert!(events.read_until("task-own").await);
    assert!(!events.text.contains("payroll"), "{}", events.text);

    cluster.bind("", FRAMEWORK_ROLE, "team-b").await;
    let mut events = cluster.events(&b).await;
    assert!(events.read_until("framework-payroll").await);
    cluster
        .delete(&format!("{RBAC}/clusterrolebindings/team-b"))
        .await;
    populate(&cluster, "team-a", "later").await;
    assert!(!events.read_to_end().await.contains("later"));
}

#[tokio::test(flavor = "multi_thread")]
async fn framework_ids_are_looked_up_in_the_callers_namespace() {
    let cluster = MesosTenantFixture::start().await;
    let (a, b) = (login_header("team-a"), login_header("team-b"));
    let _own = cluster.subscribe(&b, "spark", "*").await;
    cluster.wait_for_page(&b, "/frameworks", "spark").await;
    for stranger in [a.as_str(), LOCAL] {
        for id in ["spark", "team-b:spark"] {
            assert_eq!(cluster.teardown(stranger, id).await, 400);
        }
    }
    let _copy = cluster.subscribe(&a, "spark", "*").await;
    cluster.wait_for_page(&a, "/frameworks", "spark").await;
    cluster.bind("", FRAMEWORK_ROLE, "default").await;
    cluster
        .create(&core_path("default", "serviceaccounts"), &named("bot"))
        .await;
    cluster
        .create(
            &core_path("default", "secrets"),
            &login("login", "default", "password"),
        )
        .await;
    let operator = login_header("default");
    cluster
        .wait_for_page(&operator, "/frameworks", "spark")
        .await;
    assert_eq!(cluster.teardown(&operator, "spark").await, 409);

    assert_eq!(cluster.teardown(&b, "spark").await, 200);
    assert!(cluster.has_ended("team-b", "spark").await);
    assert!(!cluster.has_ended("team-a", "spark").await);
    assert_eq!(cluster.teardown(&operator, "team-a:spark").await, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_local_client_stays_in_default_whatever_its_bindings() {
    let cluster = MesosTenantFixture::start().await;
    let binding = json!({
        "metadata": {"name": "local"},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin"},
        "subjects": [{"kind": "User", "name": "mesos:local"}],
    });
    cluster
        .create(&format!("{RBAC}/clusterrolebindings"), &binding)
        .await;
    let _other = cluster
        .subscribe(&login_header("team-a"), "payroll", "*")
        .await;
    let _own = cluster.subscribe(LOCAL, "spark", "*").await;
    cluster.wait_for_page(LOCAL, "/frameworks", "spark").await;
    assert!(
        !read_all_endpoints(&cluster, LOCAL)
            .await
            .contains("payroll")
    );
    assert_eq!(cluster.teardown(LOCAL, "payroll").await, 400);
    let weights = r#"[{"role": "team-a", "weight": 0.5}]"#;
    assert_eq!(
        cluster
            .request(LOCAL, "PUT", "/weights", weights)
            .await
            .code()
            .await,
        403
    );
    assert_eq!(cluster.teardown(LOCAL, "spark").await, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenants_role_creates_no_pool() {
    let cluster = MesosTenantFixture::start().await;
    let a = login_header("team-a");
    let _streams = [
        cluster.subscribe(&a, "one", "invented").await,
        cluster.subscribe(&a, "two", "*").await,
        cluster.subscribe(LOCAL, "three", "batch").await,
    ];
    for (pool, code) in [("invented", 404), ("default", 200), ("batch", 200)] {
        let path = format!("{STOA}/resourcepools/{pool}");
        let found = code_of(
            &cluster.server.handle.client(),
            "GET",
            &path,
            JSON,
            &Value::Null,
        )
        .await;
        assert_eq!(found, code, "{pool}");
    }
}

/// Opens both kinds of stream for `team-b`, makes a change, and expects them to end.
async fn assert_ends_streams(
    cluster: &MesosTenantFixture,
    headers: &str,
    change: impl Future<Output = ()>,
) {
    let scheduler = cluster.subscribe(headers, "spark", "*").await;
    cluster.wait_for_page(headers, "/frameworks", "spark").await;
    let events = cluster.events(headers).await;
    change.await;
    scheduler.read_to_end().await;
    events.read_to_end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revocation_invalidates_earlier_passwords() {
    let cluster = MesosTenantFixture::start().await;
    let (b, secret) = (login_header("team-b"), core_path("team-b", "secrets/login"));
    let revoke = async {
        let revocation = json!({"metadata": {"name": "r"}, "spec": {"user": "system:serviceaccount:team-b:bot"}});
        cluster
            .create(&format!("{STOA}/revocations"), &revocation)
            .await;
    };
    assert_ends_streams(&cluster, &b, revoke).await;
    cluster.wait_for_code(&b, 401).await;

    // Only the server sets a password's issue time.
    let dated =
        json!({"metadata": {"annotations": {"stoa.dev/login-issued-at": "2099-01-01T00:00:00Z"}}});
    let stored = cluster.send("PATCH", &secret, &dated).await;
    assert!(
        !stored["metadata"]["annotations"]
            .to_string()
            .contains("2099-"),
        "{stored}"
    );

    // A password issued in the same second as the revocation is revoked too, so retry until one is
    // later.
    let renewed = async {
        for attempt in 0_u32.. {
            let new = format!("new-{attempt}");
            cluster
                .send("PATCH", &secret, &json!({"stringData": {"password": new}}))
                .await;
            if cluster
                .page(&authorization("team-b", &new), "/health")
                .await
                .starts_with("HTTP/1.1 200")
            {
                break;
            }
        }
    };
    tokio::time::timeout(TIMEOUT, renewed).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_login_from_before_a_restore_waits_for_the_administrator() {
    let cluster = MesosTenantFixture::start().await;
    let state = format!("{STOA}/recoverystates/cluster");
    let at = Some("2099-01-01T00:00:00.000000Z");
    for (hold, revoke, code) in [(at, None, 503), (None, None, 200), (None, at, 401)] {
        let spec = json!({"holdCredentialsBefore": hold, "revokeCredentialsBefore": revoke});
        cluster.send("PATCH", &state, &json!({"spec": spec})).await;
        cluster.wait_for_code(&login_header("team-b"), code).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recreated_account_does_not_inherit_logins() {
    let cluster = MesosTenantFixture::start().await;
    let (b, accounts) = (
        login_header("team-b"),
        core_path("team-b", "serviceaccounts"),
    );
    let recreate = async {
        cluster.delete(&format!("{accounts}/bot")).await;
        cluster.create(&accounts, &named("bot")).await;
    };
    assert_ends_streams(&cluster, &b, recreate).await;
    cluster.wait_for_code(&b, 401).await;

    // A login created before its account is bound to the account once it exists.
    cluster.delete(&format!("{accounts}/bot")).await;
    cluster
        .create(
            &core_path("team-b", "secrets"),
            &login("early", "team-b", "password"),
        )
        .await;
    let account = cluster.create(&accounts, &named("bot")).await;
    cluster.wait_for_code(&b, 200).await;
    let bound = async {
        let (path, uid) = (
            core_path("team-b", "secrets/early"),
            account["metadata"]["uid"].as_str().unwrap(),
        );
        while !cluster
            .send("GET", &path, &Value::Null)
            .await
            .to_string()
            .contains(uid)
        {}
    };
    tokio::time::timeout(TIMEOUT, bound).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn streams_end_with_their_login_token_or_permission() {
    let cluster = MesosTenantFixture::start().await;
    let (b, secret) = (login_header("team-b"), core_path("team-b", "secrets/login"));
    let change = async {
        cluster
            .send(
                "PATCH",
                &secret,
                &json!({"stringData": {"password": "new"}}),
            )
            .await;
    };
    assert_ends_streams(&cluster, &b, change).await;
    let b = authorization("team-b", "new");
    assert_ends_streams(&cluster, &b, cluster.delete(&secret)).await;
    cluster.wait_for_code(&b, 401).await;

    let issued = cluster
        .create(
            &core_path("team-a", "serviceaccounts/bot/token"),
            &json!({"spec": {}}),
        )
        .await;
    let token = format!(
        "Authorization: Bearer {}\r\n",
        issued["status"]["token"].as_str().unwrap()
    );
    assert_ends_streams(
        &cluster,
        &token,
        cluster.delete(&core_path("team-a", "serviceaccounts/bot")),
    )
    .await;

    cluster
        .create(
            &core_path("team-b", "secrets"),
            &login("login", "team-b", "third"),
        )
        .await;
    let b = authorization("team-b", "third");
    cluster.wait_for_page(&b, "/frameworks", "spark").await;
    let binding = format!("{RBAC}/namespaces/team-b/rolebindings/team-b");
    assert_ends_streams(&cluster, &b, cluster.delete(&binding)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copied_login_does_not_take_over_the_first() {
    let cluster = MesosTenantFixture::start().await;
    populate(&cluster, "team-b", "own").await;
    cluster
        .create(
            &core_path("team-b", "secrets"),
            &login("spark", "spark", "same"),
        )
        .await;
    for (name, secret) in [("copy", "same"), ("other", "other")] {
        cluster
            .create(
                &core_path("team-a", "secrets"),
                &login(name, "spark", secret),
            )
            .await;
    }
    populate(&cluster, "team-a", "payroll").await;
    cluster
        .wait_for_page(&authorization("spark", "other"), "/tasks", "task-payroll")
        .await;
    cluster
        .wait_for_page(&authorization("spark", "same"), "/tasks", "task-own")
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn writing_a_credential_requires_permission_to_act_as_its_account() {
    let cluster = MesosTenantFixture::start().await;
    let rules = json!([
        {"apiGroups": [""], "resources": ["secrets"], "verbs": ["*"]},
        {"apiGroups": [""], "resources": ["serviceaccounts"], "resourceNames": ["own"], "verbs": ["impersonate"]},
    ]);
    let role = json!({"metadata": {"name": "maker"}, "rules": rules});
    cluster.create(&format!("{RBAC}/clusterroles"), &role).await;
    cluster.bind("team-b", "maker", "team-a").await;
    let maker = cluster
        .server
        .handle
        .client_as("system:serviceaccount:team-a:bot", &[]);
    let (secrets, present) = (
        core_path("team-b", "secrets"),
        core_path("team-b", "secrets/login"),
    );
    let new = login("new", "u", "p");
    let (mut token, mut own) = (new.clone(), new.clone());
    token["type"] = "kubernetes.io/service-account-token".into();
    own["metadata"]["annotations"]["kubernetes.io/service-account.name"] = "own".into();
    let target =
        json!({"apiVersion": "v1", "resource": "secrets", "namespace": "team-b", "name": "new"});
    let operation = stoa_manifests::bundle::TransactionOperation {
        target: serde_json::from_value(target).unwrap(),
        subresource: None,
        verb: stoa_manifests::bundle::TransactionVerb::Apply,
        body: new.clone(),
    };
    let transaction = json!(stoa_manifests::bundle::Transaction::new(
        Vec::new(),
        vec![operation]
    ));
    let (created, apply) = (format!("{secrets}/new"), "application/apply-patch+yaml");
    for (method, path, media, body, code) in [
        ("POST", &secrets, JSON, &new, 403),
        ("POST", &secrets, JSON, &token, 403),
        (
            "PATCH",
            &format!("{created}?fieldManager=m"),
            apply,
            &new,
            403,
        ),
        (
            "POST",
            &format!("{STOA}/transactions"),
            JSON,
            &transaction,
            403,
        ),
        ("PUT", &present, JSON, &login("login", "team-b", "p"), 403),
        (
            "PATCH",
            &present,
            MERGE,
            &json!({"stringData": {"password": "p"}}),
            403,
        ),
        (
            "PATCH",
            &present,
            MERGE,
            &json!({"metadata": {"labels": {"a": "b"}}}),
            200,
        ),
        ("POST", &secrets, JSON, &own, 200),
        ("PATCH", &created, MERGE, &new, 403),
    ] {
        let actual = code_of(&maker, method, path, media, body).await;
        assert_eq!(actual, code, "{method} {path} {body}");
    }
}
