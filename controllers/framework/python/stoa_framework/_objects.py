"""API objects and their resources."""
import re
from dataclasses import dataclass
from decimal import Decimal
from functools import cached_property, lru_cache
from typing import Any

from kubernetes.utils.quantity import parse_quantity

Json = dict[str, Any]
Resources = dict[str, Decimal]

API_VERSION = "stoa.dev/v1"
ALIASES = {"cpu": "cpus", "memory": "mem", "ephemeral-storage": "disk", "nvidia.com/gpu": "gpus", "amd.com/gpu": "gpus"}
UNIT_SECONDS = {"w": 604_800, "d": 86_400, "h": 3_600, "m": 60, "s": 1, "ms": 0.001}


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
    def annotations(self) -> dict[str, str]:
        return self.metadata.get("annotations") or {}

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
        return parse_resources({"disk": self.spec["size"]} if self.kind == "Volume" else self.spec.get("resources", {}))

    def with_defaults(self, spec: Json) -> "Object":
        """Returns a copy that also has these fields, unless it sets them."""
        return Object(self.manifest | {"spec": spec | self.spec})


def plural(kind: str) -> str:
    """Returns the name of the resource, by the rule that all built-in kinds follow."""
    name = kind.lower()
    if name.endswith("ss"):
        return f"{name}es"
    return re.sub(r"(?<![aeiou])y$", "ie", name).removesuffix("s") + "s"


def parse_resources(amounts: Json) -> Resources:
    return {ALIASES.get(name, name): _quantity(str(amount)) for name, amount in amounts.items() if name != "ports"}


@lru_cache(maxsize=4096)
def _quantity(text: str) -> Decimal:
    return Decimal(parse_quantity(text))


def parse_seconds(span: str | float) -> float:
    """Parses a duration of a manifest, such as `1h30m` or a number of seconds."""
    parts = re.findall(r"([0-9.]+)(ms|[wdhms]|$)", str(span))
    return float(sum(float(number) * UNIT_SECONDS[unit or "s"] for number, unit in parts))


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


def common(one: Resources, other: Resources) -> Resources:
    return {name: min(amount, other[name]) for name, amount in one.items() if amount and other.get(name)}


def without(whole: Resources, part: Resources) -> Resources:
    return {name: amount - part.get(name, 0) for name, amount in whole.items()}


def contains(whole: Resources, part: Resources) -> bool:
    return all(amount <= whole.get(name, 0) for name, amount in part.items() if amount)
