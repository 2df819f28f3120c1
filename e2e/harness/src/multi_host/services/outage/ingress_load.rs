//! Light HTTP load on the Ingress of each agent. Its clients record a failure, and go on.

use std::net::SocketAddrV4;
use std::sync::mpsc;
use std::time::Duration;

use crate::TestResult;
use crate::multi_host::cluster::MultiHostCluster;
use crate::multi_host::services::endpoint::NetworkEndpoint;
use crate::multi_host::services::traffic::{self, HttpTraffic};
use crate::multi_host::services::{INGRESS_PORT, wait_for_responses};

/// The further time between two requests of a client. Each request forks a web server.
const DELAY: Duration = Duration::from_millis(240);

/// The host of the clients, which no fault touches.
const CLIENT_HOST: &str = "m17";

#[derive(Debug)]
pub(super) struct IngressLoad {
    traffic: HttpTraffic,
    failures: mpsc::Receiver<String>,
}

impl IngressLoad {
    pub(super) async fn start(cluster: &MultiHostCluster, agents: &[&str]) -> TestResult<Self> {
        let outside = NetworkEndpoint::host(cluster, CLIENT_HOST)?;
        let mut clients = Vec::new();
        for agent in agents {
            let ingress = NetworkEndpoint::host(cluster, agent)?.at(INGRESS_PORT);
            clients.push((outside.clone(), ingress));
        }
        wait_for_responses(&clients).await?;
        let (failed, failures) = mpsc::channel();
        let request = move |client: &NetworkEndpoint, ingress: SocketAddrV4, _number| {
            if let Err(error) = traffic::request(client, ingress) {
                failed.send(format!("{ingress} at {}: {error}", jiff::Timestamp::now()))?;
            }
            std::thread::sleep(DELAY);
            Ok(())
        };
        Ok(Self {
            traffic: HttpTraffic::start_with(clients, request),
            failures,
        })
    }

    /// Waits for more requests of every client, and returns the failures since the previous call.
    pub(super) async fn take_failures(&self) -> TestResult<Vec<String>> {
        self.traffic.check("the clients").await?;
        Ok(self.failures.try_iter().collect())
    }

    /// Stops the clients, and returns the number of their requests.
    pub(super) fn stop(self) -> TestResult<u64> {
        self.traffic.stop()
    }
}
