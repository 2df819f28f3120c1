"""The Job of an array, as `stoa run --array` writes it, and what its status says."""
import json
import math
import re
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from datetime import timedelta

from kubernetes.utils.quantity import parse_quantity

from .._objects import Json, Object, parse_seconds
from . import runner
from .indexes import format_indexes

LABEL = "stoa.dev/python-executor"
CANCEL_ANNOTATION = "stoa.dev/cancel"
CANCEL_ALL = "all"
# The name of an array also gets a suffix, and its pilots add theirs.
NAME_LENGTH_MAX = 30


@dataclass(frozen=True)
class JobTemplate:
    """What the arrays of one executor have in common. The fields are the arguments of `Executor`."""

    cpus: float
    mem: str | int | None
    disk: str | int | None
    gpus: int
    time: str | float | timedelta | None
    image: str | None
    python: str
    env: Mapping[str, str]
    parallelism: int

    def __post_init__(self) -> None:
        if self.cpus <= 0 or self.gpus < 0 or self.parallelism < 1:
            raise ValueError("cpus and parallelism must be positive, and gpus must not be negative")
        self._pod()

    def manifest(self, name: str, upload: str, indexes: Collection[int]) -> Json:
        completions = max(indexes) + 1
        annotations = {"stoa.dev/indexes": format_indexes(indexes)} if len(indexes) < completions else {}
        # A call that is preempted or loses its host runs again.
        disruption = {"action": "Ignore", "onPodConditions": [{"type": "DisruptionTarget", "status": "True"}]}
        submission = {"stoa.dev/submission": json.dumps({"files": upload})}
        spec = {
            "managedBy": "stoa.dev/array",
            "completionMode": "Indexed",
            "completions": completions,
            "parallelism": min(self.parallelism, len(indexes)),
            "backoffLimitPerIndex": 0,
            "podFailurePolicy": {"rules": [disruption]},
            "podReplacementPolicy": "Failed",
            "template": {"metadata": {"annotations": submission}, "spec": self._pod()},
        }
        metadata = {"name": name, "labels": {LABEL: "true"}, "annotations": annotations}
        return {"apiVersion": "batch/v1", "kind": "Job", "metadata": metadata, "spec": spec}

    def _pod(self) -> Json:
        limits = {}
        if self.mem is not None:
            limits["memory"] = size("mem", self.mem)
        if self.disk is not None:
            limits["ephemeral-storage"] = size("disk", self.disk)
        if self.gpus:
            limits["nvidia.com/gpu"] = str(self.gpus)
        container = {
            "name": "main",
            "image": self.image or "none",
            # With a buffer, a call that is killed would lose its last output.
            "command": [escape(self.python), "-u", runner.SCRIPT, runner.PYTHON],
            "env": [{"name": name, "value": escape(value)} for name, value in self.env.items()],
            "resources": {"requests": {"cpu": f"{math.ceil(round(self.cpus * 1000, 3))}m"} | limits, "limits": limits},
        }

        pod: Json = {"restartPolicy": "Never", "automountServiceAccountToken": False, "containers": [container]}
        if not self.image:
            pod["runtimeClassName"] = "process"
        if self.time is not None:
            pod["activeDeadlineSeconds"] = seconds("time", self.time, least=1)
        return pod


def escape(text: str) -> str:
    """Keeps the agent from expanding `$(NAME)`."""
    return text.replace("$", "$$")


def size(argument: str, amount: str | int) -> str:
    # The bound catches 512 and "512m", which is half a byte.
    if not re.fullmatch(r"\d+(\.\d+)?([KMGT]i|[kMGT])?", str(amount)) or parse_quantity(amount) < 1_000_000:
        raise ValueError(f"{argument}={amount!r} is invalid: pass at least a megabyte, in bytes or as in '512Mi' or '2Gi'")
    return str(amount)


def seconds(argument: str, span: str | float | timedelta, least: int) -> int:
    if isinstance(span, str):
        count = parse_seconds(span) if re.fullmatch(r"(\d+(\.\d+)?(min|[wdhms]))+", span) else -1
    else:
        count = span.total_seconds() if isinstance(span, timedelta) else span
    if not least <= count < 2**31:
        raise ValueError(f"{argument}={span!r} is invalid: pass at least {least} s, in seconds or as in '90min' or '1h30m'")
    return math.ceil(count)


def name_prefix(function: object) -> str:
    """Returns the start of the name of an array that calls this function."""
    # A `partial` has no name.
    name = str(getattr(getattr(function, "func", function), "__name__", ""))
    return re.sub("[^a-z0-9]+", "-", name.lower())[:NAME_LENGTH_MAX].strip("-") or "call"


def end_condition(job: Object) -> Json | None:
    """Returns the condition that says how the Job has ended, if it has."""
    conditions: list[Json] = job.status.get("conditions") or []
    for condition in conditions:
        if condition["type"] in ("Complete", "Failed") and condition["status"] == "True":
            return condition
    return None
