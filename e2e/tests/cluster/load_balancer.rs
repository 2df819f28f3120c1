//! One address is enough: behind HAProxy, with the manual's configuration, an agent that reaches no
//! server is served by all of them.

use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::future::try_join_all;
use serde_json::json;
use stoa_harness::haproxy::{API_CONFIG, Haproxy, HaproxyBackend, HaproxyOptions, MESOS_CONFIG};
use stoa_harness::mesos::scheduler::{TestScheduler, framework_info};
use stoa_harness::process::{ProcessSpec, TestProcess};
use stoa_harness::{ClusterConfig, TestCluster, TestResult, command, error, host, wait};
use stoa_mesos_types::wire::MesosWireFormat;

const TIMEOUT: Duration = Duration::from_secs(60);

/// The test has a network of its own, so these ports are free.
const API: &str = "192.0.2.1:7443";
const MESOS: &str = "127.0.0.1:5050";
const URL: &str = "https://192.0.2.1:7443";

/// Creates the agent's host. Its packets to the servers, which listen on loopback, are lost.
const AGENT_HOST: &str = "set -e
ip netns add agent
ip link add outside type veth peer name inside netns agent
ip address add 192.0.2.1/24 dev outside
ip link set outside up
ip -n agent address add 192.0.2.2/24 dev inside
ip -n agent link set inside up
ip -n agent link set lo up
ip -n agent route add default via 192.0.2.1
ip netns exec agent nft 'table ip lost { chain in { type filter hook input priority 0; \
  ip daddr 127.0.0.1 tcp dport 16000-29999 drop; }; }'";

const ENTER_AGENT_HOST: &str = "--net=/run/netns/agent";

#[test]
fn the_manual_has_the_configuration_that_is_tested() {
    let page = host::repository_root().join("docs/operate/load-balancer.md");
    let page = std::fs::read_to_string(page).unwrap();
    for config in [API_CONFIG, MESOS_CONFIG] {
        assert!(
            page.contains(&format!("```haproxy\n{config}```")),
            "{config}"
        );
    }
}

#[test]
#[ignore = "system tier: needs root, haproxy"]
fn every_server_serves_an_agent_that_reaches_only_the_load_balancer() {
    host::run_isolated(async || {
        let config = ClusterConfig::new(1, 0).with_mesos().with_stable_leader();
        let mut cluster = TestCluster::start(config).await?;
        let network = cluster.run_tool(Path::new("sh"), &["-c", AGENT_HOST], "");
        network.await?.ok()?;
        let mut haproxy = start_haproxy(&cluster, "roundrobin").await?;

        // Only s2 has the flag. s1 is already running, and s3 joins later.
        cluster
            .add_server("s2", URL, &["--load-balancer", API])
            .await?;
        wait_for_kubeconfig(&cluster, "s1").await?;
        cluster.add_server("s3", URL, &[]).await?;
        wait_for_kubeconfig(&cluster, "s3").await?;
        cluster.wait_all_voters().await?;
        haproxy.set_backends(backends(&cluster)?)?;
        let _agent = start_agent(&cluster)?;
        start_pod(&cluster).await?;

        let urls = cluster.server_names().into_iter();
        let urls = urls.map(|name| format!("https://{}", cluster.api_address(&name)));
        let urls: Vec<String> = urls.chain([URL.to_owned()]).collect();
        use_pod(&cluster, &urls).await?;
        wait_for_service(&cluster).await?;

        // With this algorithm, all connections of the agent end at s1.
        drop(haproxy);
        let _haproxy = start_haproxy(&cluster, "first").await?;
        wait::until("a tunnel", TIMEOUT, async || {
            kubectl(&cluster, &urls[0], "logs web").await
        })
        .await?;
        use_pod(&cluster, &urls).await?;
        cluster.kill("s1").await?;
        use_pod(&cluster, &urls[1..3]).await?;
        use_pod(&cluster, &urls[3..]).await?;
        kubectl(&cluster, URL, "delete pod web --timeout=60s").await?;
        use_mesos().await?;
        cluster.finish();
        Ok(())
    });
}

fn backends(cluster: &TestCluster) -> TestResult<Vec<HaproxyBackend>> {
    let backend = |name: String| {
        Ok(HaproxyBackend {
            api: cluster.api_address(&name),
            mesos: Some(cluster.mesos_address(&name)?),
            name,
        })
    };
    cluster.server_names().into_iter().map(backend).collect()
}

async fn start_haproxy(cluster: &TestCluster, algorithm: &str) -> TestResult<Haproxy> {
    let mut haproxy = Haproxy::start(HaproxyOptions {
        dir: cluster.root().join("logs"),
        netns: None,
        api: API.to_owned(),
        mesos: Some(MESOS.to_owned()),
        backends: backends(cluster)?,
        replacements: vec![("roundrobin".to_owned(), algorithm.to_owned())],
    })?;
    wait::until("HAProxy", TIMEOUT, async || {
        haproxy.ensure_alive()?;
        let ready = "--tls-server-name localhost get --raw /readyz";
        kubectl(cluster, URL, ready).await
    })
    .await?;
    Ok(haproxy)
}

async fn wait_for_kubeconfig(cluster: &TestCluster, server: &str) -> TestResult<()> {
    wait::until("the balancer in the kubeconfig", TIMEOUT, async || {
        let text = std::fs::read_to_string(cluster.kubeconfig(server))?;
        let names_it = text.contains(&format!("server: {URL}\n"));
        error::ensure(names_it, || format!("{server} names another address"))
    })
    .await
}

fn start_agent(cluster: &TestCluster) -> TestResult<TestProcess> {
    let token = std::fs::read_to_string(cluster.data_dir("s1").join("tokens/agent"))?;
    let flags = format!("agent --name a1 --server {URL} --token {token} --data-dir");
    let mut args = vec![ENTER_AGENT_HOST.into(), host::stoa_binary()?.into()];
    args.extend(flags.split_whitespace().map(Into::into));
    args.push(cluster.data_dir("a1").into());
    TestProcess::start(ProcessSpec {
        program: "nsenter".into(),
        args,
        log: cluster.root().join("logs/a1.log"),
    })
}

async fn start_pod(cluster: &TestCluster) -> TestResult<()> {
    let script = "echo started; exec \"$0\" hello-server --address 127.0.0.1 hello";
    let container = json!({
        "name": "main", "command": ["sh", "-c", script, host::stoa_binary()?],
        "ports": [{"name": "http", "containerPort": 8080}], "readinessProbe": {"httpGet": {"port": "http"}},
        "securityContext": {"runAsUser": 0},
    });
    let pod = json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {"name": "web", "annotations": {"stoa.dev/host-ports": "http"}},
        "spec": {"runtimeClassName": "process", "containers": [container]},
    });
    let create = ["create", "--validate=false", "-f", "-"];
    cluster.kubectl(&create, &pod.to_string()).await?.ok()?;
    let ready = "wait pod/web --for condition=Ready --timeout=60s";
    kubectl(cluster, URL, ready).await.map(drop)
}

/// Sends each kind of request to each of the addresses, all at once. None is retried.
async fn use_pod(cluster: &TestCluster, urls: &[String]) -> TestResult<()> {
    let commands = [
        ("logs web", "started"),
        ("exec web -- echo inside", "inside"),
        (
            "get --raw /api/v1/namespaces/default/pods/web/proxy/",
            "hello",
        ),
    ];
    let check = async |url: &str, (args, expected): (&str, &str)| {
        let output = kubectl(cluster, url, args).await?;
        error::ensure(output.contains(expected), || format!("{args}: {output}"))
    };
    let all = urls
        .iter()
        .flat_map(|url| commands.map(|it| check(url, it)));
    try_join_all(all).await.map(drop)
}

/// Waits until the agent's host reaches the API at the cluster IP of the Service `kubernetes`.
async fn wait_for_service(cluster: &TestCluster) -> TestResult<()> {
    // An agent with only `process` Pods writes no rules until a user has created a Service.
    kubectl(cluster, URL, "create service clusterip web --tcp 80").await?;
    let request = "kubectl --server https://10.96.0.1 --request-timeout 3s get --raw /readyz";
    let args: Vec<_> = [ENTER_AGENT_HOST]
        .into_iter()
        .chain(request.split(' '))
        .collect();
    wait::until("the Service", TIMEOUT, async || {
        let output = cluster.run_tool(Path::new("nsenter"), &args, "").await?;
        output.ok().map(drop)
    })
    .await
}

/// A scheduler sends its calls on another connection than that of its subscription.
async fn use_mesos() -> TestResult<()> {
    let mut scheduler = wait::until("a subscription", TIMEOUT, async || {
        TestScheduler::start(MESOS, MesosWireFormat::Json, framework_info("f", 60.0)).await
    })
    .await?;
    scheduler.next_offer().await?;
    scheduler.tear_down().await
}

/// Runs kubectl against one address, with the kubeconfig that s1 wrote.
async fn kubectl(cluster: &TestCluster, url: &str, args: &str) -> TestResult<String> {
    let args: Vec<_> = ["--server", url]
        .into_iter()
        .chain(args.split(' '))
        .collect();
    let env: [(_, PathBuf); 2] = [
        ("KUBECONFIG", cluster.kubeconfig("s1")),
        ("HOME", cluster.root().into()),
    ];
    let output = command::run(Path::new("kubectl"), &args, &env, cluster.root(), "");
    output.await?.ok()
}
