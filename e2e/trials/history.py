#!/usr/bin/env python3
"""A tenant runs more short jobs than its quota of Tasks, and then its Deployment rolls out. Needs root.

Each hundredth job is a real `stoa run`, whose output is checked. The others are the request that it sends, over one
connection. Every job must be accepted at the first try, and succeed.

The tenant has the default quota, unless --quota is given. Its Tasks must stay within that quota
(docs/reference/history.md).
"""
import argparse
import http
import json
import sys
import time
from collections import deque

from local_cluster import (
    Cluster,
    Json,
    connect,
    container,
    local_cluster,
)

TENANT = "lab"
USER = "ana"
AS_USER = ("--as", USER, "-n", TENANT)
TASKS = f"/apis/stoa.dev/v1/namespaces/{TENANT}/tasks"
CORE = f"/api/v1/namespaces/{TENANT}"
TASK_COUNT = "count/tasks.stoa.dev"
SAMPLE_INTERVAL = 100
JOB_TIMEOUT_S = 600


class TenantClient:
    """One connection on behalf of the tenant's user."""

    def __init__(self, cluster: Cluster) -> None:
        self.connection = connect(cluster.directory / "stoa-data/kubeconfig")

    def request(self, path: str, body: bytes | None = None) -> Json:
        headers = {"Impersonate-User": USER, "Content-Type": "application/json"}
        self.connection.request("POST" if body else "GET", path, body, headers)
        response = self.connection.getresponse()
        result: Json = json.load(response)
        if response.status >= http.HTTPStatus.BAD_REQUEST:
            sys.exit(f"FAILED: {path}: {result['message']}")
        return result

    def await_success(self, name: str) -> None:
        deadline = time.monotonic() + JOB_TIMEOUT_S
        while (status := self.request(f"{TASKS}/{name}")["status"])["state"] != "Finished":
            if "finishedAt" in status or time.monotonic() > deadline:
                sys.exit(f"FAILED: task/{name}: {status}")
            time.sleep(0.1)


def run_jobs(cluster: Cluster, count: int, in_flight: int) -> None:
    client = TenantClient(cluster)
    manifest = cluster.stoa(*AS_USER, "run", "--dry-run", "-o", "json", "--", "true").encode()
    running: deque[str] = deque()
    began = time.monotonic()
    for number in range(1, count + 1):
        is_sample = number % SAMPLE_INTERVAL == 0 or number == count
        while len(running) >= (1 if is_sample else in_flight):
            client.await_success(running.popleft())
        if not is_sample:
            task = client.request(f"{TASKS}?fieldManager=stoa-run&fieldValidation=Strict", manifest)
            running.append(task["metadata"]["name"])
            continue

        # The server closes an idle connection, and a creation must not be sent twice.
        client.connection.close()
        if cluster.stoa(*AS_USER, "run", "--", "echo", str(number)) != f"{number}\n":
            sys.exit(f"FAILED: job {number} has the wrong output")
        quota = client.request(f"{CORE}/resourcequotas/tenant")["status"]
        used = quota["used"]
        print(f"{number} jobs in {time.monotonic() - began:.0f} s; {used[TASK_COUNT]} Tasks, "
              f"{used['count/stored-bytes.stoa.dev']} stored", flush=True)
        if int(used[TASK_COUNT]) > int(quota["hard"][TASK_COUNT].replace("k", "000")):
            sys.exit("FAILED: the history exceeds the quota")


def roll_out(cluster: Cluster, version: str) -> None:
    labels = {"app": "site"}
    pod = {"runtimeClassName": "process", "containers": [container("none", "sleep", "infinity")]}
    template = {"metadata": {"labels": labels | {"version": version}}, "spec": pod}
    spec = {"replicas": 2, "selector": {"matchLabels": labels}, "template": template}
    deployment = {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "site"}, "spec": spec}
    cluster.stoa(*AS_USER, "apply", "-f", "-", manifest=deployment)
    cluster.stoa(*AS_USER, "rollout", "status", "deployment/site", "--timeout=5m")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("stoa", help="the binary")
    parser.add_argument("--jobs", type=int, default=25_000)
    parser.add_argument("--in-flight", type=int, default=8, help="how many jobs run at a time")
    parser.add_argument("--quota", help=f"as for `stoa create tenant`, e.g. {TASK_COUNT}=100")
    args = parser.parse_args()

    with local_cluster(args.stoa) as cluster:
        # The tenant's user must reach its sandboxes.
        cluster.directory.chmod(0o711)
        cluster.stoa("create", "tenant", TENANT, "--user", USER, *(["--quota", args.quota] if args.quota else []))
        roll_out(cluster, "1")
        run_jobs(cluster, args.jobs, args.in_flight)
        roll_out(cluster, "2")
        print(cluster.stoa(*AS_USER, "get", "events", "--field-selector", "reason=HistoryDisplaced"), end="")
        print(f"ok: {args.jobs} jobs succeeded, and the Deployment rolled out", flush=True)


if __name__ == "__main__":
    main()
