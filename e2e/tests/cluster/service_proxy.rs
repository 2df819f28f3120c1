//! Services and the Ingress on two agents that share a host and may not change its network.

use std::cell::Cell;
use std::time::Duration;

use kube::Client;
use rustix::thread::{CapabilitySet, remove_capability_from_bounding_set};
use serde_json::{Value, json};
use stoa_harness::{ClusterConfig, TestCluster, TestResult, connect, error, host, wait};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{MissedTickBehavior, interval};

const TIMEOUT: Duration = Duration::from_secs(120);

const CORE: &str = "/api/v1/namespaces/default";
const STOA: &str = "/apis/stoa.dev/v1/namespaces/default";
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
const INGRESSES: &str = "/apis/networking.k8s.io/v1/namespaces/default/ingresses";

#[test]
fn a_rolling_update_fails_no_request_through_the_proxy_or_the_ingress() {
    // The bounding set belongs to a thread, and the cluster's processes inherit it. Only root can
    // change it, and nobody else has the capability.
    let without_net_admin = || {
        let _not_root = remove_capability_from_bounding_set(CapabilitySet::NET_ADMIN);
        host::run_test(scenario);
    };
    std::thread::spawn(without_net_admin).join().unwrap();
}

async fn scenario() -> TestResult<()> {
    let ingress = format!("127.0.0.1:{}", host::free_port()?);
    let mut cluster = start(&ingress).await?;
    let client = cluster.client("s1").await?;
    let (web, batch) = (
        expose(&client, "web").await?,
        expose(&client, "batch").await?,
    );
    let (port, ip) = (host::free_port()?, "127.60.0.9");
    let _other_program = TcpListener::bind((ip, port)).await?;
    let spec = json!({"clusterIP": ip, "ports": [{"port": port}]});
    let taken = json!({"metadata": {"name": "taken"}, "spec": spec});
    connect::write_json(&client, "POST", &format!("{CORE}/services"), &taken).await?;
    create_workloads(&client).await?;
    wait_for_event(&client, "backend missing:80: the Service does not exist").await?;
    wait_for_event(&client, &format!("{ip}:{port}/TCP: another process")).await?;
    wait_for_body(&batch, "task").await?;
    wait_for_rollout(&client, "v1").await?;
    for address in [&web, &ingress] {
        wait_for_body(address, "v1").await?;
    }

    let is_done = Cell::new(false);
    let update = async {
        let path = format!("{DEPLOYMENTS}/web");
        connect::write_json(&client, "PATCH", &path, &deployment("v2")?).await?;
        wait_for_rollout(&client, "v2").await?;
        is_done.set(true);
        TestResult::Ok(())
    };
    let loads = (load(&web, &is_done), load(&ingress, &is_done));
    let (through_proxy, through_ingress, ()) = tokio::try_join!(loads.0, loads.1, update)?;
    println!("{through_proxy} requests through the proxy, {through_ingress} through the Ingress");

    let events = connect::get_text(&client, &format!("{CORE}/events")).await?;
    let failures = events.matches("ProxyListenFailed").count();
    assert_eq!(failures, 1, "the agents share their addresses: {events}");

    cluster.kill("s1").await?;
    for address in [&web, &ingress] {
        assert_eq!(post(address).await?, "v2", "with no server");
    }
    restart_without_servers(&mut cluster, &web, &ingress).await?;
    cluster.finish();
    Ok(())
}

/// The standby, and then an agent without one, serve from the copies on disk.
async fn restart_without_servers(
    cluster: &mut TestCluster,
    web: &str,
    ingress: &str,
) -> TestResult<()> {
    let is_done = Cell::new(false);
    let stop = async {
        cluster.stop("a1").await?;
        is_done.set(true);
        TestResult::Ok(())
    };
    tokio::try_join!(load(ingress, &is_done), stop)?;
    assert_eq!(post(ingress).await?, "v2", "from the standby");
    wait_for_body(web, "v2").await?;

    cluster.kill("a2").await?;
    std::fs::remove_file(cluster.data_dir("a1").join("standby.sock"))?;
    wait::until("the standby to exit", TIMEOUT, async || {
        error::ensure(TcpStream::connect(ingress).await.is_err(), String::new)
    })
    .await?;
    cluster.restart("a1")?;
    wait_for_body(ingress, "v2").await?;
    wait_for_body(web, "v2").await
}

/// Other tests share the host, so the cluster gets only ports that are reserved for it.
async fn start(ingress: &str) -> TestResult<TestCluster> {
    let config = ClusterConfig::new(1, 0).server_flags(&["--service-cidr", "127.60.0.0/24"]);
    let mut cluster = TestCluster::start(config).await?;
    for (name, flags) in [("a1", &["--ingress-http", ingress][..]), ("a2", &[])] {
        let range = |_| host::free_port().map(|port| format!("{port}-{port}"));
        let ports = (0..5).map(range).collect::<TestResult<Vec<_>>>()?;
        let resources = format!("cpus=2;mem=2Gi;ports=[{}]", ports.join(","));
        cluster.add_agent(name, &[flags, &["--resources", &resources]].concat())?;
    }
    cluster.wait_agents_ready().await?;
    Ok(cluster)
}

/// Creates a Service for the label `app=NAME`, and returns its address.
async fn expose(client: &Client, name: &str) -> TestResult<String> {
    let port = host::free_port()?;
    let ports = json!([{"name": "http", "port": port, "targetPort": "http"}]);
    let spec = json!({"selector": {"app": name}, "ports": ports});
    let service = json!({"metadata": {"name": name}, "spec": spec});
    let made = connect::write_json(client, "POST", &format!("{CORE}/services"), &service).await?;
    let ip = made["spec"]["clusterIP"].as_str().unwrap();
    Ok(format!("{ip}:{port}"))
}

async fn create_workloads(client: &Client) -> TestResult<()> {
    let backend = json!({"service": {"name": "web", "port": {"name": "http"}}});
    let paths = json!([{"path": "/", "pathType": "Prefix", "backend": backend}]);
    let rules = json!([{"host": "web.test", "http": {"paths": paths}}]);
    let missing = json!({"service": {"name": "missing", "port": {"number": 80}}});
    let task = json!({
        "framework": "batch", "command": server("task")?, "resources": {"cpus": "0.1", "mem": "256Mi"},
        "ports": [{"name": "http", "containerPort": 8080, "hostPort": 0}],
    });
    for (path, name, spec) in [
        ("/apis/stoa.dev/v1/resourcepools", "batch", json!({})),
        (DEPLOYMENTS, "web", deployment("v1")?["spec"].take()),
        (INGRESSES, "web", json!({"rules": rules})),
        (INGRESSES, "broken", json!({"defaultBackend": missing})),
        (
            &format!("{STOA}/frameworks"),
            "batch",
            json!({"pool": "batch"}),
        ),
        (&format!("{STOA}/tasks"), "batch", task),
    ] {
        let object = json!({"metadata": {"name": name, "labels": {"app": name}}, "spec": spec});
        connect::write_json(client, "POST", path, &object).await?;
    }
    Ok(())
}

fn server(body: &str) -> TestResult<Value> {
    let stoa = host::stoa_binary()?;
    Ok(json!([
        stoa,
        "hello-server",
        "--address",
        "127.0.0.1",
        body
    ]))
}

fn deployment(version: &str) -> TestResult<Value> {
    let container = json!({
        "name": "main", "command": server(version)?, "ports": [{"name": "http", "containerPort": 8080}],
        "readinessProbe": {"httpGet": {"port": "http"}, "periodSeconds": 1, "timeoutSeconds": 30},
    });
    let labels = json!({"app": "web", "version": version});
    let template = json!({
        "metadata": {"labels": labels, "annotations": {"stoa.dev/host-ports": "http"}},
        "spec": {"runtimeClassName": "process", "containers": [container]},
    });
    let selector = json!({"matchLabels": {"app": "web"}});
    Ok(json!({"spec": {"replicas": 2, "selector": selector, "template": template}}))
}

/// Waits until there are exactly two Pods, both ready and of this version.
async fn wait_for_rollout(client: &Client, version: &str) -> TestResult<()> {
    wait::until("the rollout", TIMEOUT, async || {
        let list = connect::get_json(client, &format!("{CORE}/pods")).await?;
        let pods = list["items"].as_array().unwrap();
        let is_done = |pod: &Value| {
            pod["metadata"]["labels"]["version"] == version
                && pod["status"]["containerStatuses"][0]["ready"] == true
        };
        error::ensure(pods.len() == 2 && pods.iter().all(is_done), || {
            list.to_string()
        })
    })
    .await
}

async fn wait_for_event(client: &Client, text: &str) -> TestResult<()> {
    wait::until(text, TIMEOUT, async || {
        let events = connect::get_text(client, &format!("{CORE}/events")).await?;
        error::ensure(events.contains(text), || events)
    })
    .await
}

async fn wait_for_body(address: &str, expected: &str) -> TestResult<()> {
    wait::until(address, TIMEOUT, async || {
        let body = post(address).await?;
        error::ensure(body == expected, || body)
    })
    .await
}

/// Sends requests until the update is done, and returns their number. Fails if one of them fails.
async fn load(address: &str, is_done: &Cell<bool>) -> TestResult<usize> {
    let (mut pace, mut count) = (interval(Duration::from_millis(5)), 0);
    pace.set_missed_tick_behavior(MissedTickBehavior::Skip);
    while !is_done.get() {
        pace.tick().await;
        wait::timeout(address, TIMEOUT, post(address)).await??;
        count += 1;
    }
    Ok(count)
}

/// Returns the body of the response. The Ingress does not repeat a POST that reached an endpoint.
async fn post(address: &str) -> TestResult<String> {
    let request = "POST / HTTP/1.1\r\nHost: web.test\r\nConnection: close\r\n\r\n";
    let (mut stream, mut response) = (TcpStream::connect(address).await?, String::new());
    stream.write_all(request.as_bytes()).await?;
    stream.read_to_string(&mut response).await?;
    let is_ok = response.starts_with("HTTP/1.1 200");
    error::ensure(is_ok, || format!("{address} responded {response:?}"))?;
    Ok(response.lines().last().unwrap().to_owned())
}
