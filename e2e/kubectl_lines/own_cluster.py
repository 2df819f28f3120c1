"""A cluster with one agent, for Stoa's own commands."""
import copy
import json
import os
import subprocess
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from pathlib import Path

from cluster import Cluster, State, collection, wait
from fixture import Key, Object
from generator import Line
from own_fixture import (
    FOREIGN_FILES,
    OBJECTS,
    OFFER_OBJECTS,
    RUNS,
    SCRIPTS,
    STATES,
    TENANT,
    UNUSUAL_SCRIPTS,
)

WORK_KINDS = ["Job", "TaskGroup", "Task"]
# An object precedes those that it needs, which is the order of deletion.
KINDS = [
    *WORK_KINDS,
    *["Reservation", "Framework", "RoleBinding", "LimitRange", "ResourceQuota", "Namespace"],
    *["ResourcePool", "Agent", "Throttle", "Revocation"],
]
OFFER_KEYS = {Key.of(wanted) for wanted in OFFER_OBJECTS}
NOBODY = 65534


def is_derived(stored: Object) -> bool:
    """Whether a controller or the agent has created the object, which it does at an unknown time."""
    key = Key.of(stored)
    return "ownerReferences" in stored["metadata"] or key.name.startswith("pods.") or key == Key("Agent", "", "worker")


def user_fields(stored: Object) -> Object:
    """Returns an object without what controllers write after the command has returned."""
    fields = copy.deepcopy({name: value for name, value in stored.items() if name != "status"})
    for name in ("resourceVersion", "generation", "managedFields", "finalizers"):
        fields["metadata"].pop(name, None)
    # For an external framework, the binding is the effect of `stoa offer accept`.
    if stored["kind"] == "Task" and stored["spec"]["framework"] != "external":
        for name in ("agent", "pool"):
            fields["spec"].pop(name, None)
    return fields


def has_settled(work: Object) -> bool:
    """Whether a Job, group or task of the fixture has the status that it will keep."""
    status = work.get("status", {})
    if work["kind"] == "Job":
        return any(condition["type"] == "Failed" for condition in status.get("conditions", []))
    if state := STATES.get(work["metadata"]["name"]):
        return bool(status.get("state", status.get("phase")) == state)
    return "waiting" in status


class OwnCluster(Cluster):
    """Its `state` has only what commands write. So a line's effect is complete when the line ends, though its tasks run on."""

    def __init__(self, stoa: str, kubectl: str, kubeconfig: Path, directory: Path) -> None:
        super().__init__(kubectl, kubeconfig, directory)
        self.stoa = stoa
        self.objects = list(OBJECTS)

    def output_of(self, *arguments: str) -> str:
        done = self.execute([self.stoa, *arguments])
        if done.returncode != 0:
            raise RuntimeError(f"stoa {' '.join(arguments)}: {done.stderr}")
        return done.stdout

    @contextmanager
    def agent(self) -> Iterator[None]:
        """Runs the agent. It is never root, so that all users get the same results, and the host's network stays as it is."""
        data = self.directory / "agent"
        data.mkdir()
        user = NOBODY if os.getuid() == 0 else None
        if user:
            os.chown(data, user, user)
            # Scripts start in this directory, but only the caller may read the keys in it.
            for entry in self.directory.iterdir():
                entry.chmod(0o700)
            self.directory.chmod(0o711)

        env = {"PATH": os.defpath, "STOA_TOKEN": self.output_of("token", "create").strip()}
        flags = ["--name=worker", f"--data-dir={data}", f"--server=https://127.0.0.1:{self.connection.port}", "--listen=127.0.0.1:0"]
        flags += ["--resources=cpus=64;mem=64Gi;disk=100Gi;gpus=0", "--keep-free=0", "--kill-tasks-on-exit", "--log-level=error"]
        # The descriptor reaches a binary below a directory that only root may enter.
        with open(self.stoa, "rb") as binary, subprocess.Popen(
            [f"/proc/self/fd/{binary.fileno()}", "agent", *flags],
            pass_fds=[binary.fileno()], cwd=data, env=env, user=user, group=user, extra_groups=[] if user else None,
        ) as agent:
            try:
                yield
            finally:
                agent.terminate()

    def items(self, kinds: Collection[str]) -> list[Object]:
        return [item for kind in kinds for item in self.request("GET", collection(kind))["items"]]

    def read(self, kinds: Collection[str] = KINDS) -> State:
        revision = self.request("GET", collection("Throttle"))["metadata"]["resourceVersion"]
        if revision != self.revision:
            self.revision = revision
            self.state = {key: item for key, item in self.state.items() if key.kind not in kinds}
            self.state |= {Key.of(item): user_fields(item) for item in self.items(kinds) if not is_derived(item)}
        return self.state

    def create_fixture(self) -> None:
        self.write_files(SCRIPTS | UNUSUAL_SCRIPTS | FOREIGN_FILES)
        self.output_of("create", "tenant", *TENANT)
        for arguments in RUNS:
            work = json.loads(self.output_of("run", *arguments, "--dry-run", "-o=json"))
            work["metadata"]["namespace"] = "main"
            self.objects.append(work)
        self.read()
        self.restore({Key.of(wanted) for wanted in self.objects})

    def prepare(self, line: Line) -> str:
        if OFFER_KEYS & self.state.keys():
            self.objects = [wanted for wanted in self.objects if wanted not in OFFER_OBJECTS]
            self.restore(OFFER_KEYS)
            wait("the end of the offers", lambda: not self.items(["Offer"]))
        if line.arguments()[0] == "offer":
            self.objects += OFFER_OBJECTS
            self.restore(OFFER_KEYS)
            wait("an offer", lambda: bool(self.items(["Offer"])))
        return line.manifests

    def restore(self, changed: set[Key]) -> None:
        kinds = {key.kind for key in changed}
        for key in sorted(changed & self.state.keys(), key=lambda key: KINDS.index(key.kind)):
            self.delete(key)
        wait(f"the deletion of {changed}", lambda: not changed & self.read(kinds).keys())
        if kinds & {"Job", "TaskGroup"}:
            wait(f"the deletion of the tasks of {changed}", lambda: not self.has_tasks_of(changed))

        for wanted in self.objects:
            if (key := Key.of(wanted)) not in changed:
                continue
            self.request("POST", collection(key.kind, key.namespace), wanted)
            # One at a time: why a task waits depends on its parent, and on whether the agent has joined.
            if key.kind in WORK_KINDS and key not in OFFER_KEYS:
                self.wait_until_settled(key)
        self.read(kinds)

    def has_tasks_of(self, owners: set[Key]) -> bool:
        prefixes = tuple(f"{key.name}-" for key in owners)
        return any(task["metadata"]["name"].startswith(prefixes) for task in self.items(["Task"]))

    def wait_until_settled(self, key: Key) -> None:
        wait(f"the status of {key}", lambda: has_settled(self.request("GET", f"{collection(key.kind, key.namespace)}/{key.name}")))
