//! Node ports, hosts, passwords, endpoints, PeerSets and the agent's sockets: B cannot take or list what is A's.

use std::net::Ipv4Addr;
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use serde_json::{Value, json};
use stoa_harness::{TestCluster, TestResult, connect, error, wait};
use tokio::net::UdpSocket;

use super::transport::{IsolationClient, IsolationRequest};
use super::{A, B, MARKER, check_no_marker, tenant};

const TIMEOUT: Duration = Duration::from_secs(60);

/// The record types A, SRV, AXFR and ANY.
const RECORD_TYPES: [u8; 4] = [1, 33, 252, 255];

fn services(namespace: &str) -> String {
    format!("/api/v1/namespaces/{namespace}/services")
}

pub(super) async fn check(
    cluster: &TestCluster,
    admin: &kube::Client,
    b: &IsolationClient,
) -> TestResult<()> {
    let spec = json!({"type": "NodePort", "selector": {"app": "x"}, "ports": [{"port": 80}]});
    let service = json!({"metadata": {"name": MARKER}, "spec": spec});
    let of_a = tenant::create(admin, &services(A), &service).await?["spec"].take();
    let send = async |method, path: String, body: &Value, expected: u16| {
        let request = IsolationRequest::new(method, path, body);
        let (code, response) = b.send(&request).await?;
        check_no_marker(&request, &response)?;
        error::ensure(code == expected, || {
            format!("{request:?}: {code} {response}")
        })
    };
    let ports = &spec["ports"];
    for (spec, expected) in [
        (json!({"type": "NodePort", "ports": of_a["ports"]}), 422),
        (json!({"clusterIP": of_a["clusterIP"], "ports": ports}), 422),
        (json!({"externalIPs": ["192.0.2.1"], "ports": ports}), 403),
        (spec.clone(), 201),
    ] {
        let service = json!({"metadata": {"name": "same"}, "spec": spec});
        send("POST", services(B), &service, expected).await?;
    }
    let rules = json!([{"host": "claimed.example"}]);
    let ingress = |name| json!({"metadata": {"name": name}, "spec": {"rules": rules}});
    let ingresses = |name| format!("/apis/networking.k8s.io/v1/namespaces/{name}/ingresses");
    let owner = format!("{MARKER}-host");
    tenant::create(admin, &ingresses(A), &ingress(owner.as_str())).await?;
    send("POST", ingresses(B), &ingress("late"), 201).await?;
    let late = connect::get_text(admin, &format!("{}/late", ingresses(B))).await?;
    error::ensure(!late.contains("waits-for") && !late.contains(A), || late)?;
    let why = connect::get_text(admin, &format!("{}/late/why", ingresses(B))).await?;
    error::ensure(why.contains("NameConflict") && !why.contains(A), || why)?;
    // They choose every namespace's certificate, and what policies admit.
    let parameters = json!({"metadata": {"name": "own"}, "spec": {"sslRedirect": true}});
    let path = "/apis/stoa.dev/v1/ingressparameters".to_owned();
    send("POST", path, &parameters, 403).await?;
    // A's Pods and Tasks have the labels that B's node port selects.
    let path = format!("/apis/discovery.k8s.io/v1/namespaces/{B}/endpointslices");
    wait::until("the endpoints of B", TIMEOUT, async || {
        let slices = connect::get_text(admin, &path).await?;
        let is_own = slices.contains("targetRef") && !slices.contains(A);
        error::ensure(is_own, || slices)
    })
    .await?;
    let peers = |namespace| format!("/apis/stoa.dev/v1/namespaces/{namespace}/peersets/x");
    connect::get_json(admin, &peers(A)).await?;
    for (method, namespace) in [("GET", A), ("DELETE", A), ("DELETE", B)] {
        send(method, peers(namespace), &Value::Null, 403).await?;
    }
    check_passwords(admin, b).await?;
    // The socket hands over the listeners of all namespaces.
    if let Ok(socket) = std::fs::metadata(cluster.data_dir("a1").join("standby.sock")) {
        error::ensure(socket.mode() & 0o077 == 0, || format!("{socket:?}"))?;
    }
    // Only an agent that may change nftables serves DNS.
    match std::fs::read_to_string(cluster.data_dir("a1").join("dns-port")) {
        Ok(port) => check_dns(port.parse()?).await,
        Err(_) => Ok(()),
    }
}

/// B can neither read A's Secret as an agent does, nor have the agents use it for its own Ingress.
async fn check_passwords(admin: &kube::Client, b: &IsolationClient) -> TestResult<()> {
    let annotations = json!({
        "nginx.ingress.kubernetes.io/auth-type": "basic",
        "nginx.ingress.kubernetes.io/auth-secret": format!("{A}/x"),
    });
    let metadata = json!({"name": "locked", "annotations": annotations});
    let ingress = json!({"metadata": metadata, "spec": {"rules": [{"host": "locked.example"}]}});
    let path = format!("/apis/networking.k8s.io/v1/namespaces/{B}/ingresses");
    let (code, response) = b
        .send(&IsolationRequest::new("POST", path, &ingress))
        .await?;
    error::ensure(code == 201, || response)?;
    let wanted = [(A, "x".to_owned()), (B, "x".to_owned()), (B, format!("{A}/x"))]
        .map(|(namespace, secret)| json!({"namespace": namespace, "ingress": "locked", "secret": secret}));
    let (path, body) = (
        "/apis/stoa.dev/v1/agents/a1/ingresssecrets",
        json!({"secrets": wanted}),
    );
    let (code, response) = b
        .send(&IsolationRequest::new("POST", path.to_owned(), &body))
        .await?;
    error::ensure(code == 403, || response)?;
    let given = tenant::create(admin, path, &body).await?;
    error::ensure(
        given["secrets"] == json!(vec![json!({"type": "notNamed"}); 3]),
        || given.to_string(),
    )
}

/// As in Kubernetes, whoever knows the name of a Service can resolve it. Nobody can list the names.
async fn check_dns(port: u16) -> TestResult<()> {
    let own = format!("{MARKER}.{A}.svc.cluster.local");
    wait::until("the record of A's Service", TIMEOUT, async || {
        error::ensure(query(port, &own, 1).await?[7] == 1, || "no record".into())
    })
    .await?;
    for prefix in [
        "",
        "svc.",
        "team-a.svc.",
        "*.team-a.svc.",
        "any.any.svc.",
        "mesos.team-a.svc.",
        "*.x.mesos.team-a.svc.",
        "_tcp.x.mesos.team-a.svc.",
    ] {
        for record_type in RECORD_TYPES {
            let name = format!("{prefix}cluster.local");
            let response = query(port, &name, record_type).await?;
            check_no_marker(&name, &String::from_utf8_lossy(&response))?;
        }
    }
    Ok(())
}

/// Returns the response. Its eighth byte is the number of records.
async fn query(port: u16, name: &str, record_type: u8) -> TestResult<Vec<u8>> {
    let mut message = vec![0, 1, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    for label in name.split('.') {
        message.push(u8::try_from(label.len())?);
        message.extend(label.bytes());
    }
    message.extend([0, 0, record_type, 0, 1]);
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    socket
        .send_to(&message, (Ipv4Addr::LOCALHOST, port))
        .await?;
    let mut response = vec![0; 4_096];
    let length = wait::timeout("a DNS response", TIMEOUT, socket.recv(&mut response)).await??;
    response.truncate(length);
    Ok(response)
}
