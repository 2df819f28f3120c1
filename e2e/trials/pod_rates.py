#!/usr/bin/env python3
"""Measures the rates and the memory of Pods in three alternating runs, each on a new cluster. Needs a host that does nothing else.

    e2e/trials/pod_rates.py creates STOA|KUBECONFIG...   Pods created a second on one server, by wrk on 64 connections
    e2e/trials/pod_rates.py job STOA...                  Pods finished a second in a Job of 400, 20 at a time. Needs root
    e2e/trials/pod_rates.py memory STOA...               Pods created a second by 100 Jobs of 1,000, and then the server's memory

A KUBECONFIG has the bearer token of an administrator. The Pods stay in its namespace `default`.
"""
import json
import os
import re
import secrets
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from local_cluster import (
    anonymous_kb,
    container,
    cpu_ticks,
    job,
    kubeconfig_field,
    local_cluster,
    single_server,
)

RUNS, CREATE_S, COMPLETIONS, PARALLELISM = 3, 5, 400, 20
PENDING_JOBS, PENDING_PODS, PENDING_TIMEOUT_S = 100, 1_000, 1_800
POD = {
    "apiVersion": "v1",
    "kind": "Pod",
    "metadata": {"generateName": "rate-", "labels": {"app": "rate"}},
    "spec": {"containers": [container("localhost/none", "/bin/true")]},
}


def timed(operations: Callable[[], int]) -> tuple[float, float]:
    """Returns the operations a second, and the host's CPU time for each in ms."""
    began, busy = time.monotonic(), cpu_ticks()[0]
    count = operations()
    busy_ms = (cpu_ticks()[0] - busy) * 1e3 / os.sysconf("SC_CLK_TCK")
    return count / (time.monotonic() - began), busy_ms / count


def create_pods(server: str, token: str) -> int:
    with tempfile.NamedTemporaryFile("w") as script:
        print(f"wrk.method, wrk.body = 'POST', [[{json.dumps(POD)}]]", file=script)
        print(f"wrk.headers['Authorization'] = 'Bearer {token}'", file=script)
        print("wrk.headers['Content-Type'] = 'application/json'", file=script, flush=True)
        url = f"{server}/api/v1/namespaces/default/pods"
        report = subprocess.check_output(["wrk", "-t1", "-c64", f"-d{CREATE_S}", "-s", script.name, url], text=True)
    created = re.search(r"(\d+) requests in", report)
    return int(created[1]) if created and "Non-2xx" not in report else sys.exit(report)


@dataclass
class Server:
    """A single server without agents."""

    binary: str
    kubeconfig: Path
    token: str
    pid: int

    def stoa(self, *args: str, manifest: object = None) -> subprocess.CompletedProcess[str]:
        command = [self.binary, f"--kubeconfig={self.kubeconfig}", *args]
        return subprocess.run(command, input=json.dumps(manifest), check=False, capture_output=True, text=True)


@contextmanager
def server_with_token(stoa: str) -> Iterator[Server]:
    with tempfile.TemporaryDirectory() as directory:
        tokens, kubeconfig, token = Path(directory, "tokens"), Path(directory, "s1/kubeconfig"), secrets.token_hex()
        tokens.write_text(f"{token},admin,admin,system:masters\n")
        with single_server(stoa, kubeconfig.parent, f"--token-auth-file={tokens}") as pid:
            yield Server(stoa, kubeconfig, token, pid)


def measure_creates(target: str) -> tuple[float, float]:
    if not os.access(target, os.X_OK):
        url, token = (kubeconfig_field(Path(target), name) for name in ("server", "token"))
        return timed(lambda: create_pods(url, token))
    with server_with_token(target) as server:
        return timed(lambda: create_pods(kubeconfig_field(server.kubeconfig, "server"), server.token))


def measure_memory(stoa: str) -> tuple[float, float, float]:
    """The third result is the server's anonymous memory in MB."""
    with server_with_token(stoa) as server:

        def run() -> int:
            jobs = [job(f"job-{number}", "localhost/none", PENDING_PODS, PENDING_PODS) for number in range(PENDING_JOBS)]
            server.stoa("create", "-f", "-", manifest={"apiVersion": "v1", "kind": "List", "items": jobs}).check_returncode()
            active = f"--for=jsonpath={{.status.active}}={PENDING_PODS}"
            server.stoa("wait", "jobs", "--all", active, f"--timeout={PENDING_TIMEOUT_S}s").check_returncode()
            return PENDING_JOBS * PENDING_PODS

        return *timed(run), anonymous_kb(server.pid) / 1e3


def measure_job(stoa: str) -> tuple[float, float]:
    with local_cluster(stoa) as cluster:
        image = cluster.build_image()

        def run(name: str, completions: int) -> int:
            cluster.stoa("create", "-f", "-", manifest=job(name, image, completions, PARALLELISM))
            cluster.stoa("wait", f"job/{name}", "--for=condition=Complete", "--timeout=10m")
            return completions

        # The first Pod unpacks the image.
        run("first", 1)
        return timed(lambda: run("rate", COMPLETIONS))


MEASURES: dict[str, Callable[[str], tuple[float, ...]]] = {
    "creates": measure_creates,
    "job": measure_job,
    "memory": measure_memory,
}


def main() -> None:
    measure = MEASURES.get("".join(sys.argv[1:2]))
    targets = sys.argv[2:]
    if not measure or not targets:
        sys.exit(__doc__)
    runs = [[measure(target) for target in targets] for _ in range(RUNS)]
    for target, results in zip(targets, zip(*runs, strict=True), strict=True):
        rates, cpu_ms, *memory_mb = zip(*results, strict=True)
        spread = f"{min(rates):.0f} to {max(rates):.0f}"
        print(f"{target}: {statistics.median(rates):.0f}/s ({spread}), {statistics.median(cpu_ms):.2f} ms of CPU each")
        for values in memory_mb:
            print(f"{target}: {statistics.median(values):.0f} MB ({min(values):.0f} to {max(values):.0f})")


if __name__ == "__main__":
    main()
