"""The JSON API, exercised with curl and fuzzed through its OpenAPI document."""

import json
import pathlib
import subprocess
import sys
import unittest

from openapi_spec_validator import validate
from standardwebhooks import Webhook

from harness import Node, Receiver, eventually

EVENT = {"specversion": "1.0", "id": "o-1", "source": "/shop", "type": "order.paid", "data": {"total": 42}}


class JsonApi(unittest.TestCase):
    def setUp(self):
        self.node, self.receiver = self.enterContext(Node()), self.enterContext(Receiver())
        self.key = self.node.key

    def curl(self, method, path, body=None):
        command = ["curl", "--silent", "--fail-with-body", "--request", method, f"{self.node.url}/api/v1/{path}"]
        command += ["--header", f"Authorization: Bearer {self.key}"] + (["--json", json.dumps(body)] if body else [])
        result = subprocess.run(command, capture_output=True, text=True, timeout=60)
        self.assertEqual(result.returncode, 0, result.stdout)
        return json.loads(result.stdout or "null")

    def create_dead_letter(self):
        """Subscribes a sink that rejects events, publishes one, and returns the sink."""
        self.curl("POST", "schemas", {"id": "Order", "document": {"type": "object", "required": ["total"]}})
        self.curl("POST", "event-types", {"name": "order.paid", "schemaId": "Order"})
        webhook, delivery = {"destination": f"{self.receiver.url}/reject"}, {"profile": "DELIVERY_PROFILE_TWILIO"}
        sink = self.curl("POST", "sinks", {"name": "shop", "webhook": webhook, "delivery": delivery})
        self.curl("POST", "subscriptions", {"name": "orders", "sinkId": "shop", "selectors": [{"type": "order.paid"}]})
        self.curl("POST", "events", EVENT)
        eventually(lambda: self.curl("GET", "dead-letters")["deadLetters"])
        return sink

    def test_a_new_account_gets_from_a_schema_to_a_redriven_webhook(self):
        self.curl("POST", "accounts", {"name": "acme"})
        self.key = self.curl("POST", "api-keys", {"role": "ROLE_ADMIN", "accountId": "acme"})["secret"]
        webhook = Webhook(self.create_dead_letter()["webhook"]["signingSecret"])
        self.assertEqual(self.receiver.next().path, "/reject")

        attempts = lambda: self.curl("GET", "attempts?subscriptionId=orders&outcomes=ATTEMPT_OUTCOME_REJECTED")["attempts"]
        eventually(attempts)
        self.assertEqual((attempts()[0]["eventId"], attempts()[0]["httpStatus"]), ("o-1", 400))
        [dead_letter] = self.curl("GET", "dead-letters?view=DEAD_LETTER_VIEW_FULL")["deadLetters"]
        self.assertEqual(dead_letter["event"]["event"], EVENT)

        self.curl("PATCH", "sinks/shop", {"webhook": {"destination": f"{self.receiver.url}/fixed"}})
        self.curl("POST", "subscriptions/orders/dead-letters/redrive")
        request = self.receiver.next()
        self.assertEqual(request.path, "/fixed")
        self.assertEqual(webhook.verify(request.body, dict(request.headers))["data"], EVENT["data"])
        eventually(lambda: self.curl("GET", "subscriptions/orders/stats")["redriven"] == 1)

    def test_responses_conform_to_the_openapi_document(self):
        validate(self.curl("GET", "openapi.json"))
        self.create_dead_letter()
        dead_letter = self.curl("GET", "dead-letters")["deadLetters"][0]["id"]
        redrive = self.curl("POST", "subscriptions/orders/dead-letters/purge", {"filter": {"reasons": ["attempts_exhausted"]}})["id"]
        key = self.curl("POST", "api-keys", {"role": "ROLE_READER"})["apiKey"]["id"]
        account = self.curl("POST", "accounts", {"name": "acme"})["id"]

        # Random IDs would only ever get 404, so point everything except deletions at real objects. Naming another key
        # and account also stops the fuzzer from locking itself out.
        ids = {"sinks": "shop", "subscriptions": "orders", "schemas": "Order", "event-types": "order.paid", "api-keys": key}
        ids |= {"accounts": account, "dead-letters": dead_letter, "redrives": redrive}
        with open(self.node.folder / "schemathesis.toml", "w") as settings:
            for collection, value in ids.items():
                names = "id", "name", "schemaId", "subscriptionId", "accountId"
                parameters = ", ".join(f'"path.{name}" = "{value}"' for name in names)
                settings.write(f'[[operations]]\ninclude-path-regex = "^/api/v1/{collection}/"\nexclude-method = "DELETE"\n')
                settings.write(f"parameters = {{ {parameters} }}\n")

        command = [pathlib.Path(sys.executable).with_name("schemathesis"), "run", f"{self.node.url}/api/v1/openapi.json"]
        command += ["--url", self.node.url, "--header", f"Authorization: Bearer {self.key}"]
        # The document cannot express rules such as "the destination is a URL", so well-formed requests may be rejected.
        command += ["--checks", "all", "--exclude-checks", "positive_data_acceptance"]
        command += ["--phases", "examples,coverage,fuzzing", "--max-examples", "20", "--seed", "1", "--suppress-health-check", "all"]
        # The event stream never ends, and lowering the default limits would make most other requests fail early.
        command += ["--exclude-operation-id", "ReadEvents", "--exclude-operation-id", "UpdateAccountLimitsDefault"]
        subprocess.run(command, cwd=self.node.folder, check=True, timeout=1800)
