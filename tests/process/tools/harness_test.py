"""Tests that the harness stays reliable when its threads are delayed on a busy machine."""
import queue
import socket
import subprocess
import sys
import threading

import pytest

from tests.harness.broker import Bridge
from tests.harness.process import ROOT, Process, WaitTimeout
from tests.run import CORE_FILES

STARVED_S = 1.5  # Longer than the 1 s after which wait_line() may give up on an exited process.


class Starved(Process):
    """A Process whose reader thread does not run until well after the child has exited."""

    def _read(self, child):
        child.wait()
        threading.Event().wait(STARVED_S)
        super()._read(child)


def test_wait_line_finds_output_that_is_read_after_the_exit(tmp_path):
    process = Starved("brief", ["echo", "last words"], tmp_path).start()
    assert process.wait_line("last words", 30) == "last words"
    assert process.returncode == 0


def test_wait_line_fails_early_if_the_process_has_exited(tmp_path):
    process = Process("brief", ["echo", "last words"], tmp_path).start()
    with pytest.raises(WaitTimeout, match="the process has exited; last lines:\n  last words"):
        process.wait_line("something else", 3600)


def test_bridge_delivers_pending_data_from_a_closed_peer():
    """The bridge uses one thread per direction. A write error in one thread must not discard data that the other has
    yet to forward."""
    chunks, may_pass = queue.SimpleQueue(), threading.Event()
    with socket.create_server(("127.0.0.1", 0)) as server:
        bridge = Bridge(server.getsockname()[1]).open()
        bridge.to_target = lambda data: chunks.put(data) or data
        bridge.from_target = lambda data: may_pass.wait() and data
        with socket.create_connection(("127.0.0.1", bridge.port), 30) as client:
            with server.accept()[0] as far:
                far.sendall(b"last words")
            for piece in (b"brings a reset", b"cannot be written", b"nor can this"):
                client.sendall(piece)
                assert chunks.get(timeout=30) == piece
            may_pass.set()
            assert client.recv(100) == b"last words" and client.recv(100) == b""
        bridge.cut()


def test_core_tests_import_no_package_that_only_the_other_suites_install():
    modules = [f"tests.{suite}.{name.replace('/', '.')}_test" for suite, names in CORE_FILES.items() for name in names]
    others = ["psycopg2", "cbor2", "msgpack", "google.protobuf", "confluent_kafka", "requests"]
    script = f"import sys; sys.modules.update(dict.fromkeys({others})); sys.path.append('tests/api')\n"
    script += f"import {', '.join(modules)}"
    result = subprocess.run([sys.executable, "-Bc", script], cwd=ROOT, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stderr
