//! A restart without servers.

use std::path::Path;

use super::*;

/// Runs an Ingress with the rig's Services, and returns its ports.
async fn run(rig: &IngressRig, client: kube::Client, file: &Path) -> (u16, u16, DropGuard) {
    let ((plain, http), (secure, https)) = (listener().await, listener().await);
    let options = IngressOptions {
        http: Some(plain),
        https: Some(secure),
        config: IngressConfig::default(),
        state_file: Some(file.to_owned()),
    };
    let (scope, guard) = TaskScope::new();
    scope.spawn(run_ingress(rig.handle.clone(), client, options));
    (http, https, guard)
}

fn guarded(name: &str, annotations: &[(&str, &str)]) -> Ingress {
    let mut guarded = ingress(name, 2, &[&format!("{name}.test/ web:http")], json!({}));
    let prefixed = |(name, value): &(&str, &str)| {
        let name = format!("nginx.ingress.kubernetes.io/{name}");
        (name, (*value).to_owned())
    };
    guarded.metadata.annotations = Some(annotations.iter().map(prefixed).collect());
    guarded
}

/// Returns the statuses of the Ingresses that have access rules.
async fn statuses(rig: &IngressRig) -> String {
    let mut all = Vec::new();
    for host in ["closed.test", "sso.test"] {
        all.push(rig.request("GET", host, "").await[..3].to_owned());
    }
    all.join(" ")
}

#[tokio::test]
async fn certificates_and_access_rules_outlast_a_restart_until_a_server_removes_them() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("ingress/state.json");
    let saved = || std::fs::read_to_string(&file).unwrap_or_default();
    let mut rig = IngressRig::start(&[echo("a").await]).await;
    let client;
    (rig.cluster, client) = MockCluster::start().await;
    let trusting = rig.issue("1");
    let tls = json!({"tls": [{"hosts": ["a.test"], "secretName": "cert"}]});
    let all = json!([
        ingress("site", 1, &["a.test/ web:http"], tls),
        guarded("closed", &[("whitelist-source-range", "192.0.2.0/24")]),
        guarded("sso", &[("auth-url", "http://web.b.svc.cluster.local/")]),
    ]);
    rig.cluster.lists.send_replace([("ingresses", all)].into());
    let mut running;
    (rig.http, rig.https, running) = run(&rig, client.clone(), &file).await;
    eventually(async || statuses(&rig).await == "403 200").await;
    eventually(async || saved().contains("tls.key") && !saved().contains("restrictions\":null"))
        .await;
    drop(running);

    let (_reserved, port) = reserved_port();
    let mut config = kube::Config::new(format!("http://127.0.0.1:{port}").parse().unwrap());
    config.root_cert = Some(Vec::new());
    (rig.http, rig.https, running) = run(&rig, config.try_into().unwrap(), &file).await;
    eventually(async || statuses(&rig).await == "403 200").await;
    assert!(rig.tls(&trusting, "a.test").await.is_some());
    drop(running);

    rig.cluster
        .lists
        .send_replace([("ingresses", json!([]))].into());
    (rig.http, rig.https, running) = run(&rig, client, &file).await;
    eventually(async || statuses(&rig).await == "404 404").await;
    rig.handle.finish_saving().await;
    assert!(saved().starts_with(r#"{"ingresses":[],"secrets":[]"#));
    drop(running);
}
