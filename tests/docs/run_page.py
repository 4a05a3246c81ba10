"""Runs the commands of one Markdown page in a fresh directory. Start it through tests/docs/run, which isolates it.

Each `$ ` command in a `console` block runs in the page's shell. It must fail if its output shows a line that starts
with `error:` or `curl: (`, and succeed otherwise. If the page shows any output, all of it must match. `…` matches any
text within a line, or any number of lines if it stands alone. Blank lines and the width of spaces are ignored.

A block is written to the file NAME if the text before it ends with "as `NAME`:". A comment on the line before a block
changes how it is treated:

    <!-- test: background -->     Start the command in a new terminal, and wait until it prints the output shown.
    <!-- test: output -->         Wait until the last background command prints this block.
    <!-- test: retry -->          Repeat each command until its output matches.
    <!-- test: skip, REASON -->   Do not run the block.
"""

import os
import pathlib
import re
import select
import subprocess
import sys
import tempfile
import time

DEADLINE_SECONDS = 120
BLOCK = re.compile(
    r"(?:as\s`(?P<file>[\w.-]+)`:\n\n)?(?:<!-- test: (?P<mode>[^\n]*) -->\n)?"
    r"^(?P<indent> *)```(?P<language>\w*)\n(?P<body>.*?)^ *```$",
    re.M | re.S,
)


def eventually(check):
    """Calls `check` until it stops raising AssertionError, and returns its result."""
    deadline = time.monotonic() + DEADLINE_SECONDS
    while True:
        try:
            return check()
        except AssertionError:
            if time.monotonic() > deadline:
                raise
        time.sleep(0.1)


def assert_output(shown, actual):
    def lines(text):
        return [" ".join(line.split()) for line in text.splitlines() if line.strip()]

    patterns = (r"(?:.*\n)*?" if line == "…" else re.escape(line).replace("…", ".*") + r"\n" for line in lines(shown))
    matches = re.fullmatch("".join(patterns), "".join(line + "\n" for line in lines(actual)))
    assert matches, f"The page shows:\n{shown}\nThe output was:\n{actual}"


def commands(body):
    """Yields each command of a console block and the output shown for it."""
    preamble, *sections = re.split(r"^\$ ", body, flags=re.M)
    assert sections and not preamble, "A console block must start with `$ `."
    for section in sections:
        command, lines = "", section.splitlines(keepends=True)
        while not command or command.endswith(("\\\n", "|\n")) or not is_valid_shell(command):
            assert lines, f"The command is incomplete: {command}"
            command += lines.pop(0)
        yield command, "".join(lines)


def is_valid_shell(command):
    return subprocess.run(["bash", "-n", "-c", command], capture_output=True).returncode == 0


class Terminal:
    """A shell that keeps its variables between commands."""

    def __init__(self, home):
        inherited = {name: value for name, value in os.environ.items() if not re.match("FANFARE_(?!SOURCE)|XDG_", name)}
        self.output = pathlib.Path(tempfile.mkstemp(dir=home)[1])
        self.shell = subprocess.Popen(
            ["bash", "-o", "pipefail"],
            cwd=home / "work",
            env=inherited | {"HOME": str(home)},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            bufsize=1,
        )

    def start(self, command):
        self.shell.stdin.write(f"{{ {command}}} < /dev/null > {self.output} 2>&1; echo $?\n")

    def exit_status(self, timeout):
        """Returns None if the command is still running after `timeout` seconds."""
        return int(self.shell.stdout.readline()) if select.select([self.shell.stdout], [], [], timeout)[0] else None

    def run(self, command, shown):
        self.start(command)
        status, actual = self.exit_status(DEADLINE_SECONDS), self.output.read_text()
        assert status is not None, f"$ {command}The command timed out:\n{actual}"
        shows_error = bool(re.search(r"^(error:|curl: \()", shown, re.M))
        assert (status != 0) == shows_error, f"$ {command}Unexpected exit status {status}:\n{actual}"
        if shown:
            assert_output(shown, actual)

    def wait_for(self, shown):
        eventually(lambda: assert_output(f"…\n{shown}…", self.output.read_text()))
        assert self.exit_status(0) is None, f"The background command exited:\n{self.output.read_text()}"


def run_page(page, home):
    (home / "work").mkdir()
    # curl hides its progress meter when it writes to a terminal.
    (home / ".curlrc").write_text("no-progress-meter\n")
    text, terminal, background = page.read_text(), Terminal(home), []
    for block in BLOCK.finditer(text):
        mode, body = block["mode"] or "", re.sub(f"(?m)^{block['indent']}", "", block["body"])
        try:
            assert re.fullmatch(r"|background|output|retry|skip, .+", mode), f"Unknown test comment: {mode}"
            assert block["language"] not in ("", "sh", "bash", "shell"), "Use `console` for commands, or `text`."
            if block["file"]:
                (home / "work" / block["file"]).write_text(body)
            elif mode == "output":
                background[-1].wait_for(body)
            elif mode == "background":
                [(command, shown)] = commands(body)
                assert shown, "Show the output that means that the command is ready."
                background.append(Terminal(home))
                background[-1].start(command)
                background[-1].wait_for(shown)
            elif block["language"] == "console" and not mode.startswith("skip"):
                for command, shown in commands(body):
                    eventually(lambda: terminal.run(command, shown)) if mode else terminal.run(command, shown)
        except AssertionError as error:
            line = text.count("\n", 0, block.start("body"))
            sys.exit(f"FAILED {page}:{line}\n{error}")
    print(f"ok {page}")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as directory:
        run_page(pathlib.Path(sys.argv[1]), pathlib.Path(directory))
