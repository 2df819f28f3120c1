//! The child processes of `up`: their command lines, and their start and stop order.

use std::ffi::OsString;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::FutureExt;
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::child::{ChildCommand, ChildEvent, ChildRunner};
use super::layout::UpDataDir;
use super::ownership;
use super::plan::{LocalClusterPlan, PlannedLocalAgent, PlannedReplica};
use super::rootless::{RootlessNamespaces, uplink};
use crate::exit::{CliError, CliResult};

/// Messages buffered while the display is busy.
const BACKLOG: usize = 64;

/// Limits the C library's malloc arenas. Its default of eight per core wastes memory.
const MALLOC_ARENA_ENV: (&str, &str) = ("MALLOC_ARENA_MAX", "2");

/// The settings of the agents that are not in the plan.
#[derive(Clone, Debug)]
pub(crate) struct ChildSettings {
    /// The ports that each agent offers.
    pub(crate) task_ports: Vec<RangeInclusive<u16>>,
    /// Further flags of the agents.
    pub(crate) agent_flags: Vec<OsString>,
}

/// The server and agent processes.
#[derive(Debug)]
pub(crate) struct LocalProcesses {
    layout: UpDataDir,
    plan: LocalClusterPlan,
    settings: ChildSettings,
    servers: JoinSet<()>,
    agents: JoinSet<()>,
    /// The namespaces of rootless agents.
    namespaces: Option<RootlessNamespaces>,
    stop_servers: CancellationToken,
    stop_agents: CancellationToken,
    sender: Sender<ChildEvent>,
    receiver: Receiver<ChildEvent>,
}

impl LocalProcesses {
    /// Creates the set without starting any process.
    pub(crate) fn new(layout: UpDataDir, plan: LocalClusterPlan, settings: ChildSettings) -> Self {
        let (sender, receiver) = channel(BACKLOG);
        Self {
            layout,
            plan,
            settings,
            servers: JoinSet::new(),
            agents: JoinSet::new(),
            namespaces: None,
            stop_servers: CancellationToken::new(),
            stop_agents: CancellationToken::new(),
            sender,
            receiver,
        }
    }

    /// Starts the servers, all at once.
    pub(crate) fn start_servers(&mut self) -> CliResult {
        for replica in self.plan.replicas.clone() {
            let layout = self.layout.clone();
            let plan = self.plan.clone();
            let title = format!("server {}", replica.name);
            let log = self.layout.log(&replica.name);
            let launch = move || server_command(&layout, &plan, &replica);
            let stop = self.stop_servers.clone();
            let runner = ChildRunner {
                title,
                is_optional: false,
                agent_dir: None,
                log,
                build_command: Box::new(launch),
                events: self.sender.clone(),
                stop,
            };
            self.servers.spawn(runner.run());
        }
        Ok(())
    }

    /// Creates the namespaces in which the agents run containers without root. Returns lines about
    /// what the host lacks.
    pub(crate) fn start_namespaces(&mut self, is_wanted: bool) -> Vec<String> {
        if self.plan.agents.is_empty() {
            return Vec::new();
        }
        let range = self
            .plan
            .service_cidr
            .filter(|range| range.parts().0.is_loopback());
        let Some(range) = range else {
            return Vec::new();
        };
        if !is_wanted {
            return vec!["  images      cannot run with --no-user-namespace".to_owned()];
        }
        let namespaces = match RootlessNamespaces::create(ownership::own_user()) {
            Ok(namespaces) => self.namespaces.insert(namespaces),
            Err(remedy) => return vec![format!("  images      cannot run: {remedy}")],
        };
        let holder = namespaces.pid();
        let mut notes = Vec::new();
        let is_single_user = namespaces.single_user_remedy.is_some();
        if self.plan.is_rootless && self.plan.is_single_user != is_single_user {
            notes.push("  images      must be loaded again, because the user's subordinate IDs have changed".to_owned());
        }
        (self.plan.is_rootless, self.plan.is_single_user) = (true, is_single_user);
        let exited = namespaces.exited();
        let events = self.sender.clone();
        self.servers.spawn(
            self.stop_servers
                .clone()
                .run_until_cancelled_owned(async move {
                    exited.await;
                    let failure =
                        CliError::new("the process that holds the agents' namespaces has exited");
                    let _stopping = events
                        .send(ChildEvent::Fatal(failure.hint("run `stoa up` again")))
                        .await;
                })
                .map(drop),
        );
        if let Some(remedy) = &namespaces.single_user_remedy {
            notes.push(format!(
                "  images      run, but their programs cannot switch users; {remedy}"
            ));
        }
        let flags = [
            format!("--namespaces-of={holder}"),
            format!("--loopback-services={range}"),
        ];
        self.settings.agent_flags.extend(flags.map(OsString::from));
        match uplink::commands(holder) {
            Ok(commands) => self.start_uplink(commands),
            Err(remedy) => {
                self.settings.agent_flags.push("--no-uplink".into());
                notes.push(format!(
                    "  pods        reach nothing outside the cluster; {remedy}"
                ));
            }
        }
        notes
    }

    /// Tries the commands in turn. They stop with the servers, so that stopping Pods have a network.
    fn start_uplink(&mut self, commands: Vec<ChildCommand>) {
        let starts = AtomicUsize::new(0);
        let next =
            move || commands[starts.fetch_add(1, Ordering::Relaxed) % commands.len()].clone();
        let runner = ChildRunner {
            title: "the program that connects Pods to the host's network".to_owned(),
            is_optional: true,
            agent_dir: None,
            log: self.layout.log("uplink"),
            build_command: Box::new(next),
            events: self.sender.clone(),
            stop: self.stop_servers.clone(),
        };
        self.servers.spawn(runner.run());
    }

    /// Starts the agents, once the servers have written a join token.
    pub(crate) fn start_agents(&mut self) -> CliResult {
        // From now on, a replica without data has lost it and must rejoin.
        self.plan.formed = true;
        self.plan.moves_services = false;
        self.layout.save_plan(&self.plan)?;
        let token = self.layout.token(&self.plan, "agent").ok_or_else(|| {
            let dir = self.layout.root().display();
            CliError::new(format!("the servers wrote no join token under {dir}"))
        })?;
        for planned in self.plan.agents.clone() {
            let layout = self.layout.clone();
            let plan = self.plan.clone();
            let settings = self.settings.clone();
            let title = format!("agent {}", planned.name);
            let log = self.layout.log(&planned.name);
            let agent_dir = Some(self.layout.data(&planned.name));
            let token = token.clone();
            let launch = move || agent_command(&layout, &plan, &settings, &planned, &token);
            let stop = self.stop_agents.clone();
            let runner = ChildRunner {
                title,
                is_optional: false,
                agent_dir,
                log,
                build_command: Box::new(launch),
                events: self.sender.clone(),
                stop,
            };
            self.agents.spawn(runner.run());
        }
        Ok(())
    }

    /// Returns the next event from a child.
    pub(crate) async fn next_event(&mut self) -> ChildEvent {
        let lost =
            || ChildEvent::Fatal(CliError::new("the child processes are no longer monitored"));
        self.receiver.recv().await.unwrap_or_else(lost)
    }

    /// Stops all processes. Agents stop first, so that they can report their tasks' final status to
    /// the servers.
    pub(crate) async fn stop(mut self) {
        self.receiver.close();
        self.stop_agents.cancel();
        while self.agents.join_next().await.is_some() {}
        self.stop_servers.cancel();
        while self.servers.join_next().await.is_some() {}
    }
}

/// Returns the command line of a server.
fn server_command(
    layout: &UpDataDir,
    plan: &LocalClusterPlan,
    replica: &PlannedReplica,
) -> ChildCommand {
    let data = layout.data(&replica.name);
    let mut args = vec![OsString::from("server"), "--exit-with-parent".into()];
    let mut flag = |name: &str, value: OsString| args.extend([OsString::from(name), value]);
    flag("--name", replica.name.clone().into());
    flag("--data-dir", data.clone().into());
    flag("--pki-dir", layout.pki().into());
    flag("--listen", format!("127.0.0.1:{}", replica.api).into());
    flag(
        "--peer-listen",
        format!("127.0.0.1:{}", replica.peer).into(),
    );
    flag(
        "--mesos-listen",
        format!("127.0.0.1:{}", replica.mesos).into(),
    );
    flag(
        "--console-listen",
        format!("127.0.0.1:{}", replica.console).into(),
    );
    flag("--cluster-name", plan.name.clone().into());
    if let Some(timeout) = plan.flags.agent_timeout {
        flag("--agent-timeout", timeout.to_string().into());
    }
    if let Some(range) = plan.service_cidr {
        flag("--service-cidr", range.to_string().into());
    }
    let mut env = vec![(MALLOC_ARENA_ENV.0, MALLOC_ARENA_ENV.1.to_owned())];
    let lost = was_formed(layout) && !data.join("store").exists();
    let others = || (0..plan.replicas.len()).find(|&i| plan.replicas[i].name != replica.name);
    match (lost, others(), layout.token(plan, "server")) {
        // A voter that lost its disk has forgotten its votes, so it joins under a new id.
        (true, Some(other), Some(token)) => {
            flag("--join", plan.url(other).into());
            env.push(("STOA_TOKEN", token));
        }
        (true | false, _, _) if plan.replicas.len() > 1 => {
            flag("--initial-cluster", plan.initial_cluster().into());
        }
        (true | false, _, _) => {}
    }
    if plan.moves_services {
        args.push("--replace-service-cidr".into());
    }
    ChildCommand { args, env }
}

/// Returns true once the cluster has formed. Re-read on each start, because it changes while `up`
/// runs.
fn was_formed(layout: &UpDataDir) -> bool {
    layout
        .load_plan()
        .is_ok_and(|plan| plan.is_some_and(|plan| plan.formed))
}

/// Returns the command line of an agent.
fn agent_command(
    layout: &UpDataDir,
    plan: &LocalClusterPlan,
    settings: &ChildSettings,
    planned: &PlannedLocalAgent,
    token: &str,
) -> ChildCommand {
    let urls: Vec<_> = (0..plan.replicas.len())
        .map(|index| plan.url(index))
        .collect();
    let on_exit = [
        "--exit-with-parent",
        "--kill-tasks-on-exit",
        "--full-grace-on-exit",
    ];
    let mut args = vec![OsString::from("agent")];
    args.extend(on_exit.map(OsString::from));
    let mut flag = |name: &str, value: OsString| args.extend([OsString::from(name), value]);
    flag("--name", planned.name.clone().into());
    flag("--data-dir", layout.data(&planned.name).into());
    flag("--server", urls.join(",").into());
    flag("--listen", format!("127.0.0.1:{}", planned.port).into());
    if plan.agents.first() == Some(planned)
        && let Some([http, https]) = plan.ingress
    {
        flag("--ingress-http", format!("127.0.0.1:{http}").into());
        flag("--ingress-https", format!("127.0.0.1:{https}").into());
    }
    // Lets users try constraints and reservations: a1 is in rack r1, and so on.
    flag(
        "--attribute",
        format!("rack=r{}", planned.name.trim_start_matches('a')).into(),
    );
    flag("--resources", resources(plan, settings, planned).into());
    if layout.is_exclusive() {
        flag("--hidden-dir", layout.root().into());
    }
    args.extend(plan.flags.for_agent().map(OsString::from));
    args.extend(settings.agent_flags.iter().cloned());
    ChildCommand {
        args,
        env: vec![
            (MALLOC_ARENA_ENV.0, MALLOC_ARENA_ENV.1.to_owned()),
            ("STOA_TOKEN", token.to_owned()),
        ],
    }
}

/// Returns one agent's `--resources`. Agents on the same host must not offer the same ports.
fn resources(
    plan: &LocalClusterPlan,
    settings: &ChildSettings,
    planned: &PlannedLocalAgent,
) -> String {
    let number: usize = planned.name.trim_start_matches('a').parse().unwrap_or(1);
    let block = settings.task_ports.get(number.saturating_sub(1));
    let block = block.map(|block| format!("{}-{}", block.start(), block.end()));
    let ports = format!("ports=[{}]", block.unwrap_or_default());
    match &plan.flags.agent_resources {
        Some(resources) if resources.contains("ports") => resources.clone(),
        Some(resources) => format!("{resources};{ports}"),
        None => ports,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(launch: &ChildCommand) -> String {
        let words: Vec<_> = launch
            .args
            .iter()
            .map(|a| a.to_string_lossy().into_owned())
            .collect();
        words.join(" ")
    }

    #[test]
    fn a_replica_that_lost_its_disk_rejoins() {
        let dir = std::env::temp_dir().join(format!("stoa-fleet-{}", std::process::id()));
        let layout = UpDataDir::new(&dir).unwrap();
        let mut plan =
            LocalClusterPlan::build(None, Some(3), Some(1), 0, |preferred, _| Ok(preferred))
                .unwrap();
        layout.save_plan(&plan).unwrap();
        let line =
            |plan: &LocalClusterPlan| text(&server_command(&layout, plan, &plan.replicas[1]));
        assert!(line(&plan).contains("--initial-cluster s1=127.0.0.1:11000,"));
        plan.formed = true;
        layout.save_plan(&plan).unwrap();
        std::fs::create_dir_all(layout.data("s1").join("tokens")).unwrap();
        std::fs::write(layout.data("s1").join("tokens/server"), "secret\n").unwrap();
        assert!(
            line(&plan).contains("--join https://127.0.0.1:7443"),
            "{}",
            line(&plan)
        );
        assert!(
            !line(&plan).contains("secret"),
            "tokens do not belong on a command line"
        );
        std::fs::create_dir_all(layout.data("s2").join("store")).unwrap();
        assert!(line(&plan).contains("--initial-cluster"));
        std::fs::remove_dir_all(dir).unwrap();
    }
}
