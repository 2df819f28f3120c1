"""Connects a scheduler to the servers."""
import math
import signal
import socket
import sys
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from queue import Empty, SimpleQueue
from time import monotonic, sleep
from typing import Any

from kubernetes.config.config_exception import ConfigException

from ._api import RETRY_DELAY, Api, ApiError
from ._lease import SchedulerLease
from ._objects import API_VERSION, Json, Object
from ._requests import WAITING, Request, operation, plural
from ._round import KINDS, LOG, Scheduler
from ._session import Session

# How long a starting driver tries to reach a server. An election takes two seconds.
START_TIMEOUT = 10
# The shortest and the longest time between two rounds.
BATCH_DELAY = 0.05
ROUND_INTERVAL = 0.5
CONCURRENCY = 8
TRANSACTIONS = f"/apis/{API_VERSION}/transactions"


class DriverError(Exception):
    """There is no cluster, or the Framework is missing, has ended or is not external."""


class Driver:
    """Runs a `Scheduler` for a Framework.

    It uses `$KUBECONFIG`, `~/.kube/config` or the Pod's service account, and by default their namespace. It fails over
    between all servers that a kubeconfig of Stoa lists.
    """

    def __init__(self, framework: str, namespace: str | None = None) -> None:
        try:
            self._api = Api()
        except ConfigException as error:
            raise DriverError(f"cannot find a cluster: set KUBECONFIG ({error})") from None
        self._name = framework
        self._namespace = namespace or self._api.namespace
        # After an outage the Lease still names this instance, which then need not wait for its end.
        self._holder = f"{socket.gethostname()}-{uuid.uuid4()}"

    def run(self, scheduler: Scheduler) -> None:
        """Calls the scheduler until it finishes, whenever this instance holds the Lease `scheduler-FRAMEWORK`.

        It raises `ApiError` for a missing permission, or if no server responds at the start. It waits out later outages.
        Any exception releases the Lease. SIGTERM raises `SystemExit(143)`, unless the program handles it.
        """
        with ExitStack() as cleanup:
            is_main = threading.current_thread() is threading.main_thread()
            if is_main and signal.getsignal(signal.SIGTERM) == signal.SIG_DFL:
                signal.signal(signal.SIGTERM, lambda number, frame: sys.exit(128 + number))
                cleanup.callback(signal.signal, signal.SIGTERM, signal.SIG_DFL)
            framework = self._read_framework(START_TIMEOUT)
            while not self._run_term(framework, scheduler):
                scheduler.on_warning("cannot renew the Lease; this instance is no longer active")
                framework = self._read_framework(math.inf)

    def _run_term(self, framework: Object, scheduler: Scheduler) -> bool:
        """Returns whether the scheduler has finished before the Lease was lost."""
        lease = SchedulerLease(self._api, framework, self._holder)
        stop = threading.Event()
        try:
            lease.acquire()
            LOG.info("this instance is active")
            threading.Thread(target=lease.hold, args=[stop], daemon=True).start()
            session = Session(self._read_framework(math.inf), scheduler)
            ActiveInstance(self._api, framework, session, lease, stop).serve()
            return session.is_finished
        finally:
            stop.set()
            if lease.is_held:
                # The next scheduler may not use this package, so offers stay on.
                patch = {"metadata": {"annotations": {WAITING: None}}, "spec": {"demand": {"suppressed": False}}}
                with suppress(ApiError):
                    self._api.request("POST", TRANSACTIONS, _transaction([operation("patch", framework, patch)]))
            lease.release()

    def _read_framework(self, timeout: float) -> Object:
        deadline = monotonic() + timeout
        subject = f"the Framework {self._namespace}/{self._name}"
        while True:
            try:
                framework = Object(self._api.request("GET", f"{_collection(self._namespace, 'Framework')}/{self._name}"))
                break
            except ApiError as error:
                if error.code == 404:
                    raise DriverError(f"{subject} does not exist: create it with `scheduler: External`") from None
                if not error.is_transient or monotonic() > deadline:
                    raise
            sleep(RETRY_DELAY)
        if "endedAt" in framework.status:
            raise DriverError(f"{subject} has ended: delete it and create it again")
        if framework.spec.get("scheduler") != "External" or "mesos" in framework.spec:
            raise DriverError(f"{subject} needs `scheduler: External`, and must not be a Mesos framework")
        return framework


class ActiveInstance:
    """Watches, runs rounds and sends their requests while the Lease is held."""

    def __init__(self, api: Api, framework: Object, session: Session, lease: SchedulerLease, stop: threading.Event) -> None:
        self._api = api
        self._name = framework.name
        self._namespace: str = framework.metadata["namespace"]
        self._session = session
        self._lease = lease
        self._stop = stop
        self._events: SimpleQueue[tuple[str, str, Any] | Exception] = SimpleQueue()

    def serve(self) -> None:
        for kind in KINDS:
            threading.Thread(target=self._watch, args=[kind], daemon=True).start()
        senders = ThreadPoolExecutor(CONCURRENCY)
        delay = BATCH_DELAY
        try:
            while self._lease.is_held and not self._session.is_finished:
                self._observe(delay)
                started = monotonic()
                scores = self._read_scores() if self._session.is_current else None
                requests = self._session.step(scores) if scores else []
                # The watches catch up after a long round.
                delay = max(monotonic() - started, BATCH_DELAY)
                while requests:
                    requests = self._send(senders, requests)
        finally:
            senders.shutdown(wait=False, cancel_futures=True)

    def _watch(self, kind: str) -> None:
        fields = f"spec.framework={self._name}" if kind in ("Offer", "Task") else ""
        try:
            for event, content in self._api.watch(_collection(self._namespace, kind), fields, self._stop):
                self._events.put((kind, event, content))
        except Exception as error:  # noqa: BLE001 (the main thread raises it)
            self._events.put(error)

    def _observe(self, delay: float) -> None:
        """Applies changes until `delay` after the first one, or until a round is due anyway."""
        due = monotonic() + ROUND_INTERVAL
        with suppress(Empty):
            while True:
                event = self._events.get(timeout=max(due - monotonic(), 0))
                if isinstance(event, Exception):
                    raise event
                self._session.observe(*event)
                due = min(due, monotonic() + delay)

    def _read_scores(self) -> Json | None:
        if not self._session.has_pending:
            return {"units": []}
        try:
            return self._api.request("GET", f"{_collection(self._namespace, 'Framework')}/{self._name}/scores")
        except ApiError as error:
            if error.code == 403:
                raise
            hint = "; the servers must be newer than release 0.3.0" if error.code == 404 else ""
            self._session.warn(f"no round runs until the allocator responds: {error}{hint}")
            return None

    def _send(self, senders: ThreadPoolExecutor, requests: list[Request]) -> list[Request]:
        """Returns the requests to send next."""
        retries = []
        for request, outcome in zip(requests, senders.map(self._submit, requests)):
            if isinstance(outcome, ApiError):
                retries += self._session.on_rejected(request, outcome)
            elif outcome is not None:
                self._session.on_applied(request, outcome)
        return retries

    def _submit(self, request: Request) -> Json | ApiError | None:
        """Repeats a transaction until its outcome is known. Its id makes the server apply it at most once."""
        transaction = _transaction(request.operations)
        while self._lease.is_held and not self._stop.is_set():
            try:
                return self._api.request("POST", TRANSACTIONS, transaction, timeout=15)
            except ApiError as error:
                if not error.is_transient:
                    return error
            self._stop.wait(RETRY_DELAY)
        return None


def _collection(namespace: str, kind: str) -> str:
    return f"/apis/{API_VERSION}/namespaces/{namespace}/{plural(kind)}"


def _transaction(operations: list[Json]) -> Json:
    return {"apiVersion": API_VERSION, "kind": "Transaction", "requestId": str(uuid.uuid4()), "operations": operations}
