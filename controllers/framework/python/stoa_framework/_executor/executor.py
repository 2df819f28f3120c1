"""`Executor`: groups calls into arrays, and gives each array a thread."""
import concurrent.futures
import re
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from datetime import timedelta
from itertools import islice
from threading import Condition, Thread, current_thread
from time import monotonic
from types import TracebackType
from typing import Any, ParamSpec, TypeVar

from kubernetes.config.config_exception import ConfigException

from .._api import Api, ApiError
from .array import CallArray
from .client import ArrayClient
from .files import BYTES_MAX, CALLS_MAX, CallFiles, dumps
from .future import CallFuture
from .job import NAME_LENGTH_MAX, JobTemplate, name_prefix, seconds

P = ParamSpec("P")
T = TypeVar("T")

# Calls of `submit` share an array until none has come for the first time, or the array has reached the second age.
BATCH_QUIET = 0.02
BATCH_AGE = 1
# Every agent that runs a call fetches the arguments of its whole array.
BATCH_BYTES = 256 << 20


def batch_end(opened: float, last_call: float, other_arrays: int) -> float:
    """Returns when an array of submitted calls starts.

    A slow loop of long calls would make an array of each, and fill the quota of Jobs. A fixed bound would leave the
    cluster idle behind a few long calls. So the wait grows with the unfinished arrays: 0.5 s for 10, 50 s for 100.
    """
    return max(min(last_call + BATCH_QUIET, opened + BATCH_AGE), opened + other_arrays**2 / 200)


class Executor(concurrent.futures.Executor):
    """Runs functions in a Stoa cluster. Each call has a new process, and these resources.

    `mem` and `disk` are bytes, or text such as `2Gi`. `time` limits each call, and is seconds, a `timedelta`, or text
    such as `90min`. `python` is the interpreter on the hosts or in `image`, and must have this one's minor version.
    `env` is readable in the namespace. At most `parallelism` calls of each array run at a time.

    The names of the arrays start with `name`, or with that of their first function. An array that has delivered all its
    results is deleted `keep` after its end, with its logs. It goes sooner if this process has 50 later ones, or 512 MiB
    of later arguments.

    It uses `$KUBECONFIG`, `~/.kube/config` or the Pod's service account, and by default their namespace. A call that
    the servers refuse fails with `ApiError`, and one that ends without a result with `CallError`.
    """

    def __init__(
        self,
        *,
        cpus: float = 1,
        mem: str | int | None = None,
        disk: str | int | None = None,
        gpus: int = 0,
        time: str | float | timedelta | None = None,
        image: str | None = None,
        python: str = "python3",
        env: Mapping[str, str] | None = None,
        parallelism: int = 100,
        name: str | None = None,
        keep: str | float | timedelta = "1h",
        namespace: str | None = None,
    ) -> None:
        if name is not None and not (re.fullmatch("[a-z0-9][-a-z0-9]*", name) and len(name) <= NAME_LENGTH_MAX):
            raise ValueError(f"name={name!r} is invalid: use up to {NAME_LENGTH_MAX} lowercase letters, digits and hyphens")
        self._name = name
        self._template = JobTemplate(cpus, mem, disk, gpus, time, image, python, dict(env or {}), parallelism)
        self._lifetime = seconds("keep", keep, least=0)
        try:
            api = Api()
        except ConfigException as error:
            raise ApiError(0, {"message": f"cannot find a cluster: set KUBECONFIG ({error})"}) from None
        self._client = ArrayClient(api, namespace or api.namespace)

        self._changed = Condition()
        self._threads: dict[CallArray, Thread] = {}
        # The array that still takes calls of `submit`.
        self._batch: CallArray | None = None
        self._last_call = 0.0
        self._is_shut_down = False

    def submit(self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> CallFuture[T]:
        """Schedules `fn(*args, **kwargs)`. It pickles them at once, and raises if it cannot."""
        function = dumps(fn)
        arguments = dumps((args, kwargs))
        size = len(function) + len(arguments)
        check_size(1, size)
        with self._changed:
            self._check_open()
            array = self._batch
            if array is None or not fits(array.files, size):
                array = self._batch = self._start(self._new_array(fn))
                self._changed.notify_all()
            future = array.add(array.files.store(function), arguments)
            self._last_call = monotonic()
        return future

    def map(
        self, fn: Callable[..., T], *iterables: Iterable[Any], timeout: float | None = None, chunksize: int = 1
    ) -> Iterator[T]:
        """Runs `fn` over the iterables as one array, with `chunksize` calls in each index, and yields in order.

        The iterator raises the first exception, or `TimeoutError` at `timeout` seconds after this call. If it ends
        early, the remaining calls are cancelled.
        """
        if chunksize < 1:
            raise ValueError("chunksize must be >= 1.")
        deadline = None if timeout is None else monotonic() + timeout
        self._check_open()

        array = self._new_array(fn)
        function_offset = array.files.store(dumps(fn))
        futures: deque[CallFuture[list[T]]] = deque()
        calls = zip(*iterables, strict=False)
        while chunk := list(islice(calls, chunksize)):
            futures.append(array.add(function_offset, dumps((chunk, None))))
            check_size(array.files.count, array.files.size)

        with self._changed:
            self._check_open()
            self._start(array)
        return values_in_order(futures, deadline)

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Takes no more calls. `cancel_futures` cancels those that do not run. Ctrl-C during the wait cancels all."""
        with self._changed:
            self._is_shut_down = True
            threads = self._threads.copy()
        if cancel_futures:
            for array in threads:
                array.cancel(spared=array.running_indexes())
        with self._changed:
            self._batch = None
            self._changed.notify_all()

        if wait:
            try:
                self._wait()
            except KeyboardInterrupt:
                self._cancel_all()
                raise

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        # The workers of a process pool get the signal themselves.
        if isinstance(error, KeyboardInterrupt):
            self._cancel_all()
        self.shutdown()

    def _cancel_all(self) -> None:
        for array in self._threads.copy():
            array.cancel()

    def _wait(self) -> None:
        # Before Python 3.13, an interrupted `Thread.join` lets the program exit while that thread still cancels.
        # A callback runs in the thread of its array, which it cannot wait for.
        with self._changed:
            self._changed.wait_for(lambda: all(thread is current_thread() for thread in self._threads.values()))

    def _check_open(self) -> None:
        if self._is_shut_down:
            raise RuntimeError("cannot schedule new futures after shutdown")

    def _new_array(self, function: object) -> CallArray:
        return CallArray(self._client, self._template, self._name or name_prefix(function), self._lifetime)

    def _start(self, array: CallArray) -> CallArray:
        """The caller holds the lock. The thread is no daemon, so the program waits for its calls, as with a pool."""
        thread = Thread(target=self._run, args=[array, monotonic()], name=array.name, daemon=False)
        thread.start()
        self._threads[array] = thread
        return array

    def _run(self, array: CallArray, opened: float) -> None:
        with self._changed:
            while self._batch is array:
                left = batch_end(opened, self._last_call, len(self._threads) - 1) - monotonic()
                if left > 0:
                    self._changed.wait(left)
                else:
                    self._batch = None
        array.run()
        with self._changed:
            del self._threads[array]
            self._changed.notify_all()


def fits(batch: CallFiles, size: int) -> bool:
    """Whether a batch takes a call of this size. A large function that all its calls share does not fill it."""
    return batch.count < CALLS_MAX and batch.size < BATCH_BYTES + size and batch.size + size <= BYTES_MAX


def check_size(count: int, size: int) -> None:
    if count > CALLS_MAX:
        raise ValueError(f"an array has at most {CALLS_MAX:,} indexes; pass a larger chunksize")
    if size > BYTES_MAX:
        raise ValueError(f"the functions and arguments of an array may have {BYTES_MAX:,} bytes; pass less data")


def values_in_order(futures: deque[CallFuture[list[T]]], deadline: float | None) -> Iterator[T]:
    try:
        while futures:
            values = futures[0].result(None if deadline is None else deadline - monotonic())
            futures.popleft()
            yield from values
    finally:
        for future in futures:
            future.cancel()
