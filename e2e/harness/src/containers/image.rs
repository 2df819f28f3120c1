//! Runs an image from a registry on two agents. Checks a non-root user with a read-only root file
//! system, a published port, exec with a terminal, and following logs while a server is killed.

use std::path::Path;
use std::time::Duration;

use manifests::kinds::{Constraint, ConstraintOperator, Security, Task};
use manifests::lifecycle::TaskState;

use super::Options;
use super::fixture::{self, ContainerFixture, END_MAX, bridge, host_port, published};
use crate::{TestResult, command, error, wait};

/// Where the tasks run.
const AGENTS: [&str; 2] = ["a1", "a2"];

/// The server that proxies the log stream until it is killed.
const LOST: &str = "s2";

/// Lines to wait for before and after the kill.
const LINES: usize = 10;

/// Serves the image's `/etc` over HTTP, and prints numbers until the file `end` appears.
const SCRIPT: &str = "busybox httpd -p 8080 -h /etc
n=0; until [ -e /mnt/stoa/sandbox/end ]; do n=$((n + 1)); echo $n; sleep 0.1; done; echo end";

/// Timeout for pulling a large image.
const PULL_MAX: Duration = Duration::from_secs(300);

pub(super) async fn run(options: &Options) -> TestResult<String> {
    let mut fixture = ContainerFixture::start(options, 3, AGENTS.len()).await?;
    let image = if options.debian {
        fixture.debian("web")?
    } else {
        fixture.image("web").await?
    };
    for agent in AGENTS {
        fixture.create(&web(agent, &image)).await?;
    }
    for agent in AGENTS {
        let name = format!("web-{agent}");
        let task = fixture.reaches(&name, TaskState::Running, PULL_MAX).await?;
        is_served(&task).await?;
        is_confined(&fixture, &name).await?;
    }
    has_a_terminal(&fixture, options, "web-a1").await?;
    is_followed(&mut fixture, options, "web-a1").await?;
    fixture.cluster.restart(LOST)?;
    fixture.cluster.servers_ready().await?;
    fixture.finish().await?;
    Ok(format!(
        "pulled by {} agents; the published port, exec, and following logs across a server kill \
         all work",
        AGENTS.len()
    ))
}

/// Returns a web server task pinned to this agent.
fn web(agent: &str, image: &str) -> Task {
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
    task.spec.network = bridge();
    task.spec.ports = published(8080);
    task
}

async fn is_served(task: &Task) -> TestResult<()> {
    let port = host_port(task)?;
    wait::until("the web server", END_MAX, async || {
        let page = fixture::get(port, "/passwd").await?;
        error::ensure(page.starts_with("root:"), || format!("it served {page:?}"))
    })
    .await
}

async fn is_confined(fixture: &ContainerFixture, name: &str) -> TestResult<()> {
    let line = "id -u; touch /etc/mine 2>&1; touch /mnt/stoa/sandbox/mine && echo written";
    let output = fixture.exec(name, line).await?;
    let holds = output.starts_with("1000\n")
        && output.contains("Read-only file system")
        && output.ends_with("written\n");
    error::ensure(holds, || format!("in {name}: {output:?}"))
}

/// Uses `script` to give `stoa exec` a terminal.
async fn has_a_terminal(
    fixture: &ContainerFixture,
    options: &Options,
    name: &str,
) -> TestResult<()> {
    let stoa = options.stoa.display();
    let line = format!("{stoa} exec -it {name} -- /bin/sh -c 'tty; id -u; exit 7'");
    let words = ["-qec", &line, "/dev/null"];
    let entered = fixture
        .cluster
        .tool(Path::new("script"), &words, "")
        .await?;
    let output = &entered.stdout;
    let holds = output.contains("/dev/pts/") && output.contains("1000") && entered.code == Some(7);
    error::ensure(holds, || format!("a terminal in {name}: {entered:?}"))
}

/// Kills the server that streams a log, and checks that the reader still receives the whole log.
async fn is_followed(
    fixture: &mut ContainerFixture,
    options: &Options,
    name: &str,
) -> TestResult<()> {
    let servers = [LOST, "s1", "s3"].map(|name| fixture.cluster.api_address(name));
    let servers = servers
        .map(|address| format!("https://{address}"))
        .join(",");
    let env = [("KUBECONFIG", fixture.cluster.kubeconfig("s1"))];
    let root = fixture.cluster.root().to_owned();
    let words = ["logs", "-f", name, "-s", &servers];
    let follows = command::run(&options.stoa, &words, &env, &root, "");
    let breaks = async {
        let seen = grown(fixture, name, 0).await?;
        fixture.cluster.kill(LOST).await?;
        grown(fixture, name, seen).await?;
        fixture.exec(name, "touch /mnt/stoa/sandbox/end").await?;
        fixture.reaches(name, TaskState::Finished, END_MAX).await
    };
    let (followed, ended) = tokio::join!(follows, breaks);
    ended?;
    let (followed, written) = (followed?.ok()?, fixture.log(name).await?);
    error::ensure(followed == written, || {
        format!("the reader has seen {followed:?} of {written:?}")
    })
}

/// Waits until the task has written more lines, and returns the line count.
async fn grown(fixture: &ContainerFixture, name: &str, before: usize) -> TestResult<usize> {
    wait::until("further lines", END_MAX, async || {
        let count = fixture.log(name).await?.lines().count();
        error::ensure(count >= before + LINES, || format!("there are {count}"))?;
        Ok(count)
    })
    .await
}
