"""The state of an active instance. It calls the scheduler, and returns the requests to send."""
import json
import re
import time
from collections import Counter
from typing import Any

from ._api import ApiError
from ._objects import Json, Object
from ._placement import Launch
from ._requests import (
    WAITING,
    Request,
    accept,
    creation,
    deletion,
    operation,
    plural,
    refuse_seconds,
)
from ._round import KINDS, Cache, Refusal, Round, Scheduler

# How long unused offers are kept, so that those of several agents can start a gang.
HOLD = 2
# How long a refused task does not fit that agent. Any task's end changes `maxRunning`.
REFUSAL_MEMORY = 10
CAP_MEMORY = 1
# The longest wait for the watch to show a write.
WATCH_TIMEOUT = 5
WARNING_INTERVAL = 60
WAITS_INTERVAL = 2
WAITS_BYTES_MAX = 64 << 10
REASON_CHARS_MAX = 256


class Session:
    def __init__(self, framework: Object, scheduler: Scheduler) -> None:
        self.is_finished = False
        self._framework = framework
        self._scheduler = scheduler
        self._cache: Cache = {}
        # The written objects that the cache does not show yet, each with its progress before, if it existed.
        self._unobserved: dict[tuple[str, str], object] = {}
        self._written_at = 0.0
        # By agent and task, or by /RESOURCE and name.
        self._refused_until: dict[tuple[str, str], float] = {}
        self._held_since: float | None = None
        self._wanted: set[str] = set()
        self._needs_revive = True
        self._revived: int = framework.spec.get("demand", {}).get("revived", 0)
        self._waits: str | None = framework.metadata.get("annotations", {}).get(WAITING)
        self._waits_due = 0.0
        self._warned_until: dict[str, float] = {}
        self._round_time = 0.0

    def observe(self, kind: str, event: str, content: Any) -> None:
        known = self._cache.setdefault(kind, {})
        objects = [Object(it | {"kind": kind}) for it in (content if event == "LIST" else [content])]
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
            if kind == "Task" and old and (not new or new.metadata["uid"] != old.metadata["uid"]):
                self._scheduler.on_deleted(old)
            if kind == "Task" and new and _progress(new) != _progress(old):
                self._scheduler.on_update(new)

    @property
    def is_current(self) -> bool:
        """Whether the cache shows the earlier rounds' writes."""
        has_observed = not self._unobserved or time.monotonic() - self._written_at >= WATCH_TIMEOUT
        return len(self._cache) == len(KINDS) and has_observed

    @property
    def has_pending(self) -> bool:
        return any(task.state == "Pending" for task in self._cache["Task"].values())

    def step(self, scores: Json) -> list[Request]:
        now = time.monotonic()
        self._unobserved.clear()
        self._refused_until = {key: until for key, until in self._refused_until.items() if until > now}
        refused: dict[str, set[str]] = {}
        for agent, task in self._refused_until:
            refused.setdefault(agent, set()).add(task)
        round = Round(self._cache, scores, refused, time.time())
        wanted = {unit.name for unit in round.pending}
        self._scheduler.schedule(round)
        self._round_time = time.monotonic() - now
        self.is_finished = round._is_finished
        writes = self._decline(round, wanted | ({""} if round._wants_offers else set()), now)
        writes += self._publish_waits(round._waits, now)
        # A full quota would otherwise refuse the same objects in every round.
        created = (it for it in round._created if (f"/{plural(it.kind)}", it.name) not in self._refused_until)
        writes += [creation(self._framework, it) for it in created]
        writes += [deletion(it) for it in round._deleted]
        for it in round._killed:
            writes.append(operation("patch", it, {"metadata": {"uid": it.metadata["uid"]}, "spec": {"killed": True}}))
        return self._accept(round) + [Request([it]) for it in writes]

    def on_applied(self, request: Request, result: Json) -> None:
        self._written_at = time.monotonic()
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
        """Returns the accept of the units that were not refused, if there are any."""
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
                self._refused_until[f"/{target['resource']}", target["name"]] = time.monotonic() + REFUSAL_MEMORY
                self._scheduler.on_refusal(target["name"], refusal)
        if request.operations[0]["resource"] == "frameworks":
            self._needs_revive = True
            self._wanted = set()
            self._waits = ""
        units = {it.unit for it in refused}
        accepts = (own for own, it in zip(request.launches, request.operations) if it["subresource"])
        rest = [it for own in accepts for it in own if it.unit not in units]
        return [accept(self._framework, rest, is_retry=True)] if rest and units else []

    def warn(self, text: str, prefix: str = "") -> None:
        now = time.monotonic()
        self._warned_until = {known: until for known, until in self._warned_until.items() if until > now}
        if text not in self._warned_until:
            self._warned_until[text] = now + WARNING_INTERVAL
            self._scheduler.on_warning(prefix + text)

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
            self._refused_until[it.offer.agent, it.task.name] = time.monotonic() + memory
            self._scheduler.on_refusal(it.task.name, refusal)
        # A quota names one task at a time, so after a second refusal only the earlier tasks are sent again.
        return launches[index.get("tasks", 0):] if request.is_retry else blamed

    def _accept(self, round: Round) -> list[Request]:
        """Returns a transaction for each offer, and one for all that have only a part of some gang."""
        offer_counts = Counter(unit for offer in round._offers for unit in {it.unit for it in offer._launches})
        joint: list[Launch] = []
        transactions = [joint]
        for offer in round._offers:
            if any(offer_counts[it.unit] > 1 for it in offer._launches):
                joint += offer._launches
            else:
                transactions.append(offer._launches)
        return [accept(self._framework, launches) for launches in transactions if launches]

    def _decline(self, round: Round, wanted: set[str], now: float) -> list[Json]:
        """Returns the declines, and the change of the Framework's demand."""
        unused = [it for it in round._offers if not it._launches]
        since = self._held_since or now
        is_due = self.is_finished or now - since >= HOLD
        self._held_since = since if unused and not is_due else None
        declined = [it for it in unused if is_due or it._declined_for is not None]
        demand = None
        if self._needs_revive and not wanted <= self._wanted:
            self._needs_revive = False
            self._revived += 1
            demand = {"suppressed": False, "revived": self._revived}
        elif declined and not wanted and len(unused) == len(round._offers):
            demand = {"suppressed": True}
        self._wanted = wanted
        self._needs_revive |= bool(declined) or any(it._declined_for for it in round._offers)
        writes = [operation("patch", self._framework, {"spec": {"demand": demand}})] if demand else []
        for offer in declined:
            for it in offer.offers:
                del self._cache["Offer"][it.name]
                writes.append(operation("create", it, refuse_seconds(offer), "decline"))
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


def _progress(it: Object | None) -> object:
    """Returns the part of an object whose change is an update."""
    return it and (it.metadata.get("uid"), it.state, it.status.get("attempt", 0), it.status.get("ready"))
