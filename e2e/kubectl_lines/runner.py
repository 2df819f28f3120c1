"""Runs a command line on the fixture, and records its result without the values that differ between any two runs."""
import base64
import json
import os
import re
import subprocess
import textwrap
from concurrent import futures
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from cluster import TIMEOUT_S, Cluster, State, wait
from fixture import Key, Object
from generator import FILES, Line

LAST_APPLIED = "kubectl.kubernetes.io/last-applied-configuration"
IGNORED_FIELDS = {"status", "managedFields", "resourceVersion", "generation", "creationTimestamp"}
# UIDs, times and cluster IPs.
GENERATED = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}|\d{4}-\d\d-\d\dT[\d:.]+Z|10\.96\.\d+\.\d+")


@dataclass
class Result:
    code: int
    stdout: str
    stderr: str
    # What `-o` printed, parsed.
    output: object
    # The objects that differ from the fixture. A deleted one is None.
    changes: dict[Key, Object | None]


def normalise(value: Any, field: str = "") -> Any:
    if field == LAST_APPLIED:
        return normalise(json.loads(value))
    if field == ".dockerconfigjson":
        return json.loads(base64.b64decode(value))
    # kubectl adds a random suffix to a container's name if the image's name is not valid as one.
    if field == "name" and re.fullmatch(r"my-app-\w{5}", str(value)):
        return "my-app"
    if field == "nodePort":
        return "GENERATED"
    if isinstance(value, dict):
        fields = {name: normalise(item, name) for name, item in value.items() if name not in IGNORED_FIELDS}
        # Go prints empty structs, such as `resources: {}`, which mean the same as none.
        return {name: item for name, item in fields.items() if item not in ({}, None)}
    if isinstance(value, list):
        return [normalise(item) for item in value]
    return GENERATED.sub("GENERATED", value) if isinstance(value, str) else value


def json_documents(text: str) -> list[object]:
    documents = []
    while text := text.lstrip():
        document, end = json.JSONDecoder().raw_decode(text)
        documents.append(document)
        text = text[end:]
    return documents


class Runner:
    """Both programs use the same namespaces in turn, so that lines with Nodes or -A are comparable too."""

    def __init__(self, kubectl: str, kubeconfig: Path, directory: Path) -> None:
        self.kubectl = kubectl
        self.directory = directory
        own_kubeconfig = directory / "kubeconfig"
        self.env = {"PATH": os.environ["PATH"], "HOME": str(directory), "KUBECONFIG": str(own_kubeconfig), "TZ": "UTC", "GOGC": "off"}
        view = [kubectl, f"--kubeconfig={kubeconfig}", "config", "view", "--flatten", "--minify", "-o=json"]
        config = json.loads(subprocess.check_output(view, env=self.env))
        config["contexts"][0]["context"]["namespace"] = "main"
        own_kubeconfig.write_text(json.dumps(config))
        for name, text in FILES.items():
            (directory / name).write_text(text)
        self.cluster = Cluster(config, directory)
        self.cluster.create_fixture()
        self.fixture = self.cluster.read()

    def run(self, program: str, line: Line) -> Result:
        saved = self.fixture[Key("ConfigMap", "main", "a")]["metadata"]
        text = line.manifests.replace("$UID", saved["uid"]).replace("$VERSION", saved["resourceVersion"])
        (self.directory / "in.yaml").write_text(text)
        # kubectl's built-in types give the same patch as the OpenAPI document, which is slow to parse.
        savings = ["--openapi-patch=false"] if (program, line.verb) == (self.kubectl, "apply") else []
        with futures.ThreadPoolExecutor(1) as pool:
            running = pool.submit(self.execute, [program, *line.arguments(), *savings], text)
            while line.verb == "drain" and futures.wait([running], timeout=0.1).not_done:
                self.cluster.remove_evicted_pods()
        done = running.result()
        state = self.cluster.read()
        changes = self.changes(state)
        # This includes a write that changed only the field managers, which would affect later seeds.
        if written := self.written(state):
            self.cluster.restore(written)
            wait("the restored fixture", lambda: not self.changes(self.cluster.read()))
        self.fixture = self.cluster.state
        # The name of a ReplicaSet is a hash, of the time of a restart among others. `web-old` shows what --cascade did.
        changes = {key: value for key, value in changes.items() if key.kind != "ReplicaSet" or key.name == "web-old"}
        return Result(done.returncode, done.stdout, done.stderr, self.parse(line, done.stdout), changes)

    def execute(self, command: list[str], stdin: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            command, input=stdin, cwd=self.directory, env=self.env, timeout=TIMEOUT_S, check=False, capture_output=True, text=True
        )

    def written(self, state: State) -> set[Key]:
        return {key for key in self.fixture | state if state.get(key) != self.fixture.get(key)}

    def changes(self, state: State) -> dict[Key, Object | None]:
        written = {key: normalise(state.get(key)) for key in sorted(self.written(state))}
        return {key: value for key, value in written.items() if value != normalise(self.fixture.get(key))}

    def parse(self, line: Line, stdout: str) -> object:
        form = line.value("-o")
        if not form:
            return None
        try:
            if form in ("json", "yaml"):
                documents = json_documents(stdout) if form == "json" else self.yaml_documents(stdout)
                # The values of the ignored fields vary, but `get` must print the same ones.
                counts = {name: json.dumps(documents).count(f'"{name}":') for name in IGNORED_FIELDS if line.verb == "get"}
                return [normalise(documents), counts]
        except json.JSONDecodeError:
            return stdout
        return [row.split() for row in stdout.splitlines()] if form.startswith("custom-columns") else stdout

    def yaml_documents(self, text: str) -> object:
        """Python has no YAML parser, so kubectl converts an object that contains the documents."""
        items = ["-\n" + textwrap.indent(part, "  ") for part in re.split(r"(?m)^---\n", text) if part.strip()]
        if not items:
            return []
        convert = [self.kubectl, "patch", "--local", "-f=-", "--type=merge", "-p={}", "-o=json"]
        return json.loads(self.execute(convert, "apiVersion: v1\nkind: Output\ndocuments:\n" + "".join(items)).stdout)["documents"]
