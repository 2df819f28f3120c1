//! Tests the output and exit code of waiting commands for every way in which a workload can end.

use std::path::Path;
use std::time::{Duration, Instant};

use super::{CliOutput, UpProcess, eventually, piped, run};

/// The timeout of every wait here. A decided result must be reported long before it.
const TIMEOUT: Duration = Duration::from_secs(60);

const FRAMEWORK: &str = "\
{apiVersion: stoa.dev/v1, kind: ResourcePool, metadata: {name: p}, spec: {}}
---
{apiVersion: stoa.dev/v1, kind: Framework, metadata: {name: f}, spec: {pool: p}}
";

/// The Job waits for the end of a deleted Pod. By default, a race decides whether it sees that end.
fn job(name: &str, script: &str, annotations: &str) -> String {
    let container = format!("{{name: c, command: [sh, -c, {script:?}]}}");
    format!(
        "apiVersion: batch/v1\nkind: Job\nmetadata: {{name: {name}, annotations: {{{annotations}}}}}\n\
         spec:\n  podReplacementPolicy: Failed\n  template:\n    metadata: {{annotations: {{stoa.dev/pool: p}}}}\n    \
         spec: {{runtimeClassName: process, restartPolicy: Never, containers: [{container}]}}\n"
    )
}

fn task(name: &str, script: &str, more: &str) -> String {
    format!(
        "apiVersion: stoa.dev/v1\nkind: Task\nmetadata: {{name: {name}}}\n\
         spec: {{framework: f, command: [sh, -c, {script:?}], resources: {{cpus: \"0.1\"}}{more}}}\n"
    )
}

fn group(name: &str, scripts: &[(&str, &str)]) -> String {
    let members = scripts.iter().map(|(member, script)| {
        format!(
            "  - name: {member}\n    spec: {{command: [sh, -c, {script:?}], resources: {{cpus: \"0.1\"}}}}\n"
        )
    });
    format!(
        "apiVersion: stoa.dev/v1\nkind: TaskGroup\nmetadata: {{name: {name}}}\n\
         spec:\n  framework: f\n  tasks:\n{}",
        members.collect::<String>()
    )
}

/// Runs a command that must finish before the timeout, and checks its exit code and output.
fn expect(dir: &Path, line: &str, input: &str, code: i32, word: &str) -> CliOutput {
    let line = format!("{line} --timeout {}s", TIMEOUT.as_secs());
    let start = Instant::now();
    let said = piped(dir, &line, input);
    let all = format!("{}{}", said.out, said.err);
    assert_eq!(said.code, Some(code), "{line}\n{input}: {all}");
    assert!(
        all.contains(word),
        "{line}\n{input}: {word:?} is not in: {all}"
    );
    assert!(start.elapsed() < TIMEOUT / 2, "{line} took its time: {all}");
    said
}

#[test]
fn exit_code_reflects_the_workload_result() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let up = UpProcess::start(dir);
    assert_eq!(piped(dir, "apply -f -", FRAMEWORK).code, Some(0));
    check_finished_tasks(dir);
    check_killed_and_deleted(dir);
    check_updated_tasks(dir);
    check_groups(dir);
    check_run_command(dir);
    check_dependants(dir);
    check_changed_pipeline(dir);
    check_rerun_chain(dir);
    check_interrupted_job(dir);
    assert_eq!(up.interrupt(), Some(0));
}

/// Tasks that finish on their own: `apply --wait`, and a later `wait`.
fn check_finished_tasks(dir: &Path) {
    let mark = dir.join("mark");
    let second = format!("test -e {0} || {{ touch {0}; exit 1; }}", mark.display());
    let retried = ", restartPolicy: OnFailure, retry: {maxAttempts: 3, backoff: 10ms}";
    let spent = ", restartPolicy: OnFailure, retry: {maxAttempts: 2, backoff: 10ms}";
    for (name, script, more, code, word) in [
        ("good", "true", "", 0, "1 Finished"),
        ("bad", "exit 3", "", 1, "code 3"),
        ("second", &*second, retried, 0, "1 Finished"),
        ("spent", "exit 4", spent, 1, "code 4"),
    ] {
        let manifest = task(name, script, more);
        expect(dir, "apply -f - --wait", &manifest, code, word);
        let line = format!("wait task/{name} --for=condition=Complete");
        expect(dir, &line, "", code, if code == 0 { "met" } else { word });
    }
}

/// `stoa run` prints the task's output and exits with its code. The pool and framework do not exist
/// beforehand.
fn check_run_command(dir: &Path) {
    let script = dir.join("job.sh");
    std::fs::write(&script, "echo out; echo err >&2; exit ${CODE:-0}").unwrap();
    let script = script.display();
    let said = run(dir, &format!("run job -e CODE=7 -- sh {script}"));
    assert_eq!((said.code, &*said.out), (Some(7), "out\n"), "{}", said.err);
    assert!(said.err.lines().any(|line| line == "err"), "{}", said.err);
    let said = run(dir, &format!("run --rm -- sh {script}"));
    assert_eq!((said.code, &*said.out), (Some(0), "out\n"), "{}", said.err);
    let said = run(dir, "run later -d -- true");
    assert_eq!((said.code, &*said.out), (Some(0), "task/later\n"));
    let said = run(dir, "run job -- true");
    assert_eq!(said.code, Some(1), "the name is taken: {}", said.err);
}

fn check_killed_and_deleted(dir: &Path) {
    let kill = |name: &str| {
        let line = format!("patch task/{name} -p {{\"spec\":{{\"killed\":true}}}}");
        assert_eq!(run(dir, &line).code, Some(0), "{line}");
        let line = format!("wait task/{name} --for=condition=Complete");
        expect(dir, &line, "", 1, "Killed");
    };
    let large = task("large", "true", "").replace("0.1", "5000");
    assert_eq!(piped(dir, "apply -f -", &large).code, Some(0));
    kill("large");
    let long = task("long", "exec sleep 600", "");
    assert_eq!(piped(dir, "apply -f -", &long).code, Some(0));
    expect(
        dir,
        "wait task/long --for=jsonpath={.status.state}=Running",
        "",
        0,
        "met",
    );
    kill("long");

    let gone = task("gone", "exec sleep 600", "");
    assert_eq!(piped(dir, "apply -f -", &gone).code, Some(0));
    std::thread::scope(|scope| {
        let line = "wait task/gone --for=condition=Complete";
        let waits = scope.spawn(|| expect(dir, line, "", 3, "gone"));
        eventually(dir, "get task gone", "Running");
        assert_eq!(run(dir, "delete task/gone").code, Some(0));
        waits.join().unwrap();
    });
}

/// An update reports its effect, and a wait then waits for the new run.
fn check_updated_tasks(dir: &Path) {
    let version = |n: u32| task("report", &format!("echo version {n}"), "");
    expect(dir, "apply -f - --wait", &version(1), 0, "created");
    let again = "task.stoa.dev/report configured; it runs again";
    expect(dir, "apply -f - --wait", &version(2), 0, again);
    assert_eq!(run(dir, "logs report").out, "version 2\n");

    let service = |n: u32| task("service", &format!("echo version {n}; exec sleep 600"), "");
    assert_eq!(piped(dir, "apply -f -", &service(1)).code, Some(0));
    eventually(dir, "logs service", "version 1");
    let dry = piped(dir, "apply -f - --dry-run=server", &service(2));
    let would = "configured (server dry run); its process would be replaced";
    assert!(dry.out.contains(would), "{}{}", dry.out, dry.err);
    let differs = piped(dir, "diff -f -", &service(2));
    assert!(differs.err.contains("would be replaced"), "{}", differs.err);
    let real = piped(dir, "apply -f -", &service(2));
    assert!(
        real.out.contains("configured; its process is replaced"),
        "{}",
        real.out
    );
    eventually(dir, "logs service", "version 2");
}

/// The tasks `good` and `bad` have ended.
fn check_dependants(dir: &Path) {
    let handlers = [
        task("handler", "true", ", after: {failure: [good]}"),
        task("cleanup", "true", ", after: {success: [handler]}"),
        group("handlers", &[("a", "true")]) + "  after: {failure: [task/good]}\n",
    ];
    expect(
        dir,
        "apply -f - --wait",
        &handlers.join("---\n"),
        0,
        "3 not started",
    );
    let never = "cannot start: task/bad can no longer succeed";
    let next = task("next", "true", ", after: {success: [bad]}");
    expect(dir, "apply -f - --wait", &next, 1, never);
    expect(dir, "wait task/next --for=condition=Complete", "", 1, never);
    let queue = run(dir, "queue --pool p -o wide").out;
    let has = |words: [&str; 3]| {
        queue
            .lines()
            .any(|row| words.iter().all(|it| row.contains(it)))
    };
    assert!(has(["task/next ", "unknown", never]), "{queue}");
    assert!(
        has(["taskgroup/handlers ", "cpus 0.1", "NotNeeded"]),
        "{queue}"
    );
    assert_eq!(run(dir, "queue --pool other").out, "");
}

/// The file has the last step first, and the middle one does not change.
fn check_changed_pipeline(dir: &Path) {
    let file = |command: &str| {
        let steps = [
            task("step-3", command, ", after: {success: [step-2]}"),
            task("step-2", "true", ", after: {success: [step-1]}"),
            task("step-1", command, ""),
        ];
        steps.join("---\n")
    };
    expect(dir, "apply -f - --wait", &file("true"), 0, "3 Finished");
    let warning = "step-2 does not run again";
    expect(dir, "apply -f - --wait", &file("exit 3"), 1, warning);
    let never = "cannot start: task/step-2 can no longer succeed";
    expect(
        dir,
        "wait task/step-3 --for=condition=Complete",
        "",
        1,
        never,
    );
}

/// A wait for the last step follows each rerun of the first. `wait::blocked` tests each order.
fn check_rerun_chain(dir: &Path) {
    let mended = dir.join("mended");
    let chain = [
        task("link-1", &format!("test -e {}", mended.display()), ""),
        job("link-2", "true", "stoa.dev/after-success: task/link-1"),
        task("link-3", "true", ", after: {success: [job/link-2]}"),
        job("link-4", "true", "stoa.dev/after-success: task/link-3"),
    ];
    let never = "cannot start: task/link-3 can no longer succeed";
    expect(dir, "apply -f - --wait", &chain.join("---\n"), 1, never);

    let wait = "wait job/link-4 --for=condition=Complete";
    assert_eq!(run(dir, "rerun link-1").code, Some(0));
    expect(dir, wait, "", 1, never);

    std::fs::write(mended, "").unwrap();
    assert_eq!(run(dir, "rerun link-1").code, Some(0));
    expect(dir, wait, "", 0, "condition met");
}

/// A Job's Pod saves a checkpoint on SIGTERM, and exits with 0.
fn check_interrupted_job(dir: &Path) {
    let model = dir.join("model");
    let model = model.display();
    let script = format!(
        "trap 'echo half >{model}; exit 0' TERM; \
         test -e {model} || {{ echo began; sleep 600 & wait; }}; echo whole >{model}"
    );
    let check = format!("grep whole {model}");
    let steps = [
        job("train", &script, ""),
        task("publish", &check, ", after: {success: [job/train]}"),
    ];
    assert_eq!(piped(dir, "apply -f -", &steps.join("---\n")).code, Some(0));
    eventually(dir, "logs job/train", "began");

    let deleted = run(dir, "delete pods -l job-name=train --wait=false");
    assert_eq!(deleted.code, Some(0), "{}", deleted.err);

    let wait = "wait task/publish --for=condition=Complete";
    expect(dir, wait, "", 0, "condition met");
    let counts = "get job/train -o jsonpath={.status.failed},{.status.succeeded}";
    assert_eq!(run(dir, counts).out.trim(), "1,1");
}

fn check_groups(dir: &Path) {
    let good = group("good-group", &[("a", "true"), ("b", "true")]);
    expect(dir, "apply -f - --wait", &good, 0, "2 Finished");
    let bad = group("bad-group", &[("a", "true"), ("b", "exit 5")]);
    expect(dir, "apply -f - --wait", &bad, 1, "code 5");
    expect(
        dir,
        "wait taskgroup/bad-group --for=condition=Complete",
        "",
        1,
        "Failed",
    );
    // One of its task names is already taken.
    expect(
        dir,
        "apply -f - --wait",
        &task("shop-load", "true", ""),
        0,
        "1 Finished",
    );
    let shop = group("shop", &[("load", "true")]);
    expect(
        dir,
        "apply -f - --wait",
        &shop,
        1,
        "taskgroup/shop: its tasks cannot be created",
    );
    let reason = run(dir, "why taskgroup/shop");
    assert!(reason.out.contains("Created=False"), "{}", reason.out);
}
