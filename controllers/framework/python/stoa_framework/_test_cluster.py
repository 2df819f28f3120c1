"""`TestCluster`: schedulers on the real server and allocator, in the virtual time of `stoa test-cluster`."""
import json
import os
import subprocess
from collections import defaultdict
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from ._api import ApiError
from ._driver import DriverError, check_framework, handover
from ._objects import API_VERSION, Json, Object, plural
from ._round import Scheduler
from ._session import Session
from ._timer import BATCH_DELAY, ROUND_INTERVAL
from ._watches import Watch, standard_watches

NAMESPACE = "default"
# What an agent has unless the test says otherwise.
AGENT_RESOURCES = {"cpus": "4", "mem": "16Gi", "disk": "100Gi", "ports": "31000-31999"}


@dataclass
class Instance:
    """The active instance of a scheduler."""

    framework: Object
    session: Session
    watches: dict[str, Watch]
    due: float

    def keys_of(self, resource: str, changed: Object) -> list[str]:
        """Returns the keys of the watches that show an object."""
        if changed.metadata.get("namespace") != NAMESPACE:
            return []
        is_own = changed.spec.get("framework") == self.framework.name
        watches = self.watches.items()
        return [key for key, watch in watches if watch.plural == resource and (is_own or not watch.is_by_framework)]


class TestCluster:
    """A cluster in memory, with the real validation, admission, allocator and preemption. Use it in a `with` block.

    It runs the program `stoa`: the argument, `$STOA`, or the one in `$PATH`. Objects are in the namespace `default`.
    Time passes only in `advance` and `run_until`. No command runs: a task starts at once, and ends with `exit`, after
    its `expectedDuration`, at its time limit, or at the end of the grace period of a stop.

    `now` is in Unix seconds. `rejections` has the errors with which the server has responded to schedulers.
    """

    # Otherwise pytest would collect it.
    __test__ = False

    def __init__(self, stoa: str | os.PathLike[str] | None = None) -> None:
        self.now = 0.0
        self.rejections: list[ApiError] = []
        self._objects: dict[str, dict[str, Object]] = defaultdict(dict)
        self._instances: dict[str, Instance] = {}
        program = stoa or os.environ.get("STOA", "stoa")
        try:
            self._process = subprocess.Popen([program, "test-cluster"], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        except OSError as error:
            raise DriverError(f"cannot run {program}: put `stoa` in PATH, or set STOA ({error})") from None
        self._settle()

    def __enter__(self) -> "TestCluster":  # noqa: PYI034 (`Self` needs Python 3.11)
        return self

    def __exit__(self, *details: object) -> None:
        self.close()

    def close(self) -> None:
        """Ends the cluster's process."""
        self._process.kill()
        self._process.communicate()

    def agent(self, name: str, resources: Json | None = None, spec: Json | None = None) -> None:
        """Adds an agent. It has 4 `cpus`, 16Gi of `mem`, 100Gi of `disk` and 1,000 `ports`, unless `resources` differ."""
        agent = Object.new("Agent", name, spec or {})
        amounts = AGENT_RESOURCES | {kind: str(amount) for kind, amount in (resources or {}).items()}
        status = {"phase": "Ready", "capacity": amounts, "allocatable": amounts}
        create = self._operation("create", agent, agent.manifest)
        self._write([create, self._operation("patch", agent, {"status": status}) | {"subresource": "status"}])

    def framework(self, name: str, spec: Json | None = None) -> None:
        """Adds a Framework, and its pool if that is missing. It is external and has a pool of its name by default."""
        spec = {"pool": name, "scheduler": "External"} | (spec or {})
        if spec["pool"] not in self.objects("resourcepools"):
            self.apply(Object.new("ResourcePool", spec["pool"], {}))
        self.apply(Object.new("Framework", name, spec))

    def apply(self, *manifests: Object | Json) -> None:
        """Creates objects of any kind in one transaction, or merges the manifests into those that exist.

        It raises `ApiError` for what `stoa apply` rejects, such as an invalid name or an unknown field.
        """
        objects = [manifest if isinstance(manifest, Object) else Object(manifest) for manifest in manifests]
        self._write([self._operation("apply", new, new.manifest) for new in objects])

    def delete(self, old: Object) -> None:
        """Deletes an object. The tasks of a deleted Agent are gone."""
        self._write([self._operation("delete", old, {})])

    def exit(self, task: str, code: int = 0) -> None:
        """Lets the command of a running task exit. A task that was told to stop is `Killed`, whatever the code."""
        self._request({"exit": {"namespace": NAMESPACE, "name": task, "code": code}})
        self._settle()

    def objects(self, plural: str) -> dict[str, Object]:
        """Returns the current objects of a resource, such as `reservations`, by name."""
        return dict(self._objects[plural])

    @property
    def tasks(self) -> dict[str, Object]:
        """The Tasks of all frameworks, by name."""
        return self.objects("tasks")

    @property
    def running(self) -> dict[str, str]:
        """The agent of each running task."""
        return {name: task.spec["agent"] for name, task in self.tasks.items() if task.state == "Running"}

    def start(self, framework: str, scheduler: Scheduler, watch: Sequence[tuple[str, str]] = ()) -> None:
        """Runs a scheduler from now on, in place of an earlier one. `watch` has the arguments of `Driver.watch`."""
        self.stop(framework)
        stored = check_framework(self._objects["frameworks"].get(framework), NAMESPACE, framework)
        watches = standard_watches() | {name: Watch(api_version, name) for api_version, name in watch}
        session = Session(stored, scheduler, list(watches), lambda: self.now, lambda: self.now)
        instance = Instance(stored, session, watches, self.now)
        for key, watched in watches.items():
            known = self._objects[watched.plural].values()
            session.observe(key, "LIST", [old.manifest for old in known if key in instance.keys_of(watched.plural, old)])
        self._instances[framework] = instance

    def stop(self, framework: str) -> None:
        """Stops the framework's scheduler, if it has one. Its tasks keep running."""
        if instance := self._instances.pop(framework, None):
            # The Framework may have been deleted.
            with suppress(ApiError):
                self._write([handover(instance.framework)])

    def is_active(self, framework: str) -> bool:
        """Whether the framework has a scheduler that has neither finished nor been stopped."""
        return framework in self._instances

    def advance(self, seconds: float) -> None:
        """Lets this much time pass. The schedulers' exceptions propagate."""
        self._run(lambda: False, seconds)

    def run_until(self, condition: Callable[[], object], timeout: float = 600) -> None:
        """Lets time pass until the condition holds. After `timeout` virtual seconds, it raises `AssertionError`."""
        if not self._run(condition, timeout):
            states = (f"{name} is {task.state}{_cause(task)}" for name, task in list(self.tasks.items())[:20])
            rejections = (f"rejected: {error}" for error in self.rejections[-3:])
            raise AssertionError("\n  ".join([f"the condition does not hold after {timeout} s", *states, *rejections]))

    def _run(self, condition: Callable[[], object], seconds: float) -> bool:
        end = round(self.now + seconds, 3)
        while not condition():
            due = [instance for instance in self._instances.values() if instance.due <= self.now]
            if due:
                self._run_round(due[0])
            elif self.now < end:
                until = min([end, *(instance.due for instance in self._instances.values())])
                self._request({"advance": {"untilMs": round(until * 1000)}})
            else:
                return False
        return True

    def _run_round(self, instance: Instance) -> None:
        session = instance.session
        instance.due = round(self.now + ROUND_INTERVAL, 3)
        if not session.is_current:
            return
        target = {"namespace": NAMESPACE, "name": instance.framework.name}
        requests = session.step(self._request({"scores": target}) if session.wants_scores else None)
        # The watch shows a write only after its response, as it does for a driver.
        changes: list[Json] = []
        while requests:
            request = requests.pop(0)
            try:
                session.on_applied(request, self._request({"write": request.operations}, changes))
            except ApiError as error:
                self.rejections.append(error)
                requests += session.on_rejected(request, error)
        self._observe(changes)
        self._settle()
        if session.is_finished:
            self.stop(instance.framework.name)

    def _operation(self, verb: str, target: Object, body: Json) -> Json:
        api_version = target.manifest.get("apiVersion", API_VERSION)
        defined = (definition.spec for definition in self._objects["customresourcedefinitions"].values())
        plurals = {(spec["group"], spec["names"]["kind"]): spec["names"]["plural"] for spec in defined}
        resource = plurals.get((api_version.partition("/")[0], target.kind)) or plural(target.kind)
        # The server ignores the namespace of a cluster-scoped kind.
        path = {"resource": resource, "namespace": NAMESPACE, "name": target.name}
        return {"apiVersion": api_version, **path, "verb": verb, "body": body}

    def _write(self, operations: list[Json]) -> None:
        self._request({"writeStrictly": operations})
        self._settle()

    def _settle(self) -> None:
        """Lets the controllers and the agents respond to the writes so far. No time passes."""
        self._request({"advance": {"untilMs": 0}})

    def _request(self, request: Json, held_changes: list[Json] | None = None) -> Any:
        assert self._process.stdin and self._process.stdout
        with suppress(BrokenPipeError):
            self._process.stdin.write(json.dumps(request, default=str).encode() + b"\n")
            self._process.stdin.flush()
        line = self._process.stdout.readline()
        if not line:
            self.close()
            raise DriverError("`stoa test-cluster` has ended")
        response = json.loads(line)
        self.now = response["nowMs"] / 1000
        if held_changes is None:
            self._observe(response["changes"])
        else:
            held_changes += response["changes"]
        if "failure" in response:
            raise ApiError(response["failure"]["code"], response["failure"])
        return response["result"]

    def _observe(self, changes: list[Json]) -> None:
        for change in changes:
            changed = Object(change["object"])
            if changed.metadata.get("namespace", NAMESPACE) != NAMESPACE:
                continue
            if change["isRemoval"]:
                self._objects[change["resource"]].pop(changed.name, None)
            else:
                self._objects[change["resource"]][changed.name] = changed
            for instance in self._instances.values():
                for key in instance.keys_of(change["resource"], changed):
                    instance.session.observe(key, "DELETED" if change["isRemoval"] else "MODIFIED", changed.manifest)
                    instance.due = min(instance.due, round(self.now + BATCH_DELAY, 3))


def _cause(task: Object) -> str:
    cause = task.status.get("waiting", {}).get("summary") or task.status.get("reason")
    return f": {cause}" if cause else ""
