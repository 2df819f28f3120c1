"""The agents that a scheduler has chosen for pending tasks, from the request until the allocator binds them."""
import re
from collections.abc import Iterator, Mapping, Sequence

from ._api import ApiError
from ._objects import Json, Object
from ._placement import TaskUnit
from ._requests import WATCH_TIMEOUT, Request, operation
from ._round import Refusal, Round
from ._scores import RoundScores

# How long the next round waits for the binding of a choice that the watch has shown.
BINDING_WAIT = 0.25
# A launch was made because the agent had room. If it waits this long, others were served first.
WAIT_MAX = 2
# The same for a launch that waits for an offer. Another framework may keep its own offer of the agent for 5 s.
OFFER_WAIT_MAX = 10
# A transaction takes further units until it has this many writes.
WRITES_MAX = 512


class ChoiceTracker:
    def __init__(self) -> None:
        # The bodies of the last round's writes, by task, until the next round.
        self._sent: dict[str, Json] = {}
        self._sent_at = 0.0
        # When each launch began to wait, by task and agent.
        self._waiting_since: dict[tuple[str, str], float] = {}
        # The first task of each written task's unit.
        self._units: dict[str, str] = {}
        # The written tasks that had a choice before.
        self._replaced: set[str] = set()

    def are_observed(self, tasks: Mapping[str, Object], now: float) -> bool:
        """Whether the cache shows what has become of the last round's choices."""
        waited = now - self._sent_at
        return all(waited >= _wait_for(tasks.get(name), body) for name, body in self._sent.items())

    def is_binding(self, tasks: Mapping[str, Object], scores: RoundScores, now: float) -> bool:
        """Whether a launched task has left the allocator's queue, and the watch has not shown it as bound yet.

        A scheduler that counts its running tasks would launch too many.
        """
        recent = (name for (name, _), since in self._waiting_since.items() if now - since < WAIT_MAX)
        unlisted = (tasks[name] for name in recent if name in tasks and name not in scores.listed)
        return any(_choice(task) and not task.spec.get("killed") for task in unlisted)

    def take_overdue(self, tasks: Mapping[str, Object], now: float) -> Iterator[tuple[str, str, Refusal]]:
        """Yields the task and the agent of each launch that has waited too long."""
        self._sent.clear()
        earlier, self._waiting_since = self._waiting_since, {}
        for name, task in tasks.items():
            choice = _choice(task)
            if not choice or choice.get("mayPreempt"):
                continue
            since = earlier.get((name, choice["agent"]), now)
            timeout, outcome = (OFFER_WAIT_MAX, "offered") if choice.get("asOffer") else (WAIT_MAX, "bound to")
            if now - since < timeout:
                self._waiting_since[name, choice["agent"]] = since
            else:
                summary = task.status.get("waiting", {}).get("summary", "it is not its turn")
                yield name, choice["agent"], Refusal("CapacityHeld", f"it was not {outcome} agent {choice['agent']}: {summary}")

    def requests(self, round: Round, pending: Sequence[TaskUnit], now: float) -> list[Request]:
        """Returns the writes that make the stored choices those of the round, in the order of the queue."""
        wanted = _wanted(round, pending)
        launched = (launch.unit for launch in round._launches)
        self._units = {}
        requests: list[Request] = []
        # Withdrawals go first, and with the choices that replace them. If such a task is bound meanwhile, the
        # transaction fails, and the scheduler decides again.
        units = dict.fromkeys([*pending, *round._chosen, *launched])
        self._replaced = {name for name in wanted if _choice(round.tasks[name])}
        for unit in sorted(units, key=lambda unit: wanted.get(unit.name) is not None):
            writes = [_write(task, wanted.pop(task.name)) for task in unit.tasks if task.name in wanted]
            if writes and (not requests or len(requests[-1].operations) >= WRITES_MAX):
                requests.append(Request([]))
            for write in writes:
                requests[-1].operations.append(write)
                self._units[write["name"]] = unit.name
                if choice := write["body"].get("choice"):
                    self._waiting_since[write["name"], choice["agent"]] = now
        return requests

    def on_applied(self, request: Request, now: float) -> None:
        self._sent_at = now
        self._sent.update((write["name"], write["body"]) for write in request.operations)

    def split_rejected(self, request: Request, error: ApiError) -> tuple[list[Json], list[Request]]:
        """Returns the writes of the units that are to blame, and the request for the others."""
        paths = " ".join(cause.get("field", "") for cause in error.causes)
        named = [request.operations[int(index)] for index in re.findall(r"operations\[(\d+)\]", paths)]
        units = {self._units[write["name"]] for write in named or request.operations}
        blamed = [write for write in request.operations if self._units[write["name"]] in units]
        rest = [write for write in request.operations if self._units[write["name"]] not in units]
        is_outdated = any(write["name"] in self._replaced for write in blamed) and error.code in (404, 409)
        return blamed, [Request(rest)] if rest and not is_outdated else []


def _wanted(round: Round, pending: Sequence[TaskUnit]) -> dict[str, Json | None]:
    """Returns the new choice of each task whose choice changes, or None for a withdrawal."""
    # A launch lasts only while each round repeats it. `choose` is not repeated.
    tasks = (task for unit in pending for task in unit.tasks)
    wanted: dict[str, Json | None] = {task.name: None for task in tasks if not (_choice(task) or {}).get("mayPreempt")}
    wanted.update(round._scores.offer_requests)
    for unit, agents in round._chosen.items():
        wanted.update((task.name, {"agent": agents[task.name], "mayPreempt": True} if agents else None) for task in unit.tasks)
    for launch in round._launches:
        if launch.fit.is_choice:
            wanted[launch.task.name] = {"agent": launch.offer.agent, "pool": launch.offer._pool}
        else:
            wanted.pop(launch.task.name, None)
    known = ((name, choice) for name, choice in wanted.items() if name in round.tasks)
    return {name: choice for name, choice in known if not _is_equivalent(choice, _choice(round.tasks[name]))}


def _is_equivalent(wanted: Json | None, stored: Json | None) -> bool:
    """Whether the stored choice does all that the wanted one would. The server may have added a pool."""
    if wanted is None or stored is None:
        return wanted is stored
    is_same_pool = "pool" not in wanted or "pool" not in stored or wanted["pool"] == stored["pool"]
    may_preempt = stored.get("mayPreempt", False) >= wanted.get("mayPreempt", False)
    is_same_kind = wanted.get("asOffer", False) == stored.get("asOffer", False)
    return bool(wanted["agent"] == stored["agent"] and is_same_pool and is_same_kind and may_preempt)


def _write(task: Object, choice: Json | None) -> Json:
    body = {"uid": task.metadata["uid"], "attempt": task.status.get("attempt", 0)}
    return operation("create", task, body | ({"choice": choice} if choice else {}), "choice")


def _choice(task: Object) -> Json | None:
    return task.status.get("choice") if task.state == "Pending" else None


def _wait_for(task: Object | None, body: Json) -> float:
    """Returns for how long after this write no round starts, while the cache shows the task like this."""
    if task is None or task.state != "Pending":
        return 0
    if (task.metadata["uid"], task.status.get("attempt", 0)) != (body["uid"], body["attempt"]):
        return 0
    choice = body.get("choice")
    if not _is_equivalent(choice, _choice(task)):
        return WATCH_TIMEOUT
    is_bound_soon = choice and not choice.get("mayPreempt") and not choice.get("asOffer")
    return BINDING_WAIT if is_bound_soon and "waiting" not in task.status else 0
