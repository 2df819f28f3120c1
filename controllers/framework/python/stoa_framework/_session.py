"""The state of an active instance. It calls the scheduler, and returns the requests to send."""
import json
import re
import time
from collections import Counter
from collections.abc import Callable, Sequence
from typing import Any

from ._api import ApiError
from ._choices import ChoiceTracker
from ._demand import OfferDemand, RoundDemand
from ._objects import Json, Object, plural
from ._offer import AgentOffer, Launch
from ._requests import (
    WAITING,
    WATCH_TIMEOUT,
    Request,
    accept,
    creation,
    deletion,
    operation,
    preemption_cost,
    refuse_seconds,
)
from ._round import KINDS, Cache, Refusal, Round, Scheduler
from ._scores import QueueWindow, RoundScores

# The states in which a task holds resources on an agent.
ACTIVE_STATES = ("Staging", "Starting", "Running", "Killing", "Unreachable")
# How long a refused task does not fit that agent. Any task's end changes `maxRunning`.
REFUSAL_MEMORY = 10
CAP_MEMORY = 1
WARNING_INTERVAL = 60
WAITS_INTERVAL = 2
WAITS_BYTES_MAX = 64 << 10
REASON_CHARS_MAX = 256


class Session:
    """`further` has the cache's keys beside `KINDS`. `clock` measures intervals, and `wall_clock` gives `Round.now`."""

    def __init__(
        self,
        framework: Object,
        scheduler: Scheduler,
        further: Sequence[str] = (),
        clock: Callable[[], float] = time.monotonic,
        wall_clock: Callable[[], float] = time.time,
    ) -> None:
        self.is_finished = False
        self._framework = framework
        self._scheduler = scheduler
        self._watched = {*KINDS, *further}
        self._clock = clock
        self._wall_clock = wall_clock
        self._cache: Cache = {}
        # The written objects that the cache does not show yet, each with its progress before, if it existed.
        self._unobserved: dict[tuple[str, str], object] = {}
        self._written_at = 0.0
        # By agent and task, or by /RESOURCE and name.
        self._refused_until: dict[tuple[str, str], float] = {}
        self._demand = OfferDemand(framework)
        self._choices = ChoiceTracker()
        self._window = QueueWindow()
        self._waits: str | None = framework.annotations.get(WAITING)
        self._waits_due = 0.0
        self._warned_until: dict[str, float] = {}
        self._round_time = 0.0
        self._has_task_end = False

    def observe(self, kind: str, event: str, content: Any) -> None:
        known = self._cache.setdefault(kind, {})
        implied = {} if kind.islower() else {"kind": kind}
        objects = [Object(it | implied) for it in (content if event == "LIST" else [content])]
        changes: dict[str, Object | None] = dict.fromkeys(known if event == "LIST" else [])
        for it in objects:
            has_ended = event == "DELETED" or (kind == "Offer" and it.status.get("phase", "Open") != "Open")
            changes[it.name] = None if has_ended else it
        for name, new in changes.items():
            old = known.pop(name, None)
            if new:
                known[name] = new
            if self._unobserved.get((plural(kind), name)) != _progress(new):
                self._unobserved.pop((plural(kind), name), None)
            if kind == "Task" and _is_active(old) and not _is_active(new):
                self._has_task_end = True
            if kind == "Task" and old and (not new or new.metadata["uid"] != old.metadata["uid"]):
                self._scheduler.on_deleted(old)
            if kind == "Task" and new and _progress(new) != _progress(old):
                self._scheduler.on_update(new)

    @property
    def has_task_end(self) -> bool:
        """Whether a task has given back resources that the scheduler has not seen."""
        return self._has_task_end

    @property
    def is_current(self) -> bool:
        """Whether the cache shows the earlier rounds' writes."""
        now = self._clock()
        if self._watched != self._cache.keys():
            return False
        has_observed = not self._unobserved or now - self._written_at >= WATCH_TIMEOUT
        return has_observed and self._choices.are_observed(self._cache["Task"], now)

    @property
    def wants_scores(self) -> bool:
        """They also have the load of the offers' agents."""
        return not self._demand.has_scores or bool(self._cache["Offer"]) or self._has_pending

    @property
    def _has_pending(self) -> bool:
        return any(task.state == "Pending" for task in self._cache["Task"].values())

    def step(self, response: Json | None) -> list[Request]:
        """Runs a round with these scores. They are None if it does not want any."""
        now = self._clock()
        scores = RoundScores(response or {"units": []}, self._framework.metadata["namespace"])
        if self._choices.is_binding(self._cache["Task"], scores, now):
            return []
        self._has_task_end = False
        self._unobserved.clear()
        self._demand.has_scores |= scores.capacity is not None
        self._window.apply(scores)
        for task, agent, refusal in self._choices.take_overdue(self._cache["Task"], now):
            self._refused_until[agent, task] = now + REFUSAL_MEMORY
            self._scheduler.on_refusal(task, refusal)

        round = Round(self._cache, scores, self._refused_by_agent(now), self._wall_clock(), self._demand.wants_offers(now))
        pending = list(round.pending)
        self._scheduler.schedule(round)
        self._round_time = self._clock() - now
        self.is_finished = round._is_finished
        self._window.on_round(has_launched=any(unit.is_launched for unit in pending))

        choices = [] if scores.capacity is None else self._choices.requests(round, pending, now)
        offers = [offer for offer in round._offers if offer.offers]
        writes = self._decline(offers, RoundDemand.of(round, pending), now)
        writes += self._publish_waits(round._waits, now) + self._changes(round)
        return self._accept(offers) + choices + [Request([it]) for it in writes]

    def step_without_allocator(self, error: ApiError) -> list[Request]:
        """Runs a round although the scores are unavailable, if no task needs them."""
        if not self._has_pending:
            return self.step(None)
        self.warn(f"no round runs until the allocator responds: {error}")
        return []

    def _refused_by_agent(self, now: float) -> dict[str, set[str]]:
        self._refused_until = {key: until for key, until in self._refused_until.items() if until > now}
        refused: dict[str, set[str]] = {}
        for agent, task in self._refused_until:
            refused.setdefault(agent, set()).add(task)
        return refused

    def _changes(self, round: Round) -> list[Json]:
        writes = [creation(self._framework, new) for new in round._created]
        writes += [preemption_cost(round.tasks[name], cost) for name, cost in round._costs.items()]
        # A full quota would otherwise refuse the same objects in every round.
        writes = [write for write in writes if (f"/{write['resource']}", write["name"]) not in self._refused_until]
        writes += [deletion(old) for old in round._deleted]
        for task in round._killed:
            writes.append(operation("patch", task, {"metadata": {"uid": task.metadata["uid"]}, "spec": {"killed": True}}))
        return writes

    def on_applied(self, request: Request, result: Json) -> None:
        self._written_at = self._clock()
        if request.is_choice:
            self._choices.on_applied(request, self._written_at)
        for launch in (it for own in request.launches for it in own):
            self._unobserved["tasks", launch.task.name] = _progress(launch.task)
            for offer in launch.offer.offers:
                self._cache["Offer"].pop(offer.name, None)
        for it in request.operations:
            if it["verb"] == "create" and not it["subresource"]:
                self._unobserved[it["resource"], it["name"]] = None
        for text in result.get("warnings", []):
            name = request.launches[0][0].task.name if request.launches else request.operations[0]["name"]
            self.warn(text, f"the request that starts with {name}: ")

    def on_rejected(self, request: Request, error: ApiError) -> list[Request]:
        """Returns the request for the units that were not refused, if there are any."""
        if request.is_choice:
            return self._on_choices_rejected(request, error)
        refused: list[Launch] = []
        for cause in error.causes or [{}]:
            refusal = Refusal(cause.get("reason", "Forbidden"), cause.get("message", str(error)))
            if refusal.cause.startswith("FieldValue"):
                # Its own message names neither the kind nor the field.
                refusal = Refusal(refusal.cause, str(error))
            if request.launches:
                refused += self._on_refused(request, refusal, cause.get("field", ""))
            elif error.code not in (404, 409) or refusal.cause == "AlreadyExists":
                target = request.operations[0]
                self._refused_until[f"/{target['resource']}", target["name"]] = self._clock() + REFUSAL_MEMORY
                self._scheduler.on_refusal(target["name"], refusal)
        if request.operations[0]["resource"] == "frameworks":
            self._demand.forget()
            self._waits = ""
        units = {it.unit for it in refused}
        accepts = (own for own, it in zip(request.launches, request.operations) if it["subresource"])
        rest = [it for own in accepts for it in own if it.unit not in units]
        return [accept(self._framework, rest, is_retry=True)] if rest and units else []

    def warn(self, text: str, prefix: str = "") -> None:
        now = self._clock()
        self._warned_until = {known: until for known, until in self._warned_until.items() if until > now}
        if text not in self._warned_until:
            self._warned_until[text] = now + WARNING_INTERVAL
            self._scheduler.on_warning(prefix + text)

    def _on_choices_rejected(self, request: Request, error: ApiError) -> list[Request]:
        blamed, rest = self._choices.split_rejected(request, error)
        # The task was bound, changed or deleted meanwhile, and the next round shows that.
        if error.code not in (404, 409):
            refusal = Refusal(error.causes[0].get("reason", "Forbidden") if error.causes else "Forbidden", str(error))
            for write in blamed:
                agent = write["body"].get("choice", {}).get("agent", "")
                self._refused_until[agent, write["name"]] = self._clock() + REFUSAL_MEMORY
                self._scheduler.on_refusal(write["name"], refusal)
        return rest

    def _on_refused(self, request: Request, refusal: Refusal, path: str) -> list[Launch]:
        """Returns the launches not to send again."""
        index = {name: int(n) for name, n in re.findall(r"(operations|tasks|offers)\[(\d+)\]", path)}
        everything = [it for own in request.launches for it in own]
        launches = request.launches[index["operations"]] if "operations" in index else everything
        if refusal.cause == "OfferEnded":
            name = launches[0].offer.offers[index.get("offers", -1) + 1].name
            self._cache["Offer"].pop(name, None)
            if self._round_time >= 1:
                advice = "decide faster, or raise the Framework's offerTimeout"
                self.warn(f"a round took {self._round_time:.0f} s and outlasted its offers; {advice}")
            self._scheduler.on_refusal(name, refusal)
            return launches
        blamed = [launches[index["tasks"]]] if "tasks" in index else launches
        memory = CAP_MEMORY if refusal.cause == "MaxRunningReached" else REFUSAL_MEMORY
        for it in blamed:
            self._refused_until[it.offer.agent, it.task.name] = self._clock() + memory
            self._scheduler.on_refusal(it.task.name, refusal)
        # A quota names one task at a time, so after a second refusal only the earlier tasks are sent again.
        return launches[index.get("tasks", 0):] if request.is_retry else blamed

    def _accept(self, offers: list[AgentOffer]) -> list[Request]:
        """Returns a transaction for each offer, and one for all that have only a part of some gang."""
        accepts = [[launch for launch in offer._launches if not launch.fit.is_choice] for offer in offers]
        offer_counts = Counter(unit for launches in accepts for unit in {launch.unit for launch in launches})
        joint: list[Launch] = []
        transactions = [joint]
        for launches in accepts:
            if any(offer_counts[launch.unit] > 1 for launch in launches):
                joint += launches
            else:
                transactions.append(launches)
        return [accept(self._framework, launches) for launches in transactions if launches]

    def _decline(self, offers: list[AgentOffer], wanted: RoundDemand, now: float) -> list[Json]:
        """Returns the change of the Framework's demand, and the declines."""
        declined, demand = self._demand.respond(offers, wanted, now)
        writes = [operation("patch", self._framework, {"spec": {"demand": demand}})] if demand else []
        for offer in declined:
            for real in offer.offers:
                del self._cache["Offer"][real.name]
                writes.append(operation("create", real, refuse_seconds(offer), "decline"))
        return writes

    def _publish_waits(self, by_task: dict[str, str], now: float) -> list[Json]:
        if now < self._waits_due:
            return []
        by_reason: dict[str, list[str]] = {}
        size = 0
        for task, whole in sorted(by_task.items()):
            reason = whole[:REASON_CHARS_MAX]
            size += len(task) + 4 + (0 if reason in by_reason else len(json.dumps(reason)))
            if size > WAITS_BYTES_MAX:
                break
            by_reason.setdefault(reason, []).append(task)
        text = json.dumps(by_reason) if by_reason else None
        if text == self._waits:
            return []
        self._waits = text
        self._waits_due = now + WAITS_INTERVAL
        return [operation("patch", self._framework, {"metadata": {"annotations": {WAITING: text}}})]


def _is_active(task: Object | None) -> bool:
    return task is not None and task.state in ACTIVE_STATES


def _progress(it: Object | None) -> object:
    """Returns the part of an object whose change is an update."""
    return it and (it.metadata.get("uid"), it.state, it.status.get("attempt", 0), it.status.get("ready"))
