"""Tests features on a three-node cluster whose leaders are killed between steps."""

import json
import unittest
import urllib.error
import urllib.request

import twilio_events
from harness import DEADLINE_SECONDS, Cluster, Receiver, eventually


class TwilioLibrary(twilio_events.TwilioLibrary):
    """Runs every operation through a follower, with a failover before each test."""

    broker = Cluster

    def setUp(self):
        self.node.fail_over()


class Features(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.node = cls.enterClassContext(Cluster())
        cls.node.fanfare("type", "create", "order.paid", "--system")

    def setUp(self):
        self.account, self.key = self.tenant(self.id()[-30:])

    def tenant(self, *arguments):
        account = self.node.fanfare("account", "create", *arguments)["id"]
        return account, self.node.fanfare("key", "create", "--role", "admin", "--account", account)["secret"]

    def fanfare(self, *arguments):
        return self.node.fanfare(*arguments, key=self.key)

    def webhook(self, *options):
        receiver = self.enterContext(Receiver())
        return receiver, self.fanfare("sink", "create", "webhook", "--url", receiver.url, *options)["id"]

    def subscribe(self, sink, *options):
        return self.fanfare("subscription", "create", "--sink", sink, "--type", "order.*", *options)["id"]

    def publish(self, *ids, key=None):
        event = {"specversion": "1.0", "type": "order.paid", "source": "/shop", "subject": "one", "data": {"user": "ann"}}
        headers = {"content-type": "application/cloudevents-batch+json", "authorization": f"Bearer {key or self.key}"}
        body = json.dumps([event | {"id": id} for id in ids]).encode()
        urllib.request.urlopen(urllib.request.Request(f"{self.node.url}/events", body, headers)).close()

    def received(self, receiver, subscription, delivered):
        """Waits until `delivered` events are delivered in total, and returns the distinct IDs received since the
        last call.
        """
        eventually(lambda: self.fanfare("subscription", "stats", subscription)["delivered"] == delivered)
        return list({json.loads(receiver.next().body)["id"]: None for _ in range(receiver.requests.qsize())})

    def test_sink_change_and_seek_survive_failover(self):
        (old, old_sink), (new, new_sink) = self.webhook(), self.webhook("--profile", "twilio")
        subscription = self.subscribe(old_sink)
        self.fanfare("subscription", "pause", subscription)
        self.publish("a", "b")
        self.fanfare("subscription", "update", subscription, "--sink", new_sink, "--drain-old-sink")
        self.publish("c")
        self.node.fail_over()
        eventually(lambda: self.fanfare("subscription", "stats", subscription).get("firstLossTime"))
        self.fanfare("subscription", "resume", subscription)
        self.assertEqual([self.received(sink, subscription, 3) for sink in (old, new)], [["a", "b"], ["c"]])
        self.fanfare("subscription", "seek", subscription, "--from", "earliest")
        self.node.fail_over()
        self.assertEqual([self.received(sink, subscription, 6) for sink in (old, new)], [[], ["a", "b", "c"]])

    def test_in_flight_batch_is_resent_after_failover(self):
        receiver, sink = self.webhook("--batch")
        subscription = self.subscribe(sink)
        self.fanfare("sink", "rotate-secret", sink)
        receiver.responding.clear()
        self.publish(*"abc")
        receiver.next()
        self.node.fail_over()
        receiver.responding.set()
        eventually(lambda: self.fanfare("subscription", "stats", subscription)["delivered"] == 3)
        requests = list(receiver.requests.queue)
        self.assertEqual(list({event["id"]: None for request in requests for event in json.loads(request.body)}), list("abc"))
        self.assertEqual(len(requests[-1].headers["webhook-signature"].split()), 2, "expected signatures with both the old and the new secret")

    def test_subaccount_changes_survive_failover(self):
        receiver, sink = self.webhook()
        subscription = self.subscribe(sink, "--subaccounts")
        first, key = self.tenant("first", "--parent", self.account)
        self.publish("a", key=key)
        self.fanfare("account", "delete", first, "--yes")
        self.node.fail_over()
        self.publish("b", key=self.tenant("second", "--parent", self.account)[1])
        self.assertCountEqual(self.received(receiver, subscription, 2), ["a", "b"])
        self.assertRaisesRegex(urllib.error.HTTPError, "401", self.publish, "c", key=key)

    def test_segment_sink_and_open_stream_survive_failover(self):
        receiver = self.enterContext(Receiver())
        sink = self.fanfare("sink", "create", "segment", "--write-key", "key", "--user-id-pointer", "/user", "--endpoint", receiver.url)
        self.subscribe(sink["id"])
        request = urllib.request.Request(f"{self.node.url}/events", headers={"authorization": f"Bearer {self.key}"})
        with urllib.request.urlopen(request, timeout=DEADLINE_SECONDS) as stream:
            self.node.fail_over()
            self.publish("a")
            self.assertEqual(next(json.loads(line[5:])["id"] for line in stream if line.startswith(b"data:")), "a")
        self.assertEqual(json.loads(receiver.next().body)["batch"][0]["userId"], "ann")

    def test_limits_and_schema_rules_survive_failover(self):
        self.node.fanfare("account", "limits", self.account, "--max-events-per-second", "1")
        file = self.node.folder / "schema.json"
        file.write_text('{"type": "object"}')
        self.fanfare("schema", "create", "Order.Paid", "--file", file)
        self.node.fail_over()
        self.publish(*map(str, range(100)))
        self.assertRaisesRegex(urllib.error.HTTPError, "429", self.publish, "more")
        file.write_text('{"type": "object", "required": ["total"]}')
        self.assertIn("rejects data", self.node.run("schema", "version", "add", "Order.Paid", "--file", file, key=self.key).stderr)
