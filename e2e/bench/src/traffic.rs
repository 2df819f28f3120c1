//! Benchmark of the Ingress beside nginx as a proxy, and of DNS beside dnsmasq. Both proxies have the
//! same backend and set the same headers. It runs in a network namespace of its own.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use serde_json::{Value, json};
use stoa_harness::measurement::{Measurement, PerfTarget};
use stoa_harness::process::{ProcessSpec, TestProcess};
use stoa_harness::{ClusterConfig, TestCluster, TestError, TestResult, command, error, wait};

/// The programs that it needs. Debian has them in `nginx-light`, `dnsmasq-base`, `wrk`, `dnsperf` and `openssl`.
pub const PROGRAMS: [&str; 5] = ["nginx", "dnsmasq", "wrk", "dnsperf", "openssl"];

/// The backend's address. An endpoint cannot have one of loopback.
const BACKEND: &str = "192.0.2.1";

const BACKEND_CONFIG: &str =
    "keepalive_requests 1000000000; server { listen 8080; return 200 'ok\\n'; }";

const PROXY_CONFIG: &str = "keepalive_requests 1000000000;
upstream web { server 192.0.2.1:8080; keepalive 128; keepalive_requests 1000000000; }
server {
  listen 1080; listen 1443 ssl; ssl_protocols TLSv1.3; ssl_certificate tls.crt; ssl_certificate_key tls.key;
  location / {
    proxy_pass http://web; proxy_http_version 1.1; proxy_set_header Connection ''; proxy_set_header Host $http_host;
    proxy_set_header X-Forwarded-For $remote_addr; proxy_set_header X-Real-IP $remote_addr;
    proxy_set_header X-Forwarded-Proto $scheme; proxy_set_header X-Forwarded-Port $server_port;
    proxy_set_header X-Forwarded-Host $http_host;
  }
}";

/// Each protocol, and the name of its peer.
const PROTOCOLS: [(&str, &str); 3] = [("http", "nginx"), ("https", "nginx"), ("dns", "dnsmasq")];

/// Parameters of the traffic benchmark.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct Options {
    /// The length of one measurement.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=30))]
    pub seconds: u16,
    /// The number of measurements of each side, of which the median counts.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..))]
    pub rounds: u16,
    /// The number of Ingresses and of Services in the second part.
    #[arg(long, default_value_t = 5_000, value_parser = clap::value_parser!(u16).range(1..))]
    pub objects: u16,
}

/// Measures with one Ingress and Service, and then with many.
///
/// # Errors
/// Fails if a request or a query fails.
pub async fn run(options: Options) -> TestResult<Vec<Measurement>> {
    let flags = ["--ingress-http=0.0.0.0:80", "--ingress-https=0.0.0.0:443"];
    let cluster = TestCluster::start(ClusterConfig::new(1, 1).agent_flags(&flags)).await?;
    let dir = cluster.root();
    let _peers = start_peers(dir).await?;
    let [cert, key] =
        ["crt", "key"].map(|end| dir.join(format!("tls.{end}")).display().to_string());
    cluster
        .stoa(&[
            "create", "secret", "tls", "web", "--cert", &cert, "--key", &key,
        ])
        .await?
        .ok()?;
    let dns_port = fs::read_to_string(cluster.data_dir("a1").join("dns-port"))?;
    let ports = [["80", "1080"], ["443", "1443"], [dns_port.trim(), "1053"]];
    let (mut measurements, mut first_ratios) = (Vec::new(), [0.0; 3]);
    for (part, sites) in [0..1, 1..options.objects].into_iter().enumerate() {
        let count = sites.end;
        create_sites(&cluster, sites).await?;
        for (((protocol, peer), ports), first) in
            PROTOCOLS.into_iter().zip(ports).zip(&mut first_ratios)
        {
            let [own, theirs] = medians(dir, protocol, ports, options).await?;
            let mut add = |what: &str, value, unit, target| {
                measurements.push(Measurement::new(
                    format!("{protocol}, {count} sites: {what}"),
                    value,
                    unit,
                    target,
                ))
            };
            add("Stoa", own, "/s", PerfTarget::None);
            add(peer, theirs, "/s", PerfTarget::None);
            // The host's speed drifts, so the parts are compared by their ratios to the peer.
            match part {
                0 => add(
                    &format!("Stoa against {peer}"),
                    100.0 * own / theirs,
                    "%",
                    PerfTarget::AtLeast(100.0),
                ),
                _ => add(
                    "against one site",
                    100.0 * own / theirs / *first,
                    "%",
                    PerfTarget::AtLeast(90.0),
                ),
            }
            *first = own / theirs;
        }
    }
    cluster.finish();
    Ok(measurements)
}

async fn start_peers(dir: &Path) -> TestResult<Vec<TestProcess>> {
    tool(dir, &format!("ip address add {BACKEND}/32 dev lo")).await?;
    tool(dir, "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=localhost -keyout tls.key -out tls.crt").await?;
    fs::write(dir.join("queries"), "site0.default.svc.cluster.local A\n")?;
    let start = |name: &str, program: &str, args: String| {
        let args = args.split(' ').map(Into::into).collect();
        TestProcess::start(ProcessSpec {
            program: PathBuf::from(program),
            args,
            log: dir.join(format!("{name}.log")),
        })
    };
    let records = "--host-record=site0.default.svc.cluster.local,10.96.0.5";
    let mut peers = vec![start(
        "dnsmasq",
        "dnsmasq",
        format!("-k -C /dev/null -R -h -p 1053 -z -a 127.0.0.1 --pid-file {records}"),
    )?];
    for (name, workers, config) in [
        ("backend", "1", BACKEND_CONFIG),
        ("proxy", "auto", PROXY_CONFIG),
    ] {
        let main = format!(
            "daemon off; pid {name}.pid; error_log stderr; worker_processes {workers}; events {{ worker_connections 4096; }}"
        );
        fs::write(
            dir.join(format!("{name}.conf")),
            format!("{main} http {{ access_log off; {config} }}"),
        )?;
        peers.push(start(
            name,
            "nginx",
            format!("-p {} -c {name}.conf", dir.display()),
        )?);
    }
    Ok(peers)
}

/// Creates a Service, its endpoint and an Ingress for each number. The first has the host `localhost`.
async fn create_sites(cluster: &TestCluster, numbers: std::ops::Range<u16>) -> TestResult<()> {
    let (client, last) = (cluster.client("s1").await?, numbers.end - 1);
    let host = |number| {
        if number == 0 {
            "localhost".to_owned()
        } else {
            format!("site{number}.test")
        }
    };
    let objects = numbers.flat_map(|number| {
        let name = format!("site{number}");
        let metadata = json!({"name": name, "labels": {"kubernetes.io/service-name": name}});
        let paths = json!([{"path": "/", "pathType": "Prefix", "backend": {"service": {"name": name, "port": {"number": 80}}}}]);
        let rules = json!({"rules": [{"host": host(number), "http": {"paths": paths}}], "tls": [{"secretName": "web"}]});
        let slice = json!({"metadata": metadata, "addressType": "IPv4", "ports": [{"port": 8080}], "endpoints": [{"addresses": [BACKEND]}]});
        [
            ("api/v1", "services", json!({"metadata": metadata, "spec": {"ports": [{"port": 80}]}})),
            ("apis/discovery.k8s.io/v1", "endpointslices", slice),
            ("apis/networking.k8s.io/v1", "ingresses", json!({"metadata": metadata, "spec": rules})),
        ]
    });
    let create = async |(group, plural, object): (&str, &str, Value)| -> TestResult<()> {
        let request = http::Request::post(format!("/{group}/namespaces/default/{plural}"))
            .header("content-type", "application/json");
        client
            .request_text(request.body(object.to_string().into_bytes())?)
            .await?;
        Ok(())
    };
    stream::iter(objects)
        .map(|object| Box::pin(create(object)))
        .buffer_unordered(16)
        .try_collect::<()>()
        .await?;
    wait::until("the last Ingress", Duration::from_secs(120), async || {
        let status = cluster
            .stoa(&["why", &format!("ingress/site{last}")])
            .await?
            .ok()?;
        error::ensure(status.contains("is served at"), || status.clone())?;
        rate(cluster.root(), "https", "443", 1).await.map(drop)
    })
    .await
}

/// Measures the two ports by turns.
async fn medians(
    dir: &Path,
    protocol: &str,
    ports: [&str; 2],
    options: Options,
) -> TestResult<[f64; 2]> {
    let mut rates = [Vec::new(), Vec::new()];
    for side in [0, 1].repeat(options.rounds.into()) {
        rates[side].push(rate(dir, protocol, ports[side], options.seconds).await?);
    }
    Ok(rates.map(|mut all| {
        all.sort_by(f64::total_cmp);
        all[all.len() / 2]
    }))
}

async fn rate(dir: &Path, protocol: &str, port: &str, seconds: u16) -> TestResult<f64> {
    let (line, label) = match protocol {
        "dns" => (
            format!("dnsperf -s 127.0.0.1 -p {port} -d queries -q 64 -l {seconds}"),
            "Queries per second:",
        ),
        _ => (
            format!("wrk -t1 -c64 -d{seconds}s {protocol}://localhost:{port}/"),
            "Requests/sec:",
        ),
    };
    let output = tool(dir, &line).await?;
    let has_failures = [
        "Non-2xx",
        "Socket errors",
        "SERVFAIL",
        "NXDOMAIN",
        "REFUSED",
    ]
    .iter()
    .any(|text| output.contains(text));
    let number = output
        .split_once(label)
        .and_then(|(_, rest)| rest.split_whitespace().next()?.parse().ok());
    number
        .filter(|_| !has_failures)
        .ok_or_else(|| TestError::new(format!("{line}: {output}")))
}

async fn tool(dir: &Path, line: &str) -> TestResult<String> {
    let words: Vec<&str> = line.split(' ').collect();
    command::run(Path::new(words[0]), &words[1..], &[], dir, "")
        .await?
        .ok()
}
