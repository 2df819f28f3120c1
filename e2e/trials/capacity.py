#!/usr/bin/env python3
"""Measures elastic capacity on a cluster of its own. Needs root, and a host that does nothing else.

    e2e/trials/capacity.py STOA start    the time from a Pod's creation to its group's start command
    e2e/trials/capacity.py STOA idle     a service's latency with and without revocable work, in alternating runs
"""
import hashlib
import os
import random
import socket
import statistics
import subprocess
import sys
import threading
import time
from pathlib import Path

from local_cluster import Cluster, cpu_ticks, local_cluster, wait

CPUS = len(os.sched_getaffinity(0))
PAIRS, RUN_S, REQUEST_S = 5, 20, 0.004
# The service uses a fifth of the CPUs.
RATE = CPUS / 5 / REQUEST_S
BLOCK = bytes(4096)


def run_pod(cluster: Cluster, name: str, command: list[str], cpus: float, revocable: bool = False) -> None:
    container = {"name": "c", "command": command, "resources": {"requests": {"cpu": str(cpus)}}}
    spec = {"runtimeClassName": "process", "restartPolicy": "Never", "containers": [container]}
    metadata = {"name": name, "annotations": {"stoa.dev/revocable": str(revocable).lower()}}
    cluster.stoa("create", "-f", "-", manifest={"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec})


def measure_start(cluster: Cluster) -> None:
    spec = {"max": 20, "template": {"resources": {"cpus": "1", "mem": "1Gi"}}}
    group = {"apiVersion": "stoa.dev/v1", "kind": "AgentGroup", "metadata": {"name": "g"}, "spec": spec}
    cluster.stoa("create", "-f", "-", manifest=group)
    starts = cluster.directory / "starts"
    starts.touch()
    command = [cluster.binary, "provision", "g", "--start=date +%s.%N >>starts", "--stop=true", "--log-level=warn"]
    with subprocess.Popen(command, cwd=cluster.directory) as provisioner:
        wait(lambda: "Ready" in cluster.stoa("get", "agentgroup/g", "--no-headers"))
        delays: list[float] = []
        while len(delays) < 20:
            began = time.time()
            run_pod(cluster, f"p{len(delays)}", ["true"], 1)
            wait(lambda: len(starts.read_text().split()) > len(delays))
            delays.append(float(starts.read_text().split()[-1]) - began)
        provisioner.terminate()
    print(f"to the start command: median {statistics.median(delays) * 1e3:.0f} ms, longest {max(delays) * 1e3:.0f} ms")


def work(blocks: int) -> None:
    for _ in range(blocks):
        hashlib.sha256(BLOCK).digest()


def serve(port: int, blocks: int) -> None:
    """Responds to each datagram after a fixed amount of work, in one process for each CPU."""
    server = socket.socket(type=socket.SOCK_DGRAM)
    server.bind(("127.0.0.1", port))
    for _ in range(CPUS - 1):
        if os.fork() == 0:
            break
    while True:
        data, client = server.recvfrom(64)
        work(blocks)
        server.sendto(data, client)


def load(port: int) -> tuple[float, float]:
    """Sends requests at random times, the same in each run. Returns the p99 in ms, and how busy the host was."""
    client, times, latencies = socket.socket(type=socket.SOCK_DGRAM), random.Random(1), []
    client.settimeout(10)
    count, before = int(RATE * RUN_S), cpu_ticks()

    def receive() -> None:
        for _ in range(count):
            sent = float(client.recv(64))
            latencies.append(time.monotonic() - sent)

    client.connect(("127.0.0.1", port))
    receiver, due = threading.Thread(target=receive), time.monotonic()
    receiver.start()
    for _ in range(count):
        due += times.expovariate(RATE)
        time.sleep(max(0, due - time.monotonic()))
        client.send(str(time.monotonic()).encode())
    receiver.join()
    after = cpu_ticks()
    return statistics.quantiles(latencies, n=100)[-1] * 1e3, (after[0] - before[0]) / (after[1] - before[1])


def measure_idle(cluster: Cluster) -> None:
    began = time.process_time()
    work(100_000)
    blocks = int(100_000 * REQUEST_S / (time.process_time() - began))
    with socket.socket(type=socket.SOCK_DGRAM) as probe:
        probe.bind(("127.0.0.1", 0))
        port = probe.getsockname()[1]
    command = [sys.executable, str(Path(__file__).resolve()), "serve", str(port), str(blocks)]
    run_pod(cluster, "service", command, CPUS)
    wait(lambda: cluster.stoa("get", "agent/a1", "-o", "jsonpath={.status.revocable}").strip())
    batch, results = [f"batch-{number}" for number in range(CPUS)], []
    for _ in range(PAIRS):
        alone = load(port)
        for name in batch:
            run_pod(cluster, name, ["sha256sum", "/dev/zero"], 0.5, revocable=True)
        wait(lambda: cluster.stoa("get", "pods").count("Running") == CPUS + 1)
        shared = load(port)
        cluster.stoa("delete", "pod", *batch, "--grace-period=1")
        results.append((*alone, *shared))
        print("alone: p99 {:.1f} ms, {:.0%} busy; with batch work: p99 {:.1f} ms, {:.0%} busy".format(*results[-1]))
    medians = [statistics.median(column) for column in zip(*results, strict=True)]
    print(f"medians: p99 {medians[0]:.1f} ms to {medians[2]:.1f} ms, {medians[1]:.0%} to {medians[3]:.0%} busy")


def main() -> None:
    match sys.argv[1:]:
        case ["serve", port, blocks]:
            serve(int(port), int(blocks))
        case [stoa, "start"]:
            with local_cluster(stoa, "--agents=0") as cluster:
                measure_start(cluster)
        case [stoa, "idle"]:
            with local_cluster(stoa, f"--agent-resources=cpus={CPUS};mem=1Gi", "--oversubscribe=20s") as cluster:
                measure_idle(cluster)
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    main()
