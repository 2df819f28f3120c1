//! AgentGroups with real provisioners and agents: started by commands, or borrowed from a second
//! cluster.

mod batch;
mod images_and_logs;
mod lender_isolation;

use std::path::Path;
use std::time::Duration;

use stoa_harness::problems::ProblemState::Listed;
use stoa_harness::process::{ProcessSpec, TestProcess};
use stoa_harness::{
    ClusterConfig, TestCluster, TestResult, command, connect, error, host, problems, wait,
};

const TIMEOUT: Duration = Duration::from_secs(90);

const PROVISIONER_BINDING: &str = "
{apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRoleBinding, metadata: {name: p}, subjects: [{kind: User, name: p}],
 roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: 'stoa:provisioner'}}";

async fn apply(cluster: &TestCluster, text: &str) -> TestResult<()> {
    cluster
        .stoa_with_stdin(&["apply", "-f", "-"], text)
        .await?
        .ok()
        .map(drop)
}

async fn stoa(cluster: &TestCluster, line: &str) -> TestResult<String> {
    cluster
        .stoa(&line.split(' ').collect::<Vec<_>>())
        .await?
        .ok()
}

async fn prints(cluster: &TestCluster, line: &str, wanted: &str) -> TestResult<String> {
    wait::until(wanted, TIMEOUT, async || {
        let text = stoa(cluster, line).await?;
        error::ensure(text.contains(wanted), || text.clone()).map(|()| text)
    })
    .await
}

async fn wait_for_file(file: &Path) -> TestResult<String> {
    wait::until(&file.display().to_string(), TIMEOUT, async || {
        let text = std::fs::read_to_string(file)?;
        error::ensure(text.ends_with('\n'), || text.clone()).map(|()| text.trim().to_owned())
    })
    .await
}

fn example(name: &str) -> String {
    host::repository_root()
        .join("manifests/examples/capacity")
        .join(name)
        .display()
        .to_string()
}

/// Returns the example's start or stop command, for hosts in the cluster's directory.
fn local_host(cluster: &TestCluster, verb: &str) -> TestResult<String> {
    let (stoa, hosts) = (host::stoa_binary()?, cluster.root().join("hosts"));
    Ok(format!(
        "STOA='{}' HOSTS_DIR='{}' '{}' {verb}",
        stoa.display(),
        hosts.display(),
        example("local-host.sh")
    ))
}

fn provision(cluster: &TestCluster, group: &str, flags: &[&str]) -> TestResult<TestProcess> {
    let kubeconfig = format!("--kubeconfig={}", cluster.kubeconfig("s1").display());
    let args = ["provision", group, &kubeconfig]
        .into_iter()
        .chain(flags.iter().copied());
    let log = cluster.root().join(format!("logs/provision-{group}.log"));
    TestProcess::start(ProcessSpec {
        program: host::stoa_binary()?,
        args: args.map(Into::into).collect(),
        log,
    })
}

fn group(name: &str, spec: &str) -> String {
    format!(
        "{{apiVersion: stoa.dev/v1, kind: AgentGroup, metadata: {{name: {name}}}, spec: {{template: {{resources: {{cpus: 1, mem: 256Mi}}}}, idleAfter: 2s, {spec}}}}}"
    )
}

fn pod(name: &str, script: &str, more: &str) -> String {
    let container =
        format!("{{name: c, command: [sh, -c, '{script}'], resources: {{requests: {{cpu: 1}}}}}}");
    format!(
        "{{apiVersion: v1, kind: Pod, metadata: {{name: {name}}}, spec: {{runtimeClassName: process, restartPolicy: Never, containers: [{container}], {more}}}}}"
    )
}

#[test]
fn a_group_grows_for_a_gang_and_returns_to_zero() {
    host::run_test(async || {
        let cluster = TestCluster::start(ClusterConfig::new(1, 0)).await?;
        cluster
            .stoa(&["apply", "-f", &example("hosts.yaml")])
            .await?
            .ok()?;
        prints(&cluster, "why job/train", "group local has no provisioner").await?;
        prints(&cluster, "why", "NoProvisioner: agentgroup/local").await?;
        apply(&cluster, PROVISIONER_BINDING).await?;
        let (start, stop) = (
            local_host(&cluster, "start")?,
            local_host(&cluster, "stop")?,
        );
        let gate = cluster.root().join("gate");
        let start = format!(
            "until [ -e '{}' ]; do sleep 0.1; done; {start}",
            gate.display()
        );
        let mut provisioner = provision(
            &cluster,
            "local",
            &["--as=p", "--start", &start, "--stop", &stop],
        )?;
        prints(
            &cluster,
            "why job/train",
            "2 agents of group local are starting",
        )
        .await?;
        std::fs::write(gate, "")?;
        prints(&cluster, "get job/train", "4/4").await?;
        prints(
            &cluster,
            "get agentgroup/local -o jsonpath=<{.status.agents}>",
            "<0>",
        )
        .await?;
        assert_eq!(std::fs::read_dir(cluster.root().join("hosts"))?.count(), 0);
        stoa(&cluster, "delete agentgroup/local").await?;
        wait::until("the provisioner's exit", TIMEOUT, async || {
            error::ensure(provisioner.ensure_alive().is_err(), String::new)
        })
        .await?;
        cluster.finish();
        Ok(())
    });
}

#[test]
fn a_host_that_is_newer_than_a_restored_snapshot_is_held() {
    host::run_test(async || {
        let mut cluster = TestCluster::start(ClusterConfig::new(1, 0)).await?;
        apply(&cluster, &group("local", "max: 1")).await?;
        stoa(&cluster, "snapshot save backup.stoa").await?;
        let start = local_host(&cluster, "start")?;
        let stop = local_host(&cluster, "stop")?;
        let _provisioner = provision(&cluster, "local", &["--start", &start, "--stop", &stop])?;
        apply(&cluster, &group("local", "min: 1, max: 1")).await?;
        prints(&cluster, "get agents", "Ready").await?;

        cluster.kill("s1").await?;
        let snapshot = cluster.root().join("backup.stoa");
        cluster.restore("s1", &snapshot).await?;
        cluster.wait_servers_ready().await?;
        prints(&cluster, "get agents", "256Mi").await?;
        prints(&cluster, "recovery list", "HeldHost").await?;
        // The provisioner has the earlier kubeconfig.
        stoa(&cluster, "recovery keep credentials").await?;
        prints(&cluster, "why", "held since the restore: agent/local-").await?;
        let name = stoa(&cluster, "recovery list -o name").await?;
        stoa(&cluster, &format!("recovery discard {}", name.trim())).await?;
        prints(&cluster, "get agents -o jsonpath=<{.items[*].kind}>", "<>").await?;
        assert_eq!(std::fs::read_dir(cluster.root().join("hosts"))?.count(), 0);
        cluster.finish();
        Ok(())
    });
}

#[test]
fn failed_and_hung_starts_are_stopped_and_another_group_is_tried() {
    host::run_test(async || {
        let cluster = TestCluster::start(ClusterConfig::new(1, 0)).await?;
        let root = cluster.root().display().to_string();
        let stop = format!("echo $STOA_NAME >{root}/stopped-$STOA_AGENT_GROUP");
        let hang = format!("echo $$ >{root}/pid; exec sleep 600");
        let mut provisioners = Vec::new();
        for (name, spec, start) in [
            ("fails", "priority: 1", "echo sold out: $STOA_TOKEN; exit 3"),
            ("hangs", "startTimeout: 2s", &hang),
        ] {
            apply(&cluster, &group(name, &format!("max: 1, {spec}"))).await?;
            provisioners.push(provision(
                &cluster,
                name,
                &["--start", start, "--stop", &stop],
            )?);
        }
        apply(&cluster, &pod("work", "true", "")).await?;
        for (name, cause) in [
            ("fails", "has exited with code 3: sold out: $STOA_TOKEN"),
            ("hangs", "did not register within 2s"),
        ] {
            prints(&cluster, &format!("why agentgroup/{name}"), cause).await?;
            let stopped = wait_for_file(&cluster.root().join(format!("stopped-{name}"))).await?;
            assert!(stopped.starts_with(name));
        }
        let hung = wait_for_file(&cluster.root().join("pid")).await?;
        assert!(!Path::new("/proc").join(hung).exists());
        cluster.finish();
        Ok(())
    });
}

#[test]
fn a_start_command_that_starts_two_hosts_gives_a_condition() {
    host::run_test(async || {
        let cluster = TestCluster::start(ClusterConfig::new(1, 0)).await?;
        let (root, binary) = (cluster.root().display(), host::stoa_binary()?);
        apply(&cluster, &group("g", "max: 1")).await?;
        let second = format!(
            "{} agent --data-dir {root}/second --listen 127.0.0.1:0",
            binary.display()
        );
        let (start, stop) = (
            local_host(&cluster, "start")?,
            local_host(&cluster, "stop")?,
        );
        let start = format!("{start}; until [ -e {root}/gate ]; do sleep 0.1; done; {second}");
        let _provisioner = provision(&cluster, "g", &["--start", &start, "--stop", &stop])?;
        apply(&cluster, &pod("work", "exec sleep 600", "")).await?;
        prints(&cluster, "get pod/work", "Running").await?;
        std::fs::write(cluster.root().join("gate"), "")?;
        prints(&cluster, "why agentgroup/g", "tried to join as agent g-").await?;
        apply(&cluster, &pod("more", "true", "")).await?;
        prints(&cluster, "why pod/more", "group g is at its maximum of 1").await?;
        stoa(&cluster, "delete pod/work --grace-period=1").await?;
        prints(&cluster, "get pod/more", "Completed").await?;
        prints(&cluster, "get agents -o jsonpath=<{.items}>", "<[]>").await?;
        cluster.finish();
        Ok(())
    });
}

#[test]
fn a_standby_stops_the_host_whose_start_a_killed_provisioner_began() {
    host::run_test(async || {
        let cluster = TestCluster::start(ClusterConfig::new(1, 0)).await?;
        let root = cluster.root().display().to_string();
        apply(&cluster, &group("g", "min: 1, max: 1")).await?;
        let (start, stop) = (
            format!("echo $$ $STOA_NAME >{root}/started; exec sleep 600"),
            format!("echo $STOA_NAME >{root}/stopped"),
        );
        let mut first = provision(&cluster, "g", &["--start", &start, "--stop", &stop])?;
        let started = wait_for_file(&cluster.root().join("started")).await?;
        let (pid, name) = started.split_once(' ').unwrap();
        let mut second = provision(&cluster, "g", &["--start", &start, "--stop", &stop])?;
        prints(&cluster, "why agentgroup/g", "waits to take over").await?;
        first.kill().await?;
        prints(&cluster, "get agentgroup/g", "StartInterrupted").await?;
        assert_eq!(wait_for_file(&cluster.root().join("stopped")).await?, name);
        // Without an init process that reaps it, it stays as a zombie.
        assert!(
            std::fs::read(format!("/proc/{pid}/cmdline"))
                .unwrap_or_default()
                .is_empty()
        );
        assert_eq!(second.stop().await?, Some(0));
        prints(&cluster, "get agentgroup/g", "NoProvisioner").await?;
        let client = cluster.client("s1").await?;
        problems::expect(&client, "NoProvisioner: agentgroup/g", Listed).await?;
        cluster.finish();
        Ok(())
    });
}

#[test]
fn a_token_admits_only_its_agent_and_only_while_that_is_wanted() {
    host::run_test(async || {
        let cluster = TestCluster::start(ClusterConfig::new(1, 0)).await?;
        apply(&cluster, &group("g", "min: 1, max: 1")).await?;
        let start = format!(
            "echo $STOA_NAME $STOA_TOKEN $STOA_SERVER >>{}/started",
            cluster.root().display()
        );
        let _provisioner = provision(&cluster, "g", &["--start", &start, "--stop", "exit 1"])?;
        let started = wait_for_file(&cluster.root().join("started")).await?;
        let [name, token, server] = started.split(' ').collect::<Vec<_>>()[..] else {
            panic!("{started}")
        };
        let join = async |name: &str| {
            let args = [
                "agent",
                "--name",
                name,
                "--token",
                token,
                "--server",
                server,
                "--data-dir",
                name,
                "--listen=127.0.0.1:0",
            ];
            command::run(&host::stoa_binary()?, &args, &[], cluster.root(), "")
                .await?
                .expect_failure()
        };
        assert!(join("other").await?.contains("admits only the agent"));
        stoa(&cluster, &format!("delete agent/{name} --wait=false")).await?;
        assert!(join(name).await?.contains("no longer wanted by its group"));
        // The host counts towards the maximum until it is stopped.
        prints(&cluster, "get agentgroup/g", "StopFailed").await?;
        assert_eq!(
            wait_for_file(&cluster.root().join("started")).await?,
            started
        );
        cluster.finish();
        Ok(())
    });
}

/// Lets the tenant `partner` run processes as the user of the agent.
const AGENT_USERS: &str = "
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: agent-users, namespace: partner}
rules: [{apiGroups: [stoa.dev], resources: [agentusers], verbs: [use]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: agent-users, namespace: partner}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: agent-users}
subjects: [{kind: ServiceAccount, name: default, namespace: partner}]
";

#[test]
fn work_that_opts_in_overflows_to_a_lender() {
    host::run_test(async || {
        let home = TestCluster::start(ClusterConfig::new(1, 1).resources("cpus=1;mem=1Gi")).await?;
        let mut lender =
            TestCluster::start(ClusterConfig::new(1, 1).resources("cpus=4;mem=4Gi")).await?;
        stoa(&lender, "create tenant partner --user=system:serviceaccount:partner:default --limits=cpus=1 --security-level=privileged").await?;
        // Only an agent that runs as root can run a tenant's process as another user.
        if !rustix::process::geteuid().is_root() {
            apply(&lender, AGENT_USERS).await?;
        }
        let kubeconfig = home.root().join("lender.kubeconfig");
        let token = prints(&lender, "auth token default -n partner", ".").await?;
        std::fs::write(
            &kubeconfig,
            connect::kubeconfig_with_token(&lender.kubeconfig("s1"), &token, "partner")?,
        )?;
        apply(&home, &group("far", "max: 2, borrowed: true")).await?;
        let _provisioner = provision(
            &home,
            "far",
            &[&format!("--lender={}", kubeconfig.display())],
        )?;
        let (script, opt_in) = (
            "echo on $STOA_AGENT; exec sleep 600",
            "tolerations: [{key: stoa.dev/borrowed, operator: Exists}]",
        );
        for (name, agent) in [("first", "on a1"), ("second", "on far-")] {
            apply(&home, &pod(name, script, opt_in)).await?;
            prints(&home, &format!("logs {name}"), agent).await?;
        }
        assert_eq!(stoa(&home, "exec second -- echo hello").await?, "hello\n");
        apply(
            &home,
            &pod("stays", "true", "tolerations: [{operator: Exists}]"),
        )
        .await?;
        apply(&home, &pod("third", "true", opt_in)).await?;
        prints(&home, "why pod/third", "the lender's pool is at its limit").await?;
        prints(&home, "why pod/stays", "group far would not take it").await?;

        lender.kill("s1").await?;
        prints(&home, "why pod/third", "the lender is unreachable").await?;
        lender.restart("s1")?;
        stoa(&home, "delete pod/second --grace-period=1").await?;
        prints(&home, "get pod/third", "Completed").await?;
        prints(
            &home,
            "get agentgroup/far -o jsonpath=<{.status.agents}>",
            "<0>",
        )
        .await?;
        assert_eq!(stoa(&lender, "get pods -n partner -o name").await?, "");
        assert!(stoa(&home, "get pod/stays").await?.contains("Pending"));
        home.finish();
        lender.finish();
        Ok(())
    });
}
