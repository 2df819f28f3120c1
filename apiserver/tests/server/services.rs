//! What all replicas share about Services: the ranges, and the Service `kubernetes`.

use std::collections::BTreeSet;
use std::time::Duration;

use kube::config::Kubeconfig;
use serde_json::{Value, json};
use stoa_apiserver::pki::CertSubject;

use crate::rig::{TIMEOUT, TestApiServer, raw};

const DEFAULT: &str = "/api/v1/namespaces/default";
const SLICES: &str = "/apis/discovery.k8s.io/v1/endpointslices";

async fn until(what: &str, check: impl AsyncFn() -> bool) {
    let mut ticks = tokio::time::interval(Duration::from_millis(20));
    let reached = async {
        while !check().await {
            ticks.tick().await;
        }
    };
    tokio::time::timeout(TIMEOUT, reached).await.expect(what);
}

/// Waits until the slices and the Endpoints list exactly these servers.
async fn wait_for_endpoints(client: &kube::Client, servers: &[&TestApiServer]) {
    let expected: BTreeSet<u64> = servers
        .iter()
        .map(|one| one.handle.address().port().into())
        .collect();
    let ports = |list: &Value| -> BTreeSet<u64> {
        let items = list.as_array().into_iter().flatten();
        items
            .filter_map(|one| one["ports"][0]["port"].as_u64())
            .collect()
    };
    until("the endpoints of the servers", async || {
        let (_, slices) = raw(client, "GET", SLICES, &[], "").await;
        let (_, endpoints) = raw(
            client,
            "GET",
            &format!("{DEFAULT}/endpoints/kubernetes"),
            &[],
            "",
        )
        .await;
        ports(&slices["items"]) == expected && ports(&endpoints["subsets"]) == expected
    })
    .await;
}

async fn wait_for_certificate_name(server: &TestApiServer, name: &str) {
    let kubeconfig = Kubeconfig::read_from(server.handle.kubeconfig_path()).unwrap();
    let mut config = TestApiServer::client_config(kubeconfig).await;
    config.tls_server_name = Some(name.to_owned());
    let client = kube::Client::try_from(config).unwrap();
    until(name, async || client.apiserver_version().await.is_ok()).await;
}

#[tokio::test]
async fn ranges_of_pods_and_services_must_not_overlap() {
    let dir = tempfile::tempdir().unwrap();
    let mut options = stoa_apiserver::Options {
        data_dir: dir.path().to_owned(),
        ..stoa_apiserver::Options::default()
    };
    options.service_flags.cidr = "10.200.0.0/16".parse().ok();
    let error = stoa_apiserver::Service::start(options).await.unwrap_err();
    assert!(
        error.to_string().contains("overlaps --service-cidr"),
        "{error}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_share_the_ranges_and_are_the_endpoints_of_kubernetes() {
    let first = TestApiServer::with_options(tempfile::tempdir().unwrap(), |options| {
        options.service_flags.cidr = "10.7.0.0/24".parse().ok();
    })
    .await;
    let second = first.joined_by("s2").await;
    let third = first.joined_by("s3").await;
    let (admin, other) = (first.admin().await, second.admin().await);
    for name in ["10.7.0.1", "kubernetes.default.svc"] {
        wait_for_certificate_name(&second, name).await;
    }
    let create = async |n: usize| {
        let spec = json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": (n < 2).then_some(30_000)}]});
        let service = json!({"metadata": {"name": format!("s{n}")}, "spec": spec}).to_string();
        let (path, media) = (
            format!("{DEFAULT}/services"),
            ("content-type", "application/json"),
        );
        let (code, mut made) = raw([&admin, &other][n % 2], "POST", &path, &[media], service).await;
        (code == 201).then(|| made["spec"]["clusterIP"].take().to_string())
    };
    let made = futures::future::join_all((0..20).map(create)).await;
    let addresses: BTreeSet<String> = made.into_iter().flatten().collect();
    assert_eq!(addresses.len(), 19, "two name the same node port");
    assert!(addresses.iter().all(|one| one.contains("10.7.0.")));

    let agent = first.as_subject(&CertSubject::Agent("a1".to_owned())).await;
    wait_for_endpoints(&admin, &[&first, &second, &third]).await;
    let own = format!("{DEFAULT}/services/kubernetes");
    assert_eq!(raw(&agent, "DELETE", &own, &[], "").await.0, 403);
    for path in [&own, &format!("{DEFAULT}/endpoints/kubernetes")] {
        assert_eq!(raw(&admin, "DELETE", path, &[], "").await.0, 200);
    }
    third.stop().await;
    wait_for_endpoints(&admin, &[&first, &second]).await;
    until("the Service", async || {
        raw(&agent, "GET", &own, &[], "").await.1["spec"]["clusterIP"] == "10.7.0.1"
    })
    .await;
    second.stop().await;
    first.stop().await;
}
