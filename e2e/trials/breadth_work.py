"""The sections of breadth.py whose work runs on the real agent."""
import shlex
import sys
from pathlib import Path

from breadth_run import OperationError, Run
from local_cluster import IMAGE_SCRIPT, Json
from mesos_client import MesosClient, scalars

PACKAGE = Path(__file__).resolve().parents[2] / "controllers/framework/python"
PYTHON = f"PYTHONPATH={shlex.quote(str(PACKAGE))} {shlex.quote(sys.executable)} -B"
MB = 1_000_000

MAP = """
import sys
from stoa_framework import Executor
count = int(sys.argv[1])
with Executor(cpus=1, mem="128Mi", python="/usr/bin/python3") as pool:
    sys.exit(list(pool.map(abs, range(count), chunksize=50)) != list(range(count)))
"""

SCHEDULER = """
import sys
from stoa_framework import Driver, Scheduler
class BestFit(Scheduler):
    def schedule(self, round):
        for unit in round.pending:
            if not unit.best_fit(round.offers):
                break
        if sum(task.state == "Finished" for task in round.tasks.values()) == int(sys.argv[1]):
            round.finish()
Driver("mine").run(BestFit())
"""


def short_tasks(run: Run, count: int, framework: str) -> list[Json]:
    def task(number: int) -> Json:
        metadata = {"name": f"{run.word()}-{number}", "labels": {"by": framework}}
        spec = {"framework": framework, "command": ["echo", run.word()], "resources": {"cpus": "1", "mem": "32Mi"}}
        return {"apiVersion": "stoa.dev/v1", "kind": "Task", "metadata": metadata, "spec": spec}

    return [task(number) for number in range(count)]


def streams(run: Run) -> None:
    """Logs of 4 or 40 MB, files of 20 or 200 MB, and trees of 500 or 5,000 files."""
    text = f"yes {' '.join(run.word() for _ in range(10))} | head -c {run.size(4 * MB)}"
    run.command("stoa run --rm -- true")
    run.command("stoa run talk -- sh -c PRINT", PRINT=shlex.quote(text))
    run.near_and_far("stoa logs talk")
    for flag in "--tail 10", "--timestamps":
        run.command(f"stoa logs talk {flag}")

    with (run.directory / "big").open("wb") as big:
        for _ in range(run.size(200)):
            big.write(run.random.randbytes(MB // 10))
    for number in range(run.size(500)):
        run.write(f"tree/{number % 20}/{run.word()}{number}", run.word() * run.random.randint(1, 400))
    run.command("stoa run sent --send tree -- cp -r 0 copy")
    run.command("stoa run --rm --send tree -- true", "unchanged")

    run.shell(f"mkdir root && cp -r tree root && IMAGE_NAME=localhost/box:1 {shlex.quote(str(IMAGE_SCRIPT))} image root")
    run.shell("tar cf image.tar -C image .")
    run.administer("stoa image load image.tar")
    container = {"name": "main", "image": "localhost/box:1", "command": ["sleep", "3000"]}
    spec = {"terminationGracePeriodSeconds": 0, "containers": [container]}
    run.write_manifests("box.yaml", [{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "box"}, "spec": spec}])
    run.command("stoa apply --wait -f box.yaml")
    for tool in run.tools():
        for line in (
            "exec box -- true",
            "exec -i box -- wc -c < big",
            "cp big box:/tmp/big",
            "cp box:/tmp/big big.copy",
            "cp tree box:/tmp/tree",
            "cp box:/tmp/tree tree.copy",
        ):
            run.command(f"{tool} {line}")
        run.shell("rm -rf big.copy tree.copy && stoa exec box -- rm -rf /tmp/big /tmp/tree")
    run.shell("stoa delete pod/box task/talk task/sent")


def batch(run: Run) -> None:
    """30 or 300 Tasks, and a pipeline of 200 or 2,000 items, of which a tenth fail at first."""
    run.write_manifests("tasks.yaml", short_tasks(run, run.size(30), "default"))
    for far in run.links():
        run.command("stoa apply --wait -f tasks.yaml", far=far)
        for line in "logs -l by=default", "describe tasks -l by=default", "delete tasks -l by=default":
            run.command(f"stoa {line}", far=far)

    items = [run.word() if number % 10 else f"broken{number}" for number in range(run.size(200))]
    run.random.shuffle(items)
    run.write("items", "\n".join(items))
    step = 'echo "$STOA_ITEM" | tee result; case $STOA_ITEM in broken*) test -e repaired; esac'
    run.write("study/step", step)
    run.command("stoa run first --each items --send study --cpus 1 -- sh step", codes=(1,))
    for line in "runs first", "logs first", "logs first_1", "describe job/first", "why job/first":
        run.near_and_far(f"stoa {line}")
    run.command("stoa runs first --failed")

    run.write("study/repaired", "")
    run.command("stoa rerun first --send study && stoa wait first")
    run.command("stoa run second --after-each first --cpus 1 -- echo {}")
    for far in run.links():
        run.command("stoa cp first:result results/", far=far)
        run.shell("rm -rf results")
    run.shell(f"stoa run long -d --array 1-{len(items)} --cpus 1 -- sleep 3000")
    run.command("stoa cancel long")
    run.command("stoa delete jobs first second long")

    run.write("map.py", MAP)
    run.command("PYTHON map.py COUNT", "Executor.map", PYTHON=PYTHON, COUNT=run.size(500))


def schedulers(run: Run) -> None:
    """100 or 1,000 tasks of the Python library's scheduler, and of a Mesos framework."""
    count = run.size(100)
    spec = {"pool": run.namespace, "scheduler": "External"}
    framework = {"apiVersion": "stoa.dev/v1", "kind": "Framework", "metadata": {"name": "mine"}, "spec": spec}
    run.write_manifests("mine.yaml", [framework, *short_tasks(run, count, "mine")])
    run.write("scheduler.py", SCHEDULER)
    run.shell("stoa apply -f mine.yaml")
    run.command("PYTHON scheduler.py COUNT", "a library scheduler", PYTHON=PYTHON, COUNT=count)
    run.shell("stoa delete -f mine.yaml")
    run.call("Mesos: a local framework runs its tasks", lambda: run_mesos_framework(run, count))


def run_mesos_framework(run: Run, count: int) -> None:
    assert run.cluster
    client = MesosClient(run.cluster, run.word())
    waiting = [f"{run.word()}-{number}" for number in range(count)]
    unfinished = set(waiting)
    for event in client.events():
        for offer in event.get("offers", {}).get("offers", []):
            fitting = min(len(waiting), int(scalars(offer).get("cpus", 0)))
            client.launch(offer, [waiting.pop() for _ in range(fitting)], "true", {"cpus": 1, "mem": 32}, refuse_s=0)
        status = event.get("update", {}).get("status", {})
        if status.get("state") == "TASK_FINISHED":
            unfinished.discard(status["task_id"]["value"])
        elif status and status["state"] not in ("TASK_STARTING", "TASK_RUNNING"):
            raise OperationError(str(status))
        if not unfinished:
            return client.call("TEARDOWN", {})
