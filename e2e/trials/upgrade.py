#!/usr/bin/env python3
"""Upgrades three servers and two agents one at a time, under Pods, claims, an array, a Mesos framework and two schedulers.

After each step, new work of every kind must finish, and what runs since the start must not have restarted. The clients
stay those of the old release. Needs root, a static busybox and Python's `kubernetes`. It runs in a network namespace of its own.

One scheduler uses only the API, and the other the Python library. The new work is a Job, a rollout, a claim, an index of
the array, a Mesos task and a task of each scheduler. A Pod with a claim, an index, a Mesos task and a task of each
scheduler run from the start. Throughout, one client writes to each server in turn, and another requests a page from a Service.
"""
import argparse
import filecmp
import itertools
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from threading import Event, Thread

import soak
from isolation import run_isolated
from local_cluster import Cluster, Json, container, wait
from mesos_client import MesosClient, scalars
from process_cluster import AGENTS, SERVERS, ProcessCluster

# No other process sleeps for this long.
LONG_COMMAND = "sleep 86401"
LONG_MESOS_ID = "0"
RECONNECT_S = 0.5
REQUEST_INTERVAL_S = 0.05
# What a leader logs when every server is upgraded. Version 3 is that of the old release.
VERSION_RISEN = re.compile(r"data version has risen version=(?!3\b)")
# The library's example has the name `mine` built in.
FRAMEWORKS = ("external", "mine")
# One index runs throughout, one ends before the upgrade, one runs through each step, and one starts after the last.
INDEXES = range(1, len(SERVERS) + len(AGENTS) + 4)


def has_new_data_version(cluster: Cluster) -> bool:
    return any(VERSION_RISEN.search((cluster.directory / f"{name}.log").read_text()) for name in SERVERS)


class Load:
    """Writes ConfigMaps and requests a page, until it is checked."""

    def __init__(self, cluster: ProcessCluster, image: str) -> None:
        self.cluster = cluster
        self.acknowledged: list[str] = []
        self.responses: list[bool] = []
        self.stopped = Event()
        main = container(image, "/bin/httpd", "-f", "-p", "80", "-h", "/etc")
        cluster.create("v1", "Pod", "page", {"containers": [main], "terminationGracePeriodSeconds": 1}, app="page")
        cluster.create("v1", "Service", "page", {"selector": {"app": "page"}, "ports": [{"port": 80}]})
        self.address = cluster.stoa("get", "service/page", "-o=jsonpath={.spec.clusterIP}")
        wait(self.has_page)
        self.threads = [Thread(target=target, daemon=True) for target in (self.write, self.request)]
        for thread in self.threads:
            thread.start()

    def write(self) -> None:
        for number, address in enumerate(itertools.cycle(SERVERS.values())):
            if self.stopped.is_set():
                return
            command = [self.cluster.binary, f"--server=https://{address}:7443", "create", "configmap", f"write-{number}"]
            if subprocess.run(command, capture_output=True, check=False).returncode == 0:
                self.acknowledged.append(f"configmap/write-{number}")

    def has_page(self) -> bool:
        with suppress(OSError, HTTPException), closing(HTTPConnection(self.address, timeout=10)) as connection:
            connection.request("GET", "/group")
            return connection.getresponse().read().startswith(b"root:")
        return False

    def request(self) -> None:
        while not self.stopped.wait(REQUEST_INTERVAL_S):
            self.responses.append(self.has_page())

    def check(self) -> None:
        self.stopped.set()
        for thread in self.threads:
            thread.join()
        lost = set(self.acknowledged) - set(self.cluster.stoa("get", "configmaps", "-o=name").split())
        failed = self.responses.count(False)
        print(f"{len(lost)} of {len(self.acknowledged)} writes are lost, and {failed} of {len(self.responses)} requests failed")
        if lost or failed or not self.acknowledged:
            sys.exit(f"the upgrade has lost writes or requests: {sorted(lost)}")


class MesosFramework:
    """Launches one long task, and then short ones without pause. It subscribes again after an error."""

    def __init__(self, cluster: Cluster) -> None:
        self.info: Json = {"failover_timeout": 600, "checkpoint": True}
        self.numbers = itertools.count()
        self.states: dict[str, str] = {}
        Thread(target=self.run, args=[cluster], daemon=True).start()

    def run(self, cluster: Cluster) -> None:
        while True:
            with suppress(OSError, ValueError, TypeError, HTTPException):
                self.serve(MesosClient(cluster, "upgrade", **self.info))
            time.sleep(RECONNECT_S)

    def serve(self, client: MesosClient) -> None:
        for event in client.events():
            self.info["id"] = client.identity["framework_id"]
            if status := event.get("update", {}).get("status"):
                self.states[status["task_id"]["value"]] = status["state"]
            for offer in event.get("offers", {}).get("offers", []):
                names = [str(next(self.numbers))] if scalars(offer).get("cpus", 0) >= 0.5 else []
                command = f"exec {LONG_COMMAND}" if names == [LONG_MESOS_ID] else "sleep 1"
                client.launch(offer, names, command, soak.MESOS_TASK_SIZE, refuse_s=1)

    def wait_for_a_task(self) -> None:
        first = next(self.numbers)
        wait(lambda: any(int(name) > first and state == "TASK_FINISHED" for name, state in self.states.copy().items()))


class ArrayJob:
    """Runs two indexes at a time. Each records its start, and runs until a file tells it to end."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.directory = cluster.directory / "array"
        self.directory.mkdir()
        self.directory.chmod(0o777)
        self.newest = INDEXES[1]
        script = f"""cd {self.directory}; i=$JOB_COMPLETION_INDEX; echo started $i; mktemp start-$i-XXXXXX >/dev/null
            until [ -e end-$i ]; do sleep 0.2; done; echo ended $i"""
        cluster.stoa("run", "sweep", "-d", f"--array={INDEXES[0]}-{INDEXES[-1]}%2", "--", "sh", "-c", script)
        self.wait_for_the_newest()

    def starts(self) -> list[int]:
        return sorted(int(path.name.split("-")[1]) for path in self.directory.glob("start-*"))

    def wait_for_the_newest(self) -> None:
        wait(lambda: len(self.starts()) >= self.newest)
        self.check_starts()

    def check_starts(self) -> None:
        if self.starts() != list(INDEXES[: self.newest]):
            sys.exit(f"each index up to {self.newest} should have started once, but the starts are {self.starts()}")

    def advance(self) -> None:
        """Ends the newest index, which lets the next one start."""
        self.check_starts()
        (self.directory / f"end-{self.newest}").touch()
        self.newest += 1
        self.wait_for_the_newest()

    def finish(self) -> None:
        for index in INDEXES:
            (self.directory / f"end-{index}").touch()
        self.cluster.stoa("wait", "job/sweep", "--for=condition=Complete", soak.WAIT)
        self.check_starts()
        lines = self.cluster.stoa("logs", "--selector=job-name=sweep").splitlines()
        if sorted(lines) != sorted(f"{event} {index}" for index in INDEXES for event in ("started", "ended")):
            sys.exit(f"the array's logs should have one start and one end of each index, but are {lines}")


def start_schedulers(cluster: ProcessCluster, example: Path) -> subprocess.Popen[bytes]:
    """Returns the library's scheduler. Nothing restarts it, because its driver must outlast the upgrade."""
    for framework in FRAMEWORKS:
        cluster.create("stoa.dev/v1", "Framework", framework, {"pool": "default", "scheduler": "External"})
    with (cluster.directory / "scheduler.log").open("w") as log:
        # The example exits when no task is pending.
        loop = ["bash", "-c", 'while true; do "$@"; sleep 1; done', "-", sys.executable, str(example), "external"]
        subprocess.Popen(loop, stdout=log, stderr=log)
    with (cluster.directory / "library.log").open("w") as log:
        library = library_beside(example)
        environment = os.environ | {"PYTHONPATH": str(library / "python")}
        return subprocess.Popen([sys.executable, "-B", library / "examples/locality.py"], env=environment, stdout=log, stderr=log)


def library_beside(example: Path) -> Path:
    return (example / "../../../framework").resolve()


def run_external(cluster: ProcessCluster, name: str, command: str, state: str, agent: str) -> None:
    """Runs a task of each scheduler. The library's example launches its task on `agent`."""
    for framework in FRAMEWORKS:
        spec = {"framework": framework, "command": command.split(), "resources": {"cpus": "0.1", "mem": "32Mi"}}
        cluster.create("stoa.dev/v1", "Task", f"{framework}-{name}", spec, data=agent)
        cluster.stoa("wait", f"task/{framework}-{name}", f"--for=jsonpath={{.status.state}}={state}", soak.WAIT)


def start_database(cluster: ProcessCluster, image: str) -> None:
    """The Pod adds a line to its claim at each start."""
    main = container(image, "/bin/sh", "-c", f"echo started >>/data/log; exec {LONG_COMMAND}")
    main["volumeMounts"] = [{"name": "data", "mountPath": "/data"}]
    volumes = [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]
    cluster.create("v1", "Pod", "database", {"containers": [main], "volumes": volumes, "terminationGracePeriodSeconds": 1})
    cluster.stoa("wait", "pod/database", "--for=condition=Ready", soak.WAIT)


def long_task_pids() -> list[str]:
    return subprocess.run(["pgrep", "-xf", LONG_COMMAND], capture_output=True, text=True, check=False).stdout.split()


def upgrade(cluster: ProcessCluster, new: str, example: Path) -> None:
    image = cluster.build_image()
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "16Mi"}}}
    cluster.create("v1", "PersistentVolumeClaim", "data", claim)
    start_database(cluster, image)
    library_scheduler = start_schedulers(cluster, example)
    run_external(cluster, "long", LONG_COMMAND, "Running", "a1")
    array = ArrayJob(cluster)
    array.advance()
    mesos = MesosFramework(cluster)
    wait(lambda: len(long_task_pids()) == 4)
    pids = long_task_pids()
    workloads = [workload(cluster, image) for workload in (soak.jobs, soak.rollouts, soak.claims)]
    load = Load(cluster, image)
    # The clients use s1. So it serves them as an old follower of a new leader, and then the other way round.
    # The agent a1 is upgraded with s2, as on a host that runs both, and then works under an old leader.
    for name, leader in ("s2", "s2"), ("a1", "s3"), ("s1", "s3"), ("s3", "s1"), ("a2", "s2"):
        if name in SERVERS and has_new_data_version(cluster):
            sys.exit(f"the data version has risen before the upgrade of {name}")
        if name == "a2":
            wait(lambda: has_new_data_version(cluster))
        cluster.restart(name, new)
        soak.transfer_leadership(cluster, leader)
        for workload in workloads:
            next(workload)
        array.advance()
        if library_scheduler.poll() is not None:
            sys.exit(f"the library's scheduler has exited in the upgrade of {name}")
        for agent in AGENTS:
            run_external(cluster, f"after-{name}-on-{agent}", "true", "Finished", agent)
        mesos.wait_for_a_task()
        if long_task_pids() != pids or mesos.states[LONG_MESOS_ID] != "TASK_RUNNING":
            sys.exit(f"a long task has stopped or restarted in the upgrade of {name}")
        print(f"{name} is upgraded, and all work goes on under {leader}", flush=True)
    load.check()
    array.finish()
    cluster.stoa("delete", "pod/database")
    start_database(cluster, image)
    wait(lambda: cluster.stoa("exec", "database", "--", "cat", "/data/log").split() == ["started"] * 2)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("old", type=os.path.abspath)
    parser.add_argument("new", type=os.path.abspath)
    parser.add_argument("scheduler", type=Path, help="manifests/client/examples/scheduler.py in a checkout of the old release")
    parser.add_argument("--isolated", action="store_true", help=argparse.SUPPRESS)
    args = parser.parse_args()
    if not (library_beside(args.scheduler) / "python").is_dir():
        parser.error(f"{args.scheduler} is not in a checkout that has manifests/framework/python")
    if filecmp.cmp(args.old, args.new, shallow=False):
        parser.error("the old and the new binary are the same")
    if not args.isolated:
        run_isolated()
    directory = Path(tempfile.mkdtemp(prefix="stoa-upgrade-"))
    directory.chmod(0o755)
    print(f"after a failure, the logs stay in {directory}", flush=True)
    os.environ["KUBECONFIG"] = str(directory / "s1/kubeconfig")
    cluster = ProcessCluster(args.old, directory)
    try:
        for name in *SERVERS, *AGENTS:
            cluster.restart(name, args.old)
        upgrade(cluster, args.new, args.scheduler)
    finally:
        for name in *AGENTS, *SERVERS:
            cluster.stop(name)
        for name in AGENTS:
            subprocess.call([args.new, "agent", "reset", "--delete-volumes", f"--data-dir={directory / name}"])
    shutil.rmtree(directory)


if __name__ == "__main__":
    main()
