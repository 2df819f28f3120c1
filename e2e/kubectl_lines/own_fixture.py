"""The files and objects that exist before each line of Stoa's own commands. An agent runs these tasks."""
import json

from fixture import Object, manifest

SCRIPTS = {
    "plain.sh": 'echo "$# arguments: $* in $PWD, A=$A"\n',
    "fails.sh": "#!/bin/sh -e\necho before\n(exit 3)\necho after\n",
    "sized.sh": "#!/bin/sh\n#SBATCH --time=90 --mem=200M\n#SBATCH -c 2\n#SBATCH -J fit\necho $SLURM_CPUS_PER_TASK\n",
    "moved.sh": "#!/bin/sh\r\n#SBATCH --chdir=/\r\n#SBATCH --partition=long --mem-per-cpu=100\r\npwd\r\n",
    "sweep.sh": "#SBATCH --array=0-1\necho index $SLURM_ARRAY_TASK_ID\nexit $SLURM_ARRAY_TASK_ID\n",
    "default.sh": 'echo "${SLURM_RESTART_COUNT:-0}" \'$(A) $$\'\n',
}
# These are never started.
UNUSUAL_SCRIPTS = {
    "fit.py": "#SBATCH --gres=gpu:2 -t 1-12\nprint(1)\n",
    "nodes.sh": "#SBATCH --nodes=2\ntrue\n",
    "held.sh": "#SBATCH --hold\ntrue\n",
    "minutes.sh": "#SBATCH --time=00:90:00\ntrue\n",
    "output.sh": "#SBATCH --output=out.txt\ntrue\n",
    "prints.sh": "echo $SLURM_JOB_ID $SLURM_TOPOLOGY_ADDR\n",
    "needs.sh": "ls scratch/$SLURM_TOPOLOGY_ADDR\n",
    "empty.sh": "",
}
FOREIGN_FILES = {
    "app.json": json.dumps({"id": "/shop/web", "cmd": "sleep 9", "instances": 2, "cpus": 0.5, "mem": 64, "env": {"A": "1"}}),
    "group.json": json.dumps({"id": "/shop", "apps": [{"id": "a", "cmd": "true"}, {"id": "b", "args": ["true"]}]}),
    "chronos.json": json.dumps({"name": "nightly", "command": "true", "schedule": "R/2026-01-01T02:00:00Z/P1D"}),
}
SMALL = {"cpus": "0.1", "mem": "64Mi"}
# No line creates this parent, so its dependants never start.
ABSENT_PARENT = "task/later"
GATE = {"success": [ABSENT_PARENT]}


def task(name: str, script: str = "true", app: str = "web", **fields: object) -> Object:
    spec = {"framework": "default", "command": ["/bin/sh", "-c", script], "resources": SMALL}
    return manifest("Task", name, app, "main", spec=spec | fields)


def group(name: str, script: str, **fields: object) -> Object:
    entry = {"name": "a", "spec": {"command": ["/bin/sh", "-c", script], "resources": SMALL}}
    return manifest("TaskGroup", name, "web", "main", spec={"framework": "default", "tasks": [entry], **fields})


OBJECTS = [
    manifest("Namespace", "main"),
    manifest("ResourcePool", "default", spec={}),
    manifest("ResourcePool", "ml", spec={"weight": 2}),
    manifest("ResourcePool", "small", spec={"quota": {"limits": {"cpus": "1"}}}),
    manifest("Framework", "default", "web", "main", spec={"pool": "default"}),
    manifest("Framework", "ml", "db", "main", spec={"pool": "ml"}),
    manifest("Framework", "small", "db", "main", spec={"pool": "small"}),
    manifest("Agent", "spare", spec={}),
    manifest("Agent", "closed", spec={"unschedulable": True}),
    task("ok", "echo one; echo two", "db"),
    task("live", "exec sleep 86400"),
    # Its pool's limit holds it back, so the cause does not depend on what lines do to agents.
    task("big", framework="small", resources={"cpus": "2"}),
    task("child", after=GATE),
    task("blocked", after={"failure": ["ok"]}),
    group("gang", "exit 2"),
]
# `rerun` treats the objects of `stoa run` specially, so the binary under test builds their manifests.
RUNS = [["bad", "--script=fails.sh"], ["sweep", "--script=sweep.sh"]]
TENANT = ["lab", "--user=ann"]
STATES = {"ok": "Finished", "bad": "Failed", "live": "Running", "gang": "Failed"}
# An offer keeps resources from other tasks, so these exist only for the lines of `stoa offer`.
OFFER_OBJECTS = [
    manifest("Framework", "external", "web", "main", spec={"pool": "ml", "scheduler": "External", "offerTimeout": "10m"}),
    task("offered", framework="external"),
]
