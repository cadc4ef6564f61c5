"""Generates control-plane load for a drill. Clients create, read, update and delete connectors.

usage: writers.py CLIENTS OPS_S SEED URL...

The program prints `writing` after the first successful request and runs until it reads a line from standard input. It
then checks the acknowledged writes against every coordinator and prints the result as JSON.

A write that gets no response or finds no leader is retried on the next coordinator. Creates reuse their idempotency
key. Updates and deletes have no key, so a frozen coordinator may apply an earlier attempt later. The affected connector
is then excluded from the checks."""
import json
import os
import pathlib
import random
import sys
import threading
import time

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[2]))
from tests.harness.http import Api  # noqa: E402
from tests.harness.process import TIMEOUT_S_MIN, wait_until  # noqa: E402

CONNECTORS_MAX = 20
HISTORY_MAX = 200
GOOD = {"POST": (200, 201), "PUT": (200, 201), "DELETE": (200, 404), "GET": (200,)}


class Client:
    """One client. It is the only writer of its connectors, so it can predict their contents."""

    def __init__(self, number, period_s, seed, urls, stop_event):
        self.number, self.period_s, self.is_over = number, period_s, stop_event
        self.apis = [Api(url) for url in urls]
        self.random = random.Random(f"{seed}/{number}")
        self.known = {}  # name -> last acknowledged content, or None if deleted.
        self.unknown = set()  # Connectors whose last write has an unknown outcome.
        self.operations = self.failed = self.wrong_reads = 0
        self.slowest_ms = 0.0
        self.may_apply_late = False  # True if an attempt of the last write may still take effect.
        self.has_succeeded = threading.Event()  # Set after the first successful request.
        self.problems = []
        self.history = []  # Recent requests as (seconds, method, path, coordinator, status or error).

    def send(self, method, path, body=None):
        """Send a request with retries. Return the response, or None on timeout or an unexpected status."""
        headers = {"idempotency-key": f"drill-{os.urandom(8).hex()}"} if method == "POST" else {}
        self.may_apply_late = False
        started, at = time.monotonic(), self.random.randrange(len(self.apis))
        while time.monotonic() - started < TIMEOUT_S_MIN:
            try:
                response = self.apis[at].request(method, path, body, headers=headers, timeout=3.0)
                self._record_event(method, path, at, response.status)
                if response.status in GOOD[method]:
                    self.has_succeeded.set()
                    self.slowest_ms = max(self.slowest_ms, (time.monotonic() - started) * 1000)
                    return response
                if response.status not in (421, 503, 504, 500):
                    self.problems.append(f"{method} {path}: {response}")
                    return None
                self.may_apply_late |= response.status != 421
            except ConnectionError as error:
                self._record_event(method, path, at, type(error).__name__)
                self.may_apply_late = True
            at = (at + 1) % len(self.apis)
            self.is_over.wait(0.02)
        self.problems.append(f"{method} {path}: no response within {TIMEOUT_S_MIN} s")
        return None

    def _record_event(self, method, path, at, outcome):
        self.history = [
            *self.history[-HISTORY_MAX:],
            (round(time.time() % 3600, 3), method, path, f"c{at + 1}", outcome),
        ]

    def write(self, method, path, name, content):
        body = None if content is None else {"name": name, "connector_type": "console", "description": content}
        self.unknown.discard(name)
        if self.send(method, path, body) is None:
            self.failed += 1
            self.unknown.add(name)
        else:
            self.known[name] = content
            if self.may_apply_late and method != "POST":
                self.unknown.add(name)

    def read(self, name):
        response = self.send("GET", f"connectors/{name}?consistency=strong")
        if response is None:
            self.failed += 1
        elif name not in self.unknown and response.json["description"] != self.known[name]:
            self.wrong_reads += 1
            self.problems.append(
                f"strong read of {name}: {response.json['description']}, acknowledged {self.known[name]}; {response.headers}; {[h for h in self.history if h[2].startswith(f'connectors/{name}') or h[2] == 'connectors'][-8:]}"
            )

    def delete_unknown(self):
        """Delete one connector in an unknown state, to stay below the cluster's connector limit."""
        name = self.unknown.pop()
        self.known.pop(name, None)
        self.send("DELETE", f"connectors/{name}")

    def step(self):
        self.operations += 1
        if len(self.unknown) > CONNECTORS_MAX:
            self.delete_unknown()
        alive = [n for n, content in self.known.items() if content is not None and n not in self.unknown]
        choice = self.random.random()
        if not alive or (choice < 0.25 and len(alive) < CONNECTORS_MAX):
            name = f"w{self.number}_{self.operations}"
            self.write("POST", "connectors", name, f"{self.operations}")
        elif choice < 0.5:
            self.read(self.random.choice(alive))
        elif choice < 0.75:
            name = self.random.choice(alive)
            self.write("PUT", f"connectors/{name}", name, f"{self.operations}")
        else:
            name = self.random.choice(alive)
            self.write("DELETE", f"connectors/{name}", name, None)

    def run(self):
        due = time.monotonic() + self.random.random() * self.period_s
        while not self.is_over.wait(max(0.0, due - time.monotonic())):
            self.step()
            due = max(due + self.period_s, time.monotonic() - 1.0)


def stored(api):
    """Return name -> description for all connectors."""
    found = {}
    while True:
        page = api.get(f"connectors?limit=1000&offset={len(found)}").json
        found.update({c["name"]: c.get("description") for c in page["connectors"]})
        if not page["pagination"]["has_more"]:
            return found


def check(clients, urls):
    """Let the coordinators catch up, then return the differences between their state and the acknowledged writes."""
    wanted = {n: c for client in clients for n, c in client.known.items() if n not in client.unknown}

    def differences():
        lost = []
        for url in urls:
            held = stored(Api(url))
            lost += [f"{url} {n}: {held.get(n)!r}, acknowledged {c!r}" for n, c in wanted.items() if held.get(n) != c]
        return lost

    try:
        wait_until(lambda: not differences(), 5, "all coordinators to have the acknowledged writes")
    except AssertionError:
        pass
    return differences()


def main():
    count, operations_s, seed, urls = int(sys.argv[1]), float(sys.argv[2]), sys.argv[3], sys.argv[4:]
    stop_event = threading.Event()
    clients = [Client(n, count / operations_s, seed, urls, stop_event) for n in range(count)]
    threads = [threading.Thread(target=c.run) for c in clients]
    for thread in threads:
        thread.start()
    clients[0].has_succeeded.wait()
    print("writing", flush=True)
    sys.stdin.readline()
    stop_event.set()
    for thread in threads:
        thread.join()
    lost = check(clients, urls)
    print(
        "writers "
        + json.dumps(
            {
                "operations": sum(c.operations for c in clients),
                "failed": sum(c.failed for c in clients),
                "wrong_reads": sum(c.wrong_reads for c in clients),
                "slowest_ms": max(c.slowest_ms for c in clients),
                "lost": len(lost),
                "first": (
                    lost + sorted((p for c in clients for p in c.problems), key=lambda p: not p.startswith("strong"))
                )[:5],
            }
        ),
        flush=True,
    )


if __name__ == "__main__":
    main()
