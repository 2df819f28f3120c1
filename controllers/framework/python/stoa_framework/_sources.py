"""An agent's resources by reservation, and which of them a task takes."""
from collections.abc import Iterable
from typing import NamedTuple

from ._objects import Json, Object, Resources, common, contains, parse_resources, total, without

# By reservation, as `namespace/name`.
Sources = dict[str, Resources]
UNRESERVED = ""


class ReservationAccess(NamedTuple):
    """Which sources one task may use."""

    task: str
    only: str | None
    refused: frozenset[str]

    @classmethod
    def of(cls, task: Object, namespace: str) -> "ReservationAccess":
        def qualified(name: str) -> str:
            return name if "/" in name or name == "*" else f"{namespace}/{name}"

        affinity = task.spec.get("reservationAffinity") or {}
        only = qualified(affinity["only"]) if affinity.get("only") else None
        return cls(task.name, only, frozenset(map(qualified, affinity.get("except", []))))

    def allows(self, reservation: str, owner: str | None) -> bool:
        is_refused = "*" in self.refused or reservation in self.refused
        return owner in (None, self.task) and self.only in (None, reservation) and not is_refused


def by_source(specs: Iterable[Json]) -> Sources:
    """Adds up the specs of offers."""
    sources: Sources = {}
    for spec in specs:
        source = spec.get("reservation", UNRESERVED)
        amounts = parse_resources(spec.get("resources", {}))
        sources[source] = total(sources[source], amounts) if source in sources else amounts
    return sources


def split(needed: Resources, free: Sources, order: Iterable[str]) -> Sources | None:
    """Takes as much as possible from each source in turn, as an accept does. Returns None if they lack some."""
    parts: Sources = {}
    for source in order:
        if part := common(needed, free.get(source, {})):
            parts[source] = part
            needed = without(needed, part)
    return None if any(needed.values()) else parts


def within(needed: Resources, free: Sources, source: str) -> Sources | None:
    """Takes all from one source, as the allocator does. The kinds that a reservation lacks are unreserved ones."""
    if source not in free:
        return None
    if contains(free[source], needed):
        return {source: needed}
    own = {name: amount for name, amount in needed.items() if name in free[source]}
    rest = {name: amount for name, amount in needed.items() if name not in own}
    if own and contains(free[source], own) and contains(free.get(UNRESERVED, {}), rest):
        return {source: own, UNRESERVED: rest}
    return None


def subtract(free: Sources, parts: Sources, times: int) -> None:
    """Takes the parts with 1, and returns them with -1."""
    for source, part in parts.items():
        if source in free:
            free[source] = {name: amount - times * part.get(name, 0) for name, amount in free[source].items()}
