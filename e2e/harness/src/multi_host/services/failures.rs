//! DNS and the Ingress of three agents serve every request while each agent restarts, while a backend's
//! host is silent, and while the first name server is.

use std::io::{Read, Write};
use std::net::{SocketAddrV4, TcpStream, UdpSocket};
use std::time::{Duration, Instant};

use super::deployment::WebDeployment;
use super::endpoint::{IO_TIMEOUT, NetworkEndpoint};
use super::traffic::{self, HttpTraffic};
use super::{INGRESS_PORT, SETTINGS, start_traffic};
use crate::fault_test::TestReport;
use crate::measurement::{PerfTarget, milliseconds};
use crate::multi_host::Options;
use crate::multi_host::cluster::{ClusterSettings, MultiHostCluster};
use crate::{Measurement, TestResult, error};

const AGENTS: [&str; 3] = ["a3", "a4", "a5"];

/// The name servers of the domain `test` are on the hosts of `s1` and `s2`.
const TWO_NAME_SERVERS: ClusterSettings = ClusterSettings {
    agent_flags: &[
        "--ingress-http=0.0.0.0:80",
        "--dns-stub-domain=test=10.77.0.11,test=10.77.0.12",
    ],
    ..SETTINGS
};

/// Long enough for the Ingress to try a silent endpoint again.
const SILENCE: Duration = Duration::from_secs(25);

const LOOKUPS: usize = 500;

pub(in crate::multi_host) async fn run(options: &Options) -> TestResult<TestReport> {
    let mut cluster =
        MultiHostCluster::start_with(options, &options.stoa, TWO_NAME_SERVERS).await?;
    cluster.add_agent("a3").await?;
    let web = WebDeployment::create(&cluster).await?;
    let outside = NetworkEndpoint::host(&cluster, "s1")?;
    let (mut pods, mut ingresses) = (Vec::new(), Vec::new());
    for agent in AGENTS {
        pods.push((web.start_client(&cluster, agent, agent).await?, web.service));
        ingresses.push((
            outside.clone(),
            NetworkEndpoint::host(&cluster, agent)?.at(INGRESS_PORT),
        ));
    }
    let traffic = start_traffic([pods.clone(), ingresses.clone()].concat()).await?;
    let kept_alive =
        HttpTraffic::start_with(ingresses.clone(), |_, ingress, _| use_until_closed(ingress));
    for agent in AGENTS {
        cluster.stop(agent).await?;
        traffic.check(&format!("the stop of {agent}")).await?;
        cluster.restart(agent)?;
        cluster.run_probe_task(agent).await?;
        traffic.check(&format!("the start of {agent}")).await?;
    }
    let requests = traffic.stop()? + kept_alive.stop()? * REQUESTS_PER_CALL;

    let lookup = lookup_p99(&cluster, &pods[0].0)?;
    WebDeployment::ensure_replica_on(&cluster, "a5").await?;
    let slowest = slowest_request(&cluster, &ingresses[..2])?;
    cluster.finish();
    Ok(TestReport {
        summary: format!(
            "0 of {requests} requests failed while three agents restarted, and none while a host was silent"
        ),
        measurements: vec![
            Measurement::new(
                "a silent host: the slowest request",
                milliseconds(slowest),
                "ms",
                PerfTarget::AtMost(5_000.0),
            ),
            Measurement::new(
                "a silent name server: p99 of later lookups",
                milliseconds(lookup),
                "ms",
                PerfTarget::AtMost(100.0),
            ),
        ],
    })
}

const REQUESTS_PER_CALL: u64 = 50;

/// Sends requests on one connection, and opens another only if a response says to.
fn use_until_closed(ingress: SocketAddrV4) -> TestResult<()> {
    let connect = || TcpStream::connect_timeout(&ingress.into(), IO_TIMEOUT);
    let mut stream = connect()?;
    for _ in 0..REQUESTS_PER_CALL {
        stream.set_read_timeout(Some(IO_TIMEOUT))?;
        stream.write_all(b"HEAD /passwd HTTP/1.1\r\nHost: web\r\n\r\n")?;
        let mut buffer = [0; 1_024];
        let length = stream.read(&mut buffer)?;
        let response = String::from_utf8_lossy(&buffer[..length]);
        error::ensure(response.starts_with("HTTP/1.1 200"), || {
            format!("the response is {response:?}")
        })?;
        if response.contains("connection: close") {
            stream = connect()?;
        }
    }
    Ok(())
}

/// Takes the link of `a5` down under load.
fn slowest_request(
    cluster: &MultiHostCluster,
    clients: &[(NetworkEndpoint, SocketAddrV4)],
) -> TestResult<Duration> {
    let began = Instant::now();
    let client = |(from, ingress): &(NetworkEndpoint, SocketAddrV4)| {
        from.enter(|| {
            let mut slowest = Duration::ZERO;
            while began.elapsed() < SILENCE {
                let sent = Instant::now();
                traffic::request(from, *ingress)?;
                slowest = slowest.max(sent.elapsed());
            }
            Ok(slowest)
        })
    };
    std::thread::scope(|scope| {
        let threads: Vec<_> = clients
            .iter()
            .chain(clients)
            .map(|one| scope.spawn(|| client(one)))
            .collect();
        cluster.set_link("a5", false)?;
        let results = threads.into_iter().map(|thread| {
            thread
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        });
        Ok(results
            .collect::<TestResult<Vec<_>>>()?
            .into_iter()
            .max()
            .unwrap_or_default())
    })
}

/// Looks up different names. This thread is also the second name server, which denies them all.
fn lookup_p99(cluster: &MultiHostCluster, pod: &NetworkEndpoint) -> TestResult<Duration> {
    let [silent, second] =
        ["s1", "s2"].map(|node| NetworkEndpoint::host(cluster, node)?.bind_udp(53));
    let (_silent, second, client): (_, UdpSocket, _) = (silent?, second?, pod.bind_udp(0)?);
    let mut times = Vec::new();
    for number in 0..=LOOKUPS {
        let name = format!("\x05n{number:04}\x04test\0\0\x01\0\x01");
        let (sent, mut buffer) = (Instant::now(), [0; 512]);
        client.send_to(
            &[b"\0\x01\x01\0\0\x01\0\0\0\0\0\0", name.as_bytes()].concat(),
            (pod.name_server.unwrap_or(pod.address), 53),
        )?;
        let (length, agent) = second.recv_from(&mut buffer)?;
        (buffer[2], buffer[3]) = (0x81, 0x83);
        second.send_to(&buffer[..length], agent)?;
        client.recv(&mut buffer)?;
        error::ensure(buffer[3] & 0xf == 3, || {
            format!("the response is {:?}", &buffer[..12])
        })?;
        times.extend((number > 0).then(|| sent.elapsed()));
    }
    times.sort();
    Ok(times[LOOKUPS * 99 / 100])
}
