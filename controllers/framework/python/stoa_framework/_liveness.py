"""Tells a scheduler that works from one that hangs, and an orderly stop from a failure."""
import math
import signal
import traceback
from collections.abc import Iterator
from contextlib import contextmanager
from time import monotonic

from ._lease import ReleaseReason
from ._objects import Object
from ._round import Refusal, Round, Scheduler

STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT)


class TimedScheduler(Scheduler):
    """Passes calls on, and lets another thread see whether one has lasted longer than `limit` seconds."""

    def __init__(self, scheduler: Scheduler) -> None:
        self.limit = math.inf
        self._scheduler = scheduler
        self._called_at = math.inf

    @property
    def is_hung(self) -> bool:
        return monotonic() - self._called_at > self.limit

    def schedule(self, round: Round) -> None:
        with self._timed():
            self._scheduler.schedule(round)

    def on_update(self, task: Object) -> None:
        with self._timed():
            self._scheduler.on_update(task)

    def on_deleted(self, task: Object) -> None:
        with self._timed():
            self._scheduler.on_deleted(task)

    def on_refusal(self, name: str, refusal: Refusal) -> None:
        with self._timed():
            self._scheduler.on_refusal(name, refusal)

    def on_warning(self, message: str) -> None:
        with self._timed():
            self._scheduler.on_warning(message)

    @contextmanager
    def _timed(self) -> Iterator[None]:
        self._called_at = monotonic()
        try:
            yield
        finally:
            self._called_at = math.inf


def release_reason(error: BaseException) -> ReleaseReason:
    """Only `Failed` can start a teardown, so whatever a request to stop has caused is `Stopped`."""
    # A handler may only set a flag, so that the scheduler exits in its next round.
    is_orderly_exit = isinstance(error, SystemExit) and error.code in (None, 0, *(128 + it for it in STOP_SIGNALS))
    if is_orderly_exit or isinstance(error, KeyboardInterrupt):
        return "Stopped"
    # A program's own handler may raise anything.
    handlers = {getattr(signal.getsignal(number), "__code__", None) for number in STOP_SIGNALS}
    frames = traceback.walk_tb(error.__traceback__)
    return "Stopped" if any(frame.f_code in handlers for frame, _ in frames) else "Failed"
