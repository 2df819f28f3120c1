//! Benchmark of the console on a large cluster: how soon the server and the browser show data, and
//! what open consoles cost the leader's writes.
//!
//! The cluster has 10,000 simulated agents and 100,000 tasks. In Chromium, it measures the first
//! paint, the time from a change to the screen, and memory. On the server, it measures the first
//! response of each view, and task writes without and with open consoles.

mod fill;

use std::time::{Duration, Instant};

use futures::{AsyncBufReadExt, TryStreamExt};
use kube::Client;
use serde::Deserialize;
use serde_json::json;
use stoa_harness::measurement::{PerfTarget, milliseconds, percentile};
use stoa_harness::simulated_nodes::SimulatedNodes;
use stoa_harness::{ClusterConfig, Measurement, TestCluster, TestError, TestResult, connect, host};
use tokio::task::JoinSet;

const OVERVIEW: &str = "/apis/stoa.dev/v1/overview?";
const TASKS: &str = "/apis/stoa.dev/v1/tasks?view=true&";

/// Writes are timed without and with consoles in turns, so that a drift affects both alike.
const TURNS: u32 = 4;

/// Parameters of the console benchmark.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct Options {
    /// Number of servers.
    #[arg(long, default_value_t = 3)]
    replicas: usize,
    /// Number of simulated agents.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..))]
    agents: u32,
    /// Number of tasks. One in fifty cannot be placed.
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(1..))]
    tasks: u32,
    /// Number of consoles that are open on the leader: half on the overview, half on the tasks.
    #[arg(long, default_value_t = 10)]
    consoles: usize,
    /// Duration of the writes in seconds, once without and once with consoles.
    #[arg(long, default_value_t = 20)]
    seconds: u64,
}

/// A cluster with simulated agents and their tasks.
#[expect(missing_debug_implementations, reason = "a client has none")]
pub struct FilledCluster {
    cluster: TestCluster,
    leader: String,
    client: Client,
    options: Options,
    _agents: SimulatedNodes,
}

/// What `e2e/console/measure.js` prints.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct BrowserResults {
    first_paint_ms: f64,
    change_ms: Vec<f64>,
    memory_bytes: f64,
}

impl FilledCluster {
    /// Starts a cluster and fills it.
    ///
    /// # Errors
    /// Fails if the tasks are not placed in time.
    pub async fn start(options: Options) -> TestResult<Self> {
        let config = ClusterConfig::new(options.replicas, 0);
        let cluster = TestCluster::start(config.server_flags(&["--agent-timeout", "24h"])).await?;
        let client = cluster.client(&cluster.leader().await?).await?;
        let agents = fill::fill(&client, options.agents as usize, options.tasks as usize).await?;
        let leader = cluster.leader().await?;
        Ok(Self {
            client: cluster.client(&leader).await?,
            cluster,
            leader,
            options,
            _agents: agents,
        })
    }

    /// The command that prints a new sign-in link for the leader.
    #[must_use]
    pub fn link_command(&self) -> String {
        let kubeconfig = self.cluster.kubeconfig(&self.leader);
        format!("stoa console --kubeconfig {}", kubeconfig.display())
    }

    /// Returns a sign-in link for the leader.
    ///
    /// # Errors
    /// Fails if `stoa console` does.
    pub async fn link(&self) -> TestResult<String> {
        let kubeconfig = self.cluster.kubeconfig(&self.leader).display().to_string();
        let args = ["console", "--no-open", "--kubeconfig", &kubeconfig];
        let printed = self.cluster.stoa(&args).await?.ok()?;
        let link = printed
            .split_whitespace()
            .find(|word| word.starts_with("http"));
        let link = link.ok_or_else(|| TestError::new(format!("no link in {printed:?}")))?;
        Ok(link.to_owned())
    }

    /// Measures the browser. Call it first: the server has no index until the link is created.
    ///
    /// # Errors
    /// Fails if the script does.
    pub async fn measure_browser(&self) -> TestResult<Vec<Measurement>> {
        let token_file = self.cluster.root().join("token");
        std::fs::write(&token_file, fill::administrator_token(&self.client).await?)?;
        let server = format!("https://{}", self.cluster.api_address(&self.leader));
        let output = tokio::process::Command::new("node")
            .arg(host::repository_root().join("e2e/console/measure.js"))
            .args(["--link", &self.link().await?, "--server", &server])
            .args(["--agent", "m00000", "--token-file"])
            .arg(token_file)
            .output()
            .await?;
        if !output.status.success() {
            return Err(TestError::new(String::from_utf8_lossy(&output.stderr)));
        }
        let mut browser: BrowserResults = serde_json::from_slice(&output.stdout)?;
        browser.change_ms.sort_by(f64::total_cmp);
        let changes = &browser.change_ms;
        let change_ms = |at: usize| changes.get(at).copied().unwrap_or(f64::NAN);
        let results = [
            (
                "first paint with data",
                browser.first_paint_ms,
                "ms",
                1_000.0,
            ),
            (
                "change to screen, p50",
                change_ms(changes.len() / 2),
                "ms",
                200.0,
            ),
            (
                "change to screen, slowest",
                change_ms(changes.len().saturating_sub(1)),
                "ms",
                200.0,
            ),
            (
                "memory of the page",
                browser.memory_bytes / 1e6,
                "MB",
                300.0,
            ),
        ];
        let measurement =
            |(name, value, unit, max)| Measurement::new(name, value, unit, PerfTarget::AtMost(max));
        Ok(results.map(measurement).into())
    }

    /// Measures responses for which the server has no index yet, and then writes.
    ///
    /// # Errors
    /// Fails if a request does.
    pub async fn measure_server(&self) -> TestResult<Vec<Measurement>> {
        let mut results = Vec::new();
        let mut add = |name: &str, time| {
            results.push(Measurement::new(
                name,
                milliseconds(time),
                "ms",
                PerfTarget::None,
            ));
        };
        // The browser has read the overview, and the tasks of all namespaces.
        let tasks = "/apis/stoa.dev/v1/namespaces/default/tasks?view=true";
        for (name, path) in [
            ("overview, no index with --no-browser", OVERVIEW.to_owned()),
            ("overview", OVERVIEW.to_owned()),
            ("tasks, no index", tasks.to_owned()),
            ("tasks", tasks.to_owned()),
            ("tasks by state, no index", format!("{tasks}&sortBy=State")),
            (
                "search in tasks, no index",
                format!("{tasks}&search=m00001"),
            ),
        ] {
            let start = Instant::now();
            connect::get_text(&self.client, &path).await?;
            add(name, start.elapsed());
        }
        let (mut alone, mut beside) = (Vec::new(), Vec::new());
        for _ in 0..TURNS {
            self.time_writes(&mut alone).await?;
            let mut consoles = self.open_consoles().await?;
            self.time_writes(&mut beside).await?;
            consoles.try_join_next().transpose()?.transpose()?;
        }
        for percent in [50, 99] {
            let name = format!("task writes, p{percent}");
            add(&name, percentile(&alone, percent));
            let name = format!("{name}, with {} consoles", self.options.consoles);
            add(&name, percentile(&beside, percent));
        }
        Ok(results)
    }

    /// Stops the servers and removes their files.
    pub fn finish(self) {
        self.cluster.finish();
    }

    /// Opens the consoles' streams, and reads them until the result is dropped.
    async fn open_consoles(&self) -> TestResult<JoinSet<TestResult<()>>> {
        let mut consoles = JoinSet::new();
        for path in [OVERVIEW, TASKS].iter().cycle().take(self.options.consoles) {
            let client = self.cluster.client(&self.leader).await?;
            let request = http::Request::get(format!("{path}watch=true")).body(Vec::new())?;
            let mut lines = Box::pin(client.request_stream(request).await?).lines();
            consoles.spawn(async move {
                while lines.try_next().await?.is_some() {}
                Err(TestError::new("a console's stream has ended"))
            });
        }
        Ok(consoles)
    }

    /// Changes tasks one after another for one turn. Every console sees each change: the tasks are
    /// those on the first page of the list.
    async fn time_writes(&self, samples: &mut Vec<Duration>) -> TestResult<()> {
        let page = connect::get_json(&self.client, TASKS).await?;
        let rows = page["rows"].as_array().into_iter().flatten();
        let end = Instant::now() + Duration::from_secs(self.options.seconds) / TURNS;
        for name in rows.filter_map(|row| row["cells"][0].as_str()).cycle() {
            let path = format!("/apis/stoa.dev/v1/namespaces/default/tasks/{name}");
            let start = Instant::now();
            if start > end {
                break;
            }
            let patch = json!({"metadata": {"annotations": {"written": format!("{start:?}")}}});
            connect::write_json(&self.client, "PATCH", &path, &patch).await?;
            samples.push(start.elapsed());
        }
        Ok(())
    }
}
