//! `stoa agent`: offers this host's resources and runs tasks.

mod flag_values;
pub(crate) mod registry;
mod stop;
mod traffic;

use std::path::PathBuf;

use stoa_agent::task::LogRotation;
use stoa_agent::{HeartbeatState, KubeletListen, NetworkOptions, Subnet};
use stoa_manifests::duration::Span;
use stoa_manifests::kinds::Reserved;
use stoa_manifests::kinds::pod_network::PodRouting;
use tokio_util::task::AbortOnDropHandle;

pub(crate) use self::flag_values::parse_resources;
use self::flag_values::{
    DeclaredResources, parse_attribute, parse_bytes, parse_declared_resources, parse_log_file_size,
    parse_reservation, parse_routing, validate_reservations,
};
use crate::exit::{CliError, CliResult};
use crate::heap;
use crate::runtime::{self, Logging};
use crate::server::resolve_address;
use crate::systemd;

const SERVER_DEFAULT: &str = "https://127.0.0.1:7443";
const DATA_DIR_DEFAULT: &str = "stoa-data/agent";

/// Flags of `agent`.
#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Option<stop::AgentStopCommand>,
    /// Unique name of this agent [default: the name under which it has joined, or the host name]
    #[arg(long, env = "STOA_NAME", value_name = "NAME")]
    name: Option<String>,
    /// Directory for the agent's keys, run state and sandboxes
    #[arg(
        long,
        env = "STOA_DATA_DIR",
        default_value = DATA_DIR_DEFAULT,
        value_name = "DIR"
    )]
    data_dir: PathBuf,
    /// API server URLs; one reachable server is enough
    #[arg(
        long = "server",
        env = "STOA_SERVER",
        value_delimiter = ',',
        default_value = SERVER_DEFAULT,
        value_name = "URL"
    )]
    server: Vec<String>,
    /// Join token with the agent role; required on first start
    #[arg(long, env = "STOA_TOKEN", hide_env_values = true, value_name = "TOKEN")]
    token: Option<String>,
    /// Resources to offer, e.g. 'cpus=8;mem=16Gi;ports=[31000-32000]' [default: detected from the
    /// host]
    #[arg(long, env = "STOA_RESOURCES", value_name = "RESOURCES", value_parser = parse_declared_resources)]
    resources: Option<DeclaredResources>,
    /// Attribute for placement constraints, e.g. rack=r1; may be repeated
    #[arg(long = "attribute", env = "STOA_ATTRIBUTE", value_delimiter = ',', value_parser = parse_attribute, value_name = "NAME=VALUE")]
    attribute: Vec<(String, String)>,
    /// Reserve resources for a pool and its descendants, e.g. eng.web:cpus=2,mem=4Gi; may be
    /// repeated
    #[arg(long = "reserve", env = "STOA_RESERVE", value_delimiter = ';', value_parser = parse_reservation, value_name = "POOL:RESOURCES")]
    reserve: Vec<Reserved>,
    /// Listen address of the agent's API, from which servers read logs
    #[arg(
        long,
        env = "STOA_LISTEN",
        default_value = "127.0.0.1:5051",
        value_name = "HOST:PORT"
    )]
    listen: String,
    /// Address at which servers reach the agent's API, if it differs from --listen
    #[arg(long, env = "STOA_ADVERTISE", value_name = "HOST[:PORT]")]
    advertise: Option<String>,
    /// Address at which Prometheus and others scrape the kubelet's metrics, or `none` [default:
    /// 0.0.0.0:10250, unless the data directory has the file kubelet-port-closed]
    #[arg(long, env = "STOA_KUBELET_LISTEN", value_name = "HOST:PORT")]
    kubelet_listen: Option<String>,
    /// Serve Ingresses over HTTP at this address, e.g. 0.0.0.0:80
    #[arg(long, env = "STOA_INGRESS_HTTP", value_name = "HOST:PORT")]
    ingress_http: Option<String>,
    /// Serve Ingresses over HTTPS at this address, e.g. 0.0.0.0:443
    #[arg(long, env = "STOA_INGRESS_HTTPS", value_name = "HOST:PORT")]
    ingress_https: Option<String>,
    #[command(flatten)]
    traffic: traffic::TrafficFlags,
    /// Time between heartbeats
    #[arg(
        long,
        env = "STOA_HEARTBEAT",
        default_value = "4s",
        value_name = "TIME"
    )]
    heartbeat: Span,
    /// Size at which a task's log file is rotated
    #[arg(
        long,
        env = "STOA_LOG_FILE_SIZE",
        default_value = "10Mi",
        value_name = "SIZE",
        value_parser = parse_log_file_size
    )]
    log_file_size: u64,
    /// Number of log files to keep per output stream of a task; the oldest is deleted first
    #[arg(
        long,
        env = "STOA_LOG_FILES",
        default_value = "5",
        value_name = "N",
        value_parser = clap::value_parser!(u32).range(1..=10_000)
    )]
    log_files: u32,
    /// Minimum free disk space, capped at a tenth of the disk; below it the agent accepts no new
    /// tasks
    #[arg(
        long,
        env = "STOA_KEEP_FREE",
        default_value = "1Gi",
        value_name = "SIZE",
        value_parser = parse_bytes
    )]
    keep_free: u64,
    /// Timeout of a call to a CSI plugin; the call is then repeated
    #[arg(
        long,
        env = "STOA_CSI_TIMEOUT",
        default_value = "2m",
        value_name = "TIME"
    )]
    csi_timeout: Span,
    /// Write the logs of Pods to /var/log/pods for a collector on the host. A Pod that mounts /var/log has the same effect
    #[arg(long, env = "STOA_EXPORT_POD_LOGS")]
    export_pod_logs: bool,
    #[command(flatten)]
    registries: registry::RegistryFlags,
    /// Stay outside the cluster network: tasks with their own network get addresses of this subnet,
    /// which other hosts cannot reach
    #[arg(long, env = "STOA_TASK_SUBNET", value_name = "CIDR")]
    task_subnet: Option<Subnet>,
    /// How Pods reach other hosts: auto (direct on the same link if that works, else VXLAN), direct or vxlan
    #[arg(
        long,
        env = "STOA_POD_ROUTING",
        default_value = "auto",
        value_name = "MODE",
        value_parser = parse_routing,
        conflicts_with = "task_subnet"
    )]
    pod_routing: PodRouting,
    /// Add no rules to the host's firewall; by default the agent lets the traffic of its Pods
    /// and Services through chains that deny by default
    #[arg(long, env = "STOA_NO_FIREWALL_RULES")]
    no_firewall_rules: bool,
    /// Kill tasks when the agent stops; by default they keep running and the agent recovers them on
    /// restart
    #[arg(long, env = "STOA_KILL_TASKS_ON_EXIT")]
    kill_tasks_on_exit: bool,
    /// Offer the CPUs that tasks have requested and leave idle to revocable tasks
    #[arg(long, env = "STOA_OVERSUBSCRIBE")]
    oversubscribe: bool,
    /// With --oversubscribe: how long CPUs must have been idle
    #[arg(
        long,
        env = "STOA_OVERSUBSCRIBE_WINDOW",
        default_value = "5m",
        value_name = "TIME"
    )]
    oversubscribe_window: Span,
    /// Run as a task of another cluster: stay within its cgroups, route no Services, and kill tasks
    /// on exit. `stoa provision --lender` sets this
    #[arg(long, env = "STOA_BORROWED")]
    borrowed: bool,
    /// Read flags from a YAML file; the command line and environment variables take precedence
    #[arg(long, env = "STOA_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    /// Exit when standard input is closed
    #[arg(long, hide = true)]
    exit_with_parent: bool,
    /// With --kill-tasks-on-exit: give the tasks as much time as a host's shutdown does
    #[arg(long, hide = true)]
    full_grace_on_exit: bool,
    /// Hide this directory from containers that mount one of its parents
    #[arg(long, hide = true, value_name = "DIR")]
    hidden_dir: Option<PathBuf>,
    /// With --borrowed and without root: create namespaces as `stoa up` does, if the host allows it
    #[arg(long, hide = true, env = "STOA_USER_NAMESPACE")]
    user_namespace: bool,
    /// Run without root, in the namespaces of this process of `stoa up`
    #[arg(long, hide = true, value_name = "PID", requires = "loopback_services")]
    namespaces_of: Option<u32>,
    /// With --namespaces-of: the range of cluster IPs
    #[arg(long, hide = true, value_name = "CIDR", requires = "namespaces_of")]
    loopback_services: Option<Subnet>,
    /// With --namespaces-of: nothing connects that network namespace to the host's
    #[arg(long, hide = true, requires = "namespaces_of")]
    no_uplink: bool,
    #[command(flatten)]
    logging: Logging,
}

impl Args {
    /// Whether the agent needs namespaces that no `stoa up` provides.
    pub(crate) const fn wants_own_namespaces(&self) -> bool {
        self.borrowed && self.user_namespace && self.command.is_none()
    }

    /// Call it before the process has a second thread.
    pub(crate) fn join_namespaces(&self) -> CliResult {
        let joined = self.namespaces_of.map_or(Ok(()), |holder| {
            stoa_agent::rootless::join(holder, !self.no_uplink)
        });
        joined.map_err(|error| {
            let failure =
                CliError::new("cannot enter the namespaces of `stoa up`").with_cause(error);
            failure.hint("restart `stoa up`")
        })
    }

    /// Adds what this agent uses to the checks of `stoa doctor`.
    pub(crate) fn add_checks(self, plan: &mut stoa_agent::DoctorPlan) {
        let data_dir = plan.agent_dir.get_or_insert(self.data_dir);
        // The package installs the sample configuration also on hosts that run no agent.
        if self.server != [SERVER_DEFAULT]
            || self.token.is_some()
            || stoa_agent::has_agent_state(data_dir).unwrap_or(true)
        {
            plan.servers.retain(|url| !self.server.contains(url));
            plan.servers.extend(self.server);
        }
        plan.keep_free_bytes = Some(self.keep_free);
        plan.no_firewall_rules = self.no_firewall_rules;
        plan.has_cluster_network = self.task_subnet.is_none();
        plan.has_vxlan = plan.has_cluster_network && self.pod_routing != PodRouting::Direct;
        for (flag, address) in [
            ("agent --listen", Some(self.listen)),
            ("agent --ingress-http", self.ingress_http),
            ("agent --ingress-https", self.ingress_https),
        ] {
            plan.listeners
                .extend(address.map(|address| (flag, address)));
        }
    }
}

/// Runs the agent until it receives a shutdown signal, or runs the subcommand.
pub(crate) async fn run(args: Args) -> CliResult {
    args.logging.start()?;
    if let Some(command) = &args.command {
        return tokio::task::block_in_place(|| stop::run(command));
    }
    let shutdown = runtime::shutdown_token(args.exit_with_parent)?;
    let options = options(args)?;
    stoa_agent::protect_from_oom_killer();
    let name = options.name.clone();
    let failed = |e: Box<dyn std::error::Error + Send + Sync>| {
        CliError::new(format!("agent {name} cannot run")).with_cause(e)
    };
    let servers = options.servers.join(", ");
    tokio::spawn(systemd::report_start_and_stop(shutdown.clone()));
    let (service, handle) = stoa_agent::Service::start(options)
        .await
        .map_err(|e| failed(Box::new(e)))?;
    tracing::info!(name, pid = std::process::id(), "running");
    tokio::spawn(report_readiness(handle, servers));
    let _heap_releaser = AbortOnDropHandle::new(tokio::spawn(heap::release_periodically()));
    let outcome = service.run(shutdown).await.map_err(|e| failed(Box::new(e)));
    tracing::info!("stopped");
    outcome
}

/// Reports to systemd whether the agent reaches a server.
async fn report_readiness(agent: stoa_agent::Handle, servers: String) {
    let mut heartbeats = agent.heartbeats();
    heartbeats.mark_changed();
    while heartbeats.changed().await.is_ok() {
        let state = heartbeats.borrow_and_update().clone();
        let waiting = format!("waiting for a server ({servers})");
        match state {
            HeartbeatState::Starting => systemd::report_status(&waiting),
            HeartbeatState::Failed(error) => systemd::report_status(&format!("{waiting}: {error}")),
            HeartbeatState::Duplicate(text) => systemd::report_status(&text),
            HeartbeatState::Acknowledged(url) => {
                systemd::report_ready(&format!("connected to {url}"))
            }
        }
    }
}

/// Returns the path at which this process can run its own executable.
pub(crate) fn own_program() -> std::io::Result<PathBuf> {
    let program = std::env::current_exe()?;
    // As a task of another agent, it was run from a mount that has no path.
    Ok(if program.is_dir() {
        PathBuf::from("/proc/self/exe")
    } else {
        program
    })
}

fn options(args: Args) -> CliResult<stoa_agent::Options> {
    let program = own_program().map_err(|e| {
        CliError::new("cannot determine the path of the stoa executable").with_cause(e)
    })?;
    validate_reservations(&args.reserve, args.resources.as_ref())?;
    let name = args
        .name
        .or_else(|| stoa_agent::joined_name(&args.data_dir));
    let name = name.map_or_else(host_name, Ok)?;
    let (ingress, dns) = args.traffic.into_configs()?;
    let optional = |flag, text: Option<String>| text.map(|text| resolve_address(flag, &text));
    let defaults = stoa_agent::Options::default();
    Ok(stoa_agent::Options {
        name,
        data_dir: args.data_dir,
        servers: args.server,
        token: args.token,
        find_gpus: !args.resources.as_ref().is_some_and(|named| named.has_gpus),
        resources: args.resources.map(|named| named.amounts),
        attributes: args.attribute.into_iter().collect(),
        reserved: args.reserve,
        listen: resolve_address("--listen", &args.listen)?,
        advertise: args.advertise,
        kubelet_listen: match args.kubelet_listen.as_deref() {
            None => KubeletListen::Default,
            Some("none") => KubeletListen::Never,
            Some(text) => KubeletListen::At(resolve_address("--kubelet-listen", text)?),
        },
        ingress_http: optional("--ingress-http", args.ingress_http).transpose()?,
        ingress_https: optional("--ingress-https", args.ingress_https).transpose()?,
        ingress,
        dns,
        standby: vec![
            program.display().to_string(),
            stoa_agent::STANDBY_VERB.to_owned(),
        ],
        supervisor: vec![program.display().to_string(), "supervise".to_owned()],
        heartbeat_ms: args.heartbeat.ms(),
        log_rotation: LogRotation {
            file_bytes: args.log_file_size,
            files: args.log_files,
        },
        export_pod_logs: args.export_pod_logs,
        keep_free_bytes: args.keep_free,
        csi_timeout: std::time::Duration::from_millis(args.csi_timeout.ms()),
        registries: args.registries.into_options()?,
        networks: NetworkOptions {
            subnet: args.task_subnet.unwrap_or_default(),
            is_host_local: args.task_subnet.is_some() || args.borrowed,
            routing: args.pod_routing,
            edits_firewall: !args.no_firewall_rules && !args.borrowed,
            loopback_services: args.loopback_services,
            ..NetworkOptions::default()
        },
        kill_tasks_on_exit: args.kill_tasks_on_exit || args.borrowed,
        exit_grace_max: if args.full_grace_on_exit {
            stoa_agent::GRACE_MAX_DEFAULT
        } else {
            defaults.exit_grace_max
        },
        hidden_dir: args.hidden_dir,
        is_borrowed: args.borrowed,
        oversubscription_window: args
            .oversubscribe
            .then(|| args.oversubscribe_window.as_duration()),
        ..defaults
    })
}

/// Returns the first label of the host name, normalized to a valid object name.
fn host_name() -> CliResult<String> {
    let host = rustix::system::uname()
        .nodename()
        .to_string_lossy()
        .to_lowercase();
    let label: String = host
        .split('.')
        .next()
        .unwrap_or_default()
        .chars()
        .map(|c| if c.is_ascii_alphanumeric() { c } else { '-' })
        .collect();
    let label = label.trim_matches('-').to_owned();
    if label.is_empty() {
        return Err(CliError::usage("the host name is empty").hint("name the agent with --name"));
    }
    Ok(label)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reservation_needs_a_pool_and_amounts() {
        for (text, expected) in [
            ("eng.web:cpus=2,mem=4Gi", Ok("eng.web")),
            ("eng", Err("POOL:RESOURCES")),
            (":cpus=2", Err("POOL:RESOURCES")),
            ("eng:", Err("")),
            ("eng:cpus=0", Err("specify the resources to reserve")),
            ("eng:ports=[1-2]", Err("ports cannot be reserved")),
        ] {
            match (parse_reservation(text), expected) {
                (Ok(held), Ok(pool)) => assert_eq!(held.pool, pool),
                (Err(why), Err(part)) => assert!(why.contains(part), "{text}: {why}"),
                (got, _) => panic!("{text}: {got:?}"),
            }
        }
        let held = [
            parse_reservation("a:cpus=2").unwrap(),
            parse_reservation("b:cpus=3").unwrap(),
        ];
        for (has, fits) in [("cpus=5", true), ("cpus=4", false)] {
            let outcome =
                validate_reservations(&held, Some(&parse_declared_resources(has).unwrap()));
            assert_eq!(outcome.is_ok(), fits, "{has}");
        }
    }
}
