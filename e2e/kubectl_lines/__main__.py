"""Runs seeded command lines through kubectl and stoa, and compares stored objects, success and the output of -o.

Each seed is one line, with empty, repeated and conflicting values among its arguments. Both programs run it on the same
objects, which are restored after each. Status, field managers and generated values such as UIDs and times are ignored.

A line fails if stoa changes an object that kubectl leaves alone. Any other
difference needs a row in docs/reference/kubectl.md, and a predicate with the same id in judge.py. A failure prints both
results and the command that repeats it. The system tier runs 100 lines.

The servers have no agents, so logs, exec and cp are not covered. A cluster given with --kubeconfig must be new and
disposable, because lines use --all and -A.
"""
import argparse
import difflib
import json
import shlex
import sys
import tempfile
import textwrap
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

from cluster import Cluster
from generator import generate
from judge import Comparison, check_page
from options import program, seed_range
from runner import Result, Runner

sys.path.append(str(Path(__file__).resolve().parent.parent / "trials"))
from local_cluster import single_server

# The fixture's agent sends no heartbeats, and nothing reads the server's records.
SERVER_FLAGS = ["--agent-timeout=24h", "--audit-log-path=off", "--usage-history-bytes=0", "--snapshot-interval=0"]
EXCERPT_CHARS = 600
DIFF_LINES = 40


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python3 e2e/kubectl_lines", description=__doc__)
    parser.add_argument("stoa", type=program)
    parser.add_argument("--kubectl", type=program, default="kubectl", metavar="PATH")
    parser.add_argument("--seeds", type=seed_range, default="0..100", metavar="FROM..TO", help="TO is not included")
    parser.add_argument("--jobs", type=int, default=1, metavar="N", help="lines at a time, each on a server of its own")
    parser.add_argument("--kubeconfig", type=Path, metavar="FILE", help="a new, disposable cluster without agents")
    options = parser.parse_args()
    if options.jobs < 1 or (options.kubeconfig and options.jobs > 1):
        parser.error("--jobs must be at least 1, and 1 with --kubeconfig: a line needs a whole cluster")
    return options


def describe(comparison: Comparison) -> str:
    """Returns the line's input, both results, and a diff of the output and of the objects that both programs changed."""
    shared = comparison.kubectl.changes.keys() & comparison.stoa.changes.keys()
    both_succeeded = comparison.kubectl.code == comparison.stoa.code == 0

    def details(result: Result) -> list[str]:
        stored = {"/".join(key): result.changes[key] for key in shared}
        return json.dumps({"stored": stored, "output": both_succeeded and result.output}, indent=1, sort_keys=True).splitlines()

    rows = comparison.line.manifests.splitlines() if {("-f", "in.yaml"), ("-f", "-")} & set(comparison.line.flags) else []
    for name, result in (("kubectl", comparison.kubectl), ("stoa", comparison.stoa)):
        changes = [f"{'wrote' if value else 'deleted'} {'/'.join(key)}" for key, value in result.changes.items()]
        rows.append(f"{name}: exit code {result.code}, {', '.join(changes) or 'changed nothing'}")
        rows += [f"  {stream}: {text[:EXCERPT_CHARS]!r}" for stream, text in (("out", result.stdout), ("err", result.stderr)) if text]
    diff = difflib.unified_diff(details(comparison.kubectl), details(comparison.stoa), "kubectl", "stoa", n=1, lineterm="")
    return textwrap.indent("\n".join(rows + list(diff)[:DIFF_LINES]), "  ")


def run_seed(options: argparse.Namespace, runner: Runner, seed: int) -> tuple[str, str]:
    """Returns the verb and the outcome, and prints a failure."""
    line = generate(seed)
    title = f"seed {seed}: {shlex.join(line.arguments())}"
    repeat = shlex.join(["python3", sys.argv[0], options.stoa, "--kubectl", options.kubectl, "--seeds", f"{seed}..{seed + 1}"])
    try:
        comparison = Comparison(line, runner.run(options.kubectl, line), runner.run(options.stoa, line))
    except Exception as error:
        error.add_note(f"{title}\n  repeat: {repeat}")
        raise
    outcome = comparison.outcome()
    if outcome.startswith("FAILED") or len(options.seeds) == 1:
        print(f"{outcome} {title}\n{describe(comparison)}\n  repeat: {repeat}\n", flush=True)
    return line.verb.split()[0], outcome


def run_job(options: argparse.Namespace, seeds: range) -> list[tuple[str, str]]:
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        kubeconfig = options.kubeconfig or directory / "server/kubeconfig"
        if not options.kubeconfig:
            stack.enter_context(single_server(options.stoa, kubeconfig.parent, *SERVER_FLAGS))
        runner = Runner(options.kubectl, Cluster(options.kubectl, kubeconfig, directory))
        return [run_seed(options, runner, seed) for seed in seeds]


def main() -> int:
    options = parse_options()
    check_page()
    with ThreadPoolExecutor(options.jobs) as pool:
        jobs = [pool.submit(run_job, options, options.seeds[index :: options.jobs]) for index in range(options.jobs)]
        outcomes = [outcome for job in jobs for outcome in job.result()]
    for row in [*sorted({verb for verb, _ in outcomes}), "total"]:
        counts = Counter(outcome for verb, outcome in outcomes if row in (verb, "total"))
        print(f"{row:9}{counts.total():5}  " + ", ".join(f"{outcome} {count}" for outcome, count in counts.most_common()))
    failures = sum(outcome.startswith("FAILED") for _, outcome in outcomes)
    print(f"{failures} of {len(outcomes)} lines failed")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
