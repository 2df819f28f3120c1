//! An image from a registry, on two agents at once: run as an ordinary user who cannot write to it, reached through a
//! published port, entered by a terminal, and followed while a server dies.

use std::path::Path;
use std::time::Duration;

use manifests::kinds::{Constraint, ConstraintOperator, Security, Task};
use manifests::lifecycle::TaskState;

use super::Options;
use super::site::{self, END_MAX, Site, bridge, door, published};
use crate::{Outcome, command, fault, wait};

/// Where the tasks run.
const AGENTS: [&str; 2] = ["a1", "a2"];

/// The server that passes on the output, until it is killed.
const LOST: &str = "s2";

/// Lines that are written before and after the loss.
const LINES: usize = 10;

/// Serves the image's `/etc`, and counts until it is told to end.
const SCRIPT: &str = "busybox httpd -p 8080 -h /etc
n=0; until [ -e /mnt/stoa/sandbox/end ]; do n=$((n + 1)); echo $n; sleep 0.1; done; echo end";

/// Longest a large image may take to be there.
const PULL_MAX: Duration = Duration::from_secs(300);

pub(super) async fn run(options: &Options) -> Outcome<String> {
    let mut site = Site::start(options, 3, AGENTS.len()).await?;
    let image = if options.debian {
        site.debian("web")?
    } else {
        site.image("web").await?
    };
    for agent in AGENTS {
        site.create(&web(agent, &image)).await?;
    }
    for agent in AGENTS {
        let name = format!("web-{agent}");
        let task = site.reaches(&name, TaskState::Running, PULL_MAX).await?;
        is_served(&task).await?;
        is_confined(&site, &name).await?;
    }
    has_a_terminal(&site, options, "web-a1").await?;
    is_followed(&mut site, options, "web-a1").await?;
    site.cluster.restart(LOST)?;
    site.cluster.servers_ready().await?;
    site.finish().await?;
    Ok(format!(
        "pulled by {} agents, reached, entered, and followed past the death of a server",
        AGENTS.len()
    ))
}

/// A web server on this agent.
fn web(agent: &str, image: &str) -> Task {
    let mut task = site::task(&format!("web-{agent}"), image, SCRIPT);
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

async fn is_served(task: &Task) -> Outcome<()> {
    let port = door(task)?;
    wait::until("the web server", END_MAX, async || {
        let page = site::get(port, "/passwd").await?;
        fault::ensure(page.starts_with("root:"), || format!("it served {page:?}"))
    })
    .await
}

async fn is_confined(site: &Site, name: &str) -> Outcome<()> {
    let line = "id -u; touch /etc/mine 2>&1; touch /mnt/stoa/sandbox/mine && echo written";
    let said = site.exec(name, line).await?;
    let holds = said.starts_with("1000\n")
        && said.contains("Read-only file system")
        && said.ends_with("written\n");
    fault::ensure(holds, || format!("in {name}: {said:?}"))
}

/// `script` has a terminal, as a person has.
async fn has_a_terminal(site: &Site, options: &Options, name: &str) -> Outcome<()> {
    let stoa = options.stoa.display();
    let line = format!("{stoa} exec -it {name} -- /bin/sh -c 'tty; id -u; exit 7'");
    let words = ["-qec", &line, "/dev/null"];
    let entered = site.cluster.tool(Path::new("script"), &words, "").await?;
    let said = &entered.stdout;
    let holds = said.contains("/dev/pts/") && said.contains("1000") && entered.code == Some(7);
    fault::ensure(holds, || format!("a terminal in {name}: {entered:?}"))
}

/// Kills the server through which a log is read, and compares what the reader has seen with all that was written.
async fn is_followed(site: &mut Site, options: &Options, name: &str) -> Outcome<()> {
    let servers = [LOST, "s1", "s3"].map(|name| site.cluster.api_address(name));
    let servers = servers
        .map(|address| format!("https://{address}"))
        .join(",");
    let env = [("KUBECONFIG", site.cluster.kubeconfig("s1"))];
    let root = site.cluster.root().to_owned();
    let words = ["logs", "-f", name, "-s", &servers];
    let follows = command::run(&options.stoa, &words, &env, &root, "");
    let breaks = async {
        let seen = grown(site, name, 0).await?;
        site.cluster.kill(LOST).await?;
        grown(site, name, seen).await?;
        site.exec(name, "touch /mnt/stoa/sandbox/end").await?;
        site.reaches(name, TaskState::Finished, END_MAX).await
    };
    let (followed, ended) = tokio::join!(follows, breaks);
    ended?;
    let (followed, written) = (followed?.ok()?, site.log(name).await?);
    fault::ensure(followed == written, || {
        format!("the reader has seen {followed:?} of {written:?}")
    })
}

/// Waits until a task has written some more lines. Answers with how many there are.
async fn grown(site: &Site, name: &str, before: usize) -> Outcome<usize> {
    wait::until("further lines", END_MAX, async || {
        let count = site.log(name).await?.lines().count();
        fault::ensure(count >= before + LINES, || format!("there are {count}"))?;
        Ok(count)
    })
    .await
}
