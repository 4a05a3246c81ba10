"""Tests with the CloudEvents, Segment and Node.js client libraries, and fuzzes the Twilio OpenAPI document."""

import datetime
import json
import os
import pathlib
import subprocess
import sys
import unittest
import urllib.request

from cloudevents.v1.conversion import to_binary, to_structured
from cloudevents.v1.http import CloudEvent, from_http
from segment import analytics

from harness import Node, Receiver

DATA = {"customer": "zoë", "total": 42}


class Libraries(unittest.TestCase):
    def setUp(self):
        self.receiver = self.enterContext(Receiver())
        self.node = self.enterContext(Node())
        self.node.fanfare("type", "create", "paid")

    def subscribe(self, *sink):
        sink = self.node.fanfare("sink", "create", *sink)["id"]
        return sink, self.node.fanfare("subscription", "create", "--sink", sink, "--type", "paid")["id"]

    def test_cloudevents_are_published_and_parsed(self):
        self.subscribe("webhook", "--url", self.receiver.url)
        for mode in to_binary, to_structured:
            event = CloudEvent({"type": "paid", "source": "/shop", "datacontenttype": "application/json", "tag": "a"}, DATA)
            headers, body = mode(event)
            headers["authorization"] = f"Bearer {self.node.key}"
            urllib.request.urlopen(urllib.request.Request(f"{self.node.url}/events", body, headers)).close()
            request = self.receiver.next()
            arrived = from_http(dict(request.headers), request.body)
            self.assertEqual((arrived["id"], arrived["tag"], arrived.data), (event["id"], "a", DATA))

    def test_track_call_matches_segment_library(self):
        self.subscribe("segment", "--write-key", "key", "--user-id-pointer", "/customer", "--endpoint", self.receiver.url)
        self.node.fanfare("publish", "paid", json.dumps(DATA))
        ours = self.receiver.next()
        [call] = json.loads(ours.body)["batch"]
        time = datetime.datetime.fromisoformat(call.pop("timestamp"))
        library = analytics.Client("key", host=self.receiver.url, sync_mode=True)
        library.track("zoë", "paid", DATA, timestamp=time, message_id=call["messageId"])
        theirs = self.receiver.next()
        [expected] = json.loads(theirs.body)["batch"]
        for name in ["type", "event", "userId", "properties", "messageId"]:
            self.assertEqual(call[name], expected[name])
        self.assertLessEqual(call.keys(), expected.keys())
        heads = [(one.path, one.headers["authorization"], one.headers["content-type"]) for one in (ours, theirs)]
        self.assertEqual(*heads)

    def test_node_js(self):
        self.node.fanfare("type", "load-twilio")
        account = self.node.fanfare("account", "create", "customer")["id"]
        token = self.node.fanfare("key", "create", "--role", "admin", "--signs-webhooks", "--account", account)["secret"]
        environment = {**os.environ, "NODE_URL": self.node.url, "ACCOUNT": account, "TOKEN": token}
        subprocess.run(["node", pathlib.Path(__file__).with_suffix(".cjs")], env=environment, check=True, timeout=300)

    def test_twilio_responses_conform_to_the_openapi_document(self):
        self.node.fanfare("type", "load-twilio")
        sink, subscription = self.subscribe("webhook", "--url", self.receiver.url)
        schema = self.node.fanfare("schema", "list")["id"]
        known = {"Type": "paid", "Id": schema, "Version": "1", "Account": self.node.account}
        # Random IDs would only ever get 404, so point everything except deletions at real objects.
        with open(self.node.folder / "schemathesis.toml", "w") as settings:
            for operations, sid in [("Sink", sink), ("Subscri", subscription), ("(Schema|EventType)", "")]:
                parameters = ", ".join(f'"path.{name}" = "{value}"' for name, value in (known | {"Sid": sid}).items())
                chosen = f'include-operation-id-regex = "^(List|Fetch|Create|Update){operations}"'
                settings.write(f"[[operations]]\n{chosen}\nparameters = {{ {parameters} }}\n")
        checks = "not_a_server_error,status_code_conformance,content_type_conformance,response_schema_conformance,ignored_auth"
        command = [pathlib.Path(sys.executable).with_name("schemathesis"), "run", f"{self.node.url}/v1/openapi.json"]
        command += ["--url", self.node.url, "--auth", f"{self.node.account}:{self.node.key}", "--checks", checks]
        command += ["--phases", "examples,coverage,fuzzing", "--max-examples", "30", "--seed", "1", "--suppress-health-check", "all"]
        subprocess.run(command, cwd=self.node.folder, check=True, timeout=600)
