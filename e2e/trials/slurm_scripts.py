#!/usr/bin/env python3
"""Submits each script of slurm_scripts/ to Slurm and to Stoa, and compares the files, variables and final states.

    [LAB_PYTHON=PYTHON] e2e/trials/slurm_scripts.py STOA [REGEX]

Both systems run a script on the same host, as the same account, and from the same directory, variables and umask.
REGEX selects scripts by name. Each gets a verdict:

    same        both systems give the same result, which may be a failure or a refusal
    refused     only Stoa does not accept the script
    accepted    Slurm refuses the file because it has no `#!` line, and Stoa runs it in bash, as its manual says
    failed      the job fails under Stoa, and has another result under Slurm
    DIFFERENT   the job succeeds under Stoa with another result, never ends, or submits work to Slurm. The exit code is 1

A script must complete under Slurm, unless it has a line `# Under Slurm: FAILED` or `# Under Slurm: REFUSED`. Files named
*.env hold the output of `env -0`. The lines of *.out and *.err may be in any order, because tasks write them at once.

Needs root, and Debian's slurm-wlm, openmpi-bin, libpmix-dev, python3-mpi4py and python3-venv. LAB_PYTHON needs PyTorch and
Lightning, and must be readable for all users. Without it, the scripts that use it are skipped. It runs in namespaces of its own.
"""
import json
import os
import re
import shutil
import stat
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from enum import Enum
from pathlib import Path

from isolation import attempt
from lab import FAKE_GPUS
from local_cluster import wait
from slurm import DAEMONS_CONF, isolate, sh

SCRIPTS = Path(__file__).resolve().with_suffix("")
HOST, HOST_CPUS = "slurm-node1", 64
# The isolated run starts in a temporary directory.
HOME = Path.cwd() / "ann"
ARGUMENTS = ["first", "two words"]
# The longest script is requeued after 80 s.
END_S = 400
# Most scripts take a second. Those that wait for a signal or a requeue run beside them.
QUICK_AT_ONCE = 3
WAITS = re.compile(r"--signal|--time=1\n|scontrol requeue")

# The cluster and the default partition have the names that Stoa reports. A requeued job waits until its credential has expired.
SLURM_CONF = f"""{DAEMONS_CONF}ClusterName=stoa
SlurmctldHost={HOST}(10.0.0.1)
AuthInfo=cred_expire=20
FirstJobId=7000000
MinJobAge=0
MailProg=/bin/true
GresTypes=gpu
NodeName={HOST} NodeAddr=10.0.0.1 Port=7001 CPUs={HOST_CPUS} RealMemory=65536 Gres=gpu:a100:4,gpu:l4:4
NodeName=spare NodeAddr=10.0.0.1 Port=7002
PartitionName=lab Nodes={HOST} Default=YES
PartitionName=short Nodes={HOST}
PartitionName=wide Nodes=ALL
"""
GRES_CONF = f"""NodeName={HOST} Name=gpu Type=a100 File=/dev/nvidia[0-3]
NodeName={HOST} Name=gpu Type=l4 File=/dev/nvidia[4-7]
"""

# Slurm's job ids start at FirstJobId, and Stoa's have 16 digits.
JOB_ID = re.compile(r"(?<!\d)(7000\d{3}|\d{16})(?!\d)")
DEFAULT_OUTPUT = re.compile(r"slurm-ID(_\d+)?\.out")
OWN_MESSAGE = re.compile(r"(srun|slurmstepd[-\w]*): ")

# Stoa need not set these, or may give them other values.
IGNORED_VARIABLES = {
    "SLURM_(CONF|WORKING_CLUSTER|NODE_ALIASES)": "they lead Slurm's commands to its daemons",
    "SLURM_(LAUNCH_NODE_IPADDR|SRUN_COMM_HOST|SRUN_COMM_PORT|STEP_LAUNCHER_PORT)": "they lead Slurm's daemons to srun",
    "SLURM_(PRIO_PROCESS|UMASK|GET_USER_ENV|JOB_CPUS_PER_NODE_PACK_GROUP_0)|SRUN_DEBUG": "Slurm's programs set them for each other",
    "SLURM_DISTRIBUTION": "it says how tasks are spread over hosts, and a step of Stoa has one host",
    "MAIL|SHLVL": "for a list in --export, Slurm adds them from a login shell",
}
# Stoa may set these, as NAME=VALUE, where Slurm does not.
ADDED_VARIABLES = {
    r"STOA_\w+=.*": "they describe the run, and no script for Slurm reads them",
    "(CUDA|ROCR)_VISIBLE_DEVICES=": "they hide the GPUs from a job that has none",
    "SLURM_TMPDIR=/.+": "some sites set it to a directory of the job, and their scripts remove $SLURM_TMPDIR/*",
    r"(JOB_COMPLETION_INDEX|KUBERNETES_\w+)=.*": "an index of an array is a Pod",
}


class State(Enum):
    COMPLETED = "COMPLETED"
    FAILED = "FAILED"
    REFUSED = "REFUSED"
    RUNNING = "RUNNING"


@dataclass
class Outcome:
    """`facts` has the files and variables. `remark` is the system's own account, which is not compared."""

    state: State
    remark: str
    facts: dict[str, str] = field(default_factory=dict)


@dataclass
class Submitter:
    """Ann, in the directory of one script."""

    script: Path
    python: str

    @property
    def directory(self) -> Path:
        return HOME / self.script.stem

    def run(self, *command: str) -> subprocess.CompletedProcess[str]:
        variables = {
            "HOME": str(HOME),
            "USER": "ann",
            "LOGNAME": "ann",
            "SHELL": "/bin/bash",
            "PATH": f"{HOME}/bin:/usr/bin:/bin",
            "PWD": str(self.directory),
            "LANG": "C.UTF-8",
            "PROJECT": "atlas",
            "SCRATCH": f"{self.directory}/scratch",
            "AWKWARD": "a=b, 'c' $$ $(HOME)\nsecond line",
            "EMPTY": "",
            "LAB_PYTHON": self.python,
            "BASH_FUNC_module%%": "() {  export LOADEDMODULES=$2\n}",
        }
        login = ["setpriv", "--reuid", "ann", "--regid", "ann", "--init-groups", *command]
        return subprocess.run(
            login, cwd=self.directory, env=variables, umask=0o027, input="", text=True, capture_output=True, check=False
        )

    def reset_directory(self) -> None:
        shutil.rmtree(self.directory, ignore_errors=True)
        shutil.copytree(SCRIPTS / "inputs", self.directory / "inputs")
        shutil.copy(self.script, self.directory)
        sh(f"chown -R ann: {self.directory}")

    def slurm_states(self) -> list[str]:
        """Returns the states of all jobs that Slurm has ever received from this directory."""
        jobs = (line.split() for line in sh("squeue --noheader --states=all --array --format='%T %Z'").splitlines())
        return [state for state, directory in jobs if Path(directory).is_relative_to(self.directory)]


def normalise(text: str) -> str:
    return JOB_ID.sub("ID", text)


def output_lines(text: str) -> str:
    return "".join(sorted(line for line in normalise(text).splitlines(keepends=True) if not OWN_MESSAGE.match(line)))


def read_variables(text: str) -> dict[str, str]:
    variables = dict(entry.split("=", 1) for entry in text.split("\0") if entry)
    if "SLURM_TASK_PID" in variables:
        variables["SLURM_TASK_PID"] = "PID"
    return variables


def read_facts(directory: Path) -> dict[str, str]:
    facts = {}
    for path in directory.rglob("*"):
        name = normalise(str(path.relative_to(directory)))
        text = normalise(path.read_text(errors="replace")) if path.is_file() else ""
        if default_output := DEFAULT_OUTPUT.fullmatch(name):
            facts[f"output{default_output[1] or ''}"] = output_lines(text)
            continue

        facts[f"{name} mode"] = f"{stat.filemode(path.stat().st_mode)} {path.owner()}:{path.group()}"
        if path.suffix == ".env":
            facts |= {f"{name} ${variable}": value for variable, value in read_variables(text).items()}
        elif path.is_file():
            facts[name] = output_lines(text) if path.suffix in (".out", ".err") else text
    return facts


def final_state(state: Callable[[], State]) -> State:
    deadline = time.monotonic() + END_S
    while (found := state()) is State.RUNNING and time.monotonic() < deadline:
        time.sleep(1)
    return found


def slurm_state(ann: Submitter) -> State:
    states = set(ann.slurm_states())
    if states - {"COMPLETED", "FAILED", "TIMEOUT"}:
        return State.RUNNING
    return State.COMPLETED if states == {"COMPLETED"} else State.FAILED


def stoa_state(ann: Submitter, job: str) -> State:
    status = json.loads(ann.run("stoa", "get", job, "-o", "json").stdout).get("status", {})
    if job.startswith("task/"):
        states = {status.get("state")}
    else:
        states = {condition["type"] for condition in status.get("conditions", []) if condition["status"] == "True"}

    if states & {"Finished", "Complete"}:
        return State.COMPLETED
    return State.FAILED if states & {"Failed", "Killed", "Lost"} else State.RUNNING


def run_in_slurm(ann: Submitter) -> Outcome:
    ann.reset_directory()
    submitted = ann.run("sbatch", ann.script.name, *ARGUMENTS)
    if submitted.returncode:
        return Outcome(State.REFUSED, submitted.stderr)

    state = final_state(lambda: slurm_state(ann))
    output = "".join(path.read_text() for path in ann.directory.glob("slurm-*.out"))
    return Outcome(state, output, read_facts(ann.directory))


def run_in_stoa(ann: Submitter, outputs: list[str]) -> Outcome:
    """`outputs` names the facts that Slurm has in its default output files, and Stoa in its logs."""
    ann.reset_directory()
    submitted = ann.run("stoa", "run", "-d", "--script", ann.script.name, "--", *ARGUMENTS)
    if submitted.returncode:
        return Outcome(State.REFUSED, submitted.stderr)

    job = submitted.stdout.split()[0]
    state = final_state(lambda: stoa_state(ann, job))
    facts = read_facts(ann.directory)
    for output in outputs:
        logs = ann.run("stoa", "logs", job.partition("/")[2] + output.removeprefix("output"))
        facts[output] = output_lines(logs.stdout + logs.stderr)
    return Outcome(state, ann.run("stoa", "why", job).stdout, facts)


def is_excused(fact: str, in_slurm: str | None, in_stoa: str | None) -> bool:
    variable = fact.partition(" $")[2]
    if any(re.fullmatch(pattern, variable) for pattern in IGNORED_VARIABLES):
        return True
    if in_stoa is None:
        return False
    if in_slurm is None:
        return any(re.fullmatch(pattern, f"{variable}={in_stoa}") for pattern in ADDED_VARIABLES)

    # Stoa's srun is in a directory of its own, which comes first.
    return variable == "PATH" and in_stoa.partition(":")[2] == in_slurm


def differences(slurm: Outcome, stoa: Outcome) -> list[str]:
    found = [] if slurm.state is stoa.state else [f"state: Slurm {slurm.state.value}, Stoa {stoa.state.value}"]
    if State.REFUSED in (slurm.state, stoa.state):
        return found

    for fact in sorted(slurm.facts | stoa.facts):
        in_slurm = slurm.facts.get(fact)
        in_stoa = stoa.facts.get(fact)
        if in_slurm != in_stoa and not is_excused(fact, in_slurm, in_stoa):
            found.append(f"{fact}: Slurm {in_slurm!r}, Stoa {in_stoa!r}")
    return found


def judge(ann: Submitter) -> tuple[str, list[str]]:
    """Returns the verdict, and the lines that explain it."""
    text = ann.script.read_text()
    if "LAB_PYTHON" in text and not ann.python:
        return "skipped", []

    # Without this check, a missing program would make a script fail in the same way under both.
    slurm = run_in_slurm(ann)
    stated = re.search(r"^# Under Slurm: (\w+)", text, re.MULTILINE)
    if slurm.state is not State(stated[1] if stated else "COMPLETED"):
        return "BROKEN", [f"the script is {slurm.state.value} under Slurm", *slurm.remark.splitlines()]

    slurm_jobs = len(ann.slurm_states())
    stoa = run_in_stoa(ann, [fact for fact in slurm.facts if re.fullmatch(r"output(_\d+)?", fact)])
    found = differences(slurm, stoa)
    if len(ann.slurm_states()) > slurm_jobs:
        return "DIFFERENT", ["Stoa's job has submitted a job to Slurm", *found]
    if not found:
        return "same", []
    if slurm.state is State.REFUSED and not text.startswith("#!"):
        return "accepted", found
    verdict = {State.REFUSED: "refused", State.FAILED: "failed"}.get(stoa.state, "DIFFERENT")
    return verdict, found + stoa.remark.splitlines()


def report(ann: Submitter) -> str:
    verdict, lines = judge(ann)
    print("\n    ".join([f"{verdict:9} {ann.script.stem}", *lines]) + "\n", end="")
    return verdict


def create_host() -> None:
    """Slurm is configured as at a site, so that its commands would work in Stoa's jobs too."""
    Path("slurm.conf").write_text(SLURM_CONF)
    Path("gres.conf").write_text(GRES_CONF)
    sh(f"""ip link add eth0 up type bridge; ip address add 10.0.0.1/24 dev eth0
        ip route add default dev eth0; hostname {HOST}; chmod 755 .
        for dir in /run /var/log /var/lib /etc/slurm; do mount -t tmpfs -o mode=755 none $dir; done
        cp slurm.conf gres.conf /etc/slurm; mkdir /var/lib/slurmctld
        {FAKE_GPUS.format(name=HOST)}
        mount -t devpts -o ptmxmode=666 none /dev/pts; ln -s pts/ptmx /dev/ptmx
        grep -v ^ann: /etc/passwd >passwd; echo ann:x:20501:20501::{HOME}:/bin/bash >>passwd
        grep -v -e ^ann: -e ^lab: /etc/group >group; printf 'ann:x:20501:\\nlab:x:20500:ann\\n' >>group
        echo 'ann:*:::::::' >shadow; printf '127.0.0.1 localhost\\n10.0.0.1 {HOST}\\n' >hosts
        for file in passwd group shadow hosts; do mount --bind $file /etc/$file; done
        mkdir -p {HOME}/{{bin,.kube}}; touch {HOME}/bin/stoa; mount --bind stoa-bin/stoa {HOME}/bin/stoa""")


def start_clusters() -> None:
    sh(f"""slurmctld -D >slurmctld.log 2>&1 &
        for node in {HOST} spare; do slurmd -D -N $node >$node.log 2>&1 & done
        stoa server --name s1 --data-dir s1 --listen 10.0.0.1:7443 >s1.log 2>&1 &""")
    wait(lambda: attempt("stoa get namespace default"))
    sh(f"""stoa agent --data-dir agent --server https://10.0.0.1:7443 --token $(cat s1/tokens/agent) \
            --resources 'cpus={HOST_CPUS};mem=64Gi' >agent.log 2>&1 & echo $! >agent.pid
        stoa create tenant lab --user ann --colleagues
        stoa auth kubeconfig ann -n lab | install -m 600 -o ann /dev/stdin {HOME}/.kube/config
        printf '#!/bin/sh\\necho own tool\\n' | install /dev/stdin {HOME}/bin/own-tool
        /usr/bin/python3 -m venv --without-pip {HOME}/venv; chown ann: {HOME} {HOME}/.kube""")
    wait(lambda: attempt("sinfo -h -p wide -t idle -o %D") == "2")
    wait(lambda: attempt("stoa get agents -o 'jsonpath={.items[*].status.phase}'") == "Ready")


def run_isolated(pattern: str, python: str) -> None:
    submitters = [Submitter(script, python) for script in sorted(SCRIPTS.glob("*.sbatch")) if re.search(pattern, script.stem)]
    if not submitters:
        sys.exit(f"no script's name matches {pattern}")

    create_host()
    try:
        start_clusters()
        with ThreadPoolExecutor(len(submitters)) as waiting, ThreadPoolExecutor(QUICK_AT_ONCE) as quick:
            reports = [(waiting if WAITS.search(ann.script.read_text()) else quick).submit(report, ann) for ann in submitters]
        counts = Counter(done.result() for done in reports)
    finally:
        attempt("while kill $(cat agent.pid); do sleep 0.2; done; stoa agent reset --data-dir agent")

    print(f"{len(submitters)} scripts:", ", ".join(f"{count} {verdict}" for verdict, count in counts.most_common()))
    if counts["DIFFERENT"] or counts["BROKEN"]:
        sys.exit(1)


if __name__ == "__main__":
    if sys.argv[1:2] == ["--isolated"]:
        run_isolated(*sys.argv[2:])
    elif len(sys.argv) in (2, 3):
        isolate(sys.argv[1], "".join(sys.argv[2:]), os.environ.get("LAB_PYTHON", ""))
    else:
        sys.exit(__doc__)
