#!/usr/bin/env python3
"""Crosses a tenant's arrays with faults, on three servers and two agents. Needs root, loop devices and `mkfs.ext4`.

Each round runs one array, and injects three faults while it makes progress. Some indexes fail until the round's last
rerun. Every run writes its start and its end to a ledger outside the agents' disks, and exits with 0 on SIGTERM. Then:

- each index has exactly one successful row, which is its last;
- the run of that row has reached the end of its script, and its log is whole;
- each line of a log belongs to the index under which it is printed;
- an index has started more often than it has rows only if its host was lost.

Each agent has a file system of its own. A power cut discards what is not synced there, so a result that was reported
before its sync loses its log or its files. Runs leave files only under even seeds, because the sync of those also covers
the logs, and would hide a missing sync of theirs.
"""
import argparse
import fcntl
import json
import os
import random
import re
import shutil
import signal
import struct
import subprocess
import sys
import tempfile
from collections import Counter, defaultdict
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from isolation import run_isolated
from local_cluster import Json, wait
from process_cluster import AGENTS, SERVERS, ProcessCluster

TENANT = ("--as", "ann", "-n", "lab")
SLOTS = 4
DISK_BYTES = 512 << 20
FAULTS_PER_ROUND = 3
# EXT4_IOC_SHUTDOWN, and its flag that also discards the journal.
SHUTDOWN = 0x8004587D
NO_LOG_FLUSH = 2
JOURNAL_BOOT_OFFSET = 4
SCRIPT = """#!/bin/bash
trap 'exit 0' TERM; exec 3>&2 2>/dev/null
i=$SLURM_ARRAY_TASK_ID; run=$i-$RANDOM-$RANDOM
echo "start $run" >>ledger; echo "start $run"
[ -z "$(ls -A "$SLURM_TMPDIR")" ] || echo "leftover $run" >>ledger
if [ -e leave-files ]; then
  [ $((i % 7)) != 0 ] || touch "$SLURM_TMPDIR/file"
  [ $((i % 5)) != 0 ] || echo "end $run" >"$STOA_SANDBOX/result" || exit 4
fi
if [ -e hurry ]; then :; elif [ $((i % 61)) = 5 ]; then sleep 2; else sleep 0.0$((i % 9 + 1)); fi
[ $((i % 97)) != 3 ] || [ -e fixed ] || exit 3
echo "end $run" >>ledger; echo "end $run" >&3
"""


class FaultyCluster(ProcessCluster):
    """A cluster that notices a lost host soon, and whose agents have disks of their own."""

    def flags(self, name: str) -> list[str]:
        own = f"--resources=cpus={SLOTS};mem=2Gi" if name in AGENTS else "--agent-timeout=15s"
        return [*super().flags(name), own]

    def attempt(self, *args: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run([self.binary, *args], stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)

    def image(self, agent: str) -> Path:
        return self.directory / f"{agent}.ext4"

    def create_disk(self, agent: str) -> None:
        with self.image(agent).open("wb") as image:
            image.truncate(DISK_BYTES)
        subprocess.run(["mkfs.ext4", "-q", "-F", "-m0", self.image(agent)], check=True)
        (self.directory / agent).mkdir()
        subprocess.run(["mount", "-o", "loop", self.image(agent), self.directory / agent], check=True)

    def kill(self, name: str) -> None:
        process = self.processes.pop(name)
        process.kill()
        process.wait()

    def kill_leader(self) -> None:
        members = [line.split() for line in self.stoa("member", "list").splitlines()]
        leader = next(row[0] for row in members if "Leader" in row)
        self.kill(leader)
        self.restart(leader, self.binary)

    def shut_down(self) -> None:
        for name in *AGENTS, *SERVERS:
            self.stop(name)
        for name in AGENTS:
            subprocess.call([self.binary, "agent", "reset", f"--data-dir={self.directory / name}"], stdout=subprocess.DEVNULL)

    def host_processes(self, agent: str) -> list[int]:
        """Returns the agent's supervisors and commands."""
        found = []
        for process in Path("/proc").glob("[0-9]*"):
            with suppress(OSError):
                text = (process / "cmdline").read_bytes() + (process / "environ").read_bytes()
                if os.fsencode(self.directory / agent) in text:
                    found.append(int(process.name))
        return found

    def halt(self, agent: str) -> None:
        self.kill(agent)
        while pids := self.host_processes(agent):
            for pid in pids:
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)

    def boot(self, agent: str) -> None:
        """Starts an agent that finds another boot id in its directory, and in the headers of its journals."""
        (self.directory / agent / "boot").write_text("earlier")
        for path in (self.directory / agent).glob("tasks/*/journal"):
            with path.open("r+b") as journal:
                journal.seek(JOURNAL_BOOT_OFFSET)
                journal.write(b"boot")
        self.restart(agent, self.binary)

    def cut_power(self, agent: str) -> None:
        mount = self.directory / agent
        root = os.open(mount, os.O_RDONLY)
        fcntl.ioctl(root, SHUTDOWN, struct.pack("I", NO_LOG_FLUSH))
        os.close(root)
        self.halt(agent)
        # The mount namespaces of the other agent's tasks keep the old device busy.
        subprocess.run(["umount", "--lazy", mount], check=True)
        copy = self.image(agent).with_suffix(".copy")
        subprocess.run(["cp", "--sparse=always", self.image(agent), copy], check=True)
        copy.replace(self.image(agent))
        subprocess.run(["mount", "-o", "loop", self.image(agent), mount], check=True)
        self.boot(agent)


class Round:
    """One array and its faults."""

    def __init__(self, cluster: FaultyCluster, name: str, count: int, draw: random.Random) -> None:
        self.cluster, self.name, self.count, self.draw = cluster, name, count, draw
        self.directory = cluster.directory / name
        self.may_lose_rows = False
        self.may_lose_output = False

    def submit(self, leaves_files: bool) -> None:
        self.directory.mkdir()
        self.directory.chmod(0o777)
        if leaves_files:
            (self.directory / "leave-files").touch()
        script = self.directory / "job.sh"
        script.write_text(SCRIPT)
        flags = ["--cpus=1", "--mem=64Mi", "--export=NONE", f"--workdir={self.directory}", f"--array=1-{self.count}"]
        job = json.loads(self.cluster.stoa(*TENANT, "run", self.name, f"--script={script}", *flags, "--dry-run", "-o=json"))
        soon = {"key": "node.kubernetes.io/unreachable", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 1}
        job["spec"]["template"]["spec"]["tolerations"] = [soon]
        self.cluster.stoa(*TENANT, "create", "-f", "-", manifest=job)

    def status(self) -> Json:
        got = self.cluster.attempt(*TENANT, "get", f"job/{self.name}", "-o=json")
        return dict(json.loads(got.stdout)["status"]) if got.returncode == 0 else {}

    def conditions(self) -> set[str]:
        return {one["type"] for one in self.status().get("conditions", []) if one["status"] == "True"}

    def wait_for_progress(self) -> None:
        wanted = self.status().get("succeeded", 0) + self.draw.randint(10, 60)
        wait(lambda: self.status().get("succeeded", 0) >= wanted or self.conditions() & {"Complete", "Failed"})

    def agent(self) -> str:
        return self.draw.choice(list(AGENTS))

    def preempt(self) -> None:
        self.cluster.stoa("--as", "odo", "-n", "urgent", "run", "-d", f"--cpus={SLOTS}", "--", "true")
        states = ("-n", "urgent", "get", "tasks", "-o=jsonpath={.items[*].status.state}")
        wait(lambda: set(self.cluster.stoa(*states).split()) == {"Finished"})

    def cancel_some(self) -> None:
        first = min(self.status().get("succeeded", 0) + 1, self.count)
        self.cluster.stoa(*TENANT, "cancel", f"{self.name}_{first}-{min(first + 80, self.count)}")

    def cancel_and_rerun(self) -> None:
        self.cluster.stoa(*TENANT, "cancel", self.name)
        self.cluster.stoa(*TENANT, "rerun", self.name)

    def rerun_early(self) -> None:
        wait(lambda: self.status().get("failedIndexes"))
        self.cluster.stoa(*TENANT, "rerun", self.name)

    def patch(self) -> None:
        for parallelism in self.draw.randint(1, 3), 100:
            self.cluster.stoa(*TENANT, "patch", f"job/{self.name}", "-p", json.dumps({"spec": {"parallelism": parallelism}}))
            self.wait_for_progress()

    def fill_disk(self) -> None:
        self.may_lose_output = True
        filler = self.cluster.directory / self.agent() / "filler"
        with filler.open("wb", buffering=0) as file:
            for size in 16 << 20, 1 << 20, 4096:
                with suppress(OSError):
                    while True:
                        os.posix_fallocate(file.fileno(), os.fstat(file.fileno()).st_size, size)
        for _ in range(4):
            self.wait_for_progress()
        filler.unlink()

    def cut_power(self) -> None:
        self.may_lose_rows = True
        self.cluster.cut_power(self.agent())

    def lose_host(self) -> None:
        self.may_lose_rows = True
        agent = self.agent()
        self.cluster.halt(agent)
        wait(lambda: not self.cluster.stoa(*TENANT, "get", "tasks", f"--field-selector=spec.agent={agent}", "-o=name"))
        self.cluster.boot(agent)

    def kill_agent(self) -> None:
        agent = self.agent()
        self.cluster.kill(agent)
        self.cluster.restart(agent, self.cluster.binary)

    def kill_supervisors(self) -> None:
        agent = self.agent()
        for pid in self.cluster.host_processes(agent):
            with suppress(OSError):
                process = Path(f"/proc/{pid}")
                is_root = "\nUid:\t0\t" in (process / "status").read_text()
                if is_root and b"supervise" in (process / "cmdline").read_bytes():
                    os.kill(pid, signal.SIGKILL)

    def kill_leader(self) -> None:
        self.cluster.kill_leader()

    def finish(self) -> None:
        (self.directory / "hurry").touch()
        wait(lambda: self.conditions() & {"Complete", "Failed"})
        (self.directory / "fixed").touch()
        self.cluster.stoa(*TENANT, "rerun", self.name)
        wait(lambda: self.conditions() & {"Complete", "Failed"})
        if "Complete" not in self.conditions():
            sys.exit(f"the last rerun has failed: {self.status()}")

    def logs(self) -> dict[int, list[str]]:
        printed = self.cluster.attempt(*TENANT, "logs", self.name)
        # The output of an interrupted run may be lost with its host, and the command then says so.
        if printed.returncode != 0 and not (self.may_lose_output or self.may_lose_rows):
            sys.exit(f"the logs are not whole: {printed.stderr}")
        lines = defaultdict(list)
        for line in printed.stdout.splitlines():
            # A run whose files do not fit on the disk fails, and its log says why.
            if self.may_lose_output and "] stoa: cannot keep the files of this run: No space left" in line:
                continue
            found = re.fullmatch(rf"\[\S*{self.name}_(\d+)\S*\] ((?:start|end) \1-\d+-\d+)", line)
            if not found:
                sys.exit(f"this line does not belong to its index: {line}")
            lines[int(found[1])].append(found[2])
        if self.may_lose_output and printed.returncode != 0:
            for index in re.findall(rf"{self.name}_(\d+)", printed.stderr):
                lines[int(index)].append("reported as incomplete")
        return lines

    def check_files(self, ends: set[str]) -> None:
        target = self.directory / "fetched"
        self.cluster.stoa(*TENANT, "cp", f"{self.name}:result", str(target), "--allow-incomplete")
        for index in range(5, self.count + 1, 5):
            text = (target / str(index) / "result").read_text().strip()
            if text not in ends or not text.startswith(f"end {index}-"):
                sys.exit(f"index {index} has succeeded, but its file has {text!r}")

    def check(self) -> int:
        """Returns the number of rows."""
        ledger = (self.directory / "ledger").read_text().splitlines()
        if leftovers := [line for line in ledger if line.startswith("leftover")]:
            sys.exit(f"these runs found the files of others: {leftovers}")
        starts = Counter(int(line.split()[1].split("-")[0]) for line in ledger if line.startswith("start"))
        ends = {line for line in ledger if line.startswith("end")}
        ended_indexes = {int(line.split()[1].split("-")[0]) for line in ends}
        states = defaultdict(list)
        for row in json.loads(self.cluster.stoa(*TENANT, "runs", self.name, "-o=json"))["items"]:
            states[int(row["name"].rpartition("_")[2])].append(row["state"])

        if (self.directory / "leave-files").exists():
            self.check_files(ends)
        logs = self.logs()
        for index in range(1, self.count + 1):
            facts = f"index {index}: {starts[index]} starts, rows {states[index]}, log {logs[index]}"
            if states[index].count("Finished") != 1 or states[index][-1] != "Finished":
                sys.exit(f"not exactly one success, as the last row: {facts}")
            if index not in ended_indexes:
                sys.exit(f"a false success: {facts}")
            if not logs[index] or logs[index][-1] not in {*ends, "reported as incomplete"}:
                sys.exit(f"the log of a success is not whole: {facts}")
            if starts[index] > len(states[index]) and not self.may_lose_rows:
                sys.exit(f"a run has no row: {facts}")
        return sum(map(len, states.values()))


FAULTS: list[Callable[[Round], None]] = [
    Round.preempt, Round.cancel_some, Round.cancel_and_rerun, Round.rerun_early, Round.patch, Round.fill_disk,
    Round.cut_power, Round.lose_host, Round.kill_agent, Round.kill_supervisors, Round.kill_leader, Round.cut_power,
]


def run_seed(cluster: FaultyCluster, seed: int, indexes: int, only: str) -> None:
    """Injects each fault once, in an order that the seed draws."""
    draw = random.Random(seed)
    faults = [fault for fault in draw.sample(FAULTS, len(FAULTS)) if re.search(only, fault.__name__)]
    for first in range(0, len(faults), FAULTS_PER_ROUND):
        chosen = faults[first : first + FAULTS_PER_ROUND]
        current = Round(cluster, f"seed{seed}-{first}", indexes, draw)
        print(f"{current.name}: {', '.join(fault.__name__ for fault in chosen)}", flush=True)
        current.submit(leaves_files=seed % 2 == 0)
        for fault in chosen:
            current.wait_for_progress()
            fault(current)
        current.finish()
        print(f"  {indexes} indexes are right, in {current.check()} rows", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("stoa", type=os.path.abspath, help="the binary")
    parser.add_argument("--seeds", type=int, nargs="+", default=[1, 2, 3])
    parser.add_argument("--indexes", type=int, default=3000, help="of each array")
    parser.add_argument("--faults", default="", help="a regular expression that selects faults by name")
    parser.add_argument("--isolated", action="store_true", help=argparse.SUPPRESS)
    args = parser.parse_args()
    if not args.isolated:
        run_isolated()

    directory = Path(tempfile.mkdtemp(prefix="stoa-arrays-", dir="/srv"))
    directory.chmod(0o755)
    print(f"after a failure, the logs stay in {directory}", flush=True)
    os.environ["KUBECONFIG"] = str(directory / "s1/kubeconfig")
    cluster = FaultyCluster(args.stoa, directory)
    try:
        for name in AGENTS:
            cluster.create_disk(name)
        for name in *SERVERS, *AGENTS:
            cluster.restart(name, args.stoa)
        cluster.stoa("create", "tenant", "lab", "--user=ann", "--uid=20417")
        cluster.stoa("create", "tenant", "urgent", "--user=odo")
        guarantee = {"spec": {"quota": {"guarantees": {"cpus": str(SLOTS)}, "lend": True}}}
        cluster.stoa("patch", "pool/urgent", "-p", json.dumps(guarantee))
        for seed in args.seeds:
            run_seed(cluster, seed, args.indexes, args.faults)
    finally:
        cluster.shut_down()
        for name in AGENTS:
            subprocess.call(["umount", "--lazy", directory / name])
    shutil.rmtree(directory)


if __name__ == "__main__":
    main()
