//! A reader's terminals: one for `stoa up`, and one for all other commands.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::time::Duration;

use stoa_harness::process::{self, ProcessSpec, TestProcess};
use stoa_harness::{TestResult, command, error, host, wait};
use tempfile::TempDir;

use crate::page::{self, TutorialCommand};

/// Long enough for three unoptimised servers on a busy host.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Commands that change nothing if they fail. They are polled, because a test gets to them sooner than a
/// reader does.
const POLLED: [&str; 8] = [
    "curl ",
    "kill -9 $(stoa member list ",
    "kubectl --kubeconfig stoa-data/kubeconfig get ",
    "stoa get ",
    "stoa logs ",
    "stoa member list",
    "stoa run --rm --image oci:$PWD/busybox --network bridge -- wget ",
    "stoa why ",
];

/// The variables that a new shell starts with. Each command replaces them with its own.
const FIRST_VARIABLES: &str = "export HOME=$PWD TMPDIR=$PWD PATH=$PWD/bin:$PATH BROWSER=true";

/// Gives the directory to `nobody`, who may be unable to follow its links into the repository.
const GIVE_TO_NOBODY: &str = "cp --remove-destination \"$(readlink bin/stoa)\" bin/stoa
    from=$(readlink manifests); rm manifests; mkdir manifests; cp -r \"$from/examples\" manifests
    chown -hR 65534:65534 .";

const AS_NOBODY: &str = "setpriv --reuid 65534 --regid 65534 --clear-groups";

/// A temporary directory that stands for a clone, with `stoa` installed and the examples built.
pub(crate) struct ReaderShell {
    up: Option<TestProcess>,
    dir: TempDir,
    /// The command that starts each shell as another user, or empty.
    user_switch: &'static str,
}

impl ReaderShell {
    pub(crate) fn new() -> TestResult<Self> {
        let dir = tempfile::Builder::new().prefix("stoa-manual-").tempdir()?;
        let root = dir.path();
        fs::create_dir(root.join("bin"))?;
        symlink(host::stoa_binary()?, root.join("bin/stoa"))?;
        symlink(
            host::repository_root().join("e2e/images/image.sh"),
            root.join("bin/image.sh"),
        )?;
        for name in ["manifests", "apiserver", "controllers"] {
            symlink(host::repository_root().join(name), root.join(name))?;
        }
        symlink(
            host::stoa_binary()?.with_file_name("examples"),
            root.join("examples"),
        )?;
        fs::write(root.join("variables"), FIRST_VARIABLES)?;
        Ok(Self {
            up: None,
            dir,
            user_switch: "",
        })
    }

    /// Runs all further commands as `nobody`. Needs root.
    pub(crate) async fn drop_privileges(&mut self) -> TestResult<()> {
        let args = ["-ec", GIVE_TO_NOBODY];
        command::run(Path::new("sh"), &args, &[], self.dir(), "")
            .await?
            .ok()?;
        self.user_switch = AS_NOBODY;
        Ok(())
    }

    pub(crate) fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Runs the commands of one block. Together they must print the lines of `shown`.
    pub(crate) async fn run_block(
        &mut self,
        commands: &[TutorialCommand],
        shown: &str,
    ) -> TestResult<()> {
        let mut output = String::new();
        for (index, command) in commands.iter().enumerate() {
            let is_last = index + 1 == commands.len();
            let lacks = |line: &&str| is_last && page::missing_line(line, &output).is_some();
            let awaited: Vec<_> = shown.lines().filter(lacks).collect();
            output += &self.run(command, &awaited.join("\n")).await?;
        }
        Ok(())
    }

    async fn run(&mut self, command: &TutorialCommand, shown: &str) -> TestResult<String> {
        let text = command.text.as_str();
        let returns = text.contains("--detach") || text.contains("--exit-when-done");
        if text.starts_with("stoa up") && !returns {
            self.start_cluster(text).await?;
        } else if text.ends_with(" -w") {
            self.spawn(text, "watch.log", shown).await?.stop().await?;
        } else if POLLED.iter().any(|query| text.starts_with(query)) {
            return wait::until(text, TIMEOUT, async || self.run_once(command, shown).await).await;
        } else {
            return self.run_once(command, shown).await;
        }
        Ok(String::new())
    }

    /// Replaces the running cluster, except for a plain `stoa up`, which would only resume it.
    pub(crate) async fn start_cluster(&mut self, line: &str) -> TestResult<()> {
        if line != "stoa up" || self.up.is_none() {
            self.stop_cluster().await?;
            self.up = Some(self.spawn(line, "up.log", "ready at").await?);
        }
        Ok(())
    }

    pub(crate) async fn stop_cluster(&mut self) -> TestResult<()> {
        let Some(mut up) = self.up.take() else {
            return Ok(());
        };
        let code = up.stop().await?;
        error::ensure(code == Some(0), || {
            format!("`stoa up` exited with {code:?}")
        })
    }

    async fn run_once(&self, command: &TutorialCommand, shown: &str) -> TestResult<String> {
        let text = &command.text;
        let args = self.env_args(&format!("{text}\nexport -p > \"$0/variables\""));
        let args = Vec::from_iter(args.iter().map(String::as_str));
        let result = command::run(Path::new("env"), &args, &[], self.dir(), "").await?;
        let output = result.stdout + &result.stderr;
        error::ensure(result.code == Some(command.exit_code), || {
            format!("`{text}` exited with {:?}:\n{output}", result.code)
        })?;
        ensure_shown(text, shown, &output)?;
        Ok(output)
    }

    /// Starts a command that runs until Ctrl-C, and waits until it has printed `shown`.
    async fn spawn(&self, line: &str, log: &str, shown: &str) -> TestResult<TestProcess> {
        let log = self.dir().join(log);
        fs::write(&log, "")?;
        let process = TestProcess::start(ProcessSpec {
            program: "env".into(),
            args: self
                .env_args(&format!("exec {line}"))
                .into_iter()
                .map(Into::into)
                .collect(),
            log,
        })?;
        let has_printed = async || ensure_shown(line, shown, &fs::read_to_string(process.log())?);
        wait::until(line, TIMEOUT, has_printed).await?;
        Ok(process)
    }

    /// Returns the arguments with which `env` runs a script without the user's clusters or proxies.
    fn env_args(&self, script: &str) -> Vec<String> {
        let clean = [
            "-i".to_owned(),
            format!("PATH={}", std::env::var("PATH").unwrap_or_default()),
        ];
        let shell = [
            "bash".to_owned(),
            "-c".to_owned(),
            format!("set -aeo pipefail; cd \"$0\"; . ./variables; cd \"$PWD\"\n{script}"),
            self.dir().display().to_string(),
        ];
        let user_switch = self.user_switch.split_whitespace().map(str::to_owned);
        clean.into_iter().chain(user_switch).chain(shell).collect()
    }
}

impl Drop for ReaderShell {
    fn drop(&mut self) {
        process::kill_leftovers(self.dir());
    }
}

fn ensure_shown(command: &str, shown: &str, output: &str) -> TestResult<()> {
    let missing = page::missing_line(shown, output);
    error::ensure(missing.is_none(), || {
        format!("`{command}` did not print {missing:?}:\n{output}")
    })
}
