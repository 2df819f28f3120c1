//! What ends with time is announced, and a wrong clock does no lasting harm.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use stoa_harness::problems::ProblemState::{Gone, Listed};
use stoa_harness::{
    ClusterConfig, TestCluster, TestError, TestResult, certificates, error, host, problems, wait,
};

const TIMEOUT: Duration = Duration::from_secs(90);

const INGRESS: &str = "
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: site}, spec: {ingressClassName: other,
 tls: [{secretName: old}], defaultBackend: {service: {name: kubernetes, port: {number: 443}}}}}";

#[test]
fn credentials_that_end_soon_are_announced_everywhere() {
    host::run_test(async || {
        let mut cluster = TestCluster::start(ClusterConfig::new(3, 0)).await?;
        let client = cluster.client("s2").await?;
        issue_kubeconfig(&cluster, "10d").await?;
        let as_jane = ["auth", "whoami", "--kubeconfig", "jane"];
        let warning = cluster.stoa(&as_jane).await?.stderr;
        assert!(warning.contains("jane expires in"), "{warning}");
        assert!(warning.contains("stoa auth kubeconfig jane"), "{warning}");
        problems::expect(&client, "CertificateExpiring: user jane", Listed).await?;
        for (path, line) in [
            ("/readyz?verbose", "[!]the certificate of jane expires"),
            ("/metrics", r#"reason="CertificateExpiring"} 1"#),
        ] {
            wait_for_output(&cluster, &["get", "--raw", path], line).await?;
        }

        issue_kubeconfig(&cluster, "365d").await?;
        assert_eq!(cluster.stoa(&as_jane).await?.stderr, "");
        problems::expect(&client, "user jane", Gone).await?;
        Box::pin(check_tls_secret(&cluster, &client)).await?;

        cluster.kill("s1").await?;
        wait_for_output(&cluster, &as_jane, "team-a").await?;
        cluster.finish();
        Ok(())
    });
}

async fn issue_kubeconfig(cluster: &TestCluster, lifetime: &str) -> TestResult<()> {
    let line = [
        "auth",
        "kubeconfig",
        "jane",
        "--group=team-a",
        "--duration",
        lifetime,
    ];
    let text = cluster.stoa(&line).await?.ok()?;
    Ok(fs::write(cluster.root().join("jane"), text)?)
}

async fn check_tls_secret(cluster: &TestCluster, client: &kube::Client) -> TestResult<()> {
    certificates::write_admin_cert(&cluster.pki_dir(), cluster.root(), (2020, 2021))?;
    let create = [
        "create",
        "secret",
        "tls",
        "old",
        "--cert=admin.crt",
        "--key=admin.key",
    ];
    cluster.stoa(&create).await?.ok()?;
    assert!(
        !problems::summaries(client)
            .await?
            .concat()
            .contains("secret/old"),
        "it is not in use"
    );
    cluster
        .stoa_with_stdin(&["apply", "-f", "-"], INGRESS)
        .await?
        .ok()?;
    problems::expect(client, "CertificateExpired: secret/old", Listed).await
}

#[test]
#[ignore = "system tier: needs libfaketime"]
fn boots_with_wrong_clocks_leave_working_credentials() {
    host::run_test(async || {
        let clock = FakeClock::new()?;
        let config = ClusterConfig::new(1, 1).server_flags(&["--agent-timeout=5s"]);
        let mut cluster = TestCluster::start(config.with_binary(&clock.stoa()?)).await?;
        let files = [
            "s1/pki/server.crt",
            "s1/kubeconfig",
            "s1/tokens/agent",
            "a1/pki/agent.crt",
        ];
        let root = cluster.root().to_owned();
        let credentials = || files.map(|file| fs::read(root.join(file)).unwrap());
        wait::until("the record of the clock", TIMEOUT, async || {
            error::ensure(root.join("s1/clock.json").exists(), String::new)
        })
        .await?;

        let before = credentials();
        boot(&mut cluster, &clock, "-3000d").await?;
        wait_for_log(&cluster, "s1", "issues no certificate or token").await?;
        wait_for_log(&cluster, "a1", "cannot renew the certificate yet").await?;
        assert!(credentials() == before, "a credential was replaced");
        Box::pin(correct_and_run(&cluster, &clock)).await?;

        boot(&mut cluster, &clock, "+2000d").await?;
        wait_for_output(&cluster, &["why", "-A"], "its certificate expired").await?;
        let said = cluster.stoa(&["why", "-A"]).await?.ok()?;
        assert!(
            said.contains("AuthenticationFailed") && !said.contains("partition"),
            "{said}"
        );
        Box::pin(correct_and_run(&cluster, &clock)).await?;
        wait_for_output(&cluster, &["why", "-A"], "No problems").await?;
        cluster.finish();
        Ok(())
    });
}

/// A wall clock for all of a cluster's programs.
struct FakeClock(tempfile::TempDir);

impl FakeClock {
    fn new() -> TestResult<Self> {
        let clock = Self(tempfile::tempdir()?);
        clock.set("+0")?;
        Ok(clock)
    }

    fn set(&self, offset: &str) -> TestResult<()> {
        let staged = self.0.path().join("new");
        fs::write(&staged, offset)?;
        Ok(fs::rename(staged, self.0.path().join("clock"))?)
    }

    /// Writes a program that runs `stoa` with this clock.
    fn stoa(&self) -> TestResult<PathBuf> {
        let library = fs::read_dir("/usr/lib")?
            .flatten()
            .map(|entry| entry.path().join("faketime/libfaketimeMT.so.1"))
            .find(|path| path.exists())
            .ok_or_else(|| TestError::new("libfaketime is not installed"))?;
        let script = format!(
            "#!/bin/sh\nexec env LD_PRELOAD='{}' FAKETIME_TIMESTAMP_FILE='{}/clock' FAKETIME_CACHE_DURATION=1 \
             FAKETIME_DONT_FAKE_MONOTONIC=1 NO_FAKE_STAT=1 '{}' \"$@\"\n",
            library.display(),
            self.0.path().display(),
            host::stoa_binary()?.display()
        );
        let path = self.0.path().join("stoa");
        fs::write(&path, script)?;
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755))?;
        Ok(path)
    }
}

async fn boot(cluster: &mut TestCluster, clock: &FakeClock, offset: &str) -> TestResult<()> {
    cluster.kill("a1").await?;
    cluster.kill("s1").await?;
    clock.set(offset)?;
    cluster.restart("s1")?;
    cluster.restart("a1")
}

/// Nothing is restarted.
async fn correct_and_run(cluster: &TestCluster, clock: &FakeClock) -> TestResult<()> {
    clock.set("+0")?;
    wait_for_output(cluster, &["token", "create", "--role=agent"], "stoa.agent").await?;
    wait_for_output(cluster, &["run", "--rm", "--", "echo", "works"], "works").await
}

async fn wait_for_output(cluster: &TestCluster, line: &[&str], text: &str) -> TestResult<()> {
    let check = async || {
        let output = Box::pin(cluster.stoa(line)).await?;
        error::ensure(output.stdout.contains(text), || format!("{output:?}"))
    };
    wait::until(text, TIMEOUT, check).await
}

async fn wait_for_log(cluster: &TestCluster, name: &str, text: &str) -> TestResult<()> {
    let log = cluster
        .root()
        .join("logs")
        .join(Path::new(name).with_extension("log"));
    wait::until(text, TIMEOUT, async || {
        error::ensure(fs::read_to_string(&log)?.contains(text), String::new)
    })
    .await
}
