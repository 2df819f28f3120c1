#!/usr/bin/env python3
"""Runs Jobs, rollouts, claims and a Mesos framework without pause on three servers and two agents. Needs root.

The time, 60 minutes by default, is divided into six periods, and each has another leader. Memory, descriptors, files
and rates in the last period must be within 10 % of those in the third. With --one-leader there are twelve periods, of
two hours together, and memory in the last must be within 2 % of that in the ninth, half an hour earlier. The exit code
is 3 if a result is not, and 1 if a workload has failed.

The workloads saturate the host, so their rates follow its speed. A control runs beside them: fixed work that does not
involve Stoa, whose CPU time shows that speed. Rates are judged relative to it. CPU time for each operation, which is
only reported, shows whether the servers or the agents became slower.

Memory grows at least until these are full. A server keeps 20,000 Events, 48 MiB of history for watches, about 5 MB of
the usage history's cached pages, and 1,000 completed tasks of a Mesos framework. The leader keeps up to 256 more
placement rules than are in use, and 1,024 topology counts of earlier rollouts. An agent keeps 1,000 runs whose Task is
gone, and 8,192 recent Events to merge repeated ones.
"""
import argparse
import contextlib
import itertools
import math
import os
import statistics
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import FIRST_EXCEPTION, Future, ThreadPoolExecutor, wait
from dataclasses import dataclass
from pathlib import Path

from local_cluster import Cluster, anonymous_kb, container, job, local_cluster
from mesos_client import MesosClient, scalars

SAMPLE_S = 20
JOB_PODS, REPLICAS, MESOS_TASKS = 20, 4, 4
MESOS_TASK_SIZE = {"cpus": 0.01, "mem": 32}
WAIT = "--timeout=5m"
TRANSFER_TIMEOUT_S = 120
CONTROL = "control: runs a CPU-second"
CONTROL_PROCESSES = 20

# Yields the number of operations that it has completed since it last yielded.
Workload = Callable[[Cluster, str], Iterator[int]]


@dataclass(frozen=True)
class Schedule:
    minutes: float
    leaders: list[str]  # of each period
    reference_period: int  # counted from 0
    checked: str  # the suffix of the names of the results that must stay within the tolerance
    tolerance: float


CHANGING_LEADER = Schedule(60, ["s1", "s2", "s3"] * 2, reference_period=2, checked="", tolerance=0.1)
ONE_LEADER = Schedule(120, ["s1"] * 12, reference_period=8, checked="anonymous KB", tolerance=0.02)


def jobs(cluster: Cluster, image: str) -> Iterator[int]:
    for name in (f"job-{number}" for number in itertools.count()):
        cluster.stoa("apply", "-f", "-", manifest=job(name, image, JOB_PODS, 4))
        cluster.stoa("wait", f"job/{name}", "--for=condition=Complete", WAIT)
        cluster.stoa("delete", f"job/{name}")
        yield JOB_PODS


def rollouts(cluster: Cluster, image: str) -> Iterator[int]:
    labels, metadata = {"app": "web"}, {"name": "web"}
    service = {"selector": labels, "ports": [{"port": 80}]}
    cluster.stoa("apply", "-f", "-", manifest={"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": service})
    for version in itertools.count():
        main = container(image, "/bin/sh", "-c", f"trap 'exit 0' TERM; echo {version}; sleep 3600 & wait")
        template = {"metadata": {"labels": labels}, "spec": {"containers": [main]}}
        spec = {"replicas": REPLICAS, "selector": {"matchLabels": labels}, "template": template}
        deployment = {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": metadata, "spec": spec}
        cluster.stoa("apply", "-f", "-", manifest=deployment)
        cluster.stoa("rollout", "status", "deployment/web", WAIT)
        yield 1


def claims(cluster: Cluster, image: str) -> Iterator[int]:
    main = container(image, "/bin/sh", "-c", "echo data >/data/file")
    main["volumeMounts"] = [{"name": "data", "mountPath": "/data"}]
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "16Mi"}}}
    for name in (f"claim-{number}" for number in itertools.count()):
        volume = {"name": "data", "persistentVolumeClaim": {"claimName": name}}
        pod = {"restartPolicy": "Never", "containers": [main], "volumes": [volume]}
        for kind, spec in (("PersistentVolumeClaim", claim), ("Pod", pod)):
            manifest = {"apiVersion": "v1", "kind": kind, "metadata": {"name": name}, "spec": spec}
            cluster.stoa("apply", "-f", "-", manifest=manifest)
        cluster.stoa("wait", f"pod/{name}", "--for=jsonpath={.status.phase}=Succeeded", WAIT)
        cluster.stoa("delete", f"pod/{name}", f"pvc/{name}")
        yield 1


def mesos_tasks(cluster: Cluster, _image: str) -> Iterator[int]:
    """A framework that keeps a few short tasks running. Its stream must outlast the changes of leader."""
    client = MesosClient(cluster, "soak")
    numbers, running = itertools.count(), set[str]()
    for event in client.events():
        # A launch may be lost in a change of leader.
        if event["type"] == "HEARTBEAT" and running:
            client.call("RECONCILE", {"tasks": [{"task_id": {"value": name}} for name in running]})
        for offer in event.get("offers", {}).get("offers", []):
            offered = scalars(offer)
            fitting = min(int(offered.get(name, 0) / size) for name, size in MESOS_TASK_SIZE.items())
            names = [f"task-{next(numbers)}" for _ in range(min(fitting, MESOS_TASKS - len(running)))]
            running.update(names)
            client.launch(offer, names, "echo done", MESOS_TASK_SIZE, refuse_s=0.2)
        status = event.get("update", {}).get("status", {"state": "TASK_RUNNING"})
        if status["state"] not in ("TASK_STAGING", "TASK_STARTING", "TASK_RUNNING", "TASK_FINISHED", "TASK_LOST"):
            raise RuntimeError(status)
        if status["state"] in ("TASK_FINISHED", "TASK_LOST"):
            running.discard(status["task_id"]["value"])
        yield int(status["state"] == "TASK_FINISHED" and "uuid" in status)


WORKLOADS: list[Workload] = [jobs, rollouts, claims, mesos_tasks]


def control() -> float:
    """Starts processes, as the agents do, and returns how many of them one second of CPU time pays for."""
    used_s = 0.0
    for _ in range(CONTROL_PROCESSES):
        pid = os.posix_spawn("/bin/sh", ["sh", "-c", "i=0; while [ $i -lt 2000 ]; do i=$((i+1)); done"], {})
        usage = os.wait4(pid, 0)[2]
        used_s += usage.ru_utime + usage.ru_stime
    return CONTROL_PROCESSES / used_s


def processes(cluster: Cluster, role: str) -> list[int]:
    pattern = f" {role} .*--data-dir {cluster.directory / 'stoa-data'}/"
    return [int(pid) for pid in subprocess.check_output(["pgrep", "-f", pattern], text=True).split()]


def cpu_ms(cluster: Cluster) -> Counter[str]:
    """Returns the CPU time so far, by role."""
    used = Counter[str]()
    for role in ("server", "agent"):
        for pid in processes(cluster, role):
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                user, system = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:13]
                used[role] += (int(user) + int(system)) * 1000 // os.sysconf("SC_CLK_TCK")
    return used


def sample(cluster: Cluster) -> Counter[str]:
    usage, data = Counter[str]({CONTROL: round(control())}), cluster.directory / "stoa-data"
    for role, prefix in (("server", "s"), ("agent", "a")):
        for pid in processes(cluster, role):
            try:
                kilobytes, descriptors = anonymous_kb(pid), len(os.listdir(f"/proc/{pid}/fd"))
            except (FileNotFoundError, ProcessLookupError, IndexError):
                # A short-lived child has its parent's command line until it executes its program.
                continue
            usage[f"{role}s: anonymous KB"] += kilobytes
            usage[f"{role}s: descriptors"] += descriptors
        trees = (os.walk(directory) for directory in data.glob(f"{prefix}[0-9]"))
        usage[f"{role}s: files"] = sum(1 + len(files) for _, _, files in itertools.chain(*trees))
    return usage


def measure_period(cluster: Cluster, period_s: float, done: Counter[str], workloads: list[Future[None]]) -> dict[str, float]:
    """Returns the mean usage, the operations a minute, and their CPU time."""
    cpu_before = cpu_ms(cluster)
    began, before, samples = time.monotonic(), done.copy(), []
    count = math.ceil(period_s / SAMPLE_S)
    for number in range(1, count + 1):
        left_s = began + period_s * number / count - time.monotonic()
        for failed in wait(workloads, max(0, left_s), FIRST_EXCEPTION).done:
            failed.result()
        samples.append(sample(cluster))
    rates = {name: (total - before[name]) * 60 / (time.monotonic() - began) for name, total in done.copy().items()}
    operations = max(1, done.copy().total() - before.total())
    costs = {f"{role}s: CPU µs an operation": used * 1000 / operations for role, used in (cpu_ms(cluster) - cpu_before).items()}
    return {name: statistics.fmean(one[name] for one in samples) for name in samples[0]} | rates | costs


def transfer_leadership(cluster: Cluster, server: str) -> None:
    """The leader refuses while `server` lags behind, as it can on a saturated host. Each refusal takes seconds."""
    deadline = time.monotonic() + TRANSFER_TIMEOUT_S
    while True:
        try:
            cluster.stoa("member", "transfer", server)
            return
        except subprocess.CalledProcessError:
            if time.monotonic() > deadline:
                raise


def soak(cluster: Cluster, leaders: list[str], period_s: float) -> list[dict[str, float]]:
    image, stop, periods = cluster.build_image(), threading.Event(), []
    done = Counter({f"{workload.__name__} a minute": 0 for workload in WORKLOADS})

    def run(workload: Workload) -> None:
        name = f"{workload.__name__} a minute"
        for count in workload(cluster, image):
            done[name] += count
            if stop.is_set() and done[name]:
                return

    with ThreadPoolExecutor(len(WORKLOADS)) as threads:
        workloads = [threads.submit(run, workload) for workload in WORKLOADS]
        try:
            for period, leader in enumerate(leaders):
                transfer_leadership(cluster, leader)
                periods.append(measure_period(cluster, period_s, done, workloads))
                results = ", ".join(f"{name} {value:.0f}" for name, value in periods[-1].items())
                print(f"period {period + 1}: {results}", flush=True)
        finally:
            stop.set()
    for workload in workloads:
        workload.result()
    return periods


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("stoa")
    parser.add_argument("minutes", type=float, nargs="?")
    parser.add_argument("--one-leader", action="store_true")
    args = parser.parse_args()
    schedule = ONE_LEADER if args.one_leader else CHANGING_LEADER
    period_s = (args.minutes or schedule.minutes) * 60 / len(schedule.leaders)
    with local_cluster(args.stoa, "--replicas=3", "--agents=2") as cluster:
        periods = soak(cluster, schedule.leaders, period_s)
    reference, code = periods[schedule.reference_period], 0
    speed = periods[-1][CONTROL] / reference[CONTROL]
    for name, last in periods[-1].items():
        change = last / reference[name] - 1 if reference[name] else math.inf
        print(f"{name}: {reference[name]:.0f} to {last:.0f}, {change:+.1%}")
        if name.endswith("a minute"):
            change = (change + 1) / speed - 1
        if "CPU" not in name and name.endswith(schedule.checked) and abs(change) > schedule.tolerance:
            code = 3
    sys.exit(code)


if __name__ == "__main__":
    main()
