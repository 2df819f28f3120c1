#!/usr/bin/env python3
"""Compares Stoa with Slurm. Each of four hosts is a network namespace with a slurmd and an agent.

    e2e/trials/slurm.py trace STOA SWF   300 jobs of a trace in the Standard Workload Format, on both at once
    e2e/trials/slurm.py rate STOA        2,000 jobs of `true`, as one job array and as one file, in turn
    e2e/trials/slurm.py after STOA       Stoa alone: a chain of dependent tasks, and many that depend on one

Needs root, and Debian's slurm-wlm. It runs in namespaces of its own.
"""
import json
import math
import os
import statistics
import subprocess
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import isolation
from local_cluster import Json, wait

HOSTS, HOST_CPUS = 4, 32
SKIPPED_JOBS, JOBS, SPEEDUP = 750, 300, 600
# A job that is shorter than this counts as this long in its slowdown.
BOUND_S = 10
RATE_JOBS, RUNS = 2000, 3
# Slurm's intervals of 60 s and 30 s are shorter than a second when scaled, so they are at their minimum.
DAEMONS_CONF = """AuthType=auth/none
CredType=cred/none
ProctrackType=proctrack/pgid
MpiDefault=none
StateSaveLocation=/var/lib/slurmctld
SlurmdSpoolDir=/var/lib/slurmd-%n
SlurmdPidFile=/run/slurmd-%n.pid
SlurmdParameters=config_overrides
SlurmctldDebug=error
SlurmdDebug=error
SelectType=select/cons_tres
SelectTypeParameters=CR_CPU
SchedulerType=sched/backfill
SchedulerParameters=sched_interval=1,bf_interval=1,bf_resolution=1,batch_sched_delay=0,sched_min_interval=2
"""
SLURM_CONF = f"""{DAEMONS_CONF}ClusterName=compare
SlurmctldHost=localhost(10.0.0.1)
MaxArraySize={RATE_JOBS + 1}
NodeName=host[1-{HOSTS}] NodeAddr=10.0.0.1[1-{HOSTS}] CPUs={HOST_CPUS}
PartitionName=all Nodes=ALL Default=YES
"""


@dataclass
class TraceJob:
    """A job with scaled times. Slurm takes limits only in whole minutes, so both get those."""

    name: str
    submit_s: float
    run_s: float
    limit_minutes: int
    hosts: int
    cpus_each: int

    def script(self, system: str) -> str:
        record = f"date +%s.%N >>{Path.cwd()}/{system}/{self.name}"
        return f"{record}; sleep {self.run_s:.3f}; {record}"


def sh(script: str, stdin: str = "") -> str:
    return subprocess.check_output(["bash", "-ec", script], input=stdin, text=True).strip()


def manifest(kind: str, name: str, spec: Json) -> Json:
    return {"apiVersion": "stoa.dev/v1", "kind": kind, "metadata": {"name": name}, "spec": spec}


def apply(*objects: Json) -> None:
    sh("stoa apply -f -", json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}))


def task(cpus: int, *command: str) -> Json:
    return {"framework": "batch", "command": command, "resources": {"cpus": str(cpus)}}


def read_trace(path: str, skipped: int = SKIPPED_JOBS) -> list[TraceJob]:
    lines = (line.split() for line in Path(path).read_text().splitlines() if line.strip() and line[0] != ";")
    usable = [it for it in lines if int(it[3]) > 0 and 0 < int(it[4]) <= HOSTS * HOST_CPUS]
    chosen, jobs = usable[skipped : skipped + JOBS], []
    for fields in chosen:
        submit, run, cpus, requested = (int(fields[at]) for at in (1, 3, 4, 8))
        submit_s, hosts = (submit - int(chosen[0][1])) / SPEEDUP, math.ceil(cpus / HOST_CPUS)
        minutes = math.ceil(max(requested / SPEEDUP, run / SPEEDUP + 2) / 60)
        jobs.append(TraceJob(f"job-{fields[0]}", submit_s, run / SPEEDUP, minutes, hosts, math.ceil(cpus / hosts)))
    return jobs


def submit_to_slurm(job: TraceJob) -> None:
    shape = f"-N{job.hosts} --ntasks-per-node=1 -c{job.cpus_each} -t{job.limit_minutes}"
    sh(f"sbatch -o /dev/null {shape} --wrap '{job.script('slurm')}'")


def submit_to_stoa(job: TraceJob) -> None:
    commands = [job.script("stoa")] + [f"sleep {job.run_s:.3f}"] * (job.hosts - 1)
    specs = [task(job.cpus_each, "sh", "-c", it) | {"maxRunTime": f"{job.limit_minutes}m"} for it in commands]
    members = [{"name": str(at), "spec": spec} for at, spec in enumerate(specs)]
    group = manifest("TaskGroup", job.name, {"framework": "batch", "tasks": members})
    apply(group if job.hosts > 1 else manifest("Task", job.name, specs[0]))


def replay(system: str, submit: Callable[[TraceJob], None], jobs: list[TraceJob]) -> str:
    """Submits each job at its time. The jobs record their own start and end."""
    Path(system).mkdir()
    began = time.time()
    for job in jobs:
        Path(system, job.name).touch()
        time.sleep(max(0, began + job.submit_s - time.time()))
        submit(job)
    waits, slowdowns, ended = [], [], began
    for job in jobs:
        while len(times := Path(system, job.name).read_text().split()) < 2:
            time.sleep(1)
        start, end = map(float, times)
        waits.append(start - began - job.submit_s)
        slowdowns.append(max(1, (end - began - job.submit_s) / max(job.run_s, BOUND_S)))
        ended = max(ended, end)
    utilisation = sum(job.run_s * job.hosts * job.cpus_each for job in jobs) / (HOSTS * HOST_CPUS * (ended - began))
    return (
        f"{system}: utilisation {utilisation:.1%} of {ended - began:.0f} s, mean bounded slowdown "
        f"{statistics.mean(slowdowns):.2f}, mean wait {statistics.mean(waits):.1f} s, longest {max(waits):.1f} s"
    )


def compare_on_trace(path: str) -> None:
    jobs = read_trace(path)
    with ThreadPoolExecutor() as pool:
        results = pool.map(replay, ("slurm", "stoa"), (submit_to_slurm, submit_to_stoa), (jobs, jobs))
        print(*results, sep="\n")


def run_in_slurm() -> float:
    began = time.monotonic()
    sh(f"sbatch -o /dev/null --array=1-{RATE_JOBS} --wrap true; while [ \"$(squeue -h)\" ]; do sleep 0.5; done")
    return time.monotonic() - began


def run_in_stoa(tasks: list[Json]) -> float:
    """Returns how long the tasks take from their submission."""
    began = time.monotonic()
    apply(*tasks)
    sh("stoa wait task --all --for=jsonpath={.status.state}=Finished --timeout=30m")
    seconds = time.monotonic() - began
    sh("stoa delete task --all")
    return seconds


def compare_rates() -> None:
    tasks = [manifest("Task", f"true-{at}", task(1, "true")) for at in range(RATE_JOBS)]
    runs = [(run_in_slurm(), run_in_stoa(tasks)) for _ in range(RUNS)]
    for system, seconds in zip(("slurm", "stoa"), zip(*runs, strict=True), strict=True):
        rates = sorted(RATE_JOBS / it for it in seconds)
        print(f"{system}: {statistics.median(rates):.0f} jobs/s ({rates[0]:.0f} to {rates[-1]:.0f})")


def time_dependants() -> None:
    shapes: list[tuple[str, int, Callable[[int], int]]] = [
        ("in a chain", 1000, lambda at: at - 1),
        ("after one", 10_000, lambda _: 0),
    ]
    for shape, most, parent_of in shapes:
        for count in most // 4, most:
            specs = [task(1, "true") | {"after": {"success": [f"t-{parent_of(at)}"]}} for at in range(1, count + 1)]
            dependants = [manifest("Task", f"t-{at}", spec) for at, spec in enumerate(specs, 1)]
            seconds = run_in_stoa([*dependants, manifest("Task", "t-0", task(1, "true"))])
            print(f"{count} {shape}: {seconds:.1f} s, {1e3 * seconds / count:.1f} ms each")


def start_clusters() -> None:
    Path("slurm.conf").write_text(SLURM_CONF)
    sh("""for dir in /run /var/log /var/lib; do mount -t tmpfs none $dir; done
        ip link add eth0 up type bridge; ip address add 10.0.0.1/24 dev eth0; ip route add default dev eth0
        hostname localhost; mkdir slurmctld /var/lib/slurmctld; mount --bind slurmctld /var/lib/slurmctld
        slurmctld -D >slurmctld.log 2>&1 &
        stoa server --name s1 --data-dir s1 --listen 10.0.0.1:7443 >s1.log 2>&1 &""")
    wait(lambda: sh("stoa get namespaces 2>/dev/null || true"))
    for n in range(1, HOSTS + 1):
        sh(f"""ip netns add host{n}; ip link add host{n} up master eth0 type veth peer eth0 netns host{n}
            ip -n host{n} link set lo up; ip -n host{n} link set eth0 up
            ip -n host{n} address add 10.0.0.1{n}/24 dev eth0; ip -n host{n} route add default via 10.0.0.1
            nsenter --net=/run/netns/host{n} slurmd -D -N host{n} >slurmd{n}.log 2>&1 &
            nsenter --net=/run/netns/host{n} stoa agent --name slurm-host{n} --data-dir host{n} \
                --server https://10.0.0.1:7443 --listen 10.0.0.1{n}:5051 --token $(cat s1/tokens/agent) \
                --resources 'cpus={HOST_CPUS};mem=4Gi' >host{n}.log 2>&1 & echo $! >host{n}.pid""")
    wait(lambda: sh("sinfo -h -t idle -o %D || true") == str(HOSTS))
    wait(lambda: sh("stoa get agents -o 'jsonpath={.items[*].status.phase}'").split() == ["Ready"] * HOSTS)
    # Stoa holds capacity for a task after ten minutes, which is scaled too.
    pool = {"ageing": f"{math.ceil(600 / SPEEDUP)}s", "placement": "Pack"}
    apply(manifest("ResourcePool", "batch", pool), manifest("Framework", "batch", {"pool": "batch"}))


def run_isolated(mode: str, *trace: str) -> None:
    try:
        start_clusters()
        if mode == "trace":
            compare_on_trace(*trace)
        elif mode == "rate":
            compare_rates()
        else:
            time_dependants()
    finally:
        sh("""set +e; for file in host*.pid; do
                while kill $(cat $file) 2>/dev/null; do sleep 0.2; done
                nsenter --net=/run/netns/${file%.pid} stoa agent reset --data-dir ${file%.pid}
            done""")


def isolate(stoa: str, *arguments: str) -> None:
    isolation.isolate(stoa, [*arguments], lambda directory: {"SLURM_CONF": f"{directory}/slurm.conf"}, link="stoa-bin/stoa")


if __name__ == "__main__":
    if sys.argv[1:2] == ["--isolated"]:
        run_isolated(*sys.argv[2:])
    elif (sys.argv[1:2], len(sys.argv)) in ((["trace"], 4), (["rate"], 3), (["after"], 3)):
        isolate(sys.argv[2], sys.argv[1], *map(os.path.abspath, sys.argv[3:]))
    else:
        sys.exit(__doc__)
