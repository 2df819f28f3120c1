//! Runs a session in its own directory and namespace, with a timeout for every step.

use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use k8s_openapi::api::core::v1::Namespace;
use kube::api::{Api, ObjectMeta, PostParams};
use stoa_harness::command::{self, CommandOutput};
use stoa_harness::{TestCluster, TestResult, host, wait};

use super::parse::{SessionFile, SessionStep};
use super::{SessionTools, lines};

/// Timeout for a step that is retried.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);

/// State of a running session.
struct SessionRunner<'a> {
    cluster: &'a TestCluster,
    tools: &'a SessionTools,
    session: &'a SessionFile,
    dir: PathBuf,
}

/// Runs one session.
///
/// # Errors
/// Fails with all mismatches. A later step may fail only because an earlier one did.
pub(super) async fn run_session(
    cluster: &TestCluster,
    tools: &SessionTools,
    session: &SessionFile,
) -> TestResult<()> {
    let name = &session.name;
    let dir = cluster.root().join(format!("session-{name}"));
    let stage = SessionRunner {
        cluster,
        tools,
        session,
        dir,
    };
    stage.set_up().await?;
    let mut differences = String::new();
    let servers = cluster.server_names();
    for (index, step) in session.steps.iter().enumerate() {
        if step.needs.contains(tools.minor) {
            let server = &servers[index % servers.len()];
            if let Err(fault) = stage.run_step(step, server).await {
                writeln!(differences, "{name}.session:{}: {fault}", step.line)?;
            }
        }
    }
    stoa_harness::error::ensure(differences.is_empty(), || differences)
}

impl SessionRunner<'_> {
    /// Creates the session's files, its namespace, and a kubeconfig per server that defaults to
    /// that namespace.
    async fn set_up(&self) -> TestResult<()> {
        std::fs::create_dir_all(self.dir.join("home"))?;
        for (name, text) in &self.session.files {
            let path = self.dir.join(name);
            std::fs::create_dir_all(path.parent().unwrap_or(&self.dir))?;
            std::fs::write(path, text)?;
        }
        let name = &self.session.name;
        for server in self.cluster.server_names() {
            let text = std::fs::read_to_string(self.cluster.kubeconfig(&server))?;
            let text = text.replace("namespace: default", &format!("namespace: {name}"));
            stoa_harness::error::ensure(text.contains(&format!("namespace: {name}")), || {
                format!("the kubeconfig of {server} names no namespace:\n{text}")
            })?;
            std::fs::write(self.kubeconfig(&server), text)?;
        }
        let client = self.cluster.client("s1").await?;
        let metadata = ObjectMeta {
            name: Some(name.clone()),
            ..Default::default()
        };
        let namespace = Namespace {
            metadata,
            ..Default::default()
        };
        let api: Api<Namespace> = Api::all(client);
        api.create(&PostParams::default(), &namespace).await?;
        Ok(())
    }

    fn kubeconfig(&self, server: &str) -> PathBuf {
        self.dir.join(format!("kubeconfig-{server}"))
    }

    async fn run_step(&self, step: &SessionStep, server: &str) -> TestResult<()> {
        if step.patient {
            wait::until("the expected output", RETRY_TIMEOUT, async || {
                self.try_step(step, server).await
            })
            .await
        } else {
            self.try_step(step, server).await
        }
    }

    async fn try_step(&self, step: &SessionStep, server: &str) -> TestResult<()> {
        let output = self.shell(&step.command, server).await?;
        let right = lines::output_matches(&step.stdout, &output.stdout)
            && lines::output_matches(&step.stderr, &lines::without_klog(&output.stderr))
            && output.code == Some(step.code);
        stoa_harness::error::ensure(right, || describe_mismatch(step, &output))
    }

    async fn shell(&self, command: &str, server: &str) -> TestResult<CommandOutput> {
        let prelude = host::repository_root().join("e2e/clients/shell.sh");
        let script = format!(". {}\n{command}", prelude.display());
        let usual = std::env::var_os("PATH").unwrap_or_default();
        let dirs = self.tools.dirs.iter().cloned();
        let path = std::env::join_paths(dirs.chain(std::env::split_paths(&usual)))?;
        let url = format!("https://{}", self.cluster.api_address(server));
        let env = [
            ("PATH", PathBuf::from(path)),
            ("KUBECONFIG", self.kubeconfig(server)),
            ("HOME", self.dir.join("home")),
            ("SERVER", PathBuf::from(url)),
            ("NS", PathBuf::from(&self.session.name)),
            ("PKI", self.cluster.pki_dir()),
        ];
        command::run(Path::new("bash"), &["-c", &script], &env, &self.dir, "").await
    }
}

/// Maximum length of an unexpected line in an error, since documents are long.
const PRINT_LENGTH_MAX: usize = 800;

fn describe_mismatch(step: &SessionStep, output: &CommandOutput) -> String {
    let line = |l: &str| {
        format!(
            "    {}\n",
            l.chars().take(PRINT_LENGTH_MAX).collect::<String>()
        )
    };
    let block = |lines: &str| lines.lines().map(line).collect::<String>();
    format!(
        "$ {}\n  expected, exit code {}:\n{}{}  said, exit code {:?}:\n{}{}",
        step.command,
        step.code,
        block(&step.stdout.join("\n")),
        block(
            &step
                .stderr
                .iter()
                .map(|l| format!("! {l}\n"))
                .collect::<String>()
        ),
        output.code,
        block(&output.stdout),
        block(
            &output
                .stderr
                .lines()
                .map(|l| format!("! {l}\n"))
                .collect::<String>()
        ),
    )
}
