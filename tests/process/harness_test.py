"""What the harness promises its tests on a machine that has other things to do."""
import queue
import socket
import threading

import pytest

from tests.harness.broker import Bridge
from tests.harness.process import Process, WaitTimeout

STARVED_S = 1.5                          # longer than a process may be gone before its last words are given up


class Starved(Process):
    """Its output is read only some time after it has ended, as on a busy machine."""

    def _read(self, child):
        child.wait()
        threading.Event().wait(STARVED_S)
        super()._read(child)


def test_the_last_words_of_a_process_are_found_after_its_end(tmp_path):
    process = Starved("brief", ["echo", "last words"], tmp_path).start()
    assert process.wait_line("last words", 30) == "last words"
    assert process.returncode == 0


def test_what_an_ended_process_has_not_said_is_not_waited_for(tmp_path):
    process = Process("brief", ["echo", "last words"], tmp_path).start()
    with pytest.raises(WaitTimeout, match="it has ended; last lines:\n  last words"):
        process.wait_line("something else", 3600)


def test_a_bridge_passes_on_the_last_words_of_who_can_no_longer_be_written_to():
    """As TCP does. Its two directions are two threads, and either may be late."""
    pieces, may_pass = queue.SimpleQueue(), threading.Event()
    with socket.create_server(("127.0.0.1", 0)) as server:
        bridge = Bridge(server.getsockname()[1]).open()
        bridge.forth = lambda data: pieces.put(data) or data
        bridge.back = lambda data: may_pass.wait() and data
        with socket.create_connection(("127.0.0.1", bridge.port), 30) as client:
            with server.accept()[0] as far:
                far.sendall(b"last words")
            for piece in (b"brings a reset", b"cannot be written", b"nor can this"):
                client.sendall(piece)
                assert pieces.get(timeout=30) == piece
            may_pass.set()
            assert client.recv(100) == b"last words" and client.recv(100) == b""
        bridge.cut()
