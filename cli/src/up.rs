//! `stoa up`: starts a local cluster of real processes, applies manifests and follows their tasks.

mod agents;

mod child;

mod detach;

pub(crate) mod down;

mod follow;

mod kubeconfig;

mod processes;

mod layout;

mod ownership;

mod plan;

mod ports;

mod report;

pub(crate) mod rootless;

mod running;

pub(crate) mod status;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use apiserver::pki::ClusterCa;
use k8s_openapi::api::networking::v1::ServiceCIDR;
use manifests::duration::Span;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use why::explain::count;

use crate::agent::registry::RegistryFlags;
use crate::cluster::{CliRequest, ClusterConnection};
use crate::command::apply::check_manifests;
use crate::command::console;
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliResult};
use crate::kubeconfig::UP_DATA_DIR;
use crate::quote::quoted;
use crate::runtime;
use crate::source::{FieldValidationArg, LoadedManifests, ManifestFlags};
use crate::{ambient, output};
use layout::UpDataDir;
use plan::LocalClusterPlan;
use ports::ReservedPorts;
use processes::{ChildEvent, LocalProcesses};
use running::PidFile;

/// Startup timeout for the servers. The slow part is the fsync of the first log entries.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// How long `up` waits for its agents in the foreground. Then it warns and continues without them.
const AGENT_TIMEOUT: Duration = Duration::from_secs(20);

/// Interval between readiness checks.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Flags of `up`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    manifests: ManifestFlags,
    /// Number of server replicas [default: 1, or the number saved in the data directory]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=9))]
    replicas: Option<u16>,
    /// Number of agents, all on this host [default: 1, or the number saved in the data directory]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(0..=plan::AGENTS_MAX))]
    agents: Option<u16>,
    /// Data directory; an existing cluster in it is resumed [default: stoa-data, or a new temporary
    /// directory with --exit-when-done]
    #[arg(long, env = "STOA_UP_DATA_DIR", value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Return once the cluster is ready and the manifests are applied; `stoa down` stops it
    #[arg(short, long, conflicts_with = "exit_when_done")]
    detach: bool,
    /// Be the process that --detach leaves running
    #[arg(long, hide = true, requires = "detach")]
    in_background: bool,
    /// Exit when all applied tasks and Jobs have finished and all other workloads have rolled out;
    /// the exit code shows whether they succeeded
    #[arg(long)]
    exit_when_done: bool,
    /// With --exit-when-done: give up after this time (exit code 124)
    #[arg(long, value_name = "TIME", requires = "exit_when_done")]
    timeout: Option<Span>,
    /// Resources that each agent offers, e.g. 'cpus=4;mem=8Gi' [default: each offers the whole
    /// host]
    #[arg(long, value_name = "RESOURCES", value_parser = checked_resources)]
    agent_resources: Option<String>,
    /// Let the agents offer requested CPUs to revocable tasks once they have been idle for this long
    #[arg(long, value_name = "TIME", num_args = 0..=1, default_missing_value = "5m")]
    oversubscribe: Option<Span>,
    /// Mark an agent as unreachable after this long without a heartbeat
    #[arg(long, value_name = "TIME", default_value = "75s")]
    agent_timeout: Span,
    /// Without root: create no user namespace. Images then do not run, but commands can use sudo
    #[arg(long, env = "STOA_UP_NO_USER_NAMESPACE")]
    no_user_namespace: bool,
    #[command(flatten)]
    registries: RegistryFlags,
    /// How to handle unknown fields
    #[arg(long, default_value = "strict", value_name = "HOW")]
    validate: FieldValidationArg,
}

impl Args {
    fn agent_flags(&self) -> Vec<std::ffi::OsString> {
        let window = self.oversubscribe.iter();
        let own = window.flat_map(|window| {
            [
                "--oversubscribe".into(),
                format!("--oversubscribe-window={window}").into(),
            ]
        });
        own.chain(self.registries.to_args()).collect()
    }
}

/// Validates the flag before anything starts. Returns the text, which the agents parse themselves.
fn checked_resources(text: &str) -> Result<String, String> {
    crate::agent::parse_resources(text).map(|_| text.to_owned())
}

/// Runs `up`.
pub(crate) async fn run(args: Args) -> CliResult {
    if args.in_background {
        // Closing the terminal must not stop the cluster.
        rustix::process::setsid().map_err(std::io::Error::from)?;
    } else if args.detach {
        return detach::start().await;
    }
    // Validate the manifests before starting anything.
    let loaded = if args.manifests.files.is_empty() {
        LoadedManifests::default()
    } else {
        let loaded = args.manifests.load(args.validate)?;
        check_manifests(&loaded, false)?;
        loaded
    };
    let layout = UpDataDir::new(&data_dir(&args)?)?;
    ownership::check_access(layout.root(), &layout.agent_dirs())?;
    let _lock = running::lock_directory(&layout)?;
    let pid_file = PidFile::lock(&layout)?;
    let outcome = run_cluster(&args, &layout, loaded).await;
    // An agent that was killed, or was waiting to restart, has left its tasks running.
    let cleaned = tokio::task::spawn_blocking(move || pid_file.clean_up(&layout)).await;
    if let Ok(Err(failure)) = cleaned {
        eprintln!("warning: {failure}");
    }
    outcome
}

async fn run_cluster(args: &Args, layout: &UpDataDir, loaded: LoadedManifests) -> CliResult {
    let interrupted = runtime::shutdown_token(false)?;
    running::stop_orphans(layout)?;
    ownership::take_agents(&layout.agent_dirs());
    // Keep the ports locked until exit, since no process listens on them yet.
    let mut ports = ReservedPorts::default();
    let plan = plan(args, layout, &mut ports)?;
    print_banner(layout, &plan)?;
    let mut processes = LocalProcesses::new(
        layout.clone(),
        plan.clone(),
        processes::ChildSettings {
            resources: args.agent_resources.clone(),
            agent_timeout: args.agent_timeout.to_string(),
            task_ports: ports.task_ports(plan.agents.len()),
            agent_flags: args.agent_flags(),
        },
    );
    let session = UpSession {
        args,
        layout,
        plan: &plan,
        interrupted,
    };
    let outcome = session.run(&mut processes, loaded).await;
    processes.stop().await;
    outcome
}

/// Returns the path of `libmesos.so` for JVM frameworks, if it is next to this executable.
fn libmesos_path() -> Option<PathBuf> {
    let program = std::env::current_exe().ok()?;
    Some(program.with_file_name("libmesos.so")).filter(|library| library.is_file())
}

fn data_dir(args: &Args) -> CliResult<PathBuf> {
    if let Some(dir) = &args.data_dir {
        return Ok(dir.clone());
    }
    if !args.exit_when_done {
        return Ok(PathBuf::from(UP_DATA_DIR));
    }
    // Use a new directory for each run, so that leftovers are not mistaken for this run's results.
    let parent = std::env::temp_dir();
    for _ in 0..16 {
        let dir = parent.join(format!("stoa-up-{:08x}", ambient::random() >> 96));
        if fs::create_dir(&dir).is_ok() {
            return Ok(dir);
        }
    }
    Err(
        CliError::new(format!("cannot create a directory in {}", parent.display()))
            .hint("specify one with --data-dir"),
    )
}

fn plan(args: &Args, layout: &UpDataDir, ports: &mut ReservedPorts) -> CliResult<LocalClusterPlan> {
    let (mut saved, random) = (layout.load_plan()?, ambient::random());
    let moved = saved
        .as_mut()
        .map(|saved| saved.reserve_ports(|port| ports.pick(port)));
    let mut notices = moved.transpose()?.unwrap_or_default();
    let free = |preferred, taken: &BTreeSet<u16>| match taken.contains(&preferred) {
        true => ports.pick(0),
        false => ports.pick(preferred),
    };
    let mut plan = LocalClusterPlan::build(saved, args.replicas, args.agents, random, free)?;
    plan.choose_name(layout.root(), random);
    let claim = |range| ports.claim(&format!("services-{range}"));
    notices.extend(plan.choose_service_cidr(::agent::can_program_nftables(), random, claim));
    for notice in notices {
        eprintln!("warning: {notice}");
    }
    layout.save_plan(&plan)?;
    // The replicas start together, so they need a shared CA beforehand.
    let ca = ClusterCa::load_or_create(&layout.pki(), ambient::now_s()).map_err(|e| {
        CliError::new(format!(
            "cannot create the cluster CA in {}",
            layout.pki().display()
        ))
        .with_cause(e)
    })?;
    if let Some(problem) = ca.clock_problem(ambient::now_s()) {
        eprintln!("warning: {problem}");
    }
    Ok(plan)
}

fn print_banner(layout: &UpDataDir, plan: &LocalClusterPlan) -> CliResult {
    let (servers, agents) = (plan.replicas.len(), plan.agents.len());
    output::line(&format!(
        "starting {} and {} in {}",
        count(servers, "server"),
        count(agents, "agent"),
        layout.root().display()
    ))?;
    output::line(&layout.locations())?;
    output::line(&format!("  context     {}", plan.name))
}

/// Why a server is not ready.
struct NotReady {
    text: String,
    /// True if waiting will not help, e.g. a certificate only becomes valid hours later.
    is_permanent: bool,
}

/// One run of `up`, from starting the processes to printing the results.
struct UpSession<'a> {
    args: &'a Args,
    layout: &'a UpDataDir,
    plan: &'a LocalClusterPlan,
    interrupted: CancellationToken,
}

impl UpSession<'_> {
    async fn run(&self, processes: &mut LocalProcesses, loaded: LoadedManifests) -> CliResult {
        processes.start_servers()?;
        for note in processes.start_namespaces(!self.args.no_user_namespace) {
            output::line(&note)?;
        }
        let clusters = tokio::select! {
            clusters = self.wait_for_servers() => clusters?,
            failure = self.fatal_error(processes) => return Err(failure),
            () = self.interrupted.cancelled() => return Ok(()),
        };
        processes.start_agents()?;
        let timeout = if self.args.detach {
            START_TIMEOUT
        } else {
            AGENT_TIMEOUT
        };
        let missing = tokio::select! {
            missing = agents::wait_until_ready(&clusters[0], self.plan, timeout) => missing,
            failure = self.fatal_error(processes) => return Err(failure),
            () = self.interrupted.cancelled() => return Ok(()),
        };
        for name in missing {
            let log = self.layout.log(&name);
            let last = layout::tail(&log, 1);
            let failure = CliError::new(format!(
                "agent {name} is not ready yet; its log is {}",
                log.display()
            ))
            .hint(format!("last line: {last}"));
            if self.args.detach {
                return Err(failure);
            }
            eprintln!("warning: {failure}");
        }
        output::line(&format!(
            "ready at {}\n{}",
            self.plan.url(0),
            self.plan.endpoints()
        ))?;
        match console::create_link(&clusters[0]).await {
            Ok(link) => output::line(&format!("  console     {link}"))?,
            Err(failure) => eprintln!("warning: no link to the console: {}", failure.text()),
        }
        if let Some(library) = libmesos_path() {
            let library = quoted(&library);
            output::line(&format!(
                "  for the JVM: export MESOS_NATIVE_JAVA_LIBRARY={library}"
            ))?;
        }
        tokio::select! {
            outcome = Box::pin(self.follow(processes, clusters, loaded)) => outcome,
            never = kubeconfig::refresh(self.layout, self.plan) => match never {},
        }
    }

    /// Waits until every server is ready, and returns a client for each.
    async fn wait_for_servers(&self) -> CliResult<Vec<ClusterConnection>> {
        let deadline = Instant::now() + START_TIMEOUT;
        let mut clusters = Vec::new();
        for (index, replica) in self.plan.replicas.iter().enumerate() {
            let source = self.layout.data(&replica.name).join("kubeconfig");
            let mut was_permanent = false;
            clusters.push(loop {
                let reason = match self.check_ready(index, &source).await {
                    Ok(cluster) => break cluster,
                    Err(reason) => reason,
                };
                // Require the error twice: the first may come from an old certificate that the
                // server was about to replace.
                if (reason.is_permanent && was_permanent) || Instant::now() > deadline {
                    let log = self.layout.log(&replica.name);
                    let text = format!("server {} did not become ready", replica.name);
                    return Err(CliError::new(text).with_cause(reason.text).hint(format!(
                        "its log is {}; last lines:\n{}",
                        log.display(),
                        layout::tail(&log, 5)
                    )));
                }
                was_permanent = reason.is_permanent;
                tokio::time::sleep(POLL_INTERVAL).await;
            });
        }
        kubeconfig::write(self.layout, self.plan)?;
        Ok(clusters)
    }

    /// Returns a client for the server with this index, if it is ready.
    async fn check_ready(
        &self,
        index: usize,
        kubeconfig: &Path,
    ) -> Result<ClusterConnection, NotReady> {
        let transient = |text: String| NotReady {
            text,
            is_permanent: false,
        };
        if !kubeconfig.is_file() {
            return Err(transient("it has not written a kubeconfig".to_owned()));
        }
        let connect = ConnectionFlags {
            kubeconfig: Some(kubeconfig.to_path_buf()),
            // Use only this server, so that the client does not fail over to another.
            servers: vec![self.plan.url(index)],
            ..ConnectionFlags::default()
        };
        let cluster = connect.cluster().await;
        let cluster = cluster.map_err(|failure| transient(failure.text()))?;
        match cluster.send(CliRequest::get("/readyz")).await {
            Ok(_) if self.plan.moves_services && !self.has_planned_range(&cluster).await => Err(
                transient("it has not moved the Services to their new range".to_owned()),
            ),
            Ok(_) => Ok(cluster),
            Err(refused) => Err(NotReady {
                is_permanent: cluster.clock_skew_hint(&refused).is_some(),
                text: cluster.to_cli_error(refused).text(),
            }),
        }
    }

    /// Agents read the range of cluster IPs only once, so they must not start before it has changed.
    async fn has_planned_range(&self, cluster: &ClusterConnection) -> bool {
        const PATH: &str = "/apis/networking.k8s.io/v1/servicecidrs/kubernetes";
        let found = agents::try_get::<ServiceCIDR>(cluster, PATH).await;
        let ranges = found.and_then(|found| found.spec?.cidrs);
        ranges == self.plan.service_cidr.map(|range| vec![range.to_string()])
    }

    /// Completes only if a child process fails to start.
    async fn fatal_error(&self, processes: &mut LocalProcesses) -> CliError {
        loop {
            match processes.next_event().await {
                ChildEvent::Fatal(failure) => return failure,
                ChildEvent::Message(text) => eprintln!("{text}"),
            }
        }
    }
}
