"""Reduces the result of a line to what a script may rely on, and what is the same in every cluster."""
import re
import shlex
from typing import Any

from fixture import Object
from generator import Line
from runner import GENERATED, LAST_APPLIED, Result, Runner, normalise

# Only the type of these fields is recorded.
VARYING_FIELDS = {
    # Counters, measurements and random values.
    *["resourceVersion", "generation", "observedGeneration", "appliedIndex", "revision", "digest", "pid", "nodePort"],
    *["waitedSeconds", "runSeconds", "STOA_RERUN", "stoa.dev/rerun"],
    # Explanations for people.
    *["message", "summary", "waitsFor", "notes", "refusals"],
    # The build and the host.
    *["clientVersion", "gitVersion", "gitCommit", "minor", "platform", "SLURM_SUBMIT_HOST"],
}
# Whether these are set depends on the host's cgroups.
HOST_FIELDS = {"notEnforced", "peakMemoryBytes"}
VARYING_TEXT = [
    (GENERATED, "GENERATED"),
    (re.compile(r"(?s)-----BEGIN CERTIFICATE-----.*-----END CERTIFICATE-----"), "CERTIFICATE"),
    (re.compile(r"127\.0\.0\.1:\d+"), "ADDRESS"),
    # The suffix of a generated name has no vowels.
    (re.compile(r"(?<=-)[b-df-hj-np-tv-xz24-9]{5}\b"), "SUFFIX"),
]
# These print a name, a task's output, or `yes`, without `-o`. An array in the foreground prints a table instead.
PLAIN_OUTPUT = re.compile(r"run (?!.*(--array|sweep\.sh))|run.* -d |logs|exec|auth can-i (?!--list)|config current-context")
YAML_OUTPUT = re.compile(r"run.* --dry-run|convert")


def observe(runner: Runner, stoa: str, line: Line) -> Object:
    """Runs the line, and returns its exit code, stored objects and output."""
    result = runner.run(stoa, line)
    stored = {
        "/".join(filter(None, key)): with_removals(normalise(runner.fixture.get(key)), value) for key, value in result.changes.items()
    }
    observed: Object = {"code": result.code, "stored": stored}
    if (output := output_for_programs(runner, line, result)) is not None:
        observed["output"] = output
    return dict(mask(observed, str(runner.cluster.directory)))


def with_removals(before: Any, after: Any) -> Any:
    """Sets the fields that the line removed to None. Otherwise a release that keeps them would seem to have only added them."""
    if isinstance(before, dict) and isinstance(after, dict):
        return {name: with_removals(before.get(name), after.get(name)) for name in before | after}
    return after


def output_for_programs(runner: Runner, line: Line, result: Result) -> object:
    command = shlex.join(line.arguments())
    form = line.form()
    documents = runner.documents("yaml", result.stdout) if not form and YAML_OUTPUT.match(command) else result.documents
    if documents is not None:
        # These list by age, which depends on the objects that earlier lines had to restore.
        if line.verb in ("runs", "queue"):
            for document in documents:
                document.get("items", []).sort(key=lambda row: row.get("name", ""))
        return documents
    if form == "wide":
        return None
    return result.stdout if PLAIN_OUTPUT.match(command) else result.output


def mask(value: Any, directory: str, field: str = "") -> Any:
    if field in VARYING_FIELDS and value is not None:
        return f"ANY {type(value).__name__}"
    if field == LAST_APPLIED and isinstance(value, str):
        value = normalise(value, field)
    if isinstance(value, dict):
        # A container's variables are a list of names and values.
        if field == "env" and value.get("name") in VARYING_FIELDS:
            return {**value, "value": "ANY str"}
        return {mask(name, directory): mask(item, directory, name) for name, item in value.items() if name not in HOST_FIELDS}
    if isinstance(value, list):
        return [mask(item, directory, field) for item in value]
    if isinstance(value, str):
        value = value.replace(directory, "DIRECTORY")
        for pattern, replacement in VARYING_TEXT:
            value = pattern.sub(replacement, value)
    return value
