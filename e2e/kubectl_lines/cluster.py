"""Reads a server's objects once the controllers are done, and restores the fixture."""
import base64
import http.client
import json
import os
import ssl
import subprocess
import time
from collections.abc import Callable, Collection
from pathlib import Path
from urllib.parse import urlsplit

from fixture import (
    AGENT_STATUS,
    KINDS,
    NAMESPACES,
    OBJECTS,
    POD,
    POD_NODE,
    QUOTA,
    RESOURCES,
    Key,
    Object,
)
from generator import FILES, Line

State = dict[Key, Object]
STOA_API = "/apis/stoa.dev/v1"
# Only a hang reaches this, even on a busy host.
TIMEOUT_S = 120


def wait(what: str, condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited {TIMEOUT_S} s for {what}")
        time.sleep(0.05)


def collection(kind: str, namespace: str = "") -> str:
    version, resource = RESOURCES[kind]
    root = "/api/v1" if version == "v1" else f"/apis/{version}"
    return f"{root}/namespaces/{namespace}/{resource}" if namespace else f"{root}/{resource}"


def is_reconciled(key: Key, state: State) -> bool:
    """Whether the controllers have nothing left to do for this object."""
    metadata = state[key]["metadata"]
    if any(Key(owner["kind"], key.namespace, owner["name"]) not in state for owner in metadata.get("ownerReferences", [])):
        return False
    if "deletionTimestamp" in metadata:
        # No agent confirms the end of a Pod, so it stays, and shows the grace period that it was given.
        return key.kind == "Pod" and not metadata.get("finalizers")
    if key.kind in ("Deployment", "ReplicaSet"):
        return bool(state[key].get("status", {}).get("observedGeneration") == metadata["generation"])
    return key.kind != "Namespace" or Key("ConfigMap", key.name, "kube-root-ca.crt") in state


class Cluster:
    """One connection to a cluster that nothing else uses, and the directory in which its clients run."""

    def __init__(self, kubectl: str, kubeconfig: Path, directory: Path) -> None:
        self.directory = directory
        own_kubeconfig = directory / "kubeconfig"
        self.env = {"PATH": os.environ["PATH"], "HOME": str(directory), "KUBECONFIG": str(own_kubeconfig), "TZ": "UTC", "GOGC": "off"}
        view = [kubectl, f"--kubeconfig={kubeconfig}", "config", "view", "--flatten", "--minify", "-o=json"]
        config = json.loads(subprocess.check_output(view, env=self.env))
        config["contexts"][0]["context"]["namespace"] = "main"
        own_kubeconfig.write_text(json.dumps(config))

        server = config["clusters"][0]["cluster"]
        user = config["users"][0]["user"]
        identity = directory / "client.pem"
        identity.write_bytes(base64.b64decode(user["client-certificate-data"]) + base64.b64decode(user["client-key-data"]))
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(cadata=base64.b64decode(server["certificate-authority-data"]).decode())
        context.load_cert_chain(identity)
        self.connection = http.client.HTTPSConnection(urlsplit(server["server"]).netloc, context=context, timeout=TIMEOUT_S)
        self.revision = ""
        self.state: State = {}

    def execute(self, command: list[str], stdin: str = "") -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            command, input=stdin, cwd=self.directory, env=self.env, timeout=TIMEOUT_S, check=False, capture_output=True, text=True
        )

    def write_files(self, files: dict[str, str]) -> None:
        for name, text in files.items():
            (self.directory / name).write_text(text)

    def request(self, method: str, path: str, body: Object | None = None) -> Object:
        headers = {"Content-Type": "application/merge-patch+json" if method == "PATCH" else "application/json"}
        self.connection.request(method, path, json.dumps(body) if body else None, headers)
        response = self.connection.getresponse()
        result: Object = json.loads(response.read() or "{}")
        # The garbage collector may be the first to delete a dependent.
        if response.status >= 300 and (method, response.status) != ("DELETE", 404):
            raise RuntimeError(f"{method} {path}: {result}")
        return result

    def read(self, kinds: Collection[str] = KINDS) -> State:
        """Returns all objects, of which only `kinds` may have changed. If nothing was written, that takes one request."""
        wait("the controllers", lambda: self.refresh(kinds))
        return self.state

    def refresh(self, kinds: Collection[str]) -> bool:
        # The lists are consistent once the store's revision is the same before and after them.
        while (revision := self.request("GET", collection("Job"))["metadata"]["resourceVersion"]) != self.revision:
            self.revision = revision
            self.state = {key: item for key, item in self.state.items() if key.kind not in kinds}
            self.state |= {Key.of(item): item for kind in kinds for item in self.request("GET", collection(kind))["items"]}
        return all(is_reconciled(key, self.state) for key in self.state)

    def create_fixture(self) -> None:
        # Lines with --all and -A reach beyond the fixture.
        if used := [key for key in self.read() if key.kind in ("Node", "Pod", "Deployment") or key.name in NAMESPACES]:
            raise RuntimeError(f"the cluster has {used[0]}: use a new one without agents, or omit --kubeconfig")
        self.write_files(FILES)
        for namespace in NAMESPACES:
            self.request("POST", collection("Namespace"), {"metadata": {"name": namespace}})
            self.request("POST", f"/api/v1/namespaces/{namespace}/resourcequotas", QUOTA)
        wait("the ServiceAccount", lambda: bool(self.request("GET", "/api/v1/namespaces/main/serviceaccounts")["items"]))
        self.read()
        self.restore({Key.of(wanted) for wanted in OBJECTS})

    def prepare(self, line: Line) -> str:
        """Returns the line's manifests, with the values that only the cluster knows."""
        saved = self.state[Key("ConfigMap", "main", "a")]["metadata"]
        return line.manifests.replace("$UID", saved["uid"]).replace("$VERSION", saved["resourceVersion"])

    def restore(self, changed: set[Key]) -> None:
        """Deletes these objects, and creates those of the fixture again. An update would keep their field managers."""
        known = [*self.state, *map(Key.of, OBJECTS)]
        # A Deployment and its ReplicaSets are restored together, and so are a Node and its Pod.
        workloads = {key: (key.namespace, key.name.split("-")[0]) for key in known if key.kind in ("Deployment", "ReplicaSet")}
        stale = changed | {key for key, name in workloads.items() if name in map(workloads.get, changed)}
        if POD_NODE in stale:
            stale.add(POD)
        for key in sorted(stale & self.state.keys(), key=lambda key: list(KINDS).index(key.kind)):
            self.delete(key)
        for wanted in OBJECTS:
            if (key := Key.of(wanted)) in stale:
                self.request("POST", collection(key.kind, key.namespace), wanted)
        if POD_NODE in stale:
            self.request("PATCH", f"{STOA_API}/agents/{POD_NODE.name}/status", {"status": AGENT_STATUS})
            heartbeat = {"bootId": AGENT_STATUS["bootId"], "serial": {"number": 0, "nonce": 0}, "clockS": int(time.time())}
            self.request("POST", f"{STOA_API}/agents/{POD_NODE.name}/heartbeat", heartbeat)
        if POD in stale:
            wait("the Pod's binding", lambda: "agent" in self.request("GET", f"{STOA_API}/namespaces/main/tasks/{POD.name}")["spec"])
        self.read({key.kind for key in stale})

    def delete(self, key: Key) -> None:
        options = {"gracePeriodSeconds": 0, "propagationPolicy": "Background"}
        self.request("DELETE", f"{collection(key.kind, key.namespace)}/{key.name}", options)

    def remove_evicted_pods(self) -> None:
        """Stands in for the agent, for which a drain waits."""
        for pod in self.request("GET", collection("Pod"))["items"]:
            if "deletionTimestamp" in pod["metadata"]:
                self.delete(Key.of(pod))
