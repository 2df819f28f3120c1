"""`CallArray`: takes the calls of one array from their upload to their results.

The watch of the Job is only a hint. Each step reads the Job again, and fetches what its status lists as ended, so
a step that fails is simply repeated.

A result is on its host until it is fetched. If that host is lost in between, the call runs again in a further Job.
"""
import math
import secrets
from collections import defaultdict
from collections.abc import Iterable
from concurrent.futures import InvalidStateError
from contextlib import suppress
from functools import partial
from queue import Empty, SimpleQueue
from threading import Event, Thread
from time import monotonic, sleep
from typing import Any

from .._api import RETRY_DELAY, ApiError
from .._objects import Object
from .._round import LOG
from . import runner
from .client import SUBMIT_TIMEOUT, ArrayClient, retry
from .files import CallFiles
from .future import CallFuture
from .indexes import flagged_among
from .job import CANCEL_ALL, CANCEL_ANNOTATION, JobTemplate, end_condition
from .results import CallError, Outcome, Run, decode
from .retention import CLEANUP_TIMEOUT, RETENTION, DeliveredArray

POLL_INTERVAL = 2
# An agent that is restarted is back sooner.
LOST_AFTER = 30
JOBS_MAX = 3
# A program may ask each of its futures whether it runs.
RUNNING_CACHE_TIME = 0.25


class CallArray:
    """`add` comes before `run`. Other threads may use the other public methods at any time."""

    def __init__(self, client: ArrayClient, template: JobTemplate, prefix: str, lifetime: int) -> None:
        self.name = f"{prefix}-{secrets.token_hex(4)}"
        self.files = CallFiles()
        self._client = client
        self._template = template
        self._lifetime = lifetime
        self._jobs: list[Object] = []
        self._futures: dict[int, CallFuture[Any]] = {}
        # For each index, whether it is in `_futures`.
        self._is_open = bytearray()
        # A cancelled index, or None for a change of the Job. Unlike a lock, this is safe in a generator's finalizer.
        self._events: SimpleQueue[int | None] = SimpleQueue()
        self._to_cancel: list[int] = []
        # The indexes that have ended, and whose files could not be read: since when, and why not.
        self._unreadable: dict[int, tuple[float, str]] = {}
        self._running: tuple[float, set[int]] = (-math.inf, set())

    def add(self, function_offset: int, arguments: bytes) -> CallFuture[Any]:
        index = self.files.add(function_offset, arguments)
        self._futures[index] = CallFuture(self, index)
        self._is_open.append(1)
        return self._futures[index]

    def on_cancel(self, index: int) -> None:
        self._events.put(index)

    def cancel(self, spared: Iterable[int] = ()) -> None:
        futures = self._futures.copy()
        for index in futures.keys() - spared:
            futures[index].cancel()

    def running_indexes(self) -> set[int]:
        if self._jobs and monotonic() - self._running[0] > RUNNING_CACHE_TIME:
            with suppress(ApiError):
                indexes = retry(partial(self._client.running_indexes, self._jobs[-1]), CLEANUP_TIMEOUT)
                self._running = (monotonic(), indexes)
        return self._running[1]

    def run(self) -> None:
        """Returns when every future is done."""
        try:
            self._take_events()
            if self._futures:
                upload = self._client.upload(self.files.into_tar())
                self._run_jobs(upload)
                RETENTION.add(DeliveredArray(self._client, self._jobs, upload, self.files.size), self._lifetime)
        except BaseException as error:  # noqa: BLE001 (nobody may wait for ever; the Job keeps its results)
            for index in list(self._futures):
                self._resolve(index, Outcome(error=error))

    def _run_jobs(self, upload: str) -> None:
        first_name = self.name
        for attempt in range(1, JOBS_MAX + 1):
            self._take_events()
            if not self._futures:
                return
            if attempt > 1:
                LOG.warning("%d results of job/%s are lost, so their calls run again", len(self._futures), self.name)
                self.name = f"{first_name}-{attempt}"
            self._to_cancel.clear()
            self._unreadable.clear()
            self._jobs.append(self._client.create_job(self._template.manifest(self.name, upload, self._futures)))
            self._follow(self._jobs[-1])

        for index, (_, cause) in list(self._unreadable.items()):
            self._fail(index, "ResultLost", f"has run {JOBS_MAX} times, but its result cannot be read: {cause}")

    def _follow(self, job: Object) -> None:
        stop = Event()
        # Python 3.12.0 starts no thread once the main one has ended. Polling is then enough.
        with suppress(RuntimeError):
            Thread(target=self._client.watch, args=[job, stop, partial(self._events.put, None)], daemon=True).start()
        try:
            while not self._step_through_outage(job):
                self._take_events(POLL_INTERVAL)
        finally:
            stop.set()

    def _step_through_outage(self, job: Object) -> bool:
        """The calls go on without the servers. So this waits for as long as somebody wants a result."""
        while True:
            self._take_events()
            try:
                return retry(partial(self._step, job), SUBMIT_TIMEOUT if self._futures else CLEANUP_TIMEOUT)
            except ApiError as error:
                if not error.is_transient:
                    raise
                if not self._futures:
                    LOG.warning("cannot cancel job/%s: %s", job.name, error)
                    return True
                LOG.warning("still waiting for job/%s: %s", job.name, error)
                sleep(RETRY_DELAY)

    def _step(self, created: Object) -> bool:
        """Returns whether this Job will deliver nothing more."""
        job = self._client.current(created)
        if job is None:
            for index in list(self._futures):
                self._fail(index, "Deleted", "has no result, because its Job has been deleted")
            return True

        end = end_condition(job)
        self._deliver(job)
        if end:
            reason = end.get("reason", "Failed")
            for index in self._futures.keys() - self._unreadable.keys():
                self._fail(index, reason, f"has not run, because its Job has ended: {end.get('message', reason)}")
        elif self._to_cancel and not self._send_cancellations(job):
            return False

        is_rest_unreadable = len(self._unreadable) == len(self._futures)
        return is_rest_unreadable and all(monotonic() - since > LOST_AFTER for since, _ in self._unreadable.values())

    def _send_cancellations(self, job: Object) -> bool:
        """Returns False if that must be repeated."""
        try:
            self._client.cancel(job, self._to_cancel if self._futures else None)
        except ApiError as error:
            if error.is_transient:
                raise
            latest = self._client.current(job)
            if error.code == 409 or latest is None or latest.annotations != job.annotations:
                return False
            LOG.warning("cannot stop the cancelled calls of job/%s: %s", job.name, error)
        self._to_cancel.clear()
        return True

    def _deliver(self, job: Object) -> None:
        succeeded = flagged_among(self._is_open, job.status.get("completedIndexes", ""))
        failed = flagged_among(self._is_open, job.status.get("failedIndexes", ""))
        # One lost host fails the whole request. What it leaves is fetched from each agent separately.
        with suppress(ApiError):
            self._fetch_values(job, [index for index in succeeded if index not in self._unreadable])
        succeeded = [index for index in succeeded if index in self._futures]
        if not succeeded and not failed:
            return

        runs = self._client.last_runs(job, succeeded + failed)
        cancellation = job.annotations.get(CANCEL_ANNOTATION, "")
        cancelled = set(failed if cancellation == CANCEL_ALL else flagged_among(self._is_open, cancellation))
        by_agent: dict[str | None, dict[int, Run]] = defaultdict(dict)
        for index in succeeded:
            run = runs.get(index, Run(0, {}, {"state": "Finished"}))
            by_agent[run.source.get("agent")][index] = run
        for index in failed:
            if index in runs and runs[index].may_have_raised:
                by_agent[runs[index].source.get("agent")][index] = runs[index]
            elif index in cancelled:
                self._fail(index, "Cancelled", "has been cancelled in the cluster")
            elif index in runs:
                self._resolve(index, Outcome(error=runs[index].error(f"{self.name}_{index}")))
            else:
                self._fail(index, "Deleted", "has failed, and its row has been deleted")
        for own_runs in by_agent.values():
            self._fetch_from_agent(job, own_runs)

    def _fetch_from_agent(self, job: Object, runs: dict[int, Run]) -> None:
        cause = "its row has been deleted"
        try:
            self._fetch_values(job, [index for index, run in runs.items() if not run.may_have_raised])
            for index, run in runs.items():
                if run.may_have_raised:
                    self._fetch_exception(job, index, run)
        except ApiError as error:
            # Running the calls again would not give the user this permission.
            if error.code == 403:
                raise
            cause = str(error)
        for index in runs.keys() & self._futures.keys():
            since, _ = self._unreadable.get(index, (monotonic(), ""))
            self._unreadable[index] = (since, cause)

    def _fetch_values(self, job: Object, indexes: list[int]) -> None:
        for index, content in self._client.results(job, indexes):
            self._resolve(index, self._decode(index, content))

    def _fetch_exception(self, job: Object, index: int, run: Run) -> None:
        if self._futures[index].cancelled():
            return self._resolve(index, Outcome())
        try:
            content = self._client.result_of_failure(job, index, run)
        except ApiError as error:
            if error.code != 404:
                raise
            content = b""
        outcome = self._decode(index, content)
        # The process has failed after it had returned a value, or before it could write one.
        if outcome.error is None or (isinstance(outcome.error, CallError) and outcome.error.reason == "NoResult"):
            outcome = Outcome(error=run.error(f"{self.name}_{index}"))
        return self._resolve(index, outcome)

    def _decode(self, index: int, content: bytes) -> Outcome:
        return decode(content, runner.result_header(self.files.token, index), f"{self.name}_{index}")

    def _take_events(self, timeout: float = 0) -> None:
        with suppress(Empty):
            while True:
                index = self._events.get(timeout=timeout)
                timeout = 0
                if index is not None and self._close(index):
                    self._to_cancel.append(index)

    def _fail(self, index: int, reason: str, predicate: str) -> None:
        self._resolve(index, Outcome(error=CallError(reason, f"{self.name}_{index} {predicate}")))

    def _resolve(self, index: int, outcome: Outcome) -> None:
        future = self._close(index)
        if future is None:
            return
        # The user may have cancelled it meanwhile.
        with suppress(InvalidStateError):
            if outcome.error is None:
                future.set_result(outcome.value)
            else:
                future.set_exception(outcome.error)

    def _close(self, index: int) -> CallFuture[Any] | None:
        self._is_open[index] = 0
        self._unreadable.pop(index, None)
        return self._futures.pop(index, None)
