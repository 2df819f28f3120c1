#!/usr/bin/env python3
"""Prints kinds.txt, the protobuf field numbers and merge rules of the built-in Kubernetes kinds.

    generate.py KUBERNETES_SOURCE_DIRECTORY > kinds.txt

To add a kind, list it in KINDS. tables.rs describes the output. The script fetches nothing. It reads:

    generated.proto                 field numbers and wire types
    the Go types beside each        JSON names, omitempty, pointers, inlined structs, defaults of list keys
    api/openapi-spec/swagger.json   list types, map types and patch strategies
"""

import json
import re
import sys
from collections import namedtuple
from functools import cache
from pathlib import Path

# The kinds that clients may send, by apiVersion. Every type that they contain follows.
KINDS = {
    "v1": "Binding ConfigMap Endpoints Event LimitRange Namespace Node PersistentVolume PersistentVolumeClaim "
    "Pod PodTemplate ReplicationController ResourceQuota Secret Service ServiceAccount",
    "admissionregistration.k8s.io/v1": "MutatingAdmissionPolicy MutatingAdmissionPolicyBinding "
    "MutatingWebhookConfiguration ValidatingAdmissionPolicy "
    "ValidatingAdmissionPolicyBinding ValidatingWebhookConfiguration",
    "apiextensions.k8s.io/v1": "CustomResourceDefinition",
    "apiregistration.k8s.io/v1": "APIService",
    "apps/v1": "ControllerRevision DaemonSet Deployment ReplicaSet StatefulSet",
    "authentication.k8s.io/v1": "SelfSubjectReview TokenRequest TokenReview",
    "authorization.k8s.io/v1": "LocalSubjectAccessReview SelfSubjectAccessReview SelfSubjectRulesReview "
    "SubjectAccessReview",
    "autoscaling/v1": "HorizontalPodAutoscaler Scale",
    "autoscaling/v2": "HorizontalPodAutoscaler",
    "batch/v1": "CronJob Job",
    "certificates.k8s.io/v1": "CertificateSigningRequest",
    "coordination.k8s.io/v1": "Lease",
    "discovery.k8s.io/v1": "EndpointSlice",
    "events.k8s.io/v1": "Event",
    "meta.k8s.io/v1": "DeleteOptions",
    "networking.k8s.io/v1": "IPAddress Ingress IngressClass NetworkPolicy ServiceCIDR",
    "node.k8s.io/v1": "RuntimeClass",
    "policy/v1": "Eviction PodDisruptionBudget",
    "rbac.authorization.k8s.io/v1": "ClusterRole ClusterRoleBinding Role RoleBinding",
    "scheduling.k8s.io/v1": "PriorityClass",
    "storage.k8s.io/v1": "CSIDriver CSINode CSIStorageCapacity StorageClass VolumeAttachment VolumeAttributesClass",
}

# Packages that are not at k8s.io/api/GROUP/VERSION.
PACKAGES = {
    "v1": "k8s.io.api.core.v1",
    "apiextensions.k8s.io/v1": "k8s.io.apiextensions_apiserver.pkg.apis.apiextensions.v1",
    "apiregistration.k8s.io/v1": "k8s.io.kube_aggregator.pkg.apis.apiregistration.v1",
    "meta.k8s.io/v1": "k8s.io.apimachinery.pkg.apis.meta.v1",
}

# Types with a MarshalJSON of their own, and the name of the matching conversion in message.rs.
JSON_FORMS = {
    "Time": "time",
    "MicroTime": "microtime",
    "Quantity": "quantity",
    "IntOrString": "int-or-string",
    "FieldsV1": "raw",
    "JSON": "raw",
    "RawExtension": "raw",
    "ExtraValue": "items",
    "JSONSchemaPropsOrArray": "union",
    "JSONSchemaPropsOrBool": "union",
    "JSONSchemaPropsOrStringArray": "union",
}

SCALARS = {"string", "bytes", "bool", "int32", "int64", "uint32", "uint64", "double"}

ProtoField = namedtuple("ProtoField", "name number marker type")
GoField = namedtuple("GoField", "name omits_zero default")


def directory(package):
    return ROOT / "staging/src/k8s.io" / package.removeprefix("k8s.io.").replace(".", "/").replace("_", "-")


@cache
def proto_messages(package):
    """Returns the fields of each message. Types of messages are fully qualified."""
    text = re.sub(r"//.*", "", (directory(package) / "generated.proto").read_text())
    messages = {}
    for message, body in re.findall(r"^message (\w+) \{(.*?)^\}", text, re.M | re.S):
        messages[message] = []
        for line in filter(None, map(str.strip, body.split(";"))):
            found = re.fullmatch(r"(?:(optional|repeated) (\S+)|map<string, (\S+)>) (\w+) = (\d+)", line)
            if not found:
                sys.exit(f"{package}.{message}: cannot parse {line!r}")
            label, single, mapped, name, number = found.groups()
            type_ = single or mapped
            if type_ not in SCALARS:
                type_ = type_[1:] if type_.startswith(".") else f"{package}.{type_}"
            marker = {"optional": "", "repeated": "[]", None: "{}"}[label]
            messages[message].append(ProtoField(name, int(number), marker, type_))
    return messages


@cache
def go_structs(package):
    """Returns the fields of each struct, by protobuf number."""
    structs = {}
    for path in sorted(directory(package).glob("types*.go")):
        for struct, body in re.findall(r"^type (\w+) struct \{\n(.*?)^\}", path.read_text(), re.M | re.S):
            structs[struct], default = {}, None
            for line in map(str.strip, body.splitlines()):
                if line.startswith("//"):
                    default = line.partition("+default=")[2] or default
                    continue
                tag, number = re.search(r'json:"([^"]*)"', line), re.search(r'protobuf:"\w+,(\d+)', line)
                if tag and number:
                    name, *options = tag[1].split(",")
                    omits_zero = "omitempty" in options and "*" not in line.partition("`")[0]
                    structs[struct][int(number[1])] = GoField(name, omits_zero, default)
                default = None
    return structs


def definition(type_):
    """Returns the OpenAPI definition of a type. Inlined and scalar-like types may have none."""
    return SWAGGER["definitions"].get("io.k8s." + type_.removeprefix("k8s.io.").replace("_", "-"), {})


def short_name(type_):
    """k8s.io.api.core.v1.Pod becomes core.Pod. Any version but v1 stays: autoscaling.v2.MetricSpec."""
    *package, name = type_.split(".")
    package = package[:-1] if package[-1] == "v1" else package
    return ".".join(package[-2 if re.fullmatch(r"v\d\w*", package[-1]) else -1 :] + [name])


def key_default(type_, key):
    """Returns the default of a list key, which may be a field of an inlined struct."""
    package, _, name = type_.rpartition(".")
    for field in proto_messages(package)[name]:
        go = go_structs(package)[name][field.number]
        default = go.default if go.name == key else None if go.name else key_default(field.type, key)
        if default:
            return default
    return None


def merge_options(field, schema):
    """Returns the merge rules that a field's OpenAPI schema declares."""
    strategy, merge_key = schema.get("x-kubernetes-patch-strategy"), schema.get("x-kubernetes-patch-merge-key")
    list_type, keys = schema.get("x-kubernetes-list-type"), schema.get("x-kubernetes-list-map-keys")
    if field.marker == "[]" and not list_type and "merge" in (strategy or ""):
        # Server-side apply falls back on the patch strategy.
        list_type, keys = ("map", [merge_key]) if merge_key else ("set", None)
    if list_type == "set":
        yield "set"
    if list_type == "map":
        defaults = [key_default(field.type, key) for key in keys]
        yield "keys=" + "+".join(f"{key}:{default}" if default else key for key, default in zip(keys, defaults))
    if schema.get("x-kubernetes-map-type") == "atomic":
        yield "atomic"
    if strategy:
        yield f"patch={strategy}"
    if merge_key:
        yield f"merge-key={merge_key}"


def field_words(owner, field, schemas):
    package, _, name = owner.rpartition(".")
    type_ = field.type if field.type in SCALARS else short_name(field.type)
    if name in JSON_FORMS:
        # Embedded JSON is UTF-8. Declaring it a string saves a detour through Base64.
        return [field.name.lower(), field.number, field.marker + ("string" if type_ == "bytes" else type_)]
    go = go_structs(package)[name][field.number]
    words = [go.name or field.name, field.number, field.marker + type_]
    if not go.name:
        return words + ["inline"]
    if go.name not in schemas:
        sys.exit(f"{owner}.{go.name} is not in swagger.json")
    if go.omits_zero and not field.marker and field.type in SCALARS:
        words.append("omitempty")
    return words + list(merge_options(field, schemas[go.name]))


def describe(type_, lines, outer=None):
    """Adds the lines of a type and of all types within it. `outer` is the definition that inlines it."""
    if type_ in lines:
        return
    package, _, name = type_.rpartition(".")
    schema = definition(type_) or outer or {}
    fields = sorted(proto_messages(package)[name], key=lambda field: field.number)
    rows = [field_words(type_, field, schema.get("properties", {})) for field in fields]
    head = [short_name(type_)]
    head += [f"kind={ROOTS[type_]}"] if type_ in ROOTS else []
    head += [f"json={JSON_FORMS[name]}"] if name in JSON_FORMS else []
    head += ["atomic"] if definition(type_).get("x-kubernetes-map-type") == "atomic" else []
    lines[type_] = " ".join(head) + ": " + (", ".join(" ".join(map(str, row)) for row in rows) or "-")
    for field, row in zip(fields, rows):
        if field.type not in SCALARS:
            describe(field.type, lines, schema if row[-1] == "inline" else None)


def package_of(api_version):
    group, _, version = api_version.partition("/")
    return PACKAGES.get(api_version) or f"k8s.io.api.{group.split('.')[0]}.{version}"


def release():
    """Returns the newest release that has a changelog, such as 1.36."""
    minors = (int(path.stem.rpartition(".")[2]) for path in ROOT.glob("CHANGELOG/CHANGELOG-1.*.md"))
    return f"1.{max(minors)}"


if len(sys.argv) != 2:
    sys.exit(__doc__)
ROOT = Path(sys.argv[1])
SWAGGER = json.loads((ROOT / "api/openapi-spec/swagger.json").read_text())
ROOTS = {
    f"{package_of(api_version)}.{kind}": f"{api_version}/{kind}"
    for api_version, kinds in KINDS.items()
    for kind in kinds.split()
}
LINES = {}
for root in ROOTS:
    describe(root, LINES)
print("# Generated by generate.py. Do not edit. tables.rs describes the format.")
print(f"# Derived from the API definitions of Kubernetes {release()} (https://github.com/kubernetes/kubernetes),")
print("# Copyright The Kubernetes Authors, Apache License 2.0.")
print(*sorted(LINES.values()), sep="\n")
