//! Tests that an attached `stoa run` behaves as a command in a pipeline.
//!
//! `STOA_PIPE_BYTES` sets the size of the transfers, and compares their rate with that of `stoa exec`.

use std::fs;
use std::time::Duration;

use stoa_harness::command::{self, CommandOutput};
use stoa_harness::{ClusterConfig, TestCluster, TestResult, error, host, wait};
use tokio::time::Instant;

const TIMEOUT: Duration = Duration::from_secs(300);

/// More than a window, and than a log of these agents keeps.
const DEFAULT_BYTES: u64 = 9_000_000;

/// What any process may hold in memory, whatever passes through it. A debug build's code is part of that.
const MEMORY_MAX_KIB: u64 = 400 << 10;

/// Prints `$1` bytes in which a part that is lost or repeated changes the checksum.
const DATA: &str = "seq 1000000000000 2000000000000 | head -c $1";

#[test]
fn run_is_a_pipe() {
    host::run_test(async || {
        let config =
            ClusterConfig::new(3, 1).agent_flags(&["--log-files", "1", "--log-file-size", "1Mi"]);
        let mut cluster = TestCluster::start(config).await?;
        cluster.wait_agents_ready().await?;
        check_input_of_loops(&cluster).await?;
        check_broken_pipes(&cluster).await?;
        check_later_runs(&cluster).await?;

        let wanted = std::env::var("STOA_PIPE_BYTES").ok();
        let wanted = wanted.map(|text| text.parse::<u64>().expect("STOA_PIPE_BYTES is a number"));
        let bytes = wanted.unwrap_or(DEFAULT_BYTES);
        check_late_reader(&cluster).await?;
        if wanted.is_some() {
            compare_with_exec(&cluster, bytes).await?;
        }
        Box::pin(check_kills(&mut cluster, bytes)).await?;
        cluster.finish();
        Ok(())
    });
}

/// Returns a script's future, which does not borrow the cluster. The script can call `stoa` and `data`.
fn shell(
    cluster: &TestCluster,
    server: &str,
    script: &str,
) -> impl Future<Output = TestResult<CommandOutput>> + use<> {
    let root = cluster.root().to_owned();
    let kubeconfig = cluster.kubeconfig(server);
    let script =
        format!("exec </dev/null; stoa() {{ \"$STOA\" \"$@\"; }}; data() {{ {DATA}; }}\n{script}");
    async move {
        let env = [
            ("KUBECONFIG", kubeconfig),
            ("HOME", root.clone()),
            ("STOA", host::stoa_binary()?),
        ];
        command::run("bash".as_ref(), &["-c", &script], &env, &root, "").await
    }
}

/// Checks the words that each script prints, and a part of its standard error.
async fn expect(cluster: &TestCluster, cases: &[(&str, &str, &str)]) -> TestResult<()> {
    for (script, words, note) in cases {
        let output = shell(cluster, "s1", script).await?;
        let found: Vec<_> = output.stdout.split_whitespace().collect();
        assert_eq!(found.join(" "), *words, "{script}: {}", output.stderr);
        assert!(output.stderr.contains(note), "{script}: {}", output.stderr);
    }
    Ok(())
}

async fn check_input_of_loops(cluster: &TestCluster) -> TestResult<()> {
    let cases = [
        ("seq 5 | stoa run -- wc -l", "5", ""),
        (
            "seq 2 | while read n; do stoa run -- echo $n; done",
            "1 2",
            "",
        ),
        (
            "seq 2 >list; while read n; do stoa run -- echo $n; done <list",
            "1 2",
            "",
        ),
        (
            "seq 3 | { stoa run -- sh -c 'read n; echo got $n'; cat; }",
            "got 1 2 3",
            "",
        ),
        (
            "{ stoa run -- sh -c 'read n; echo got $n'; cat; } <list",
            "got 1 2",
            "",
        ),
        ("mkfifo idle; stoa run -- echo done <>idle", "done", ""),
        (
            "seq 2 | { stoa run -d -- true >&2; cat; }",
            "1 2",
            "gets no standard input",
        ),
    ];
    expect(cluster, &cases).await
}

async fn check_broken_pipes(cluster: &TestCluster) -> TestResult<()> {
    let cases = [
        ("yes | stoa run -- head -1", "y", ""),
        (
            "stoa run yes -- yes | head -1; echo ${PIPESTATUS[0]}",
            "y 141",
            "",
        ),
        (
            "stoa wait task/yes --for jsonpath={.status.state}=Killed >&2; echo $?",
            "0",
            "",
        ),
        (
            "stoa run -- echo lost >/dev/full; echo $?",
            "1",
            "No space left",
        ),
    ];
    expect(cluster, &cases).await
}

async fn check_later_runs(cluster: &TestCluster) -> TestResult<()> {
    let twice = "stoa run --restart on-failure -- sh -c 'wc -l; [ $STOA_ATTEMPT = 1 ]'";
    let rerun = |name: &str, command: &str, goal: &str| {
        format!(
            "seq 2 | stoa run {name} -- sh -c '[ $STOA_ATTEMPT = 1 ] && {command}'
            stoa rerun {name} >&2 && stoa wait task/{name} --for {goal} >&2; echo $?"
        )
    };
    let cases = [
        (&*format!("{twice} <list; echo $?"), "2 2 0", ""),
        (
            &format!("seq 2 | {twice}; echo $?"),
            "2 1",
            "already consumed",
        ),
        (
            &rerun("reads", "wc -l", "jsonpath={.status.reason}=InputLost"),
            "0",
            "",
        ),
        (
            &rerun("writes", "seq 1000000", "condition=Complete"),
            "0",
            "",
        ),
    ];
    expect(cluster, &cases).await
}

/// The reader starts once the log has been rotated. Only the pipe then has all of the output.
async fn check_late_reader(cluster: &TestCluster) -> TestResult<()> {
    let late = format!(
        "stoa run late -- sh -c '{DATA}' - {DEFAULT_BYTES} | {{
            until stoa logs late 2>&1 >/dev/null | grep -q 'is missing'; do sleep 0.1; done
            stoa get task/late -o jsonpath='{{.status.state}} '
            cmp - <(data {DEFAULT_BYTES})
        }}; echo ${{PIPESTATUS[*]}}"
    );
    let cases = [
        (&*late, "Running 0 0", ""),
        (
            "stoa logs late >log; echo $?; grep -c '[^0-9]' log",
            "1 0",
            "the beginning of stdout is missing",
        ),
        ("stoa logs late --tail 2 >/dev/null; echo $?", "0", ""),
    ];
    expect(cluster, &cases).await
}

async fn compare_with_exec(cluster: &TestCluster, bytes: u64) -> TestResult<()> {
    let start = format!(
        "stoa run host -d -- sleep 10000 >&2 && stoa wait task/host --for jsonpath={{.status.state}}=Running >&2
        data {bytes} | cksum"
    );
    let checksum = shell(cluster, "s1", &start).await?.ok()?;
    for (direction, script) in [
        (
            "output",
            format!("set -o pipefail; stoa VERB -- sh -c '{DATA}' - {bytes} | cksum"),
        ),
        ("input", format!("data {bytes} | stoa VERB -- cksum")),
    ] {
        let mut rates = Vec::new();
        for verb in ["run", "exec -i host"] {
            let started = Instant::now();
            let output = shell(cluster, "s1", &script.replace("VERB", verb)).await?;
            assert_eq!(output.ok()?, checksum, "{direction} of {verb}");
            rates.push(bytes / 1_000 / u64::try_from(started.elapsed().as_millis()).unwrap());
        }
        eprintln!("{direction} in MB/s, of run and of exec: {rates:?}");
        assert!(2 * rates[0] >= rates[1]);
    }
    cluster.stoa(&["delete", "task/host"]).await?.ok().map(drop)
}

/// Sends data to `cat` and back, and kills the agent and then the leader, which relays it.
async fn check_kills(cluster: &mut TestCluster, bytes: u64) -> TestResult<()> {
    let leader = cluster.leader().await?;
    let script = format!(
        "await() {{ until [ -e $1 ]; do sleep 0.05; done; }}
        part() {{ data {}; }}
        {{ part; : >first; part; await first-done; : >second; part; await second-done
           grep VmHWM /proc/$(cat client)/status >memory; }} |
            sh -c 'echo $$ >client; exec \"$STOA\" run -- sh -c \"cat && grep VmHWM /proc/\\$PPID/status >&2\"' |
            cmp - <(part; part; part); echo ${{PIPESTATUS[*]}}",
        bytes / 3
    );
    let transfer = shell(cluster, &leader, &script);
    let kills = async {
        for (step, victim) in [("first", "a1"), ("second", &leader)] {
            let reached = cluster.root().join(step);
            wait::until(step, TIMEOUT, async || {
                error::ensure(reached.exists(), String::new)
            })
            .await?;
            check_memory(
                victim,
                &fs::read_to_string(format!("/proc/{}/status", cluster.pid(victim)?))?,
            );
            cluster.kill(victim).await?;
            cluster.restart(victim)?;
            fs::write(cluster.root().join(format!("{step}-done")), "")?;
        }
        TestResult::Ok(())
    };
    let (output, ()) = tokio::try_join!(transfer, kills)?;
    assert_eq!(output.stdout, "0 0 0\n", "{}", output.stderr);
    check_memory("the supervisor", &output.stderr);
    check_memory(
        "the client",
        &fs::read_to_string(cluster.root().join("memory"))?,
    );
    Ok(())
}

/// `status` has the line `VmHWM` of a process.
fn check_memory(process: &str, status: &str) {
    let mut words = status
        .split_whitespace()
        .skip_while(|word| *word != "VmHWM:");
    let kib: u64 = words.nth(1).unwrap().parse().unwrap();
    eprintln!("peak memory of {process}: {} MiB", kib >> 10);
    assert!(kib < MEMORY_MAX_KIB, "{process}");
}
