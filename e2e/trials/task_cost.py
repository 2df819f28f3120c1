#!/usr/bin/env python3
"""Measures what a short task costs the server, when an external scheduler launches it with an accept, and when a Mesos framework does.

Each run has a new cluster of one server and three real agents. The costs count until the server has removed the last
acknowledged status update. Prints the medians for each binary and path.
"""
import argparse
import json
import os
import re
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from http import HTTPStatus
from http.client import HTTPException, HTTPResponse
from pathlib import Path
from queue import SimpleQueue
from threading import Thread

from local_cluster import Cluster, Json, connect, local_cluster
from mesos_client import MesosClient, scalars

OBJECTS = "/apis/stoa.dev/v1/namespaces/default"
TIMEOUT_S = 120
PER_OFFER = 100
# Both schedulers skip the small offers of what a few tasks have freed.
OFFER_CPUS_MIN = 10
# Longer than a server takes to remove the acknowledged updates of an idle framework.
SETTLE_S = 5
COUNTERS = {
    "log_entries": "stoa_store_applied_index",
    "log_bytes": "stoa_store_log_append_bytes_total",
    "writes": "stoa_store_revision",
}


class Server:
    """The only server of a cluster."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        data = cluster.directory / "stoa-data"
        self.kubeconfig = data / "kubeconfig"
        parent = (data / "pid").read_text().split()[0]
        self.pid = int(subprocess.check_output(["pgrep", "--parent", parent, "--full", " server "]))

    def get(self, path: str) -> HTTPResponse:
        connection = connect(self.kubeconfig, TIMEOUT_S)
        connection.request("GET", path)
        return connection.getresponse()

    def counters(self) -> dict[str, float]:
        metrics = self.get("/metrics").read().decode()
        counts = {key: float(re.findall(rf"(?m)^{name} (\S+)", metrics)[0]) for key, name in COUNTERS.items()}
        user, system = Path(f"/proc/{self.pid}/stat").read_text().split()[13:15]
        return {"cpu_ms": (int(user) + int(system)) * 1e3 / os.sysconf("SC_CLK_TCK"), **counts}

    def watch(self, *resources: str) -> Iterator[Json]:
        events = SimpleQueue[Json]()

        def forward(resource: str) -> None:
            with suppress(OSError, HTTPException):
                for line in self.get(f"{OBJECTS}/{resource}?watch=true&fieldSelector=spec.framework=cost"):
                    events.put(json.loads(line))

        for resource in resources:
            Thread(target=forward, args=[resource], daemon=True).start()
        while True:
            yield events.get(timeout=TIMEOUT_S)


def run_accepted(server: Server, waiting: list[str], command: str) -> Iterator[str]:
    """Launches the tasks, and yields the name of each that has finished."""
    for kind, fields in ("ResourcePool", Json()), ("Framework", {"pool": "cost", "scheduler": "External"}):
        manifest = {"apiVersion": "stoa.dev/v1", "kind": kind, "metadata": {"name": "cost"}, "spec": fields}
        server.cluster.stoa("create", "-f", "-", manifest=manifest)
    spec = {"command": ["sh", "-c", command], "resources": {"cpus": "0.01", "mem": "32Mi"}}
    connection = connect(server.kubeconfig, TIMEOUT_S)
    for event in server.watch("offers", "tasks"):
        seen = event["object"]
        if seen["kind"] == "Task":
            if seen["status"]["state"] == "Finished":
                yield seen["metadata"]["name"]
        elif event["type"] == "ADDED":
            cpus = str(seen["spec"]["resources"].get("cpus", 0))
            names = take(waiting, float(cpus.replace("m", "e-3")))
            tasks = {"tasks": [{"metadata": {"name": name}, "spec": spec} for name in names]} if names else {}
            path = f"{OBJECTS}/offers/{seen['metadata']['name']}/{'accept' if names else 'decline'}"
            connection.request("POST", path, json.dumps({**tasks, "refuseSeconds": 1}), {"Content-Type": "application/json"})
            response = connection.getresponse()
            body = response.read()
            if names and response.status != HTTPStatus.OK:
                sys.exit(body.decode())


def run_mesos(server: Server, waiting: list[str], command: str) -> Iterator[str]:
    """Launches the tasks, and yields the name of each whose end it has acknowledged."""
    client = MesosClient(server.cluster, "cost")
    for event in client.events():
        for offer in event.get("offers", {}).get("offers", []):
            names = take(waiting, scalars(offer).get("cpus", 0))
            client.launch(offer, names, command, {"cpus": 0.01, "mem": 32}, refuse_s=1)
        status = event.get("update", {}).get("status", {})
        if status.get("state") == "TASK_FINISHED":
            yield status["task_id"]["value"]


def take(waiting: list[str], offered_cpus: float) -> list[str]:
    count = min(PER_OFFER, len(waiting)) if offered_cpus >= OFFER_CPUS_MIN else 0
    return [waiting.pop() for _ in range(count)]


PATHS: dict[str, Callable[[Server, list[str], str], Iterator[str]]] = {"accept": run_accepted, "mesos": run_mesos}


def measure(stoa: str, path: str, count: int, command: str) -> dict[str, float]:
    with local_cluster(stoa, "--agents=3", "--agent-resources=cpus=900;mem=4Ti") as cluster:
        server = Server(cluster)
        unfinished = {f"task-{number}" for number in range(count)}
        before = server.counters()
        began = time.monotonic()
        # The scheduler stays connected for as long as this generator exists.
        finished = PATHS[path](server, sorted(unfinished), command)
        while unfinished:
            unfinished.discard(next(finished))
        rate = count / (time.monotonic() - began)
        time.sleep(SETTLE_S)
        costs = {key: (value - before[key]) / count for key, value in server.counters().items()}
        tasks = json.load(server.get(f"{OBJECTS}/tasks"))["items"]
        return {"tasks_per_s": rate, **costs, "tasks_with_updates": sum(bool(task["status"].get("updates")) for task in tasks)}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("stoa", nargs="+", help="binaries, which alternate")
    parser.add_argument("--tasks", type=int, default=1_000)
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--command", default="true", help="what each task runs in a shell")
    args = parser.parse_args()
    cases = [(stoa, path) for stoa in args.stoa for path in PATHS]
    runs = [[measure(stoa, path, args.tasks, args.command) for stoa, path in cases] for _ in range(args.runs)]
    for (stoa, path), results in zip(cases, zip(*runs, strict=True), strict=True):
        for key in results[0]:
            print(f"{stoa}, {path}: {key} {statistics.median(result[key] for result in results):.2f}")


if __name__ == "__main__":
    main()
