//! Runs an image from a registry on two agents. Checks a non-root user with a read-only root file
//! system, a published port, exec with a terminal, and following logs while a server is killed.
//!
//! `--debian` builds the image from Debian packages.

use std::path::Path;
use std::time::Duration;

use stoa_manifests::kinds::{Constraint, ConstraintOperator, Security, Task};
use stoa_manifests::lifecycle::TaskState;

use super::Options;
use super::fixture::{
    self, ContainerFixture, TASK_TIMEOUT, bridge_network, host_port, published_port,
};
use crate::{TestResult, command, error, wait};

/// Where the tasks run.
const AGENTS: [&str; 2] = ["a1", "a2"];

/// The server that proxies the log stream until it is killed.
const KILLED_SERVER: &str = "s2";

/// Lines to wait for before and after the kill.
const LINES: usize = 10;

/// Serves the image's `/etc` over HTTP, and prints numbers until the file `end` appears.
const SCRIPT: &str = "busybox httpd -p 8080 -h /etc
n=0; until [ -e /mnt/stoa/sandbox/end ]; do n=$((n + 1)); echo $n; sleep 0.1; done; echo end";

/// Timeout for pulling a large image.
const PULL_TIMEOUT: Duration = Duration::from_secs(300);

pub(super) async fn run(options: &Options) -> TestResult<String> {
    let mut fixture = ContainerFixture::start(options, 3, AGENTS.len()).await?;
    let image = if options.debian {
        fixture.serve_debian_image("web")?
    } else {
        fixture.build_image("web").await?
    };
    for agent in AGENTS {
        fixture.create(&web_task(agent, &image)).await?;
    }
    for agent in AGENTS {
        let name = format!("web-{agent}");
        let task = fixture
            .wait_for_state(&name, TaskState::Running, PULL_TIMEOUT)
            .await?;
        check_published_port(&task).await?;
        check_confinement(&fixture, &name).await?;
    }
    check_terminal(&fixture, options, "web-a1").await?;
    check_log_follow(&mut fixture, options, "web-a1").await?;
    fixture.cluster.restart(KILLED_SERVER)?;
    fixture.cluster.wait_servers_ready().await?;
    fixture.finish().await?;
    Ok(format!(
        "pulled by {} agents; the published port, exec, and following logs across a server kill \
         all work",
        AGENTS.len()
    ))
}

/// Returns a web server task pinned to this agent.
fn web_task(agent: &str, image: &str) -> Task {
    let mut task = fixture::task(&format!("web-{agent}"), image, SCRIPT);
    task.spec.constraints = vec![Constraint {
        attribute: "agent".to_owned(),
        operator: ConstraintOperator::In,
        values: vec![agent.to_owned()],
    }];
    task.spec.user = Some("1000:1000".to_owned());
    task.spec.security_context = Some(Box::new(Security {
        read_only_root_filesystem: Some(true),
        ..Security::default()
    }));
    task.spec.network = bridge_network();
    task.spec.ports = published_port(8080);
    task
}

async fn check_published_port(task: &Task) -> TestResult<()> {
    let port = host_port(task)?;
    wait::until("the web server", TASK_TIMEOUT, async || {
        let page = fixture::get(port, "/passwd").await?;
        error::ensure(page.starts_with("root:"), || format!("it served {page:?}"))
    })
    .await
}

async fn check_confinement(fixture: &ContainerFixture, name: &str) -> TestResult<()> {
    let line = "id -u; touch /etc/mine 2>&1; touch /mnt/stoa/sandbox/mine && echo written";
    let output = fixture.exec(name, line).await?;
    let holds = output.starts_with("1000\n")
        && output.contains("Read-only file system")
        && output.ends_with("written\n");
    error::ensure(holds, || format!("in {name}: {output:?}"))
}

/// Uses `script` to give `stoa exec` a terminal.
async fn check_terminal(
    fixture: &ContainerFixture,
    options: &Options,
    name: &str,
) -> TestResult<()> {
    let stoa = options.stoa.display();
    let line = format!("{stoa} exec -it {name} -- /bin/sh -c 'tty; id -u; exit 7'");
    let args = ["-qec", &line, "/dev/null"];
    let entered = fixture
        .cluster
        .run_tool(Path::new("script"), &args, "")
        .await?;
    let output = &entered.stdout;
    let holds = output.contains("/dev/pts/") && output.contains("1000") && entered.code == Some(7);
    error::ensure(holds, || format!("a terminal in {name}: {entered:?}"))
}

/// Kills the server that streams a log, and checks that the reader still receives the whole log.
async fn check_log_follow(
    fixture: &mut ContainerFixture,
    options: &Options,
    name: &str,
) -> TestResult<()> {
    let servers = [KILLED_SERVER, "s1", "s3"].map(|name| fixture.cluster.api_address(name));
    let servers = servers
        .map(|address| format!("https://{address}"))
        .join(",");
    let env = [("KUBECONFIG", fixture.cluster.kubeconfig("s1"))];
    let root = fixture.cluster.root().to_owned();
    let args = ["logs", "-f", name, "-s", &servers];
    let follows = command::run(&options.stoa, &args, &env, &root, "");
    let breaks = async {
        let seen = wait_for_more_lines(fixture, name, 0).await?;
        fixture.cluster.kill(KILLED_SERVER).await?;
        wait_for_more_lines(fixture, name, seen).await?;
        fixture.exec(name, "touch /mnt/stoa/sandbox/end").await?;
        fixture
            .wait_for_state(name, TaskState::Finished, TASK_TIMEOUT)
            .await
    };
    let (followed, ended) = tokio::join!(follows, breaks);
    ended?;
    let (followed, written) = (followed?.ok()?, fixture.log(name).await?);
    error::ensure(followed == written, || {
        format!("the reader has seen {followed:?} of {written:?}")
    })
}

/// Waits until the task has written more lines, and returns the line count.
async fn wait_for_more_lines(
    fixture: &ContainerFixture,
    name: &str,
    before: usize,
) -> TestResult<usize> {
    wait::until("further lines", TASK_TIMEOUT, async || {
        let count = fixture.log(name).await?.lines().count();
        error::ensure(count >= before + LINES, || format!("there are {count}"))?;
        Ok(count)
    })
    .await
}
