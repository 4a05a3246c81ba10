"""Helpers for running local processes in the deployment tests."""

import contextlib
import os
import pathlib
import subprocess
import time

ROOT = pathlib.Path(__file__).resolve().parents[2]
BINARY = os.environ["FANFARE_BINARY"]
DEADLINE_SECONDS = 180


def run(*command, **options):
    """Runs a command and returns its output. Raises an error if it fails."""
    done = subprocess.run(command, capture_output=True, text=True, check=False, **options)
    if done.returncode != 0:
        raise AssertionError(f"{command}: {done.stdout}{done.stderr}")
    return done.stdout.strip()


def eventually(what, condition):
    """Polls `condition` until it returns a true value, and returns that value."""
    deadline = time.monotonic() + DEADLINE_SECONDS
    while not (found := condition()):
        if time.monotonic() > deadline:
            raise AssertionError(f"timed out after {DEADLINE_SECONDS} s waiting for: {what}")
        time.sleep(0.1)
    return found


@contextlib.contextmanager
def docker_engine(folder, *options):
    """Starts a Docker engine with its data in `folder`, and yields the environment that `docker` needs to use it."""
    environment = {**os.environ, "DOCKER_HOST": f"unix://{folder}/docker.sock"}
    with open(folder / "engine.log", "w", encoding="utf-8") as log:
        names = {"--data-root": "data", "--exec-root": "exec", "--pidfile": "pid"}
        paths = [text for option, name in names.items() for text in (option, folder / name)]
        engine = subprocess.Popen(["dockerd", *paths, "--host", environment["DOCKER_HOST"], *options], stderr=log)

    def is_up():
        if engine.poll() is not None:
            raise AssertionError("dockerd exited (it requires root): " + (folder / "engine.log").read_text())
        result = subprocess.run(["docker", "info"], env=environment, capture_output=True, check=False)
        return result.returncode == 0

    try:
        eventually("the Docker engine", is_up)
        yield environment
    finally:
        engine.terminate()
        engine.wait(DEADLINE_SECONDS)


def build_image(folder, name, environment):
    """Builds deploy/Dockerfile.scratch with the binary under test."""
    run(ROOT / "deploy/rootfs.sh", BINARY, folder)
    run("docker", "build", "-f", ROOT / "deploy/Dockerfile.scratch", "-t", name, folder, env=environment)
