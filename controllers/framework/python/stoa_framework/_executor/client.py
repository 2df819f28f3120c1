"""The requests for one array: its Upload, its Jobs, their rows and their files."""
import hashlib
import json
import tarfile
from bisect import bisect_left
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from threading import Event
from time import monotonic, sleep
from typing import TypeVar
from urllib.parse import urlencode

from .._api import RETRY_DELAY, Api, ApiError
from .._objects import API_VERSION, Json, Object
from . import runner
from .indexes import format_indexes, parse_indexes
from .job import CANCEL_ALL, CANCEL_ANNOTATION
from .results import Run, last_runs

T = TypeVar("T")

CHUNK_BYTES = 2 << 20
# For requests that wait for a disk or an agent.
TRANSFER_TIMEOUT = 30
# An election takes two seconds. After this long, the kubeconfig is more likely to be wrong.
SUBMIT_TIMEOUT = 30
# Chunks are missing again only if a server is lost meanwhile.
UPLOAD_ROUNDS_MAX = 5
# The set of indexes is in the URL.
INDEXES_PER_REQUEST = 1_000


def retry(request: Callable[[], T], timeout: float = SUBMIT_TIMEOUT) -> T:
    """Repeats an idempotent request after transient errors. The time counts from the first."""
    deadline = None
    while True:
        try:
            return request()
        except ApiError as error:
            deadline = deadline or monotonic() + timeout
            if not error.is_transient or monotonic() > deadline:
                raise
        sleep(RETRY_DELAY)


@dataclass(frozen=True)
class ArrayClient:
    """A `job` is the object that `create_job` has returned. No request reaches a later Job of its name."""

    api: Api
    namespace: str

    def upload(self, content: memoryview) -> str:
        """Returns the name of the complete Upload."""
        parts = [content[start : start + CHUNK_BYTES] for start in range(0, len(content), CHUNK_BYTES)]
        hashed = [(hashlib.sha256(part).hexdigest(), part) for part in parts]
        spec = {"content": "Files", "chunks": [{"sha256": digest, "bytes": len(part)} for digest, part in hashed]}
        by_digest = dict(hashed)
        for _ in range(UPLOAD_ROUNDS_MAX):
            state = retry(partial(self.api.request, "POST", self._path("uploadrequests"), spec, TRANSFER_TIMEOUT))
            if not state.get("missing"):
                return str(state["name"])
            for digest in state["missing"]:
                path = self._path(f"uploads/{state['name']}/chunk?sha256={digest}")
                retry(partial(self._send, "POST", path, bytes(by_digest[digest]), "application/octet-stream"))
        raise ApiError(503, {"message": "the servers keep losing chunks of the upload; see `stoa member list`"})

    def create_job(self, manifest: Json) -> Object:
        create = partial(self.api.request, "POST", f"{self._jobs}?fieldValidation=Strict", manifest, TRANSFER_TIMEOUT)
        try:
            return Object(retry(create))
        except ApiError as error:
            if error.code != 409:
                raise
            # An attempt whose response was lost has created it, unless it has another Upload.
            job = Object(retry(partial(self.api.request, "GET", f"{self._jobs}/{manifest['metadata']['name']}")))
            if upload_of(job) != upload_of(Object(manifest)):
                raise
            return job

    def current(self, job: Object) -> Object | None:
        """Returns the Job as it is now, unless it has been deleted."""
        found = self._find(f"{self._jobs}/{job.name}")
        if found and found.metadata["uid"] == job.metadata["uid"] and "deletionTimestamp" not in found.metadata:
            return found
        return None

    def watch(self, job: Object, stop: Event, on_change: Callable[[], None]) -> None:
        # The caller also polls, and so gets any lasting error itself.
        with suppress(ApiError):
            for _ in self.api.watch(self._jobs, f"metadata.name={job.name}", stop):
                if stop.is_set():
                    return
                on_change()

    def cancel(self, job: Object, indexes: list[int] | None) -> None:
        """Stops these indexes, or all. It fails with 422 if somebody has cancelled others since `job` was read."""
        old = job.annotations.get(CANCEL_ANNOTATION)
        new = CANCEL_ALL
        if indexes is not None and old != CANCEL_ALL:
            new = format_indexes([*indexes, *(index for span in parse_indexes(old or "") for index in span)])

        path = "/metadata/annotations"
        if job.annotations:
            path += f"/{CANCEL_ANNOTATION.replace('/', '~1')}"
        patch = [
            {"op": "test", "path": path, "value": old},
            {"op": "add", "path": path, "value": new if job.annotations else {CANCEL_ANNOTATION: new}},
            {"op": "replace", "path": "/metadata/uid", "value": job.metadata["uid"]},
        ]
        self._send("PATCH", f"{self._jobs}/{job.name}", json.dumps(patch).encode(), "application/json-patch+json")

    def set_lifetime(self, job: Object, seconds: int) -> None:
        patch = {"metadata": {"uid": job.metadata["uid"]}, "spec": {"ttlSecondsAfterFinished": seconds}}
        self._send("PATCH", f"{self._jobs}/{job.name}", json.dumps(patch).encode(), "application/merge-patch+json")

    def delete(self, job: Object) -> None:
        options = {"propagationPolicy": "Background", "preconditions": {"uid": job.metadata["uid"]}}
        self.api.request("DELETE", f"{self._jobs}/{job.name}", options)

    def delete_upload(self, name: str) -> None:
        self.api.request("DELETE", self._path(f"uploads/{name}"))

    def running_indexes(self, job: Object) -> set[int]:
        selector = urlencode({"labelSelector": f"batch.kubernetes.io/controller-uid={job.metadata['uid']}"})
        pilots = map(Object, self.api.request("GET", self._path(f"tasks?{selector}"))["items"])
        running = (pilot.status.get("pilot", {}).get("running") for pilot in pilots if pilot.state == "Running")
        return {run["index"] for run in running if run}

    def last_runs(self, job: Object, indexes: list[int]) -> dict[int, Run]:
        head = self._find(self._history(job))
        if not head:
            return {}
        ordered = sorted(indexes)
        histories = [head]
        for number, text in enumerate(head.spec.get("chunks", [])):
            spans = parse_indexes(text)
            is_needed = any(bisect_left(ordered, span.start) < bisect_left(ordered, span.stop) for span in spans)
            if is_needed and (chunk := self._find(f"{self._history(job)}.{number}")):
                histories.append(chunk)
        return last_runs([history.spec.get("runs", {}) for history in histories], set(indexes))

    def results(self, job: Object, indexes: list[int]) -> Iterator[tuple[int, bytes]]:
        """Yields the result file of each index that has a successful run. It is empty if the run has left none."""
        for start in range(0, len(indexes), INDEXES_PER_REQUEST):
            wanted = indexes[start : start + INDEXES_PER_REQUEST]
            without_file = set()
            for name, content in self._archive(job, {"indexes": format_indexes(wanted)}):
                index = int(name.partition("/")[0])
                without_file.add(index)
                if content is not None:
                    without_file.remove(index)
                    yield index, content
            # Only a whole response shows that a file is missing.
            yield from ((index, b"") for index in without_file)

    def result_of_failure(self, job: Object, index: int, run: Run) -> bytes:
        query = {"uid": run.source["uid"], "attempt": run.source.get("attempt", 0), "index": index, "run": run.number}
        return b"".join(content or b"" for _, content in self._archive(job, query))

    def _archive(self, job: Object, query: Json) -> Iterator[tuple[str, bytes | None]]:
        """Yields the name of each entry, and the content of a regular file."""
        path = f"{self._history(job)}/archive?{urlencode({'path': runner.RESULT} | query)}"
        with self.api.open("GET", path, None, TRANSFER_TIMEOUT) as response:
            try:
                with tarfile.open(fileobj=response, mode="r|") as tar:
                    for entry in tar:
                        file = tar.extractfile(entry) if entry.isfile() else None
                        yield entry.name, file.read() if file else None
            except tarfile.TarError as error:
                raise ApiError(0, {"message": f"the archive is incomplete: {error}"}) from None
            # `tarfile` takes a cut between two entries for the end. This read fails then.
            response.read()

    def _find(self, path: str) -> Object | None:
        try:
            return Object(self.api.request("GET", path))
        except ApiError as error:
            if error.code != 404:
                raise
            return None

    def _send(self, method: str, path: str, body: bytes, media_type: str) -> None:
        with self.api.open(method, path, body, TRANSFER_TIMEOUT, media_type) as response:
            response.read()

    @property
    def _jobs(self) -> str:
        return f"/apis/batch/v1/namespaces/{self.namespace}/jobs"

    def _history(self, job: Object) -> str:
        return self._path(f"runhistories/{job.name}.{job.metadata['uid']}")

    def _path(self, rest: str) -> str:
        return f"/apis/{API_VERSION}/namespaces/{self.namespace}/{rest}"


def upload_of(job: Object) -> str | None:
    template = Object(job.spec["template"])
    name: str | None = json.loads(template.annotations.get("stoa.dev/submission", "{}")).get("files")
    return name
