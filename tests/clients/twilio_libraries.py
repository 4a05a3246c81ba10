"""Tests Twilio's older Python libraries and its Go and Java libraries. `run` installs them in CLIENTS."""

import os
import pathlib
import subprocess
import sys
import unittest

from harness import Node, Receiver

CLIENTS = pathlib.Path(os.environ["CLIENTS"])


class OlderPython(unittest.TestCase):
    def test_every_operation(self):
        libraries = sorted(CLIENTS.glob("twilio-python-*"))
        self.assertTrue(libraries)
        for library in libraries:
            with self.subTest(library.name):
                environment = {**os.environ, "PYTHONPATH": f"{library}:{os.environ['PYTHONPATH']}"}
                subprocess.run([sys.executable, "-m", "unittest", "twilio_events"], env=environment, check=True, timeout=600)


class OtherLanguages(unittest.TestCase):
    def check(self, *command):
        """Runs a program that calls every operation and validates the signature of a request from the node."""
        with Receiver() as receiver, Node() as node:
            node.fanfare("type", "load-twilio")
            node.fanfare("type", "create", "bare", "--system")
            account = node.fanfare("account", "create", "customer")["id"]
            key = node.fanfare("key", "create", "--role", "admin", "--signs-webhooks", "--account", account)
            sinks = node.twilio(account, key["secret"]).sinks
            sinks(sinks.create("Signed", {"destination": f"{receiver.url}/hook"}, "webhook").sid).sink_test.create()
            signed = receiver.next()
            environment = {
                **os.environ,
                "NODE_URL": node.url,
                "RECEIVER_URL": receiver.url,
                "ACCOUNT": account,
                "KEY_ID": key["apiKey"]["id"],
                "TOKEN": key["secret"],
                "SIGNED_URL": receiver.url + signed.path,
                "SIGNED_BODY": signed.body,
                "SIGNATURE": signed.headers["x-twilio-signature"],
            }
            subprocess.run(command, env=environment, check=True, timeout=300)

    def test_go(self):
        self.check(CLIENTS / "twilio-go")

    def test_java(self):
        self.check("java", "-cp", CLIENTS / "twilio-java/*", pathlib.Path(__file__).parent / "twilio_java/Main.java")
