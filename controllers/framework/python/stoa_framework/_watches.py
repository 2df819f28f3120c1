"""The resources that a scheduler follows."""
from typing import NamedTuple

from ._objects import API_VERSION, plural
from ._round import KINDS

GROUPS = "TaskGroup"


class Watch(NamedTuple):
    """The objects of one resource in the framework's namespace, or only the framework's own."""

    api_version: str
    plural: str
    is_by_framework: bool = False

    def path(self, namespace: str) -> str:
        prefix = "apis" if "/" in self.api_version else "api"
        return f"/{prefix}/{self.api_version}/namespaces/{namespace}/{self.plural}"


def standard_watches() -> dict[str, Watch]:
    """Returns those of every scheduler, by their key in the cache."""
    return {kind: Watch(API_VERSION, plural(kind), kind in ("Offer", "Task", GROUPS)) for kind in (*KINDS, GROUPS)}
