"""Tests a node with Twilio's Python library, unmodified except for the base URL."""

import datetime
import json
import unittest
import urllib.request

from twilio.base.exceptions import TwilioRestException
from twilio.request_validator import RequestValidator

from harness import Node, Receiver

HOOK = {"destination": "https://example.com/hook?id=1", "method": "POST", "batch_events": False}
SCHEMA = {"type": "object", "properties": {"total": {"type": "number"}}}


class TwilioLibrary(unittest.TestCase):
    """Covers each operation once, plus error handling and pagination."""

    broker = Node

    @classmethod
    def setUpClass(cls):
        cls.node = cls.enterClassContext(cls.broker())
        cls.events, cls.fanfare, folder = cls.node.twilio(), cls.node.fanfare, cls.node.folder
        (folder / "schema.json").write_text(json.dumps(SCHEMA))
        cls.fanfare("schema", "create", "Order.Paid", "--file", folder / "schema.json")
        for name in ["com.acme.order.paid", "com.acme.order.sent"]:
            cls.fanfare("type", "create", name, "--schema", "Order.Paid")

    def assert_rejected(self, status, code, call):
        with self.assertRaises(TwilioRestException) as raised:
            call()
        self.assertEqual((raised.exception.status, raised.exception.code), (status, code), raised.exception.msg)

    def test_types_and_schemas(self):
        paid, _ = self.events.event_types.list(schema_id="Order.Paid")
        self.assertEqual((paid.type, paid.schema_id), ("com.acme.order.paid", "Order.Paid"))
        if hasattr(paid, "status"):  # Older versions of the library do not have this attribute.
            self.assertEqual(paid.status, "available")
        self.assertIsInstance(paid.date_created, datetime.datetime)
        self.assertEqual(self.events.event_types(paid.type).fetch().description, paid.description)
        schema = self.events.schemas("Order.Paid")
        self.assertEqual(schema.fetch().latest_version, 1)
        [version] = schema.versions.list()
        self.assertEqual(schema.versions(1).fetch().raw, version.raw)
        with urllib.request.urlopen(version.raw) as document:
            self.assertEqual(json.load(document), SCHEMA)
        self.assert_rejected(404, 91104, self.events.event_types("com.acme.none").fetch)

    def test_sinks(self):
        sinks = self.events.sinks
        sink = sinks.create(description="A hook", sink_configuration=HOOK, sink_type="webhook")
        self.assertEqual((sink.status, sink.sink_type, sink.sink_configuration["method"]), ("active", "webhook", "post"))
        self.assertEqual(sinks(sink.sid).update(description="Renamed").description, "Renamed")
        self.assertEqual(sinks(sink.sid).fetch().description, "Renamed")
        self.assertIn(sink.sid, [listed.sid for listed in sinks.list(in_use=False, status="active")])
        self.assertTrue(sinks(sink.sid).delete())
        self.assert_rejected(404, 91001, sinks(sink.sid).fetch)
        self.assert_rejected(400, 91000, lambda: sinks.create(description="x", sink_configuration={}, sink_type="webhook"))

    def test_sink_test_and_validation(self):
        created = []
        with Receiver() as receiver:
            for path in ["accept", "fail"]:
                hook = {"destination": f"{receiver.url}/{path}"}
                created.append(self.events.sinks.create(path, hook, "webhook").sid)
            accepting, failing = map(self.events.sinks, created)
            self.assertEqual(accepting.sink_test.create().result, "submitted")
            event = json.loads(receiver.next().body)
            self.assertEqual(event["type"], "com.twilio.eventstreams.test-event")
            self.assertEqual(accepting.sink_validate.create(test_id=event["data"]["test_id"]).result, "valid")
            self.assert_rejected(400, 93101, failing.sink_test.create)
        for sink in accepting, failing:
            sink.delete()

    def test_requests_are_signed_with_the_auth_token(self):
        account = self.fanfare("account", "create", "signing")["id"]
        create = ["key", "create", "--role", "admin", "--signs-webhooks"]
        created = self.fanfare(*create, "--account", account)
        sinks = self.node.twilio(account, created["secret"]).sinks
        with Receiver() as receiver:

            def is_valid(token, request, added=""):
                url, signature = receiver.url + request.path, request.headers["x-twilio-signature"]
                return RequestValidator(token).validate(url, request.body + added or {}, signature)

            for method in ["GET", "POST"]:
                sid = sinks.create("Signed", {"destination": f"{receiver.url}/take?of=mine", "method": method}, "webhook").sid
                sinks(sid).sink_test.create()
                request = receiver.next()
                self.assertTrue(is_valid(created["secret"], request))
            self.assertFalse(is_valid(created["secret"], request, added=" "))
            # The old token keeps signing until it is revoked, which gives receivers time to switch.
            rotated = self.fanfare("key", "rotate", created["apiKey"]["id"])
            sinks(sid).sink_test.create()
            self.assertTrue(is_valid(created["secret"], receiver.next()))
            self.fanfare("key", "revoke", created["apiKey"]["id"])
            self.node.twilio(account, rotated["secret"]).sinks(sid).sink_test.create()
            request = receiver.next()
            self.assertFalse(is_valid(created["secret"], request))
            self.assertTrue(is_valid(rotated["secret"], request))

    def test_delivery_error_is_published_as_error_log_event(self):
        sent, logged = "com.twilio.messaging.message.sent", "com.twilio.error-logs.error.logged"
        self.fanfare("type", "load-twilio")
        account = self.fanfare("account", "create", "failing")["id"]
        key = self.fanfare("key", "create", "--role", "admin", "--account", account)["secret"]
        events = self.node.twilio(account, key)
        with Receiver() as failing, Receiver() as alerts:
            for url, name in [(alerts.url, logged), (f"{failing.url}/fail", sent)]:
                sink = events.sinks.create("A hook", {"destination": url}, "webhook")
                events.subscriptions.create(name, sink.sid, [{"type": name, "schema_version": 2}])
            self.fanfare("trigger", sent, key=key)
            data = json.loads(alerts.next().body)["data"]
            self.assertEqual((data["error_code"], data["account_sid"], data["service_sid"]), ("91306", account, sink.sid))

    def test_subaccount_has_its_own_sink_limit(self):
        account = self.fanfare("account", "create", "child", "--parent", self.node.account)["id"]
        sinks = self.node.twilio(account, self.fanfare("key", "create", "--role", "admin", "--account", account)["secret"]).sinks
        created = [sinks.create("One of many", HOOK, "webhook") for _ in range(100)]
        self.assert_rejected(400, 91003, lambda: sinks.create("Too many", HOOK, "webhook"))
        self.assert_rejected(404, 91001, self.events.sinks(created[0].sid).fetch)

    def test_pagination(self):
        created = {self.events.sinks.create("One of many", HOOK, "webhook").sid for _ in range(7)}
        listed = [sink.sid for sink in self.events.sinks.stream(page_size=3)]
        self.assertEqual(len(listed), len(set(listed)))
        self.assertLessEqual(created, set(listed))
        for sid in created:
            self.events.sinks(sid).delete()

    def test_subscriptions(self):
        sink = self.events.sinks.create("A hook", HOOK, "webhook")
        subscription = self.events.subscriptions.create("Orders", sink.sid, [{"type": "com.acme.order.paid"}])
        one = self.events.subscriptions(subscription.sid)
        self.assertEqual(one.update(description="All orders").description, "All orders")
        self.assertEqual([found.sid for found in self.events.subscriptions.list(sink_sid=sink.sid)], [subscription.sid])
        self.assertEqual(one.subscribed_events("com.acme.order.paid").fetch().schema_version, 1)
        self.assertEqual(one.subscribed_events.create("com.acme.order.sent", schema_version=1).schema_version, 1)
        self.assertEqual(one.subscribed_events("com.acme.order.sent").update(schema_version=1).schema_version, 1)
        self.assertEqual(len(one.subscribed_events.list()), 2)
        self.assertTrue(one.subscribed_events("com.acme.order.sent").delete())
        self.assert_rejected(400, 91007, self.events.sinks(sink.sid).delete)
        self.assertTrue(one.delete())
        self.assertTrue(self.events.sinks(sink.sid).delete())
        self.assert_rejected(404, 91102, one.fetch)

    def test_key_id_works_as_username(self):
        identifier, secret = self.node.key.split("_")[-2:]
        self.assertEqual(self.node.twilio(f"SK{identifier}", secret).sinks.list(limit=1), self.events.sinks.list(limit=1))
        unauthorized = self.node.twilio(f"SK{identifier}", "0" * 64)
        self.assert_rejected(401, 20003, unauthorized.event_types("com.acme.order.paid").fetch)
