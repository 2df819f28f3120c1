#!/usr/bin/env python3
"""Replays ten consecutive windows of a trace in `stoa simulate`, with the hosts and the scaled times of slurm.py.

    e2e/trials/trace_windows.py SWF STOA...

Prints the mean bounded slowdown and the longest wait of each window, for each binary. Then replays the
windows on an AgentGroup, and fails if consolidation raises the agent-hours of one.
"""
import json
import re
import statistics
import subprocess
import sys

from local_cluster import Json
from slurm import (
    BOUND_S,
    HOST_CPUS,
    HOSTS,
    JOBS,
    SKIPPED_JOBS,
    TraceJob,
    manifest,
    read_trace,
    task,
)

# The number of jobs before each window. One of the windows is that of slurm.py.
WINDOWS = [SKIPPED_JOBS % JOBS + JOBS * at for at in range(10)]
UNIT_S = {"ms": 0.001, "s": 1, "m": 60, "h": 3600, "d": 86400}


def seconds(span: str) -> float:
    return sum(float(number) * UNIT_S[unit] for number, unit in re.findall(r"([\d.]+)([a-z]+)", span))


def entry(job: TraceJob) -> Json:
    return {
        "name": job.name,
        "at": f"{round(1000 * job.submit_s)}ms",
        "lasts": f"{round(1000 * job.run_s)}ms",
        "gang": job.hosts if job.hosts > 1 else 0,
        "spec": task(job.cpus_each, "true") | {"maxRunTime": f"{job.limit_minutes}m"},
    }


def simulate(stoa: str, *objects: Json) -> Json:
    documents = "\n---\n".join(map(json.dumps, objects))
    report: Json = json.loads(subprocess.check_output([stoa, "simulate", "-", "-o", "json"], input=documents.encode()))
    return report


def measure_waits(stoa: str, jobs: list[TraceJob]) -> tuple[float, float]:
    """Returns the mean bounded slowdown, and the longest wait in seconds."""
    agents = [{"name": "host", "count": HOSTS, "resources": {"cpus": HOST_CPUS}}]
    report = simulate(
        stoa,
        manifest("ResourcePool", "batch", {"ageing": "1s", "placement": "Pack"}),
        manifest("Framework", "batch", {"pool": "batch"}),
        manifest("Simulation", "window", {"agents": agents, "tasks": [entry(job) for job in jobs]}),
    )
    if report["tasks"]["finished"] != sum(job.hosts for job in jobs):
        sys.exit(f"not all tasks have finished: {report['tasks']}")
    waits = {it["name"]: seconds(it["waits"]["longest"]) for it in report["classes"]}
    slowdowns = [max(1, (waits[job.name] + job.run_s) / max(job.run_s, BOUND_S)) for job in jobs]
    return statistics.mean(slowdowns), max(waits.values())


def measure_agent_hours(stoa: str, jobs: list[TraceJob], settings: Json) -> float:
    """Returns what a group with these settings costs. Every task may be retried."""
    tasks: list[Json] = [entry(job) for job in jobs]
    for one in tasks:
        one["spec"]["restartPolicy"] = "OnFailure"
    group = {"max": 2 * HOSTS, "idleAfter": "10s", "template": {"resources": {"cpus": HOST_CPUS, "mem": "64Gi"}}}
    report = simulate(
        stoa,
        manifest("AgentGroup", "hosts", group | settings),
        manifest("Simulation", "window", {"hostStart": "1s", "tasks": tasks}),
    )
    if report["tasks"]["finished"] != sum(job.hosts for job in jobs):
        sys.exit(f"not all tasks have finished: {report['tasks']}")
    return float(report["agentGroups"][0]["agentHours"])


def compare_consolidation(trace: str, stoa: str) -> bool:
    """Prints the agent-hours of each window. Returns whether consolidation raises none."""
    print(f"{stoa}\n{'first job':>9} {'agent-hours':>12} {'consolidated':>13}")
    holds = True
    for skipped in WINDOWS:
        jobs = read_trace(trace, skipped)
        plain = measure_agent_hours(stoa, jobs, {})
        consolidated = measure_agent_hours(stoa, jobs, {"consolidateAfter": "10s"})
        print(f"{skipped + 1:9} {plain:12.3f} {consolidated:13.3f}")
        # The report adds up floats, so equal costs can differ in the last digits.
        holds &= consolidated <= plain + 1e-9
    return holds


def main(trace: str, *binaries: str) -> None:
    for stoa in binaries:
        print(f"{stoa}\n{'first job':>9} {'slowdown':>9} {'longest wait':>13}")
        rows = {str(skipped + 1): measure_waits(stoa, read_trace(trace, skipped)) for skipped in WINDOWS}
        slowdowns, waits = zip(*rows.values(), strict=True)
        rows["mean"] = statistics.mean(slowdowns), statistics.mean(waits)
        for name, (slowdown, wait_s) in rows.items():
            print(f"{name:>9} {slowdown:9.2f} {wait_s:11.0f} s")
    if costlier := [stoa for stoa in binaries if not compare_consolidation(trace, stoa)]:
        sys.exit(f"consolidation raises the agent-hours: {', '.join(costlier)}")


if __name__ == "__main__":
    if not sys.argv[2:]:
        sys.exit(__doc__)
    main(*sys.argv[1:])
