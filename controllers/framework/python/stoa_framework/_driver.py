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
from ._lease import ReleaseReason, SchedulerLease
from ._liveness import TimedScheduler, release_reason
from ._objects import API_VERSION, Json, Object, parse_seconds
from ._requests import WAITING, Request, operation
from ._round import LOG, Scheduler
from ._session import Session
from ._timer import RoundTimer
from ._watches import Watch, standard_watches

# How long a starting driver tries to reach a server. An election takes two seconds.
START_TIMEOUT = 10
# The servers' default.
OFFER_TIMEOUT = "30s"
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
        self._watches = standard_watches()

    def watch(self, api_version: str, plural: str) -> "Driver":
        """Also watches these objects of the namespace, such as `"v1", "configmaps"`, and returns the driver.

        A change starts a round, which reads them with `Round.objects`.
        """
        self._watches[plural] = Watch(api_version, plural)
        return self

    def run(self, scheduler: Scheduler) -> None:
        """Calls the scheduler until it finishes, whenever this instance holds the Lease `scheduler-FRAMEWORK`.

        It raises `ApiError` for a missing permission, or if no server responds at the start. It waits out later outages.
        SIGTERM raises `SystemExit(143)`, unless the program handles it. Any exception releases the Lease, and so does a
        call of the scheduler that lasts longer than the Framework's `offerTimeout`.
        """
        with ExitStack() as cleanup:
            is_main = threading.current_thread() is threading.main_thread()
            if is_main and signal.getsignal(signal.SIGTERM) == signal.SIG_DFL:
                signal.signal(signal.SIGTERM, lambda number, frame: sys.exit(128 + number))
                cleanup.callback(signal.signal, signal.SIGTERM, signal.SIG_DFL)
            framework = self._read_framework(START_TIMEOUT)
            while not self._run_term(framework, scheduler):
                scheduler.on_warning("this instance has lost the Lease, and is no longer active")
                framework = self._read_framework(math.inf)

    def _run_term(self, framework: Object, scheduler: Scheduler) -> bool:
        """Returns whether the scheduler has finished before the Lease was lost."""
        lease = SchedulerLease(self._api, framework, self._holder)
        stop = threading.Event()
        timed = TimedScheduler(scheduler)
        reason: ReleaseReason = "Failed"
        try:
            lease.acquire()
            LOG.info("this instance is active")
            threading.Thread(target=self._hold, args=[framework, lease, timed, stop], daemon=True).start()
            current = self._read_framework(math.inf)
            timed.limit = parse_seconds(current.spec.get("offerTimeout", OFFER_TIMEOUT))
            session = Session(current, timed, list(self._watches))
            ActiveInstance(self._api, framework, session, lease, stop).serve(self._watches)
            # Without the Lease, the last round's requests were not sent. That is no fault of the scheduler.
            reason = "Finished" if session.is_finished and lease.is_held else "Stopped"
            return reason == "Finished"
        except BaseException as error:
            reason = release_reason(error)
            raise
        finally:
            stop.set()
            lease.release(reason, lambda: self._hand_over(framework))

    def _hold(self, framework: Object, lease: SchedulerLease, scheduler: TimedScheduler, stop: threading.Event) -> None:
        def is_alive() -> bool:
            if not scheduler.is_hung:
                return True
            # The scheduler's own thread cannot report this.
            LOG.error("a call of the scheduler has outlasted the offerTimeout of %g s; releasing the Lease", scheduler.limit)
            lease.release("Failed", lambda: self._hand_over(framework))
            return False

        lease.hold(stop, is_alive)

    def _hand_over(self, framework: Object) -> None:
        self._api.request("POST", TRANSACTIONS, _transaction([handover(framework)]))

    def _read_framework(self, timeout: float) -> Object:
        deadline = monotonic() + timeout
        while True:
            try:
                framework = Object(self._api.request("GET", _framework_path(self._namespace, self._name)))
                return check_framework(framework, self._namespace, self._name)
            except ApiError as error:
                if error.code == 404:
                    return check_framework(None, self._namespace, self._name)
                if not error.is_transient or monotonic() > deadline:
                    raise
            sleep(RETRY_DELAY)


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

    def serve(self, watches: dict[str, Watch]) -> None:
        for key, watch in watches.items():
            threading.Thread(target=self._watch, args=[key, watch], daemon=True).start()
        senders = ThreadPoolExecutor(CONCURRENCY)
        timer = RoundTimer(monotonic())
        try:
            while self._lease.is_held and not self._session.is_finished:
                self._observe(timer)
                started = monotonic()
                requests = self._run_round() if self._session.is_current else []
                took = monotonic() - started
                while requests:
                    requests = self._send(senders, requests)
                timer.on_round(started, took, monotonic())
        finally:
            senders.shutdown(wait=False, cancel_futures=True)

    def _watch(self, key: str, watch: Watch) -> None:
        fields = f"spec.framework={self._name}" if watch.is_by_framework else ""
        try:
            for event, content in self._api.watch(watch.path(self._namespace), fields, self._stop):
                self._events.put((key, event, content))
        except Exception as error:  # noqa: BLE001 (the main thread raises it)
            self._events.put(error)

    def _observe(self, timer: RoundTimer) -> None:
        """Applies changes until a round is due."""
        with suppress(Empty):
            while True:
                event = self._events.get(timeout=max(timer.due - monotonic(), 0))
                if isinstance(event, Exception):
                    raise event
                self._session.observe(*event)
                if self._session.has_task_end:
                    timer.on_task_end(monotonic())
                else:
                    timer.on_change(monotonic())

    def _run_round(self) -> list[Request]:
        if not self._session.wants_scores:
            return self._session.step(None)
        try:
            scores = self._api.request("GET", f"{_framework_path(self._namespace, self._name)}/scores?agents=all")
        except ApiError as error:
            if error.code == 403:
                raise
            return self._session.step_without_allocator(error)
        return self._session.step(scores)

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


def check_framework(framework: Object | None, namespace: str, name: str) -> Object:
    """Returns the Framework, if a scheduler can run for it."""
    subject = f"the Framework {namespace}/{name}"
    if framework is None:
        raise DriverError(f"{subject} does not exist: create it with `scheduler: External`") from None
    if "endedAt" in framework.status:
        raise DriverError(f"{subject} has ended: delete it and create it again")
    if framework.spec.get("scheduler") != "External" or "mesos" in framework.spec:
        raise DriverError(f"{subject} needs `scheduler: External`, and must not be a Mesos framework")
    return framework


def handover(framework: Object) -> Json:
    """Returns an instance's last write. The next scheduler may not use this package, so offers stay on."""
    demand = {"suppressed": False, "choosesAgents": None}
    return operation("patch", framework, {"metadata": {"annotations": {WAITING: None}}, "spec": {"demand": demand}})


def _framework_path(namespace: str, name: str) -> str:
    return f"{Watch(API_VERSION, 'frameworks').path(namespace)}/{name}"


def _transaction(operations: list[Json]) -> Json:
    return {"apiVersion": API_VERSION, "kind": "Transaction", "requestId": str(uuid.uuid4()), "operations": operations}
