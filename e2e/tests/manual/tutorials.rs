//! Runs the commands of the README, the guide and five more tutorials in the order of their pages.
//!
//! As root, each test runs in namespaces of its own, so that its bridge and nftables rules stay off
//! the host. Otherwise `stoa up` picks free ports, and a random loopback range for Services.
//!
//! `page.rs` describes the code blocks. Commands that build, test or install are skipped, and
//! `stoa up` stands in for the five hosts. Commands with `--image busybox` get a local image, and
//! need root and a static busybox. Under root, the README's tour also runs as `nobody`.

use std::ffi::OsString;
use std::fs;

use libtest_mimic::Trial;
use stoa_harness::multi_host::namespaces;
use stoa_harness::prerequisite::Prerequisite;
use stoa_harness::{TestResult, command, containers, error, host};

use crate::page::{self, TutorialCommand, TutorialStep};
use crate::shell::ReaderShell;

struct Tutorial {
    name: &'static str,
    /// Stands in for the hosts that the pages set up with packages and systemd.
    cluster: Option<&'static str>,
    pages: &'static [&'static str],
}

/// The page that needs the Python client.
const PYTHON_PAGE: &str = "docs/use/frameworks.md";

/// The page that needs images in every step.
const DEVELOP_PAGE: &str = "docs/use/develop.md";

/// The page that needs root, for a tenant's user and network.
const SLURM_PAGE: &str = "docs/use/slurm.md";

/// Checks the numbers of that page, which the comparison of output skips, that a command's dollar
/// signs arrive as typed, and that a short peak of memory is measured.
const SLURM_CHECKS: &str = r#"set -x
test "$(cat report.txt) $(stat -c %u report.txt)" = "report on 1 2 0 4 0 20001"
test "$(stoa get job sweep -o 'jsonpath={.status.completedIndexes} {.spec.parallelism}')" = "1-5 2"
test "$(stoa run big -- sh -c 'dd if=/dev/zero of=/dev/null bs=50M count=1; echo "$0"' '$$ $(HOME)')" = '$$ $(HOME)'
stoa runs big | grep -E ' [5-9][0-9]Mi ' || stoa get task big -o yaml | grep notEnforced"#;

/// The page whose reader is a tenant's user already, which needs root too.
const PIPELINE_PAGE: &str = "docs/use/pipelines.md";

const PIPELINE_SETUP: &str = "
```sh
stoa create tenant lab --user ann
export KUBECONFIG=~/ann.kubeconfig
```";

/// Checks that the corrected input has reached both steps.
const PIPELINE_CHECKS: &str = r#"set -x
test "$(cat results/*/out/hits | wc -l) $(stoa logs call_3)" = "116 20""#;

/// The tutorial that runs as an ordinary user without images, even if root runs the tests.
const UNPRIVILEGED: &str = "tutorials::the_tour_works_without_root";

const TUTORIALS: [Tutorial; 8] = [
    Tutorial {
        name: "tutorials::a_pipeline_works_for_a_default_tenant",
        cluster: Some("stoa up --agents 2 --data-dir hosts"),
        pages: &[PIPELINE_PAGE],
    },
    Tutorial {
        name: "tutorials::a_researchers_day_works_for_a_default_tenant",
        cluster: Some("stoa up --agents 2 --data-dir hosts"),
        pages: &[SLURM_PAGE],
    },
    Tutorial {
        name: UNPRIVILEGED,
        cluster: None,
        pages: &["README.md"],
    },
    Tutorial {
        name: "tutorials::developing_an_application_works",
        cluster: None,
        pages: &[DEVELOP_PAGE],
    },
    Tutorial {
        name: "tutorials::the_readme_and_then_the_guide_work",
        cluster: None,
        pages: &["README.md", "docs/start/guide.md"],
    },
    Tutorial {
        name: "tutorials::the_guide_works_alone",
        cluster: None,
        pages: &["docs/start/guide.md"],
    },
    Tutorial {
        name: "tutorials::the_client_commands_of_five_hosts_work",
        cluster: Some("stoa up --replicas 3 --agents 2 --data-dir hosts"),
        pages: &["docs/start/five-hosts.md"],
    },
    Tutorial {
        name: "tutorials::the_schedulers_and_controllers_work",
        cluster: None,
        pages: &[PYTHON_PAGE],
    },
];

/// Commands that build, test or install Stoa.
const NOT_RUN: [&str; 5] = [
    "cargo build ",
    "cargo test",
    "apt install ",
    "pip install ",
    "systemctl ",
];

/// What the test has in place of a build, a package, a registry and other hosts.
const REPLACEMENTS: [(&str, &str); 15] = [
    ("/shared/lab", "~/lab"),
    (
        "stoa create tenant lab",
        "stoa --kubeconfig hosts/kubeconfig create tenant lab",
    ),
    (
        "export KUBECONFIG=~/ann.kubeconfig",
        r#"mkdir ann; echo 'exec ~/bin/stoa --as ann -n lab "$@"' > ann/stoa; chmod +x ann/stoa
        export KUBECONFIG=~/hosts/kubeconfig PATH=~/ann:$PATH"#,
    ),
    ("scp root@10.0.0.1:", "cp "),
    (
        "ssh root@10.0.0.1 systemctl stop stoa-server",
        "export S1=$(pgrep -P $(cat hosts/pid) -f 'name s1 ') && kill -STOP $S1",
    ),
    (
        "ssh root@10.0.0.1 systemctl start stoa-server",
        "kill -CONT $S1",
    ),
    ("cargo run -p stoa-framework --example ", "examples/"),
    ("cargo run -p stoa-client --example ", "examples/"),
    ("cargo run -- ", "stoa "),
    ("/usr/share/doc/stoa/", "manifests/"),
    ("/var/lib/stoa/", "$PWD/hosts/s1/"),
    ("--image busybox", "--image oci:$PWD/busybox"),
    (
        "--image nginx",
        "--image oci:$PWD/busybox -- sh -c 'trap exit TERM; httpd -f & wait'",
    ),
    (
        "docker build -t shop:dev .",
        "mkdir -p ~/root && cp -r site ~/root && IMAGE_NAME=shop:dev image.sh ~/layout ~/root",
    ),
    ("docker save shop:dev", "tar -C ~/layout -c ."),
];

/// Makes this program follow the tutorial named in the next argument, instead of running tests.
pub(crate) const FOLLOW_FLAG: &str = "--follow";

/// The part of a test that runs inside the namespaces.
pub(crate) fn follow_inside(name: &str) {
    let tutorial = TUTORIALS
        .iter()
        .find(|it| it.name == name)
        .expect("a tutorial's name");
    let has_images = containers::missing_busybox().is_none() && name != UNPRIVILEGED;
    tutorial.run(has_images);
}

pub(crate) fn trials() -> Vec<Trial> {
    let no_namespaces = namespaces::unavailable_reason();
    let has_namespaces = no_namespaces.is_none();
    let no_images = no_namespaces.or_else(containers::missing_busybox);
    let images = no_images.map_or(Prerequisite::none(), Prerequisite::Missing);
    let trial = |tutorial: Tutorial| {
        let name = images.test_name(tutorial.name, "images");
        let name = Prerequisite::program("kubectl").test_name(&name, "kubectl");
        let client = if tutorial.needs_python() {
            Prerequisite::pypi()
        } else if matches!(tutorial.pages, [DEVELOP_PAGE | SLURM_PAGE | PIPELINE_PAGE])
            && matches!(images, Prerequisite::Missing(_))
        {
            images.clone()
        } else {
            Prerequisite::program("curl")
        };
        client.trial(&name, move |_| {
            if has_namespaces {
                tutorial.follow_in_namespaces()
            } else {
                tutorial.run(false)
            }
        })
    };
    TUTORIALS.map(trial).into()
}

impl Tutorial {
    fn needs_python(&self) -> bool {
        self.pages.contains(&PYTHON_PAGE)
    }

    fn follow_in_namespaces(&self) {
        let program = std::env::current_exe().expect("the path of this program");
        let args = [FOLLOW_FLAG, self.name].map(OsString::from);
        let code = namespaces::run_inside(&program, &args).expect("this program can be started");
        assert_eq!(code, Some(0), "the tutorial failed: see above");
    }

    fn run(&self, has_images: bool) {
        let python = self.needs_python().then(Prerequisite::pypi);
        host::run_test(async || self.follow(has_images, python).await);
    }

    async fn follow(&self, has_images: bool, python: Option<Prerequisite>) -> TestResult<()> {
        let (root, mut shell) = (host::repository_root(), ReaderShell::new()?);
        if let Some(Prerequisite::Met(dir)) = python {
            let package = root.join("controllers/framework/python");
            let text = format!(
                "export PATH={}:$PATH PYTHONPATH={}",
                dir.display(),
                package.display()
            );
            let activate = TutorialCommand { text, exit_code: 0 };
            shell.run_block(&[activate], "").await?;
        }
        if has_images {
            let script = root.join("e2e/images/image.sh");
            command::run(&script, &["busybox"], &[], shell.dir(), "")
                .await?
                .ok()?;
        }
        if self.name == UNPRIVILEGED && rustix::process::geteuid().is_root() {
            shell.drop_privileges().await?;
        }
        if let Some(line) = self.cluster {
            shell.start_cluster(line).await?;
        }
        if self.pages == [PIPELINE_PAGE] {
            follow_page(&mut shell, PIPELINE_SETUP.to_owned(), has_images).await?;
        }
        for path in self.pages {
            let text = fs::read_to_string(root.join(path))?;
            let followed = follow_page(&mut shell, text, has_images).await;
            followed.map_err(|error| error.context(path))?;
        }
        let checks = match self.pages {
            [SLURM_PAGE] => Some(SLURM_CHECKS),
            [PIPELINE_PAGE] => Some(PIPELINE_CHECKS),
            _ => None,
        };
        if let Some(text) = checks.map(str::to_owned) {
            shell
                .run_block(&[TutorialCommand { text, exit_code: 0 }], "")
                .await?;
        }
        shell.stop_cluster().await
    }
}

async fn follow_page(shell: &mut ReaderShell, text: String, has_images: bool) -> TestResult<()> {
    let text = REPLACEMENTS
        .iter()
        .fold(text, |text, (from, to)| text.replace(from, to));
    let has_kubectl = command::is_installed("kubectl");
    let can_run = |command: &TutorialCommand| {
        (has_images || !command.text.contains("--image"))
            && (has_kubectl || !command.text.starts_with("kubectl"))
    };
    let mut count = 0;
    for step in page::steps(&text) {
        match step {
            TutorialStep::Save { name, content } => {
                let text = format!("cat > {name} <<'END'\n{content}\nEND");
                let save = TutorialCommand { text, exit_code: 0 };
                shell.run_block(&[save], "").await?;
            }
            TutorialStep::Read { path, part } => {
                let file = fs::read_to_string(host::repository_root().join(&path))?;
                error::ensure(file.contains(&part), || format!("{path} lacks:\n{part}"))?;
            }
            TutorialStep::Run {
                mut commands,
                shown,
            } => {
                commands.retain(|it| !NOT_RUN.iter().any(|start| it.text.starts_with(start)));
                // The rest of a block may depend on a command that this host cannot run.
                let runnable = commands.iter().take_while(|it| can_run(it)).count();
                let shown = if runnable == commands.len() {
                    &shown
                } else {
                    ""
                };
                shell.run_block(&commands[..runnable], shown).await?;
                count += runnable;
            }
        }
    }
    error::ensure(count > 0, || "the page has no commands".to_owned())
}
