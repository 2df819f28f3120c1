"""API objects and their resources."""
from dataclasses import dataclass
from decimal import Decimal
from functools import cached_property
from typing import Any

from kubernetes.utils.quantity import parse_quantity

Json = dict[str, Any]
Resources = dict[str, Decimal]

API_VERSION = "stoa.dev/v1"
ALIASES = {"cpu": "cpus", "memory": "mem", "ephemeral-storage": "disk", "nvidia.com/gpu": "gpus", "amd.com/gpu": "gpus"}


@dataclass(frozen=True)
class Object:
    """A Task, Volume, Reservation or other object of Stoa, with the fields of its manifest."""

    manifest: Json

    @classmethod
    def new(cls, kind: str, name: str, spec: Json, labels: dict[str, str] | None = None) -> "Object":
        metadata = {"name": name, "labels": labels or {}}
        return cls({"apiVersion": API_VERSION, "kind": kind, "metadata": metadata, "spec": spec})

    @property
    def kind(self) -> str:
        return str(self.manifest["kind"])

    @property
    def name(self) -> str:
        return str(self.metadata["name"])

    @property
    def labels(self) -> dict[str, str]:
        return self.metadata.get("labels") or {}

    @property
    def metadata(self) -> Json:
        return self.manifest.get("metadata") or {}

    @property
    def spec(self) -> Json:
        return self.manifest.get("spec") or {}

    @property
    def status(self) -> Json:
        return self.manifest.get("status") or {}

    @property
    def state(self) -> str:
        """The state of a Task, such as `Pending`, `Running` or `Finished`."""
        return str(self.status.get("state", "Pending"))

    @cached_property
    def resources(self) -> Resources:
        """The amounts of `cpus`, `mem` and the others, without ports."""
        amounts = {"disk": self.spec["size"]} if self.kind == "Volume" else self.spec.get("resources", {})
        return {ALIASES.get(name, name): parse_quantity(str(it)) for name, it in amounts.items() if name != "ports"}

    def with_defaults(self, spec: Json) -> "Object":
        """Returns a copy that also has these fields, unless it sets them."""
        return Object(self.manifest | {"spec": spec | self.spec})


def total(*parts: Resources) -> Resources:
    result: Resources = {}
    for part in parts:
        for name, amount in part.items():
            result[name] = result.get(name, 0) + amount
    return result


def share(part: Resources, whole: Resources) -> float:
    """Returns the dominant share, which is above 1 if `whole` does not contain `part`."""
    shares = (float(amount / whole[name]) if whole.get(name) else 2 for name, amount in part.items() if amount)
    return max(shares, default=0)
