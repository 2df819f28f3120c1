//! Multi-host tests of operator procedures. Three servers and two agents on five hosts are set up
//! as in `docs/operate/operations.md`, then restarted, upgraded, lost, partitioned and restored
//! while clients write objects and run tasks.
//!
//! Each host is a network namespace with its own directories. All are nested in namespaces owned by
//! this process (`namespaces.rs`), so nothing outlives it. `cluster.rs` starts the hosts and
//! injects faults, `load.rs` generates load, and `verify.rs` checks that nothing acknowledged is
//! lost. The other files are the scenarios.
//!
//! Each scenario prints its measurements next to their thresholds, and whether it passed.

mod borrowing;
mod cluster;
mod load;
mod lost_agent;
mod lost_leader;
mod lost_majority;
pub mod namespaces;
mod partition;
mod restore;
mod rolling;
mod services;
mod split;
pub mod systems;
mod verify;

use std::path::PathBuf;

use crate::Measurement;
use crate::TestResult;
use crate::command::is_installed;
use crate::fault_test::TestReport;
use crate::measurement::{PerfTarget, milliseconds};
use cluster::MultiHostCluster;
use load::BackgroundLoad;
pub use services::neighbours::SharedResource;

/// Target for the longest write outage after the loss of one server.
const OUTAGE_MAX_MS: f64 = 2_000.0;

/// A multi-host scenario.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum MultiHostScenario {
    /// Start three servers and two agents with the commands from the operations guide, and run a
    /// workload
    BringUp,
    /// Restart every server and agent, one at a time
    Rolling,
    /// Rolling upgrade from an older binary; needs --old
    Upgrade,
    /// Kill the leader, then disconnect the next leader from the network
    LostServer,
    /// Freeze the leader for ten seconds
    FrozenServer,
    /// Lose two of three servers permanently, recover from the third, and join new servers to it
    LostMajority,
    /// Recover from one server, and bring the other two back, behind a partition and without one
    Split,
    /// Partition a server from the others, in both directions and in one
    Cut,
    /// Disconnect an agent; its restartable tasks move elsewhere, and it reconnects
    LostAgent,
    /// Overflow 200 tasks into a second cluster, which takes its guarantee back, is cut off for two
    /// minutes, and loses its leader as the first does
    Borrowing,
    /// Lose all servers and restore a snapshot while the agents keep running
    Restore,
    /// Check the Pod network and NetworkPolicies; then update a Deployment, drain an agent and kill
    /// the servers under HTTP load; needs a static busybox
    Services,
    /// Break the Pod network in ways that the agents must report, and move it to WireGuard; needs
    /// wireguard-go, wg and a static busybox
    PodNetwork,
    /// Under HTTP load, upgrade from --old (or else restart) one node at a time, and shut down an
    /// agent's host; needs a static busybox
    Shutdown,
    /// One tenant uses up each resource of the agents in turn, and another must not notice; needs a
    /// static busybox
    Neighbours,
    /// Under HTTP and DNS load, restart each of three agents, and silence a host and a name server; needs
    /// a static busybox
    Traffic,
    /// Five servers behind HAProxy and six agents in three zones: ten minutes without servers, every
    /// server replaced, every agent restarted, and a zone lost; needs haproxy and a static busybox
    Outage,
}

/// Options of the multi-host scenarios.
#[derive(Clone, Debug)]
pub struct Options {
    /// The `stoa` binary under test.
    pub stoa: PathBuf,
    /// An older binary to upgrade from.
    pub old: Option<PathBuf>,
    /// Whether to keep the hosts' files.
    pub keep: bool,
    /// The number of rolling updates in the scenario `services`.
    pub rollouts: u32,
    /// The resources to use up in the scenario `neighbours`. Empty means all.
    pub resources: Vec<SharedResource>,
    /// Whether to shorten the outage and the timeouts in the scenario `outage`.
    pub short: bool,
}

impl MultiHostScenario {
    /// Returns why the scenario cannot run with these options, or `None` if it can.
    #[must_use]
    pub fn skip_reason(self, options: &Options) -> Option<&'static str> {
        match self {
            Self::Upgrade if options.old.is_none() => Some("needs an older binary: pass --old"),
            Self::Outage if !is_installed("haproxy") => Some("needs haproxy"),
            Self::PodNetwork if !["wireguard-go", "wg"].into_iter().all(is_installed) => {
                Some("needs wireguard-go and wg")
            }
            Self::Services
            | Self::PodNetwork
            | Self::Shutdown
            | Self::Neighbours
            | Self::Traffic
            | Self::Outage
                if !services::has_web_server() =>
            {
                Some("needs a static busybox")
            }
            Self::BringUp
            | Self::Services
            | Self::PodNetwork
            | Self::Shutdown
            | Self::Neighbours
            | Self::Traffic
            | Self::Outage
            | Self::Rolling
            | Self::Upgrade
            | Self::LostServer
            | Self::FrozenServer
            | Self::LostMajority
            | Self::Split
            | Self::Cut
            | Self::LostAgent
            | Self::Borrowing
            | Self::Restore => None,
        }
    }

    /// Sets up the hosts, runs the scenario and verifies the final state.
    ///
    /// # Errors
    /// Fails with the details if a check fails.
    pub async fn run(self, options: &Options) -> TestResult<TestReport> {
        match self {
            Self::BringUp => Box::pin(bring_up(options)).await,
            Self::Rolling => Box::pin(rolling::restart(options)).await,
            Self::Upgrade => Box::pin(rolling::upgrade(options)).await,
            Self::LostServer => Box::pin(lost_leader::run_lost(options)).await,
            Self::FrozenServer => Box::pin(lost_leader::run_frozen(options)).await,
            Self::LostMajority => Box::pin(lost_majority::run(options)).await,
            Self::Split => Box::pin(split::run(options)).await,
            Self::Cut => Box::pin(partition::run(options)).await,
            Self::LostAgent => Box::pin(lost_agent::run(options)).await,
            Self::Borrowing => Box::pin(borrowing::run(options)).await,
            Self::Restore => Box::pin(restore::run(options)).await,
            Self::Services => Box::pin(services::run(options)).await,
            Self::PodNetwork => Box::pin(services::pod_network::run(options)).await,
            Self::Neighbours => Box::pin(services::neighbours::run(options)).await,
            Self::Traffic => Box::pin(services::failures::run(options)).await,
            Self::Outage => Box::pin(services::outage::run(options)).await,
            Self::Shutdown => Box::pin(services::shutdown::run(options)).await,
        }
    }
}

async fn bring_up(options: &Options) -> TestResult<TestReport> {
    let mut cluster = MultiHostCluster::start(options, &options.stoa).await?;
    let load = BackgroundLoad::start(&cluster, "first").await?;
    load.wait_for_acks(100, 5).await?;
    let taken = Measurement::new(
        "until servers and agents were ready",
        milliseconds(cluster.startup_time()),
        "ms",
        PerfTarget::None,
    );
    let summary = verify::final_state(&mut cluster, &load.stop().await).await?;
    cluster.finish();
    let measurements = vec![taken];
    Ok(TestReport {
        summary,
        measurements,
    })
}

/// Reports the longest write outage since the previous call, with its target.
fn write_outage(load: &BackgroundLoad, when: &str) -> Measurement {
    Measurement::new(
        format!("{when}: longest write outage"),
        milliseconds(load.take_longest_outage()),
        "ms",
        PerfTarget::AtMost(OUTAGE_MAX_MS),
    )
}
