"""Builds one line of Stoa's own commands from a seed. No result may depend on how fast the host is."""
import json

from fixture import manifest
from generator import FORMS, Generator, Line
from own_fixture import (
    ABSENT_PARENT,
    FOREIGN_FILES,
    GATE,
    SCRIPTS,
    UNUSUAL_SCRIPTS,
    group,
    task,
)

TASKS = ["ok", "bad", "live", "big", "child", "blocked"]
WORK = [*(f"task/{name}" for name in TASKS), "job/sweep", "taskgroup/gang"]
TIMES = ["90min", "01:30:00", "2-00:00:00", "1.5h", "1h 30m"] * 3 + ["90", "1:30"]
SIZES = ["512m", "1Gi", "100Mi"] * 4 + ["much"]
COMMANDS = [
    ["true"],
    ["echo", "two words", "$(A)", "$$"],
    ["printf", r"a\033[1mb\r\n"],
    ["sh", "-c", "echo $A $STOA_AGENT; echo error >&2; exit 7"],
    ["sh", "-c", 'test "$PWD" = "$STOA_SANDBOX"'],
    ["sh", "-c", "kill -KILL $$"],
    ["/missing"],
]
MANIFESTS = [
    task("new", after=GATE),
    task("retried", after=GATE, restartPolicy="OnFailure", retry={"maxAttempts": 3}, maxRunTime="1h"),
    task("child", "echo changed", after=GATE),
    group("new", "true", after=GATE),
    manifest("ResourcePool", "new", spec={"weight": 3, "quota": {"limits": {"cpus": "2"}}}),
    manifest("Framework", "new", spec={"pool": "ml"}),
    manifest("Reservation", "new", spec={"pool": "ml", "resources": {"cpus": "999"}}),
]
INVALID_MANIFESTS = [task("typo", after=GATE, comand=["true"]), task("negative", resources={"cpus": "-1"}), task("Not_Valid")]


class OwnGenerator(Generator):
    def operand(self, *choices: str) -> None:
        self.line.operands += self.random.choice(choices).split()

    def as_tenant(self) -> None:
        self.flag(15, "--as", "ann")
        self.flag(60 if self.line.has("--as") else 4, "-n", "lab")

    def run(self) -> None:
        self.operand(*["new"] * 14, *[""] * 4, "ok", "Not_Valid")
        mode = self.random.choices(["dry run", "detached", "foreground"], [5, 3, 2])[0]
        if self.chance(45):
            self.flag(100, "--script", *SCRIPTS, *([] if mode == "foreground" else [*SCRIPTS, *UNUSUAL_SCRIPTS, "missing.sh"]))
            self.line.command = self.random.choice([[], [], ["a", "b c"]])
        else:
            self.line.command = self.random.choice(COMMANDS)
        self.flag(20, "--cpus", *["0.5", "1", "2"] * 3, "-1")
        self.flag(20, "--mem", *SIZES)
        self.flag(20, "--time", *TIMES)
        self.flag(25, "-e", "A=1", "A=x=y", "A=", "A=$(B)", "TZ")
        self.flag(10, "-l", "x=1", "x=1", "x")
        self.flag(8, "-w", "/")
        self.flag(10, "--framework", "ml")
        self.flag(8, "--after-failure", "bad", "job/sweep", "ok")
        self.flag(8, "--after-end", "gang", "ok,bad")

        if mode == "foreground":
            self.flag(10, "--array", "0", "1,3%1")
            self.flag(15, "--after", "ok", "ok", "bad", "missing")
            self.flag(25, "--rm")
            return

        self.container_flags()
        self.flag(30, "--array", *["1-5", "0-9%2", "3,17", "0-90:10"] * 3, "5-1", "0-100000")
        if mode == "detached":
            self.flag(100, "-d")
            # The agent must not start these: it would pull their images, and open their ports.
            self.flag(100, "--after", ABSENT_PARENT, f"ok,{ABSENT_PARENT}")
            self.as_tenant()
        else:
            self.flag(100, "--dry-run")
            self.flag(20, "--after", "ok", "sweep,gang", ABSENT_PARENT, "missing")
            self.flag(90, "-o", *["json"] * 12, "yaml", "name", "jsonpath={.spec.resources}")

    def container_flags(self) -> None:
        self.flag(25, "--image", "app:1")
        percent = 20 if self.line.has("--image") else 1
        self.flag(percent, "--pull", "Always", "Never")
        self.flag(percent, "--entrypoint", "/init")
        self.flag(percent, "--cap-drop", "ALL")
        self.flag(percent, "--cap-add", "NET_ADMIN")
        for name in ("--command", "--read-only", "--privileged"):
            self.flag(percent, name)
        self.flag(10, "--gpus", "1", "2", "0.5")
        self.flag(6, "-p", "8080:80", "53/udp")
        self.flag(4, "--port", "80")
        self.flag(4, "--network", "host", "none")
        self.flag(8, "-v", "/data:/data:ro", "/scratch")
        self.flag(8, "-u", "7:8", "nobody")
        self.flag(12, "--restart", "Never", "Always", "OnFailure", "on-failure:5")

    def runs(self) -> None:
        self.line.operands = self.names([*TASKS, "sweep", "gang", *WORK]) if self.chance(85) else []
        self.flag(90, "-o", *["json"] * 8, "yaml", "name", "jsonpath={.items[?(@.state==\"Finished\")].exitCode}")
        self.as_tenant()

    def rerun(self) -> None:
        self.line.operands = self.names(["bad", "task/bad", "sweep", "gang", "ok", "live", "big"])[:1]
        self.flag(30, "--time", *TIMES)
        self.flag(30, "--mem", *SIZES)
        self.flag(25, "--script", "plain.sh", "sized.sh", "empty.sh")

    def wait(self) -> None:
        self.operand(*WORK, *WORK, "task/missing", "task ok bad", "task -l app=db", "task -l app=missing")
        states = [f"jsonpath={{.status.state}}={state}" for state in ("Finished", "Failed", "Running")]
        self.flag(100, "--for", *["condition=Complete", "condition=Failed"] * 3, "condition=Ready", "create", "delete", *states)
        self.flag(100, "--timeout", "0s")

    def get(self) -> None:
        if self.chance(20):
            self.line.manifests = "".join(f"---\n{json.dumps(task(name))}\n" for name in self.some(TASKS))
            self.flag(100, "-f", "-", "in.yaml")
            self.flag(100, "-o", "jsonpath={.status.state}", "jsonpath={.items[*].status.state}")
            return
        if self.chance(70):
            self.operand(*WORK)
            self.flag(100, "-o", *FORMS[1:], "json", "jsonpath={.status.state} {.status.exitCode} {.status.reason} {.status.failedIndexes}")
            return
        self.operand("tasks", "pools", "frameworks -A", "agents", "offers", "tasks -l app=db", "tasks --field-selector status.state=Finished")
        self.flag(100, "-o", "name", "jsonpath={.items[*].metadata.name}", "custom-columns=NAME:.metadata.name,POOL:.spec.pool")
        self.as_tenant()

    def why(self) -> None:
        self.operand(*WORK, "bad", "sweep", "missing", "task/missing", "pool/ml", "framework/ml", "agent/spare", "tasks", "", "-A")
        self.as_tenant()

    def queue(self) -> None:
        self.flag(25, "-A")
        self.flag(30, "--pool", "default", "small", "missing")
        self.flag(0 if self.line.has("--pool") else 30, "--limit", "1", "50", "0")
        self.flag(90, "-o", *["json"] * 5, "yaml", "wide", "name")
        self.as_tenant()

    def logs(self) -> None:
        self.operand("ok", "task/ok", "bad", "gang-a", "missing")
        self.flag(40, "--tail", "1", "0", "-1")
        self.flag(20, "--limit-bytes", "2")
        self.flag(20, "-f")

    def exec(self) -> None:
        self.operand("live", "live", "task/live", "ok", "missing")
        self.line.command = self.random.choice(COMMANDS)

    def delete(self) -> None:
        self.operand("task/bad", "task/live", "task big child", "job/sweep", "taskgroup/gang", "task/missing", "task -l app=missing")
        self.flag(20, "--dry-run", "client", "server")
        self.flag(20, "--ignore-not-found")

    def write_file(self) -> None:
        documents = self.random.sample(MANIFESTS, self.random.randint(1, 3))
        if self.chance(25):
            documents.append(self.random.choice(INVALID_MANIFESTS))
        self.line.manifests = "".join(f"---\n{json.dumps(document)}\n" for document in documents)
        self.flag(100, "-f", "in.yaml", "-")
        self.flag(65, "--atomic")
        self.flag(12, "--continue-on-error")
        self.flag(15, "--validate", "warn", "ignore")
        self.write_flags()

    def tenant(self) -> None:
        self.operand(*["blue"] * 10, "lab", "ml", "Not_Valid")
        self.flag(92, "--user", "joe", "jane")
        self.flag(25, "--group", "staff")
        self.flag(25, "--weight", "2", "0.5", "0")
        self.flag(30, "--limits", "cpus=8,mem=16Gi", "gpus=1", "cpus")
        self.flag(15, "--guarantees", "cpus=2")
        self.flag(20, "--security-level", "privileged", "restricted")
        self.flag(10, "--uri-hosts", "*", "files.example:8080")
        self.flag(20, "--uid", "20001", "20002", "0")
        self.flag(15, "--default-requests", "none", "cpu=1")
        self.flag(15, "--default-limits", "none", "memory=2Gi")
        self.flag(15, "--max-objects", "50")
        self.flag(15, "--quota", "requests.storage=1Ti,pods=none")
        # The deletion of a namespace is slow.
        self.flag(75, "--dry-run", "client", "client", "server")
        self.flag(100 if self.line.has("--dry-run") else 30, "-o", *["json"] * 4, *FORMS)

    def cordon(self) -> None:
        self.line.operands = self.names(["spare", "closed"])
        if self.line.verb == "drain":
            self.flag(40, "--deadline", "1h", "2h", "90")
            self.flag(40, "--reason", "new disk")
            self.flag(50, "--no-wait")

    def offer(self) -> None:
        if self.line.verb == "offer accept":
            self.flag(95, "--task", *["offered"] * 5, "ok", "missing")
            self.flag(100, "--timeout", "0s")
        else:
            self.flag(90, "--framework", *["external"] * 4, "default", "missing")
        self.flag(30, "--agent", "worker", "spare")
        self.flag(25, "--refuse-for", "1m", "2h", "30s", "90")
        self.flag(25, "--dry-run", "server")
        self.flag(50, "-o", "jsonpath={.kind} {.spec.agent} {.spec.framework} {.spec.pool}")

    def can_i(self) -> None:
        self.operand("get", "list", "create", "delete", "*")
        self.operand("tasks", "pods", "jobs", "agents", "pools/lab", "resourcequotas", "secrets", "/metrics")
        self.flag(85, "--as", "ann", "ann", "ann", "joe")
        self.flag(70, "-n", "lab")
        self.flag(12, "--subresource", "log", "status")
        self.flag(12, "-q")

    def restrict_user(self) -> None:
        if self.line.verb == "auth throttle":
            self.operand("joe")
            self.flag(50, "--rate", "5", "0")
            self.flag(15, "--remove")
        else:
            self.operand("--user=joe", "--agent=spare", "--serial=0a1b", "--serial=xyz")
        self.flag(40, "--reason", "left")

    def convert(self) -> None:
        self.flag(100, "-f", *FOREIGN_FILES, *FOREIGN_FILES, "plain.sh")
        self.flag(80, "-o", *FORMS[1:], "jsonpath={.items[*].kind}")
        self.flag(20, "-n", "lab")

    def top(self) -> None:
        self.operand("agents", "tasks", "pools", "frameworks", "clients", "namespaces")
        self.flag(20, "--sort-by", "name", "cpu")
        if self.chance(50):
            # Measurements vary, so this period has none.
            self.line.flags += [("--since", "2020-01-01"), ("--until", "2020-01-02")]
            self.flag(90, "-o", "json", "csv")
        self.as_tenant()

    def member(self) -> None:
        self.operand(*["list"] * 8, "promote missing", "remove missing")
        self.flag(90 if self.line.operands == ["list"] else 0, "-o", *FORMS)
        self.flag(10, "--as", "ann")

    def simple(self) -> None:
        self.operand(*SIMPLE[self.line.verb])


SIMPLE = {
    "auth": ["whoami", "token default", "token missing", "can-i --list", "rotate-ca --status"],
    "token": ["create", "create --role=server --ttl=1h", "create --role=user"],
    "config": ["current-context", "get-contexts -o name", "view -o jsonpath={..namespace}", "use-context missing"],
    "explain": ["task.spec.after", "pool --recursive", "task.spec.missing"],
    "events": ["-A", "--for task/bad", "--types=Warning", "--types=Other"],
    "version": ["-o json", "--client -o json", "-o yaml"],
}
VERBS = {
    "run": (76, OwnGenerator.run),
    "runs": (12, OwnGenerator.runs),
    "rerun": (7, OwnGenerator.rerun),
    "wait": (12, OwnGenerator.wait),
    "get": (12, OwnGenerator.get),
    "why": (6, OwnGenerator.why),
    "queue": (6, OwnGenerator.queue),
    "logs": (5, OwnGenerator.logs),
    "exec": (2, OwnGenerator.exec),
    "delete": (3, OwnGenerator.delete),
    "apply": (12, OwnGenerator.write_file),
    "create tenant": (9, OwnGenerator.tenant),
    "auth can-i": (8, OwnGenerator.can_i),
    "convert": (4, OwnGenerator.convert),
    "top": (6, OwnGenerator.top),
    "member": (3, OwnGenerator.member),
    **dict.fromkeys(["cordon", "uncordon", "drain"], (2, OwnGenerator.cordon)),
    **dict.fromkeys(["offer accept", "offer decline"], (3, OwnGenerator.offer)),
    **dict.fromkeys(["auth throttle", "auth revoke"], (2, OwnGenerator.restrict_user)),
    **dict.fromkeys(SIMPLE, (1, OwnGenerator.simple)),
}


def generate_own(seed: int) -> Line:
    generator = OwnGenerator(seed, {verb: weight for verb, (weight, _) in VERBS.items()})
    _, add_arguments = VERBS[generator.line.verb]
    add_arguments(generator)
    return generator.line
