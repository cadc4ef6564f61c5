"""Base class of the scripted coordinator and worker. It stores received messages and lets a test wait for them."""
import threading

from tests.harness.process import TIMEOUT_S_MIN, WaitTimeout


class ScriptedPeer:
    def __init__(self):
        self.received = []
        self._changed = threading.Condition()

    def state(self):
        """Describe the connection state for timeout messages."""
        raise NotImplementedError

    def wait(self, kind, timeout=TIMEOUT_S_MIN, since=0, **fields):
        """Wait for the first message in received[since:] with this type and these fields, and return it."""
        return self._wait_for(
            lambda: next(
                (
                    m
                    for m in self.received[since:]
                    if m.get("type") == kind and all(m.get(k) == v for k, v in fields.items())
                ),
                None,
            ),
            f"{kind} {fields}",
            timeout,
        )

    def _wait_for(self, condition, what, timeout):
        """Wait until condition() returns a true value, and return that value."""
        timeout = max(timeout, TIMEOUT_S_MIN)
        with self._changed:
            found = self._changed.wait_for(condition, timeout)
            if not found:
                raise WaitTimeout(
                    f"timed out after {timeout} s waiting for {what}; {self.state()}; last messages: {self.received[-8:]}"
                )
            return found
