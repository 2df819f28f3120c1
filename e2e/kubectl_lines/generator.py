"""Builds one command line from a seed. A value that is repeated in a list of choices is more likely."""
import json
import random
from dataclasses import dataclass, field
from itertools import pairwise

from fixture import PORTS, manifest, workload_spec

FILES = {"vars.env": "# comment\nA=1\nB=two words\n", "empty.yaml": "", "patch.yaml": "metadata:\n  labels:\n    from: file\n"}
NAMES = {"cm": ["a", "b"], "secret": ["a", "b"], "svc": ["front"], "deploy": ["web", "db"], "pod": ["p"], "node": ["n1", "n2"]}
ANY_KIND = ["cm", "cm", "cm", "secret", "secret", "svc", "deploy", "pod"]
SELECTORS = ["app=web", "app=db", "app in (web,db)", "app,app!=web", ""] * 2 + ["app=missing", "=="]
FORMS = ["name", "name", "json", "json", "yaml", "jsonpath={.metadata.name}"]
READ_FORMS = [
    "jsonpath={.items[*].metadata.name}",
    "jsonpath={.items[0].metadata.name}",
    "jsonpath={.metadata.labels}",
    "custom-columns=NAME:.metadata.name,K:.data.k",
    "go-template={{.metadata.name}}",
    "go-template={{range .items}}{{.metadata.name}} {{end}}",
    "",
]
# The runner fills in the variables from the ConfigMap `a`.
SAVED = """apiVersion: v1
kind: ConfigMap
metadata:
  name: {}
  namespace: main
  creationTimestamp: "2026-01-01T00:00:00Z"
  resourceVersion: "{}"
  uid: $UID
data:
  k: saved"""
WORKLOADS = [
    json.dumps(manifest("Deployment", "web", spec=workload_spec("app:2", app="web"))),
    json.dumps(manifest("Deployment", "db", "db", "other", spec=workload_spec("db:2", app="db"))),
]
EXISTING = [
    json.dumps(manifest("ConfigMap", "a", data={"k": "new"})),
    json.dumps(manifest("ConfigMap", "b", "db", "main", data={"k": "2"})),
    json.dumps(manifest("Secret", "b", "db", stringData={"more": "1"})),
    json.dumps(manifest("Secret", "a", "web", "other", data={"k": "NA=="})),
    json.dumps(manifest("Service", "front", spec={"ports": PORTS[:1]})),
]
MISSING = [
    json.dumps(manifest("ConfigMap", "new", data={"k": "1"})),
    json.dumps(manifest("Secret", "new", "db", "other")),
    SAVED.format("copy", "$VERSION"),
]
UNUSUAL = [
    SAVED.format("a", "$VERSION"),
    SAVED.format("a", "1"),
    json.dumps(manifest("ConfigMap", "")),
    json.dumps(manifest("ConfigMap", "Not_Valid")),
    "apiVersion: example.com/v1\nkind: Unknown\nmetadata: {name: a}",
]
MERGE_PATCHES = {
    "cm": ['{"data":{"k":"9"}}', '{"data":{"old":null}}', "metadata: {labels: {x: z}}", "{}"] * 2 + ["", "{"],
    "svc": ['{"spec":{"ports":[{"name":"admin","port":81}]}}', '{"spec":{"sessionAffinity":"ClientIP"}}'],
    "deploy": [
        '{"spec":{"minReadySeconds":2}}',
        '{"spec":{"template":{"spec":{"containers":[{"name":"app","image":"app:3"}]}}}}',
        '{"spec":{"template":{"spec":{"tolerations":[{"operator":"Exists"}]}}}}',
    ],
}
JSON_PATCHES = ['[{"op":"add","path":"/metadata/labels/x","value":"z"}]', '[{"op":"remove","path":"/data/k"}]', "[]"]


@dataclass
class Line:
    verb: str
    # KIND NAME... or KIND/NAME...
    targets: list[str] = field(default_factory=list)
    # The other positional arguments, such as KEY=VALUE.
    operands: list[str] = field(default_factory=list)
    flags: list[tuple[str, str | None]] = field(default_factory=list)
    # The content of in.yaml, and of standard input.
    manifests: str = ""
    # The words after `--`.
    command: list[str] = field(default_factory=list)

    def arguments(self) -> list[str]:
        words = [*self.verb.split(), *self.targets, *self.operands]
        for name, value in self.flags:
            if value is None:
                words.append(name)
            else:
                words += [f"{name}={value}"] if name.startswith("--") else [name, value]
        return [*words, "--", *self.command] if self.command else words

    def form(self) -> str | None:
        """Returns the last value of `-o`, also of a recorded line, whose words are all operands."""
        return dict(pairwise(self.arguments())).get("-o")

    def has(self, *names: str) -> bool:
        return any(name in names for name, _ in self.flags)

    def value(self, name: str) -> str | None:
        """Returns the flag's last value, which is the one that kubectl uses."""
        return dict(self.flags).get(name)


class Generator:
    """Has one method for each family of verbs, which adds its arguments to `line`."""

    def __init__(self, seed: int, weights: dict[str, int]) -> None:
        self.random = random.Random(seed)
        self.line = Line(self.random.choices(list(weights), list(weights.values()))[0])

    def chance(self, percent: int) -> bool:
        return self.random.random() * 100 < percent

    def some(self, choices: list[str]) -> list[str]:
        return self.random.sample(choices, min(len(choices), self.random.choice([1, 1, 2])))

    def flag(self, percent: int, name: str, *values: str) -> None:
        if self.chance(percent):
            for _ in range(2 if self.chance(2) else 1):
                self.line.flags.append((name, self.random.choice(values) if values else None))

    def names(self, usual: list[str]) -> list[str]:
        unusual = ["", "", "missing", "missing", "..", usual[0], f"{usual[0]}?x"]
        return [self.random.choice(unusual) if self.chance(9) else name for name in self.some(usual)]

    def file(self, usual: list[str]) -> None:
        documents = self.some(usual)
        if self.chance(30):
            documents.append(self.random.choice(UNUSUAL + MISSING + EXISTING[:2]))
            self.random.shuffle(documents)
        self.line.manifests = "".join(f"---\n{document}\n" for document in documents) if self.chance(96) else ""
        self.flag(100, "-f", *["in.yaml", "in.yaml", "-"] * 8, "empty.yaml", "")

    def select(self, kinds: list[str], *flags: str) -> None:
        """Selects objects by name or with one of `flags`, and sometimes in two ways at once."""
        kind = self.random.choice(kinds)
        ways = self.random.choices(["KIND NAME", "KIND NAME", "KIND/NAME", *flags], k=2 if self.chance(12) else 1)
        if "KIND NAME" in ways:
            self.line.targets = [kind, *self.names(NAMES[kind])]
        elif "KIND/NAME" in ways:
            self.line.targets = [f"{each}/{self.names(NAMES[each])[0]}" for each in self.some(sorted(set(kinds)))]
        elif "-f" not in ways:
            self.line.targets = [self.random.choice([kind] * 6 + ["cm,secret", "all"]) if kinds == ANY_KIND else kind]
        if "-f" in ways:
            self.file(WORKLOADS if kind == "deploy" else EXISTING)
        if "-l" in ways:
            self.flag(100, "-l", *SELECTORS)
        if "--field-selector" in ways:
            self.flag(100, "--field-selector", "metadata.name=a", "metadata.name!=a", "")
        if "--all" in ways:
            self.flag(100, "--all")

    def write_flags(self, output_percent: int = 30) -> None:
        self.flag(18, "--dry-run", *["client", "server"] * 3, "none", "")
        self.flag(output_percent, "-o", *FORMS)

    def get(self) -> None:
        self.select(ANY_KIND, "KIND", "-l", "-f", "--field-selector")
        self.flag(90, "-o", *FORMS, *READ_FORMS)
        self.flag(12, "-A")
        self.flag(15, "--ignore-not-found")
        self.flag(8, "--no-headers")

    def describe(self) -> None:
        self.select(ANY_KIND, "KIND", "-l")

    def delete(self) -> None:
        self.select(ANY_KIND, "-l", "-f", "-f", "--all")
        self.flag(3, "--field-selector", "metadata.name=a", "")
        self.flag(8 if self.line.value("-l") else 0, "-A")
        # The Pod stays until it is deleted by force.
        has_pod = any(target.startswith(("pod", "all")) for target in self.line.targets)
        self.flag(100 if has_pod else 20, "--wait", "false")
        self.flag(60 if has_pod else 10, "--grace-period", "0", "0", "1", "7", "-1")
        self.flag(15, "--force")
        self.flag(20, "--cascade", *["background", "foreground", "orphan"] * 2, "false", "")
        self.flag(20, "--ignore-not-found")
        self.write_flags(4)

    def patch(self) -> None:
        kind = self.random.choice(list(MERGE_PATCHES))
        self.select([kind])
        if self.chance(80):
            del self.line.targets[2:]
        self.flag(55, "--type", *["merge", "strategic", "json"] * 4, "")
        self.flag(92, "-p", *(JSON_PATCHES if self.line.value("--type") == "json" else MERGE_PATCHES[kind]))
        self.flag(4 if self.line.has("-p") else 90, "--patch-file", "patch.yaml", "patch.yaml", "empty.yaml")
        self.write_flags()

    def label(self) -> None:
        self.select(ANY_KIND, "-l", "--all")
        self.line.operands = self.some(["x=1", "x=2", "y=1", "z=", "app=web", "app=new", "app-", "x-"] * 2 + ["", "=1", "x=a b"])
        self.flag(40, "--overwrite")
        self.write_flags(4)

    def scale(self) -> None:
        self.select(["deploy"], "-l", "-f", "--all")
        self.flag(97, "--replicas", *["0", "1", "2"] * 4, "-1", "")
        self.flag(20, "--current-replicas", "0", "0", "3")
        self.write_flags(4)

    def set_containers(self) -> None:
        self.select(["deploy"], "-l", "--all")
        if self.line.verb == "set image":
            self.line.operands = self.some(["app=app:4", "app=app:1", "side=side:2", "missing=x", "app="])
            # kubectl applies `*` and other names in a random order.
            if self.chance(20):
                self.line.operands = ["*=all:1"]
        else:
            self.flag(40, "-c", "app", "side", "*", "s*", "missing", "")
        if self.line.verb == "set env":
            self.line.operands = self.some(["A=1", "A=2", "B=x=y", "C=", "A-", "Z-", ""])
        if self.line.verb == "set resources":
            self.flag(75, "--requests", "cpu=100m", "cpu=0.5,memory=64Mi", "cpu=0", "")
            self.flag(50, "--limits", "cpu=1", "memory=1Gi", "cpu=1m", "")
        self.write_flags()

    def write_file(self) -> None:
        verb = self.line.verb
        self.file({"create": MISSING, "replace": EXISTING + WORKLOADS}.get(verb, EXISTING + WORKLOADS + MISSING))
        if verb in ("apply", "diff"):
            self.flag(15, "--server-side")
            self.flag(60 if self.line.has("--server-side") else 2, "--force-conflicts")
            self.flag(4, "-l", *SELECTORS)
        if verb != "diff":
            # Without this, kubectl parses an OpenAPI document.
            self.flag(90, "--validate", "ignore")
            self.flag(2, "--force")
            self.write_flags(4 if verb == "replace" else 30)

    def create(self) -> None:
        verb = self.line.verb
        self.line.operands = [self.random.choice(["new"] * 8 + ["a", "", "Not_Valid"])]
        if verb in ("create configmap", "create secret generic"):
            self.flag(70, "--from-literal", "k=1", "k=a,b=c", "k=", "j=2", "")
            self.flag(30, "--from-file", "vars.env", "k=vars.env", "empty.yaml", "")
            self.flag(20, "--from-env-file", "vars.env", "empty.yaml")
        if verb == "create secret docker-registry":
            self.flag(95, "--docker-username", "jane", "jane", "joe", "")
            self.flag(95, "--docker-password", "example")
        if verb in ("create deployment", "create job"):
            self.flag(95, "--image", "app:1", "app:2", "example.com/team/my_app:1", "")
        if verb == "create deployment":
            self.flag(60, "--replicas", "0", "2")
            self.flag(30, "--port", "80", "0")
        self.write_flags()

    def expose(self) -> None:
        self.select([self.random.choice(["deploy", "deploy", "pod"])])
        self.flag(70, "--port", "80", "81", "82", "")
        self.flag(30, "--target-port", "8080", "http", "")
        self.flag(30, "--name", "new", "new", "front", "")
        self.flag(20, "--type", "NodePort", "ClusterIP", "")
        self.flag(15, "--protocol", "UDP")
        self.flag(15, "--selector", "x=1", "")
        self.flag(15, "--labels", "y=1", "")
        self.write_flags()

    def rollout(self) -> None:
        action = self.random.choice(["status", "history", "undo", "restart", "pause", "resume"])
        self.line.verb += f" {action}"
        self.select(["deploy"], "KIND", "-l", "-f")
        # Most actions succeed on only one of the Deployments, because `db` is paused.
        if self.line.targets and not self.line.flags and self.chance(50):
            self.line.targets = ["deploy/db" if action == "resume" else "deploy/web"]
        if action in ("status", "history"):
            self.flag(25, "--revision", "0", "2", "9")
        if action == "status":
            self.flag(100, "--watch", "false")
        if action == "undo":
            self.flag(40, "--to-revision", "0", "1", "2", "9")
            self.write_flags(4)

    def wait(self) -> None:
        self.select(ANY_KIND, "-l", "-f", "--all")
        goals = ["jsonpath={.metadata.labels.app}=web", "jsonpath={.metadata.name}"] * 2
        self.flag(97, "--for", *goals, "delete", "condition=Available", "")
        # One check, whose result does not depend on the host's load.
        self.flag(100, "--timeout", "0s")

    def taint(self) -> None:
        self.select(["node"], "-l", "--all")
        # Only stoa has the form node/NAME.
        self.line.targets = [word for target in self.line.targets for word in target.split("/")]
        self.line.operands = self.some(["x=1:NoSchedule", "y:PreferNoSchedule"] * 2 + ["gpu=b:NoSchedule", "gpu-", "gpu:NoSchedule-", "x", ""])
        self.flag(35, "--overwrite")
        self.write_flags()

    def cordon(self) -> None:
        self.line.operands = self.names(["n1", "n2", "busy"])
        self.flag(5, "-l", *SELECTORS)
        self.flag(5, "--dry-run", "client", "server")
        if self.line.verb == "drain":
            self.flag(50, "--ignore-daemonsets")
            self.flag(30, "--delete-emptydir-data")
            self.flag(40, "--force")


# The weight of each verb, and the method that builds its arguments.
VERBS = {
    "get": (32, Generator.get),
    "describe": (4, Generator.describe),
    "delete": (36, Generator.delete),
    "patch": (16, Generator.patch),
    "apply": (14, Generator.write_file),
    "diff": (3, Generator.write_file),
    "scale": (7, Generator.scale),
    "expose": (6, Generator.expose),
    "rollout": (10, Generator.rollout),
    "wait": (6, Generator.wait),
    "taint": (6, Generator.taint),
    **dict.fromkeys(["create", "replace"], (8, Generator.write_file)),
    **dict.fromkeys(["label", "annotate"], (9, Generator.label)),
    **dict.fromkeys(["set image", "set env", "set resources"], (4, Generator.set_containers)),
    **dict.fromkeys(["create configmap", "create secret generic", "create deployment"], (3, Generator.create)),
    **dict.fromkeys(["create namespace", "create secret docker-registry", "create job"], (1, Generator.create)),
    **dict.fromkeys(["cordon", "uncordon", "drain"], (3, Generator.cordon)),
}


def generate(seed: int) -> Line:
    generator = Generator(seed, {verb: weight for verb, (weight, _) in VERBS.items()})
    _, add_arguments = VERBS[generator.line.verb]
    add_arguments(generator)
    generator.flag(40 if generator.line.has("-f") else 20, "-n", *["main"] * 6, *["other"] * 3, "missing", "")
    return generator.line
