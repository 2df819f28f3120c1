//! Runs the README's quickstart command as a new user would.

use std::path::Path;
use std::time::Duration;

use stoa_harness::command::{self, CommandOutput};
use stoa_harness::{TestResult, error, host, process, wait};

async fn up(example: &str) -> TestResult<CommandOutput> {
    let dir = tempfile::Builder::new().prefix("stoa-e2e-up-").tempdir()?;
    let file = host::repository_root()
        .join("manifests/examples")
        .join(example);
    let args = [
        "up",
        "-f",
        &file.display().to_string(),
        "--exit-when-done",
        "--data-dir",
        "data",
    ];
    // As on a new user's host, no other cluster's configuration is visible.
    let env = [
        ("HOME", dir.path().to_path_buf()),
        ("TMPDIR", dir.path().to_path_buf()),
    ];
    let output = command::run(&host::stoa_binary()?, &args, &env, dir.path(), "").await;
    // An idle supervisor exits by itself once it notices that its agent is gone.
    let gone = wait::until(
        "the processes to exit",
        Duration::from_secs(10),
        async || {
            let strays = leftovers(dir.path());
            error::ensure(strays.is_empty(), || format!("left running: {strays:?}"))
        },
    )
    .await;
    process::kill_leftovers(dir.path());
    let output = output?;
    assert!(gone.is_ok(), "{gone:?}\n{output:?}");
    Ok(output)
}

/// Returns the command lines of processes that still use the directory after `stoa up` has exited.
fn leftovers(dir: &Path) -> Vec<String> {
    let entries = std::fs::read_dir("/proc").unwrap().flatten();
    let lines = entries.filter_map(|e| std::fs::read_to_string(e.path().join("cmdline")).ok());
    let name = dir.display().to_string();
    lines
        .filter(|line| line.contains(&name))
        .map(|line| line.replace('\0', " "))
        .collect()
}

#[test]
fn the_quickstart_succeeds_and_prints_its_paths() {
    host::run_test(async || {
        let said = up("quickstart.yaml").await?;
        let all = format!("{}{}", said.stdout, said.stderr);
        said.ok()?;
        for word in [
            "Pending",
            "Finished",
            "deployment/web  is rolled out: 3 of 3",
            "has 3 ready endpoints",
            "kubeconfig",
            "logs",
        ] {
            assert!(all.contains(word), "{word:?} is not in: {all}");
        }
        Ok(())
    });
}

#[test]
fn permanently_failed_task_is_reported_with_its_reason() {
    host::run_test(async || {
        let said = up("fails.yaml").await?.expect_failure()?;
        let file = host::repository_root().join("manifests/examples/fails.yaml");
        let name = first_task(&std::fs::read_to_string(file)?);
        assert!(
            said.contains(&name) && said.contains("Failed"),
            "{name} in {said}"
        );
        assert!(said.contains("exit"), "no reason in {said}");
        Ok(())
    });
}

/// Returns the name of a manifest's first Task, in flow or block style.
fn first_task(text: &str) -> String {
    let task = text.split("kind: Task\n").nth(1).unwrap();
    let name = task.split("name:").nth(1).unwrap().trim_start();
    name.chars()
        .take_while(|c| c.is_ascii_alphanumeric() || *c == '-')
        .collect()
}
