//! `stoa up`: starts a local cluster of real processes, applies manifests and follows their tasks.

mod agents;

mod child;

mod delegation;

mod deleted;

mod detach;

pub(crate) mod down;

mod flags;

mod follow;

mod kubeconfig;

mod processes;

mod layout;

mod ownership;

mod plan;

mod ports;

mod remembered;

mod report;

pub(crate) mod rootless;

mod running;

pub(crate) mod status;

mod termination;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use k8s_openapi::api::networking::v1::ServiceCIDR;
use stoa_apiserver::pki::ClusterCa;
use stoa_why::explain::count;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::cluster::{CliRequest, ClusterConnection};
use crate::command::console;
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliResult};
use crate::quote::quoted;
use crate::runtime;
use crate::source::LoadedManifests;
use crate::{ambient, output};
use child::ChildEvent;
pub(crate) use flags::Args;
use layout::UpDataDir;
use plan::LocalClusterPlan;
use ports::ReservedPorts;
use processes::LocalProcesses;
use running::{PidFile, UpState};

/// Startup timeout for the servers. The slow part is the fsync of the first log entries.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// How long `up` waits for its agents in the foreground. Then it warns and continues without them.
const AGENT_TIMEOUT: Duration = Duration::from_secs(20);

/// Interval between readiness checks.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Runs `up`.
pub(crate) async fn run(args: Args) -> CliResult {
    args.mention_other_cluster();
    if args.in_background {
        // Closing the terminal must not stop the cluster.
        rustix::process::setsid().map_err(std::io::Error::from)?;
    } else if args.detach {
        let existing = UpDataDir::at(&args.data_dir()?);
        return match running::state(&existing)? {
            UpState::Running(_) => Box::pin(detach::repeat(&args, &existing)).await,
            UpState::Killed | UpState::Stopped => detach::start().await,
        };
    }
    // Validate the manifests before starting anything.
    let loaded = args.load_manifests()?;
    let layout = UpDataDir::new(&args.data_dir()?)?;
    ownership::check_access(layout.root(), &layout.agent_dirs())?;
    if deleted::stop(&layout)? {
        output::line("stopped the cluster whose files were deleted from this directory")?;
    }
    let _lock = running::lock_directory(&layout)?;
    let pid_file = PidFile::lock(&layout)?;
    layout.detach_copy()?;
    args.select()?;
    let signals = runtime::signal_tokens()?;
    let outcome = run_cluster(&args, &layout, loaded, &signals).await;
    // An agent that was killed, or was waiting to restart, has left its tasks running.
    let own = layout.clone();
    let cleaning = tokio::task::spawn_blocking(move || pid_file.clean_up(&own));
    if let Ok(Err(failure)) = termination::watch(&layout, &signals, cleaning).await {
        output::warn(&[failure.to_string()]);
    }
    if signals[1].is_cancelled() {
        Err(CliError::exit(runtime::EXIT_SIGINT))
    } else {
        outcome
    }
}

async fn run_cluster(
    args: &Args,
    layout: &UpDataDir,
    loaded: LoadedManifests,
    signals: &[CancellationToken; 2],
) -> CliResult {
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
            task_ports: ports.task_ports(plan.agents.len()),
            agent_flags: Vec::new(),
        },
    );
    let session = UpSession {
        args,
        layout,
        plan: &plan,
        interrupted: signals[0].clone(),
    };
    let outcome = session.run(&mut processes, loaded).await;
    termination::watch(layout, signals, processes.stop()).await;
    outcome
}

/// Returns the path of `libmesos.so` for JVM frameworks, if it is next to this executable.
fn libmesos_path() -> Option<PathBuf> {
    let program = std::env::current_exe().ok()?;
    Some(program.with_file_name("libmesos.so")).filter(|library| library.is_file())
}

fn plan(args: &Args, layout: &UpDataDir, ports: &mut ReservedPorts) -> CliResult<LocalClusterPlan> {
    let mut saved = layout.load_plan()?;
    // Saving the plan would drop the fields that a later release has added.
    for replica in saved.iter().flat_map(|saved| &saved.replicas) {
        stoa_apiserver::check_data_dir(&layout.data(&replica.name))
            .map_err(|error| CliError::new("cannot start the cluster").with_cause(error))?;
    }
    let random = ambient::random();
    let moved = saved
        .as_mut()
        .map(|saved| saved.reserve_ports(|port| ports.pick(port)));
    let mut notices = moved.transpose()?.unwrap_or_default();
    let free = |preferred, taken: &BTreeSet<u16>| {
        if taken.contains(&preferred) {
            ports.pick(0)
        } else {
            ports.pick(preferred)
        }
    };
    let mut plan = LocalClusterPlan::build(saved, args.replicas, args.agents, random, free)?;
    plan.choose_name(layout.root(), random);
    plan.flags = args.with_remembered(&plan.flags)?;
    plan.dir = layout.root().to_str().map(PathBuf::from);
    let claim = |range| ports.claim(&format!("services-{range}"));
    notices.extend(plan.choose_service_cidr(stoa_agent::can_program_nftables(), random, claim));
    output::warn(&notices);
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
        output::warn(&[problem]);
    }
    Ok(plan)
}

fn print_banner(layout: &UpDataDir, plan: &LocalClusterPlan) -> CliResult {
    let servers = plan.replicas.len();
    let agents = plan.agents.len();
    output::line(&format!(
        "starting {} and {} in {}",
        count(servers, "server"),
        count(agents, "agent"),
        layout.root().display()
    ))?;
    output::line(&layout.locations())?;
    output::line(&format!("  context     {}", plan.name))?;
    if plan.flags != remembered::RememberedFlags::default() {
        output::line(&format!("  flags       {}", plan.flags))?;
    }
    Ok(())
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
        for note in processes.start_namespaces(!self.plan.flags.no_user_namespace) {
            output::line(&note)?;
        }
        let clusters = tokio::select! {
            clusters = self.wait_for_servers() => clusters?,
            failure = self.fatal_error(processes) => return Err(failure),
            () = self.interrupted.cancelled() => return Ok(()),
        };
        // The servers stay in the login session, which keeps the user's systemd running after a logout.
        let is_delegated = self.plan.agents.is_empty() || delegation::enter().await;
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
            output::warn(&[failure.to_string()]);
        }
        if agents::lack_limits(&clusters[0], self.plan).await {
            let remedy = if is_delegated {
                "see `stoa doctor`"
            } else {
                delegation::REMEDY
            };
            output::line(&format!(
                "  limits      on CPU and memory are not enforced; {remedy}"
            ))?;
        }
        self.print_addresses(&clusters[0]).await?;
        tokio::select! {
            outcome = Box::pin(self.follow(processes, clusters, loaded)) => outcome,
            never = kubeconfig::refresh(self.layout, self.plan) => match never {},
        }
    }

    async fn print_addresses(&self, cluster: &ClusterConnection) -> CliResult {
        output::line(&format!(
            "ready at {}\n{}",
            self.plan.url(0),
            self.plan.endpoints()
        ))?;
        print_link(console::create_link(cluster).await)?;
        if let Some(library) = libmesos_path() {
            let library = quoted(&library);
            output::line(&format!(
                "  for the JVM: export MESOS_NATIVE_JAVA_LIBRARY={library}"
            ))?;
        }
        Ok(())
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
                ChildEvent::Message(text) => output::note(&text),
            }
        }
    }
}

/// How the line with the console's link starts.
const LINK_LABEL: &str = "  console     ";

/// Prints the link to the console. The cluster also runs without one.
fn print_link(link: CliResult<String>) -> CliResult {
    match link.and_then(|link| output::make_private().map(|()| link)) {
        Ok(link) => output::line(&format!("{LINK_LABEL}{link}"))?,
        Err(failure) => output::warn(&[format!("no link to the console: {}", failure.text())]),
    }
    Ok(())
}
