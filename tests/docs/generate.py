"""Generates docs/reference from the code. With --check, fails if a page is stale instead of writing it.

Start it through `tests/docs/run --generate`, which provides the binary and a network namespace.
"""

import contextlib
import difflib
import json
import os
import pathlib
import re
import subprocess
import sys
import tempfile
import textwrap
import urllib.request

from run_page import eventually

COMMAND = "FANFARE_BINARY=path/to/fanfare tests/docs/run --generate"


def fanfare(*arguments, **environment):
    environment = {"PATH": os.environ["PATH"]} | environment
    result = subprocess.run(["fanfare", *arguments], env=environment, capture_output=True, text=True, timeout=60)
    assert result.returncode == 0, result.stderr
    return result.stdout


def get(url):
    with urllib.request.urlopen(url, timeout=60) as response:
        return response.read().decode()


def wrap(text):
    return "\n".join(
        textwrap.fill(line, 120, break_long_words=False, break_on_hyphens=False) for line in text.split("\n")
    )


def table(headings, rows):
    def line(cells):
        return "| " + " | ".join(" ".join(cell.split()).replace("|", "\\|") for cell in cells) + " |"

    return "\n".join([line(headings), "|---" * len(headings) + "|", *map(line, rows)])


def configuration():
    text = pathlib.Path("deploy/config.example.toml").read_text()
    yield "# Configuration reference"
    yield wrap(
        "These are the settings of `fanfare serve`. To learn how to set them, see "
        "[Configuration](../operations/configuration.md). Sizes take the units `B`, `KiB`, `MiB` and `GiB`. "
        "Durations take `ms`, `s`, `m`, `h` and `d`."
    )
    for section, body in re.findall(r"^\[([\w.]+)\]\n(.*?)(?=^\[|\Z)", text, re.M | re.S):
        yield f"## `[{section}]`"
        for paragraph in body.strip().split("\n\n"):
            if setting := re.search(r"^(\w+) = (.*)", paragraph, re.M):
                variable = f"FANFARE_{section}.{setting[1]}".upper().replace(".", "__")
                yield f"### `{section}.{setting[1]}`\n\nDefault: `{setting[2]}`. Environment variable: `{variable}`."
            comment = "".join(re.findall(r"^# ?(.*\n?)", paragraph, re.M))
            # Indented lines are lists.
            comment = re.sub(
                r"(?m)(?:^  .*\n)+", lambda items: "\n" + re.sub(r"(?m)^  (?!\d)", "- ", items[0]) + "\n", comment
            )
            yield re.sub(r'"([^"\s]*)"', r'`"\1"`', comment).strip()


def cli(path=()):
    text = "\n".join(line.rstrip() for line in fanfare(*path, "--help").splitlines())
    if path:
        text = re.sub(r"\nClient options:\n(?:(?: .*)?(?:\n|\Z))*", "\n", text)
        yield f"{'##' if len(path) == 1 else '###'} `fanfare {' '.join(path)}`"
    else:
        yield "# CLI reference"
        yield "This is the `--help` output of every command. The client options are listed only once, below."
    yield f"```text\n{text.strip()}\n```"
    listing = re.search(r"^Commands:\n((?: .*\n?)+)", text, re.M)
    for name in re.findall(r"^  ([a-z][\w-]*)", listing[1], re.M) if listing else []:
        if name != "help":
            yield from cli((*path, name))


def type_name(schema):
    """Describes a JSON Schema in a few words. The input and patch variants of an object share its section."""
    if "$ref" in schema:
        name = re.sub(r".*/|(Input|Patch)$", "", schema["$ref"])
        return f"[{name}](#{name.lower()})"
    if choices := schema.get("anyOf") or schema.get("oneOf"):
        return " or ".join(type_name(choice) for choice in choices if choice.get("type") != "null")
    if "items" in schema:
        return f"array of {type_name(schema['items'])}"
    if isinstance(schema.get("additionalProperties"), dict):
        return f"map of {type_name(schema['additionalProperties'])}"
    if schema.get("properties"):
        return "object with " + ", ".join(f"`{name}`" for name in schema["properties"])
    if "const" in schema:
        return f"`{json.dumps(schema['const'])}`"
    if schema.get("format") == "date-time":
        return "timestamp"
    if schema.get("pattern", "").endswith("s$"):
        return "duration"
    return schema["type"] if isinstance(schema.get("type"), str) else "JSON"


def fields(sent, returned=None):
    """Returns a table of an object's fields. If it appears in requests and responses, notes how the two differ."""
    writable, readable = (sent or {}).get("properties", {}), (returned or {}).get("properties", {})
    rows = []
    for name, schema in sorted((writable | readable).items()):
        notes = {
            "Required. ": name in (sent or {}).get("required", []),
            "Read-only. ": sent and name not in writable,
            "Write-only. ": returned and name not in readable,
        }
        prefix = "".join(note for note, applies in notes.items() if applies)
        rows.append([f"`{name}`", type_name(schema), prefix + schema.get("description", "")])
    return table(["Field", "Type", "Description"], rows) if rows else ""


def api(document):
    components, sections = document["components"], {}
    for path, operations in sorted(document["paths"].items()):
        for verb, operation in sorted(operations.items()):
            sections.setdefault(operation["tags"][0], []).append((f"{verb.upper()} {path}", operation))
    yield "# API reference"
    yield wrap(
        "This page lists every HTTP route and object. Each node serves the same information as an OpenAPI "
        "document at `/api/v1/openapi.json`. For authentication, paging, updates and errors, see "
        "[Use the JSON API](../guides/json-api.md)."
    )
    for tag, operations in sorted(sections.items()):
        yield f"## {tag} service"
        for route, operation in operations:
            yield f"### {operation['operationId']}\n\n`{route}`"
            yield wrap(operation.get("description", operation["summary"] + "."))
            parameters = [
                components["parameters"][each["$ref"].split("/")[-1]] if "$ref" in each else each
                for each in operation.get("parameters", [])
            ]
            rows = [
                [
                    f"`{each['name']}`",
                    each["in"],
                    type_name(each["schema"]),
                    ("Required. " if each.get("required") else "") + each["description"],
                ]
                for each in parameters
            ]
            yield table(["Parameter", "In", "Type", "Description"], rows) if rows else ""
            for media_type, body in operation.get("requestBody", {}).get("content", {}).items():
                if "properties" not in body["schema"]:
                    yield f"Request body (`{media_type}`): {type_name(body['schema'])}."
                elif inline := fields(body["schema"]):
                    yield f"Request body (`{media_type}`):\n\n{inline}"
            for status, response in operation["responses"].items():
                bodies = [
                    f"(`{kind}`): {type_name(body['schema'])}" for kind, body in response.get("content", {}).items()
                ]
                yield f"Response {status} {' or '.join(bodies) or 'without a body'}." if status != "default" else ""
    yield "## Objects"
    schemas = components["schemas"]
    for name in sorted({re.sub(r"(Input|Patch)$", "", name) for name in schemas}):
        sent, returned = schemas.get(f"{name}Input") or schemas.get(f"{name}Patch"), schemas.get(name)
        if name == "CloudEvent":
            sent = returned  # Requests and responses share this schema.
        yield from [f"### {name}", wrap((returned or sent)["description"]), fields(sent, returned)]


@contextlib.contextmanager
def busy_cluster():
    """Runs three nodes with peer TLS, a subscription and a rejected event, so that every metric gets a sample."""
    hosts = [f"127.0.0.{number}" for number in (1, 2, 3)]
    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as nodes:
        fanfare("cluster", "certs", "--dir", f"{directory}/tls", *hosts)
        for host in hosts:
            tls, config = f"{directory}/tls/{host}", pathlib.Path(directory, f"{host}.toml")
            config.write_text(f"""
                node.data_dir = "{directory}/{host}"
                listen = {{ grpc = "{host}:7070", peers = "{host}:7071", admin = "{host}:7072" }}
                publish.partitions = 1
                storage.pool_segments_max = 1
                telemetry.log = "error"
                [cluster]
                initial_peers = {[f"{peer}:7071" for peer in hosts]}
                address = "{host}:7071"
                tls = {{ mode = "strict", certificate = "{tls}/tls.crt", private_key = "{tls}/tls.key", authorities = "{tls}/ca.crt" }}
            """)
            node = nodes.enter_context(subprocess.Popen(["fanfare", "serve", "--config", config]))
            nodes.callback(node.kill)

        def first_key():
            file = pathlib.Path(directory, hosts[0], "first-key")
            assert file.exists(), "The cluster did not start."
            fanfare("type", "list", FANFARE_KEY=file.read_text().strip())
            return file.read_text().strip()

        key = eventually(first_key)
        for command in [
            "type create order",
            "sink create webhook --name shop --url https://shop.invalid",
            "subscription create --sink shop --type order",
            "publish order {}",
        ]:
            eventually(lambda: fanfare(*command.split(), FANFARE_KEY=key))
        with contextlib.suppress(AssertionError):
            fanfare("publish", "unknown", "{}", FANFARE_KEY=key)
        yield hosts


def metric_rows(hosts):
    text, rows = "".join(get(f"http://{host}:7072/metrics") for host in hosts), []
    for name, description, kind in dict.fromkeys(re.findall(r"^# HELP (\w+) (.*)\n# TYPE \w+ (\w+)", text, re.M)):
        samples = re.findall(rf"^{name}(?:_count)?(?:{{(.*)}})? ", text, re.M)
        assert samples, f"{name} has no sample, so its labels are unknown. Extend busy_cluster() to produce one."
        labels = {}
        for label, value in re.findall(r'(\w+)="([^"]*)"', ",".join(samples)):
            labels.setdefault(label, set()).add(f"`{value}`")
        # Only these labels expose all of their values from the start.
        for label in sorted(labels.keys() & {"result", "stream", "outcome"}):
            description += f" Values of `{label}`: {', '.join(sorted(labels[label]))}."
        rows.append([f"`{name}`", kind, ", ".join(f"`{label}`" for label in labels), description])
    return sorted(rows, key=lambda row: row[0].strip("`"))


def metrics(hosts):
    yield "# Metrics reference"
    yield wrap(
        "Each node serves these metrics in the Prometheus text format at `/metrics` on its admin port "
        "(`listen.admin`, by default `127.0.0.1:7072`). For alerts, see [Monitoring](../operations/monitoring.md)."
    )
    yield table(["Metric", "Type", "Labels", "Description"], eventually(lambda: metric_rows(hosts)))
    yield wrap(
        "Counters restart at zero with the process. A node that is still recovering reports only "
        "`fanfare_build_info`, and `fanfare dev` has no admin port.\n\n"
        "A node reports subscription metrics only for the partitions that it leads. Sum them across the "
        "cluster, or take the maximum for ages. Each node labels up to 500 subscriptions by ID and combines the "
        'rest as `subscription="other"`.'
    )


def errors():
    source = pathlib.Path("crates/edge/src/problem/table.rs").read_text()
    variants = re.search(r"enum Condition \{\n(.*?)^\}", source, re.M | re.S)[1]
    rows = []
    for comment, variant in re.findall(r"^((?:    ///.*\n)*)    ([A-Z]\w*)", variants, re.M):
        assert comment, f"Condition::{variant} needs a doc comment."
        row = re.search(
            rf'Self::{variant}\b[^=]*=>[\s{{]*(fixed|for_kind)\((?:kind, )?"(\w+)", (?:Code::)?(\w+), (\d+)(?:, (\w+))?',
            source,
        )
        assert row, f"Cannot parse the row of Condition::{variant}."
        constructor, reason, code, status, retry = row.groups()
        reason, code = reason if constructor == "fixed" else f"*_{reason}", re.sub(r"\B([A-Z])", r"_\1", code).upper()
        rows.append(
            [
                f"`{reason}`",
                status,
                f"`{code}`",
                "No" if retry in (None, "NEVER") else "Yes",
                comment.replace("///", ""),
            ]
        )
    yield "# Error reference"
    yield wrap(
        "Every error has a stable reason. It is the `reason` member of an HTTP error response, and the reason of "
        "the `google.rpc.ErrorInfo` detail in gRPC. The CLI prints it in parentheses after the message.\n\n"
        "If the table says that you can retry, send the same request again after the delay in the `Retry-After` "
        "header or the `google.rpc.RetryInfo` detail. A `*` stands for the kind of resource, as in "
        "`SINK_UNKNOWN` or `EVENT_TYPES_LIMIT`."
    )
    yield table(["Reason", "HTTP", "gRPC", "Retry", "Meaning"], rows)


def main(check):
    with busy_cluster() as hosts:
        pages = {
            "api": ("the OpenAPI document", api(json.loads(get(f"http://{hosts[0]}:7070/api/v1/openapi.json")))),
            "metrics": ("/metrics", list(metrics(hosts))),
            "cli": ("`fanfare --help`", cli()),
            "configuration": ("deploy/config.example.toml", configuration()),
            "errors": ("crates/edge/src/problem/table.rs", errors()),
        }
    is_stale = False
    for name, (source, parts) in pages.items():
        path = pathlib.Path(f"docs/reference/{name}.md")
        text = (
            "\n\n".join(
                [f"<!-- Generated from {source} by tests/docs/generate.py. Do not edit. -->", *filter(None, parts)]
            )
            + "\n"
        )
        if not check:
            path.write_text(text)
        elif path.read_text() != text:
            is_stale = True
            sys.stdout.writelines(
                difflib.unified_diff(
                    path.read_text().splitlines(True), text.splitlines(True), str(path), "generated", n=0
                )
            )
    if is_stale:
        sys.exit(f"FAILED docs/reference is stale. Regenerate it with: {COMMAND}")
    print("ok docs/reference")


if __name__ == "__main__":
    main(check=sys.argv[1:] == ["--check"])
