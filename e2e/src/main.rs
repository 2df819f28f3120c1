//! `stoa-e2e`: benchmarks and fault tests.
#![expect(
    clippy::disallowed_methods,
    reason = "end-to-end tests use real processes and clocks"
)]

mod cli;

use std::process::ExitCode;

use clap::{Parser, Subcommand};
use stoa_harness::{TestResult, host};

/// Benchmarks and fault tests against real clusters of the `stoa` binary next to this program.
#[derive(Debug, Parser)]
#[command(name = "stoa-e2e")]
struct E2eCli {
    #[command(subcommand)]
    command: E2eCommand,
}

#[derive(Debug, Subcommand)]
enum E2eCommand {
    /// Benchmark a cluster on this host and print the results with their targets.
    Bench(cli::bench::Args),
    /// Benchmark task start-up on one agent, with and without an image, against crun and runc.
    BenchAgent(cli::bench_agent::Args),
    /// Benchmark task placement: the controllers alone on a large cluster, and through the API.
    ///
    /// The in-memory part runs a leader's controllers without a server, on a large cluster of
    /// external frameworks. It measures the CPU time to plan all offers, from a cold start and
    /// after some agents change; the memory per agent and per pending task; and the CPU use of
    /// pending tasks while nothing changes.
    ///
    /// The API part runs real servers and simulated agents. Tasks stay pending until all agents are
    /// uncordoned. It measures bindings per second, the leader's CPU time per binding, and then the
    /// latency of single tasks.
    BenchAllocator(cli::bench_allocator::Args),
    /// Benchmark the store against etcd on this host, with three members each.
    BenchStore(cli::bench_store::Args),
    /// Benchmark the API server with one and three replicas against recorded kube-apiserver
    /// results.
    BenchApi(cli::bench_api::Args),
    /// Benchmark the console in a browser on a large cluster, and its effect on writes.
    BenchConsole(cli::bench_console::Args),
    /// Benchmark the server's CPU time for one more object of each kind, at the usual number of
    /// objects and at ten times as many.
    BenchGrowth(cli::bench_growth::Args),
    /// Benchmark the time from a killed leader to a finished new Job, in a large cluster.
    BenchFailover(cli::bench_failover::Args),
    /// Overloads three servers with one tenant's clients, and measures another tenant's Lease renewals.
    BenchOverload(cli::bench_overload::Args),
    /// Benchmark task launches through the Mesos API, and GET_STATE on a large cluster.
    BenchMesos(stoa_bench::mesos_api::Options),
    /// Benchmark starting and deleting Pods on one node against Kubernetes. Needs root.
    BenchPods(cli::bench_pods::Args),
    /// Benchmark short commands against xargs, HyperQueue and Nomad. Needs root.
    BenchTasks(cli::bench_tasks::Args),
    /// Benchmark the Ingress against nginx, and DNS against dnsmasq. Needs root.
    BenchTraffic(cli::bench_traffic::Args),
    /// Benchmark a Deployment's rollouts against Kubernetes, and how soon an endpoint's change is in
    /// an agent's rules.
    BenchWorkloads(cli::bench_workloads::Args),
    /// Compare the defaults and validation of Pods, the workload controllers, or sequences of writes with Kubernetes.
    Compare(cli::compare::Args),
    /// Count the allocations and instructions of the whole life of a Pod, a Task and a Mesos task,
    /// on the real verbs and controllers in one thread.
    Cost(cli::cost::Args),
    /// Run unmodified Apache Mesos frameworks while servers, executors and agents are killed.
    #[command(subcommand)]
    Mesos(cli::mesos::MesosCommand),
    /// Kill servers and agents and wipe disks while tasks launch, and check that nothing is lost.
    Campaign(cli::campaign::Args),
    /// Run a five-host cluster through upgrades, server losses, partitions and a restore, and check
    /// that nothing is lost. Needs root.
    Machines(cli::multi_host::Args),
    /// Install the package in a Debian VM, and take it through an upgrade, reboots, power cuts, a
    /// full disk, exhausted memory, firewalls and a purge. Needs root.
    Host(cli::real_host::Args),
    /// Test tasks with images: isolation, agent crashes, resource hogs and error messages. Needs
    /// root.
    Containers(cli::containers::Args),
    /// Run the example of a stateful system, such as ZooKeeper or HDFS, through faults, and read
    /// back every record that it acknowledged. Needs root.
    Systems(cli::systems::Args),
    /// Take CSI volumes through their lives while every call fails or times out and servers and
    /// agents are killed, and check that none is lost, leaked or attached twice.
    Csi(cli::csi::Args),
    /// Run random allocator scenarios, audited after every step.
    Allocation(cli::allocation::Args),
    /// Run workloads on the real verbs, controllers and agent state machine in virtual time, with
    /// faults, and check rollouts, StatefulSets, Jobs and convergence.
    SimulateWorkloads(cli::simulate_workloads::Args),
    /// Add nodes that run nothing to a cluster of Stoa or Kubernetes. They report each Pod as running.
    SimulateNodes(cli::simulate_nodes::Args),
    /// Install the Python clients, the npm packages and the Mesos jar that the system tier uses.
    Install,
    /// Apply the page "Adding a kind" to a copy of the sources, and compile and test the copy.
    NewKind,
    /// Inject faults into the bare store and check its guarantees.
    #[command(subcommand)]
    Store(cli::store::StoreCommand),
    /// Measure the usage history's size and memory, kill its writer and damage its files.
    #[command(subcommand)]
    Usage(cli::usage::UsageCommand),
    /// Run one bare store replica, for the store's fault tests.
    #[command(hide = true)]
    Node(Box<stoa_harness::node::Options>),
    /// Run a Mesos executor, which agents start in tests.
    #[command(hide = true)]
    MesosExecutor(cli::mesos::ExecutorArgs),
}

fn main() -> ExitCode {
    stoa_malloc::HeapMode::Compact.apply();
    match run(E2eCli::parse().command) {
        Ok(code) => code,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

fn run(command: E2eCommand) -> TestResult<ExitCode> {
    match command {
        E2eCommand::Bench(args) => run_exclusive(cli::bench::run(&args)),
        E2eCommand::BenchAgent(args) => run_exclusive(cli::bench_agent::run(&args)),
        E2eCommand::BenchAllocator(args) => run_exclusive(cli::bench_allocator::run(&args)),
        E2eCommand::BenchStore(args) => cli::bench_store::run(&args),
        E2eCommand::BenchApi(args) => cli::bench_api::run(&args),
        E2eCommand::BenchConsole(args) => run_exclusive(cli::bench_console::run(&args)),
        E2eCommand::BenchOverload(args) => run_exclusive(cli::bench_overload::run(&args)),
        E2eCommand::BenchGrowth(args) => run_exclusive(cli::bench_growth::run(&args)),
        E2eCommand::BenchFailover(args) => run_exclusive(cli::bench_failover::run(&args)),
        E2eCommand::BenchMesos(args) => run_exclusive(cli::bench_mesos::run(&args)),
        E2eCommand::BenchPods(args) => run_exclusive(cli::bench_pods::run(&args)),
        E2eCommand::BenchTasks(args) => cli::bench_tasks::run(&args),
        E2eCommand::BenchTraffic(args) => cli::bench_traffic::run(&args),
        E2eCommand::BenchWorkloads(args) => cli::bench_workloads::run(&args),
        E2eCommand::Compare(args) => run_with(host::HostLock::shared()?, cli::compare::run(&args)),
        E2eCommand::Mesos(command) => run_exclusive(cli::mesos::run(&command)),
        E2eCommand::Campaign(args) => run_exclusive(cli::campaign::run(&args)),
        E2eCommand::Machines(args) => match cli::multi_host::reexec_in_namespaces(&args)? {
            Some(code) => Ok(code),
            None if args.untimed => {
                run_with(host::HostLock::shared()?, cli::multi_host::run(&args))
            }
            None => run_exclusive(cli::multi_host::run(&args)),
        },
        E2eCommand::Containers(args) => match cli::containers::reexec_in_namespaces(&args)? {
            Some(code) => Ok(code),
            None if args.is_untimed() => {
                run_with(host::HostLock::shared()?, cli::containers::run(&args))
            }
            None => run_exclusive(cli::containers::run(&args)),
        },
        // Needs no lock: its cluster is in a VM, and it has no target for a time.
        E2eCommand::Host(args) => cli::real_host::run(&args),
        E2eCommand::Systems(args) => run_with(host::HostLock::shared()?, cli::systems::run(&args)),
        E2eCommand::Csi(args) => run_with(host::HostLock::shared()?, cli::csi::run(&args)),
        // Needs no lock: it starts no cluster and measures nothing.
        E2eCommand::Allocation(args) => cli::allocation::run(&args),
        E2eCommand::SimulateWorkloads(args) => cli::simulate_workloads::run(&args),
        // Needs no lock either: it is part of its caller's measurement.
        E2eCommand::SimulateNodes(args) => {
            tokio::runtime::Runtime::new()?.block_on(cli::simulate_nodes::run(&args))
        }
        E2eCommand::Cost(args) => cli::cost::run(&args),
        E2eCommand::Install => run_with(host::HostLock::shared()?, cli::install::run()),
        E2eCommand::NewKind => cli::new_kind::run(),
        E2eCommand::Store(command) => run_exclusive(cli::store::run(&command)),
        // Needs no lock: it starts no cluster, and has no target for a time.
        E2eCommand::Usage(command) => cli::usage::run(&command),
        // The fault test that starts a node already holds the host lock.
        E2eCommand::Node(args) => cli::node::run(&args),
        // So does a test whose agents start executors.
        E2eCommand::MesosExecutor(args) => cli::mesos::run_executor(&args),
    }
}

/// Runs a command while no test or benchmark runs on this host.
fn run_exclusive(command: impl Future<Output = TestResult<ExitCode>>) -> TestResult<ExitCode> {
    run_with(host::HostLock::exclusive()?, command)
}

fn run_with(
    _lock: host::HostLock,
    command: impl Future<Output = TestResult<ExitCode>>,
) -> TestResult<ExitCode> {
    let runtime = tokio::runtime::Runtime::new()?;
    runtime.block_on(Box::pin(command))
}
