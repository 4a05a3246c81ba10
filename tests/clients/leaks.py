"""Tests that no secret appears in a file, log line or response, in any common encoding."""

import base64
import json
import os
import tempfile
import unittest
import urllib.parse

from harness import LOOPBACK, Node, Receiver, eventually


def encodings(secret):
    raw = secret.encode()
    yield from [raw, raw.hex().encode(), urllib.parse.quote(secret, safe="").encode(), json.dumps(secret)[1:-1].encode()]
    # Skip the first and last Base64 groups, which depend on the surrounding bytes.
    yield from (base64.b64encode(b"." * shift + raw)[4:-4] for shift in range(3))


class Leaks(unittest.TestCase):
    def encrypted(self, *keys):
        file = self.enterContext(tempfile.NamedTemporaryFile(buffering=0))
        file.write(b"\n".join(map(base64.b64encode, keys)))
        return {"FANFARE_NODE__ENCRYPTION_KEYS_FILE": file.name}

    def leaks(self, settings, *restarts):
        """Returns a (secret name, location) pair for each leak found."""
        names = ["password", "parameter", "header", "token", "write key", "external id"]
        secrets = {name: f"{os.urandom(12).hex()}+{os.urandom(4).hex()}" for name in names}
        with Receiver() as receiver, Node({**LOOPBACK, "FANFARE_TELEMETRY__LOG": "trace", **settings}) as node:
            secrets["auth token"] = node.fanfare("key", "create", "--role", "admin", "--signs-webhooks")["secret"][-64:]
            url = f"http://user:{secrets['password']}@127.0.0.1:{receiver.server_port}/fail?key={secrets['parameter']}"
            create = ["sink", "create", "webhook", "--url", url, "--header", f"x-key: {secrets['header']}"]
            webhook = node.fanfare(*create, "--twilio-auth-token", secrets["token"])
            secrets["signing secret"] = webhook["webhook"]["signingSecret"]
            secrets["rotated secret"] = node.fanfare("sink", "rotate-secret", webhook["id"])["webhook"]["signingSecret"]
            segment = node.fanfare("sink", "create", "segment", "--write-key", secrets["write key"], "--endpoint", receiver.url)
            stream, role = "arn:aws:kinesis:us-east-1:123456789012:stream/a", "arn:aws:iam::123456789012:role/a"
            node.fanfare("sink", "create", "kinesis", "--arn", stream, "--role-arn", role, "--external-id", secrets["external id"])
            node.fanfare("type", "create", "paid")
            for sink in webhook, segment:
                node.fanfare("subscription", "create", "--sink", sink["id"], "--type", "paid")
            node.fanfare("trigger", "paid")
            eventually(lambda: node.fanfare("errors") and node.fanfare("attempts", "--sink", segment["id"]))
            commands = ["sink list", "key list", "status", "attempts", "errors", "audit"]
            locations = {command: node.run(*command.split()).stdout.encode() for command in commands}
            locations["failed test"] = node.run("sink", "test", webhook["id"]).stderr.encode()
            locations["rejection"] = node.run("sink", "create", "webhook", "--url", url.replace("http", "ftp")).stderr.encode()
            locations["REST"] = repr([sink.sink_configuration for sink in node.twilio().sinks.list()]).encode()
            self.assertTrue(all(locations.values()))
            for changed in restarts:
                node.stop()
                node.start(changed)
                self.assertEqual(len(node.twilio().sinks.list()), 3)
                node.fanfare("sink", "update", segment["id"], "--description", os.urandom(4).hex())
            node.stop()
            locations.update((str(path), path.read_bytes().rstrip(b"\0")) for path in node.folder.rglob("*") if path.is_file())
        forms = [(name, form) for name, secret in secrets.items() for form in encodings(secret)]
        return {(name, location) for name, form in forms for location, text in locations.items() if form in text}

    def test_encrypted_node_leaks_no_secrets(self):
        self.assertEqual(self.leaks(self.encrypted(os.urandom(32))), set())

    def test_existing_data_is_encrypted_at_first_startup_with_key(self):
        self.assertEqual(self.leaks({}, self.encrypted(os.urandom(32))), set())

    def test_old_key_is_not_needed_after_rotation(self):
        old, new = os.urandom(32), os.urandom(32)
        both = {"FANFARE_NODE__ENCRYPTION_KEYS_FILE": "", "FANFARE_ENCRYPTION_KEYS": b",".join(map(base64.b64encode, [new, old]))}
        self.assertEqual(self.leaks(self.encrypted(old), both, self.encrypted(new)), set())

    def test_unencrypted_secrets_appear_only_in_catalog(self):
        found = self.leaks({})
        self.assertEqual(len({name for name, _ in found}), 9)
        self.assertEqual({location for _, location in found if "catalog" not in location}, set())
