//! Tests Slurm scripts on a cluster: their context, Slurm's commands, reruns, and arrays.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Stdio;

use super::{UpProcess, captured, piped, run, stoa};

const SCRIPT: &str = "#SBATCH -o out-%a
cd /; cd $SLURM_SUBMIT_DIR
echo $((SLURM_JOB_ID)) >>ids
echo ${SLURM_ARRAY_JOB_ID:-} ${SLURM_ARRAY_TASK_STEP:-} ${SLURM_MEM_PER_NODE:-}
test -e go";

/// Returns the standard error of a command that must exit with `code`.
fn expect(dir: &Path, line: &str, code: i32) -> String {
    let output = run(dir, line);
    assert_eq!(output.code, Some(code), "{line}: {}", output.err);
    output.err
}

#[test]
fn scripts_get_slurms_context_or_do_not_start() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let up = UpProcess::start(dir);
    check_job_ids_and_reruns(dir);
    check_context(dir);
    check_srun(dir);
    check_unsupported_calls(dir);
    check_requeue(dir);
    check_forbidden_array(dir);
    check_array_results(dir);
    assert!(expect(dir, "run plain -d -- true", 0).contains("stoa cp plain:."));
    assert_eq!(expect(dir, "run -d -w / -- true", 0), "");
    assert_eq!(up.interrupt(), Some(0));
}

fn check_job_ids_and_reruns(dir: &Path) {
    let read = |name: &str| fs::read_to_string(dir.join(name)).unwrap();
    fs::write(dir.join("job.sh"), SCRIPT).unwrap();
    fs::write(dir.join("wider.sh"), "#SBATCH -c 2").unwrap();
    expect(dir, "run one --rm --script job.sh", 1);
    expect(dir, "wait task/one --for=delete --timeout 0s", 0);
    expect(dir, "run one --script job.sh", 1);
    expect(dir, "run many --script job.sh --array 1-3:2 --mem 64Mi", 1);

    assert!(expect(dir, "rerun one --script wider.sh", 1).contains("--cpus-per-task"));
    fs::write(dir.join("go"), "").unwrap();
    expect(dir, "rerun one many --script job.sh --mem 96Mi", 0);
    expect(
        dir,
        "wait task/one job/many --for=condition=Complete --timeout 60s",
        0,
    );

    // Of seven runs, three repeated an earlier one.
    let ids = read("ids");
    assert_eq!(ids.lines().count(), 7, "{ids}");
    assert_eq!(BTreeSet::from_iter(ids.lines()).len(), 4, "{ids}");
    assert_eq!(read("out-1"), read("out-3"));
    assert!(read("out-1").ends_with(" 2 96\n"));
}

/// Runs a script, with `SECRET` among the submitter's variables.
fn submit(dir: &Path, flags: &str, script: &str) -> super::CliOutput {
    fs::write(dir.join("it.sh"), script).unwrap();
    let mut command = stoa(dir, &format!("run {flags} --script it.sh"));
    command
        .env("SECRET", "s3cret $$ $(HOME)")
        .env("SLURM_NTASKS", "9");
    captured(&command.stdin(Stdio::null()).output().unwrap())
}

fn check_context(dir: &Path) {
    let script = "echo \"$SECRET|$SLURM_NTASKS\"";
    for (flags, expected) in [
        ("all", "s3cret $$ $(HOME)|\n"),
        ("--export=NONE", "|\n"),
        ("-e SECRET=other", "other|\n"),
    ] {
        assert_eq!(submit(dir, flags, script).out, expected, "{flags}");
    }
    let manifest = submit(dir, "--dry-run", script).out;
    let stored = run(dir, "get task all -o yaml").out;
    assert!(!manifest.contains("s3cret") && !stored.contains("s3cret"));
    assert!(
        piped(dir, "create -f -", &manifest)
            .err
            .contains("--export=NONE")
    );

    fs::write(dir.join("a$$.sh"), "basename $0").unwrap();
    assert_eq!(run(dir, "run --script a$$.sh").out, "a$$.sh\n");

    // Any member of a job on several hosts may be the last to open the file.
    fs::write(dir.join("shared"), "first\n").unwrap();
    submit(
        dir,
        "-e SLURM_JOB_NUM_NODES=2",
        "#SBATCH -o shared\necho last",
    );
    assert_eq!(
        fs::read_to_string(dir.join("shared")).unwrap(),
        "first\nlast\n"
    );

    let missing = submit(dir, "lost -w missing", "true");
    assert_ne!(missing.code, Some(0));
    let reason = run(dir, "why task/lost").out;
    assert!(
        reason.contains(&dir.join("missing").display().to_string()),
        "{reason}"
    );

    let ordered = submit(
        dir,
        "",
        "#SBATCH -o logs/both\necho 1; echo 2 >&2; wc -l <logs/both",
    );
    assert_eq!(ordered.out, "1\n2\n2\n");
    assert_eq!(
        fs::read_to_string(dir.join("logs/both")).unwrap(),
        ordered.out
    );
    assert_eq!(
        submit(dir, "", "#SBATCH -o /dev/full\necho 1").code,
        Some(1)
    );
}

fn check_srun(dir: &Path) {
    // The flag overrides the CPUs, so that the job fits on any host. `mkdir` fails if three steps run at once.
    let script = "#SBATCH -n2
        echo in | srun -l sh -c 'read word; echo $word $SLURM_PROCID/$SLURM_NTASKS' | sort
        srun sh -c 'exit $((SLURM_PROCID + 3))'; echo $?
        for n in 1 2 3 4 5 6; do
          srun -n1 sh -c 'for d in a b; do mkdir $d 2>/dev/null && { sync -d .; rmdir $d; exit; }; done; echo crowded' &
        done; wait";
    let output = submit(dir, "--cpus 0.1", script);
    assert_eq!(output.out, "0: in 0/2\n1: in 1/2\n4\n", "{}", output.err);
}

fn check_unsupported_calls(dir: &Path) {
    for (call, cause) in [
        (
            "env -i $(command -v sbatch) next.sh || true",
            "sbatch: a job cannot",
        ),
        (
            "trap 'exit 0' EXIT; srun -n2 true",
            "srun: the step needs 2 CPUs",
        ),
    ] {
        let output = submit(dir, "", &format!("{call}\ntouch went-on"));
        assert!(
            output.code != Some(0) && output.err.contains(cause),
            "{call}: {}",
            output.err
        );
    }
    assert!(!dir.join("went-on").exists());
}

fn check_requeue(dir: &Path) {
    let script = "#SBATCH -o run-%a
        [ $SLURM_RESTART_COUNT ] && { echo run $SLURM_RESTART_COUNT; exit; }
        scontrol requeue $SLURM_JOB_ID";
    assert_eq!(submit(dir, "", script).out, "run 1\n");
    assert_eq!(submit(dir, "--array 5", script).code, Some(0));
    assert_eq!(fs::read_to_string(dir.join("run-5")).unwrap(), "run 1\n");
    let forbidden = submit(
        dir,
        "",
        "#SBATCH --no-requeue\nscontrol requeue $SLURM_JOB_ID",
    );
    assert!(forbidden.err.contains("--no-requeue"), "{}", forbidden.err);
}

fn check_forbidden_array(dir: &Path) {
    let limits = "
{apiVersion: v1, kind: Namespace, metadata: {name: small}}
---
{apiVersion: v1, kind: LimitRange, metadata: {name: l, namespace: small}, spec: {limits: [{type: Container, max: {memory: 1Gi}}]}}
---
{apiVersion: v1, kind: ResourceQuota, metadata: {name: q, namespace: small}, spec: {hard: {pods: '0'}}}";
    assert_eq!(piped(dir, "apply -f -", limits).code, Some(0));

    let refused = run(dir, "run -n small -d --array 1 --mem 2Gi -- true");
    assert!(
        refused.code != Some(0) && refused.err.contains("1Gi"),
        "{}",
        refused.err
    );
    expect(dir, "run -n small -d --array 1 --mem 1Gi -- true", 0);
}

fn check_array_results(dir: &Path) {
    let script =
        "echo $SLURM_ARRAY_TASK_ID | tee $STOA_SANDBOX/result; [ $SLURM_ARRAY_TASK_ID -gt 22 ]";
    let ended = submit(dir, "sweep --array 1-101%2", script);
    assert_eq!(ended.code, Some(1), "{}", ended.err);
    let lines = Vec::from_iter(ended.out.lines());
    assert!(
        lines[0].starts_with("job/sweep: 79 of 101 succeeded, 22 failed"),
        "{}",
        ended.out
    );
    assert!(lines[2].starts_with("sweep_1 "), "{}", ended.out);
    assert_eq!(lines[22..], ["and 2 more; see `stoa runs sweep`"]);
    assert!(!ended.err.contains('\r'), "no progress without a terminal");

    for (line, expected) in [
        ("logs sweep_7", "7\n"),
        ("logs sweep_7 --attempt 0 --prefix", "[sweep_7] 7\n"),
        ("logs -f sweep_1,100", "[sweep_1] 1\n[sweep_100] 100\n"),
        (
            "runs sweep_22-23 -o jsonpath={.items[*].state}",
            "Failed Finished",
        ),
    ] {
        assert_eq!(run(dir, line).out, expected, "{line}");
    }
    assert_eq!(run(dir, "logs job/sweep").out.lines().count(), 1);
    assert_eq!(run(dir, "runs sweep --no-headers").out.lines().count(), 101);
    let all = run(dir, "runs").out;
    assert!(
        all.contains("79 indexes") && !all.contains("sweep_"),
        "{all}"
    );

    expect(dir, "cp sweep_7:result seventh", 0);
    assert_eq!(fs::read_to_string(dir.join("seventh")).unwrap(), "7\n");
    expect(dir, "cp seventh sweep_7:result", 1);
    expect(dir, "cp sweep_7-8:result several", 1);
    expect(dir, "logs sweep_7 --previous", 1);
    expect(dir, "logs sweep_102", 3);
    assert!(expect(dir, "exec sweep_7 -- true", 1).contains("not running"));
}
