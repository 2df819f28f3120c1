"""Compares the results of a line. Each difference that docs/reference/kubectl.md lists has one predicate here."""
import re
from collections import Counter
from dataclasses import dataclass
from pathlib import Path

from fixture import POD
from generator import Line
from runner import Result

PAGE = Path(__file__).resolve().parents[2] / "docs/reference/kubectl.md"
READ_VERBS = {"get", "describe", "diff", "wait", "rollout status", "rollout history"}
REPEATABLE_FLAGS = {"-f", "--from-literal", "--from-file", "--from-env-file"}
LONG_FLAGS = {
    "-A": "--all-namespaces",
    "-c": "--containers",
    "-f": "--filename",
    "-l": "--selector",
    "-n": "--namespace",
    "-o": "--output",
    "-p": "--patch",
}
# The generated flags that `stoa VERB --help` lacks, or has without a value.
KUBECTL_ONLY = {
    "delete": ["--field-selector", "-A", "-o"],
    "patch": ["--dry-run"],
    "apply": ["-l", "--force"],
    "diff": ["-l"],
    "replace": ["--force", "-o", "--dry-run"],
    **{verb: ["-o"] for verb in ("scale", "rollout undo")},
    **{verb: ["-o", "--dry-run"] for verb in ("label", "annotate")},
    **{verb: ["-l", "--dry-run"] for verb in ("cordon", "uncordon", "drain")},
}
KUBECTL_ONLY_VALUES = {("--cascade", "false"), ("-c", "s*")}


@dataclass
class Comparison:
    line: Line
    kubectl: Result
    stoa: Result

    def outcome(self) -> str:
        """Returns `equal-success`, `equal-failure`, the id of a listed difference, or `FAILED-` and what differs."""
        # Rust exits with 101 after a panic.
        if self.stoa.code < 0 or self.stoa.code == 101:
            return "FAILED-crash"
        # No entry of the list excuses this, except for one new object.
        if self.stoa.changes.keys() - self.kubectl.changes.keys() and not self.stoa_only():
            return "FAILED-changes-more"
        if difference := self.difference():
            return next((name for name, applies in LISTED.items() if applies(self)), f"FAILED-{difference}")
        return "equal-success" if self.kubectl.code == 0 else "equal-failure"

    def difference(self) -> str | None:
        if self.kubectl.changes != self.stoa.changes:
            return "objects"
        if (self.kubectl.code == 0) != (self.stoa.code == 0):
            return "exit-code"
        # After an error, kubectl's output can be an empty list or part of a template.
        if self.kubectl.code == 0 and self.kubectl.output != self.stoa.output:
            return "output"
        return None

    def is_refused(self, *patterns: str) -> bool:
        """Whether stoa refused the line, with a message that matches all patterns."""
        return self.stoa.code == 2 and not self.stoa.changes and all(re.search(each, self.stoa.stderr) for each in patterns)

    def is_refused_for(self, flag: str) -> bool:
        return self.is_refused(rf"(?<![\w-])({flag}|{LONG_FLAGS.get(flag, flag)})(?![\w-])")

    def invalid_name(self) -> bool:
        names = [word.split("/")[-1] for word in self.line.targets + self.line.operands]
        is_invalid = any(name in ("", "..") or "?" in name for name in names)
        return is_invalid and self.is_refused("(?i)name|empty")

    def empty_value(self) -> bool:
        flags = [flag for flag, value in self.line.flags if value == ""]
        if self.line.verb in READ_VERBS:
            flags = [flag for flag in flags if flag not in ("-l", "-n", "--field-selector")]
        return any(self.is_refused_for(flag) for flag in flags)

    def contradiction(self) -> bool:
        line = self.line
        has_names = len(line.targets) > 1 or any("/" in target for target in line.targets)
        keys = [re.sub("=.*|-$", "", word) for word in line.operands]
        if len(set(keys)) < len(keys) and self.is_refused("specified twice"):
            return True
        # A first operand that is no change is a name.
        has_names |= any(re.fullmatch(r"\w*", word) for word in line.operands[:1])
        conflicts = {
            "--all": has_names or line.has("-l", "--field-selector", "-f"),
            "-A": line.has("-n", "-f"),
            "-l": has_names or (line.has("-f") and line.verb != "delete"),
            "--field-selector": has_names or line.has("-f"),
        }
        counts = Counter(flag for flag, _ in line.flags)
        conflicts |= {flag: True for flag, count in counts.items() if count > 1 and flag not in REPEATABLE_FLAGS}
        return any(self.is_refused_for(flag) for flag, _ in line.flags if conflicts.get(flag))

    def kubectl_only(self) -> bool:
        flags = KUBECTL_ONLY.get(self.line.verb, []) + [flag for flag, value in self.line.flags if (flag, value) in KUBECTL_ONLY_VALUES]
        return any(self.line.has(flag) and self.is_refused(f"kubectl .*{self.line.verb} .*{flag}") for flag in flags)

    def invalid_file(self) -> bool:
        return (
            self.line.has("-f")
            and (self.kubectl.code != 0 or re.search("twice|already defined", self.stoa.stderr) is not None)
            and self.stoa.code != 0
            and not self.stoa.changes
            and ("--continue-on-error" if self.line.verb == "apply" else "use kubectl") in self.stoa.stderr
        )

    def stoa_only(self) -> bool:
        creates_one = [key.name for key in self.stoa.changes] in ([], self.line.operands)
        return "from-env-file cannot be combined" in self.kubectl.stderr and creates_one

    def no_match(self) -> bool:
        messages = {
            "rollout status": "no object matches",
            "replace": "contain no objects",
            **dict.fromkeys(["set image", "set env", "set resources"], "has no container"),
        }
        is_subset = all(self.kubectl.changes.get(key) == value for key, value in self.stoa.changes.items())
        return self.line.verb in messages and messages[self.line.verb] in self.stoa.stderr and self.stoa.code != 0 and is_subset

    def client_dry_run(self) -> bool:
        is_local = self.line.verb in ("apply", "create") and self.line.value("--dry-run") == "client"
        return is_local and not self.stoa.changes and not self.kubectl.changes

    def set_unchanged(self) -> bool:
        ours, theirs = (set(re.findall("web|db", it.stdout)) for it in (self.stoa, self.kubectl))
        changed = {key.name for key in self.stoa.changes}
        return self.line.verb.startswith("set") and self.difference() == "output" and ours > theirs >= changed

    def object_template(self) -> bool:
        form = self.line.value("-o") or ""
        reads_manifests = self.line.verb == "apply" or (self.line.verb == "get" and self.line.value("-f") == "-")
        kubectl_finds_nothing = self.kubectl.stdout in ("", "<no value>")
        return reads_manifests and "{" in form and ".items" not in form and kubectl_finds_nothing and self.difference() == "output"

    def expose_several(self) -> bool:
        services = self.stoa.changes
        are_own = all(it and it["metadata"]["labels"].get("app", key.name) == key.name for key, it in services.items())
        return self.line.verb == "expose" and len(services) > 1 and services.keys() == self.kubectl.changes.keys() and are_own

    def drain_refused(self) -> bool:
        return self.line.verb == "drain" and "declare no controller" in self.kubectl.stderr and self.is_refused("--force", rf"pod/{POD.name}\b")


LISTED = {
    "invalid-name": Comparison.invalid_name,
    "empty-value": Comparison.empty_value,
    "contradiction": Comparison.contradiction,
    "kubectl-only": Comparison.kubectl_only,
    "invalid-file": Comparison.invalid_file,
    "stoa-only": Comparison.stoa_only,
    "no-match": Comparison.no_match,
    "client-dry-run": Comparison.client_dry_run,
    "set-unchanged": Comparison.set_unchanged,
    "object-template": Comparison.object_template,
    "expose-several": Comparison.expose_several,
    "drain-refused": Comparison.drain_refused,
}


def check_page() -> None:
    documented = set(re.findall(r"(?m)^\| `([a-z][a-z-]*)` \|", PAGE.read_text()))
    if unmatched := documented ^ LISTED.keys():
        raise SystemExit(f"{PAGE} and LISTED in {__file__} must have the same ids, but only one has {sorted(unmatched)}")
