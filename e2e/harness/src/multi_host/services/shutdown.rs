//! A Service serves every request during a rolling upgrade, and while an agent's host shuts down.
//!
//! The nodes are upgraded from `--old` one at a time. Without that flag they only restart, and the
//! clients also use DNS and the Ingress. Then one host runs `stoa agent shutdown`, loses its
//! processes and its link, and returns.

use super::deployment::WebDeployment;
use super::endpoint::NetworkEndpoint;
use super::{INGRESS_PORT, all_clients, start_cluster, start_traffic};
use crate::TestResult;
use crate::fault_test::TestReport;
use crate::multi_host::{Options, rolling};
use crate::problems::ProblemState::{Gone, Listed};

pub(in crate::multi_host) async fn run(options: &Options) -> TestResult<TestReport> {
    let first = options.old.as_ref().unwrap_or(&options.stoa);
    let mut cluster = start_cluster(options, first).await?;
    let web = WebDeployment::create(&cluster).await?;
    let pod = web.start_client(&cluster, "a", "a4").await?;
    let staying = NetworkEndpoint::host(&cluster, "a4")?;

    let clients = all_clients(&cluster, &web, &pod)?;
    let traffic = start_traffic(clients).await?;
    for node in rolling::UPGRADE_ORDER {
        rolling::roll_out(&mut cluster, &options.stoa, [node]).await?;
        traffic.check(&format!("the restart of {node}")).await?;
    }
    web.wait_available(&cluster).await?;
    let upgrade = traffic.stop()?;

    WebDeployment::ensure_replica_on(&cluster, "a4").await?;
    WebDeployment::ensure_replica_on(&cluster, "a5").await?;
    let outside = (
        NetworkEndpoint::host(&cluster, "s1")?,
        staying.at(INGRESS_PORT),
    );
    let traffic = start_traffic(vec![outside, (pod, web.service), (staying, web.service)]).await?;
    cluster.shut_down_host("a5").await?;
    traffic.check("the shutdown").await?;
    cluster
        .expect_problem("Unreachable: agent/a5", Listed)
        .await?;
    cluster.set_link("a5", true)?;
    cluster.restart("a5")?;
    cluster.run_probe_task("a5").await?;
    web.wait_available(&cluster).await?;
    traffic.check("the return of the host").await?;
    cluster.expect_problem("Unreachable", Gone).await?;
    let shutdown = traffic.stop()?;
    cluster.finish();
    let change = options.old.as_ref().map_or("restart", |_| "upgrade");
    Ok(TestReport {
        summary: format!(
            "0 of {upgrade} requests failed in a rolling {change}, and 0 of {shutdown} while a host \
             shut down and returned"
        ),
        measurements: Vec::new(),
    })
}
