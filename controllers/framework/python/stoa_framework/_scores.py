"""The allocator's view of a round: the order of the queue, the cost of each agent, and what limits leave."""
from collections import Counter, defaultdict

from ._objects import Json, Object, Resources, contains, parse_resources, without

# How many pairs of a pending task and an agent a round has at most. Each takes about two microseconds.
PAIRS_MAX = 500_000


class RoundScores:
    """The response of `frameworks/NAME/scores?agents=all`, as the launches of one round change it."""

    def __init__(self, response: Json, namespace: str) -> None:
        self.namespace = namespace
        self.units: list[list[str]] = [[task["name"] for task in unit] for unit in response["units"]]
        self.listed = {name for unit in self.units for name in unit}
        # None in a round without scores.
        self.capacity: list[Json] | None = response.get("capacity")
        # Whether a unit was tried that only real offers can launch.
        self.needs_offers = False
        # Whether the framework's offers are on. Only then is it worth asking for those of certain agents.
        self.has_offers_on = False
        # The choices that ask for an offer, by task.
        self.offer_requests: dict[str, Json] = {}
        scored = (task for unit in response["units"] for task in unit if "class" in task)
        self._by_task: dict[str, Json] = {task["name"]: response["classes"][task["class"]] for task in scored}
        scored_units = (unit for unit in self.units if all(name in self._by_task for name in unit))
        self._choosable = set() if self.capacity is None else {name for unit in scored_units for name in unit}
        # Whether a launch has made any agent cheaper, as one does for tasks that prefer to be near it.
        self.has_attraction = False
        self._costs: dict[int, float] = defaultdict(float)
        self._uses: Counter[int] = Counter()
        headroom: dict[str, Json] = response.get("headroom", {})
        self._tasks_left: dict[str, int] = {pool: left["tasks"] for pool, left in headroom.items() if "tasks" in left}
        self._resources_left = {pool: parse_resources(left.get("resources", {})) for pool, left in headroom.items()}

    def by_agent(self, task: Object) -> Json | None:
        """Returns None if the allocator has not scored the task."""
        return self._by_task.get(task.name)

    def may_choose(self, task: Object) -> bool:
        """Whether the allocator has scored the task's whole unit on all agents."""
        return task.name in self._choosable

    def cost(self, score: Json) -> float | None:
        """Returns None if an earlier launch excludes the task."""
        cost: float = score.get("cost", 0)
        for step in score.get("steps", ()):
            if self._uses.get(step["counter"]):
                if step.get("exclusive"):
                    return None
                cost += self._costs[step["counter"]]
        return cost

    def count(self, score: Json, launches: int) -> None:
        """Adds a launch with 1, and takes it back with -1."""
        for step in score.get("steps", ()):
            self._costs[step["counter"]] += launches * step["cost"]
            self._uses[step["counter"]] += launches
            self.has_attraction |= step["cost"] < 0

    def has_headroom(self, pool: str, unreserved: Resources) -> bool:
        if pool not in self._resources_left:
            return True
        left = self._resources_left[pool]
        limited = {name: amount for name, amount in unreserved.items() if name in left}
        return self._tasks_left.get(pool, 1) > 0 and contains(left, limited)

    def add_headroom(self, pool: str, offered: Resources) -> None:
        if left := self._resources_left.get(pool):
            self._resources_left[pool] = {name: amount + offered.get(name, 0) for name, amount in left.items()}

    def charge(self, pool: str, unreserved: Resources, launches: int) -> None:
        """Takes a launch from the pool's headroom with 1, and returns it with -1."""
        if pool in self._tasks_left:
            self._tasks_left[pool] -= launches
        if pool in self._resources_left:
            left = self._resources_left[pool]
            self._resources_left[pool] = without(left, {name: launches * amount for name, amount in unreserved.items()})


class QueueWindow:
    """Shortens the queue in a large cluster, so that a round which tries every agent for each task ends in a second."""

    def __init__(self) -> None:
        self._start = 0
        self._end = 0

    def apply(self, scores: RoundScores) -> None:
        tasks_left = PAIRS_MAX / max(len(scores.capacity or []), 1)
        if self._start >= len(scores.units) or sum(map(len, scores.units)) <= tasks_left:
            self._start = 0
        self._end = self._start
        while self._end < len(scores.units) and tasks_left > 0:
            tasks_left -= len(scores.units[self._end])
            self._end += 1
        scores.units = scores.units[self._start:self._end]

    def on_round(self, has_launched: bool) -> None:
        """Units that the scheduler leaves waiting must not hide the later ones, so the window then moves on."""
        self._start = 0 if has_launched else self._end
