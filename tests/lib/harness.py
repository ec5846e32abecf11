"""Registers, runs and counts checks.

A check fails by raising, in any thread, and is skipped by raising `Skipped`. A failure never stops the remaining checks.
"""

import os
import sys
import threading
import time
import traceback
import zlib

CHECKS = []
# Random histories for each differential check. Raise it, and set INTEROP_SEED, to search beyond the default cases.
HISTORIES = int(os.environ.get("INTEROP_HISTORIES", 300))
THREAD_WAIT_MAX_S = 60
# The exceptions that have ended threads, until `raise_thread_failures` reports them. Python itself only prints them.
THREAD_FAILURES = []


def record_thread_failure(failure):
    THREAD_FAILURES.append(failure.exc_value)
    threading.__excepthook__(failure)


threading.excepthook = record_thread_failure


class Skipped(Exception):
    """The check cannot run on this machine. The message gives the reason."""


class Check:
    """A test function and the kind of server that it needs."""

    def __init__(self, function, needs, protocols):
        self.function = function
        self.needs = needs
        self.protocols = protocols
        self.module = function.__module__.rsplit(".", 1)[-1]
        self.name = f"{self.module}.{function.__name__}"

    def variants(self):
        """The name and arguments of each parametrisation."""
        if not self.protocols:
            return [(self.name, ())]
        return [(f"{self.name} RESP{protocol}", (protocol,)) for protocol in (2, 3)]


def check(function=None, *, needs="plain", protocols=False):
    """Registers a check.

    `needs` is "plain", "cluster", "password" or "own" (a dedicated server that the check may stop). With
    `protocols`, the check runs once for RESP2 and once for RESP3, and receives the version as an argument.
    """
    if function is None:
        return lambda function: check(function, needs=needs, protocols=protocols)
    CHECKS.append(Check(function, needs, protocols))
    return function


class Tally:
    """The results so far. Thread-safe."""

    def __init__(self):
        self.passes = []
        self.failures = []
        self.skips = []

    def run(self, name, function, *args):
        started = time.monotonic()
        try:
            try:
                function(*args)
            finally:
                raise_thread_failures()
        except Skipped as reason:
            self.skips.append(name)
            print(f"skipped: {name}: {reason}", flush=True)
        except Exception:
            failure = f"FAILED {name}\n{indent(traceback.format_exc(limit=-6))}"
            self.failures.append(failure)
            print(failure, flush=True)
        else:
            self.passes.append(name)
            took_s = time.monotonic() - started
            if took_s > 2:
                print(f"  {name} took {took_s:.1f} s", flush=True)

    def close(self):
        if THREAD_FAILURES:
            self.run("a thread that outlived its check", raise_thread_failures)
        if not (self.passes or self.failures or self.skips):
            sys.exit("no check was selected")
        # Repeated here so that they appear at the end of a long CI log.
        for failure in self.failures:
            print(failure)
        print(f"{len(self.passes)} passed, {len(self.failures)} failed", flush=True)
        sys.exit(1 if self.failures else 0)


def raise_thread_failures():
    """Fails if a thread has raised since the last call. A program without a `Tally` must call this itself."""
    failures = [THREAD_FAILURES.pop(0) for _ in range(len(THREAD_FAILURES))]
    if failures:
        raise AssertionError(f"{len(failures)} thread(s) raised, the first {failures[0]!r}") from failures[0]


def run_in_threads(functions):
    """Runs each function in its own thread. Fails if one raises or hangs."""
    threads = [threading.Thread(target=function, daemon=True) for function in functions]
    for thread in threads:
        thread.start()
    join_all(threads)


def join_all(threads, wait_max_s=THREAD_WAIT_MAX_S):
    """Waits for the threads to end. Fails if one has raised or hangs."""
    for thread in threads:
        thread.join(wait_max_s)
        assert not thread.is_alive(), f"{thread.name} hangs"
    raise_thread_failures()


def seed(*of):
    """INTEROP_SEED if set, otherwise a hash of the arguments, so that CI is deterministic."""
    return int(os.environ.get("INTEROP_SEED") or zlib.crc32(" ".join(map(str, of)).encode()))


def indent(text):
    return "\n".join("    " + line for line in text.splitlines())


def equal(found, expected, what=""):
    """Asserts equality. Long values are truncated in the message."""
    if found != expected:
        raise AssertionError(f"{what}: found {show(found)}, expected {show(expected)}")


def show(value):
    text = repr(value)
    return text if len(text) <= 600 else f"{text[:300]}…{text[-300:]} ({len(text)} characters)"


def raises(kind, pattern, function, *args, **options):
    """Asserts that the call raises `kind` with a message that contains `pattern`."""
    try:
        found = function(*args, **options)
    except kind as error:
        assert pattern in str(error), f"raised {error!s}, expected {pattern!r}"
        return error
    raise AssertionError(f"found {show(found)}, expected an error with {pattern!r}")


def eventually(condition, wait_max_s, what):
    """Polls `condition` until it is truthy and returns its value. Fails after `wait_max_s`."""
    deadline = time.monotonic() + wait_max_s
    delay_s = 0.0005
    while True:
        found = condition()
        if found:
            return found
        if time.monotonic() > deadline:
            raise AssertionError(f"timed out after {wait_max_s} s waiting for: {what}")
        time.sleep(delay_s)
        delay_s = min(delay_s * 2, 0.02)
