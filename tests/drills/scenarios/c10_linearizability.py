"""D-C10: Kill, freeze and partition coordinators and damage their disks while clients read and write.

The client history must be linearizable, no acknowledged write may be lost, and all coordinators must converge."""
import itertools
import json
import math
import random
import shutil
import signal
import threading
import time

from tests.drills import history
from tests.drills.history import Operation
from tests.drills.rig import Rig, wait_for_zero
from tests.harness.http import Api
from tests.harness.process import wait_until

ABOUT = {
    "id": "D-C10",
    "title": "Linearizability under coordinator faults",
    "n": 1000,
    "quick": 6,
    "namespace": True,
    "relaxed_timeouts": True,
    "local_only": "corrupts Raft log files",
}
CLIENTS, PAUSE_S = 8, 0.01
KEYS, KEY_OPERATIONS = 6, 100  # KEYS keys are in use at a time. Each key is replaced after KEY_OPERATIONS operations.
REQUEST_TIMEOUT_S = 2.0
NOT_LEADER = 421  # This status guarantees that the request had no effect.
OUTAGE_S_MAX, FREEZE_S, PARTITION_S = 0.8, (0.4, 2.0), (0.5, 2.5)
SAME_EVERYWHERE = ("connectors?limit=1000", "pipeline-groups?limit=1000", "events?limit=1000", "topology")


class Key:
    def __init__(self, number):
        self.is_group = number % 4 != 0  # Most keys are groups, because a cluster allows only 1,000 connectors.
        self.name = f"{'g' if self.is_group else 'c'}{number}"
        self.path = f"{'pipeline-groups' if self.is_group else 'connectors'}/{self.name}"
        self.model = history.group if self.is_group else history.connector
        self.operations = []  # All client threads append to this list.
        self.version = None  # The last version seen, used for If-Match.

    def body(self, value):
        if not self.is_group:
            return {"name": self.name, "connector_type": "console", "params": {}, "description": value}
        # Store the value in a route, because routes do not affect running pipelines.
        route = {"from_pipeline": "_external", "to_pipeline": "p", "event_types": [value]}
        return {"name": self.name, "pipelines": [{"name": "p", "source": "stream A = B"}], "routes": [route]}

    def parse_response(self, kind, response):
        """Convert a response to the model's format, (status, version or description)."""
        body = response.json
        if body.get("code") == "superseded":
            return history.SUPERSEDED
        if self.is_group:
            self.version = body.get("version", body.get("current_version", self.version))
            return response.status, body.get("current_version") if response.status == 412 else body.get("version")
        return response.status, body["description"] if response.status == 200 and kind == "get" else None


class Clients:
    """Client threads that read and write a few shared keys through all coordinators. Requests are never retried."""

    def __init__(self, urls, seed):
        self.urls = urls
        self.numbers = itertools.count()
        self.keys = [Key(next(self.numbers)) for _ in range(KEYS)]
        self.all_keys = list(self.keys)
        self.malformed = []  # Descriptions of malformed responses.
        self.is_over = threading.Event()
        self.lock = threading.Lock()
        self.threads = [
            threading.Thread(target=self._run, args=(random.Random(f"{seed}/{n}"),), daemon=True)
            for n in range(CLIENTS)
        ]

    def __enter__(self):
        for thread in self.threads:
            thread.start()
        return self

    def __exit__(self, *_):
        self.is_over.set()
        for thread in self.threads:
            thread.join()

    def _run(self, rng):
        values = (f"v{rng.getrandbits(40):x}" for _ in itertools.count())
        while not self.is_over.wait(PAUSE_S * rng.random() * 2):
            place = rng.randrange(KEYS)
            key = self.keys[place]
            kind = rng.choices(["get", "put", "delete", "put" if key.is_group else "post"], [4, 4, 1, 2])[0]
            version = key.version if key.is_group and kind in ("put", "delete") and rng.random() < 0.5 else None
            self.send(rng.choice(self.urls), key, kind, next(values) if kind in ("put", "post") else None, version)
            with self.lock:
                if len(key.operations) >= KEY_OPERATIONS and self.keys[place] is key:
                    self.keys[place] = Key(next(self.numbers))
                    self.all_keys.append(self.keys[place])

    def send(self, url, key, kind, value=None, version=None):
        """Send one request and record it in the key's history. Return the HTTP status, or None if the request
        failed."""
        path = {"get": f"{key.path}?consistency=strong", "post": "connectors", "put": f"{key.path}?wait=0"}.get(
            kind, key.path
        )
        headers = {"connection": "close", **({} if version is None else {"if-match": f'"{version}"'})}
        begin, result = time.monotonic(), None
        try:
            response = Api(url).request(
                kind.upper(),
                path,
                None if value is None else key.body(value),
                headers=headers,
                timeout=REQUEST_TIMEOUT_S,
            )
            if response.status == NOT_LEADER:
                return response.status
            if response.status < 500:
                result = key.parse_response(kind, response)
        except ConnectionError as error:
            if isinstance(error.__cause__, ConnectionRefusedError):
                return None
        except (KeyError, ValueError) as error:
            self.malformed.append(f"{kind} {key.name}: {error!r}")
        if result is not None or kind != "get":
            key.operations.append(
                Operation(kind, begin, math.inf if result is None else time.monotonic(), result, value, version)
            )
        return result and result[0]


def is_healthy(cluster):
    """Return True if all coordinators are healthy voters. Otherwise raise ValueError."""
    members = cluster.wait_leader().api.get("members").json["members"]
    if len(members) == len(cluster.coordinators) and all(
        (m["role"], m["status"]) == ("voter", "HEALTHY") for m in members
    ):
        return True
    raise ValueError(members)  # wait_until() includes this error in its timeout message.


def damage(drill, directory, rng):
    """Flip a random bit in the newest Raft log file that contains data. Preallocated files contain only zeros."""
    written = [path for path in directory.rglob("log-*") if path.read_bytes().strip(b"\0")]
    path = max(written, key=lambda p: p.stat().st_mtime)
    content = bytearray(path.read_bytes())
    at = rng.randrange(len(content.rstrip(b"\0")))
    content[at] ^= 1 << rng.randrange(8)
    path.write_bytes(content)
    drill.confirm_fault("damaged log", True)


def inject_fault(drill, cluster, wall, rng):
    """Kill one or all coordinators, sometimes together with another fault.

    Only one disk is wiped or corrupted at a time, and only while all coordinators are healthy."""
    what = rng.choices(["kill", "kill all", "wipe", "damage", "freeze", "cut"], [70, 5, 5, 5, 10, 5])[0]
    victim = cluster.wait_leader() if rng.random() < 0.5 else rng.choice(cluster.coordinators)
    if what in ("wipe", "damage"):
        wait_until(lambda: is_healthy(cluster), 60, "all coordinators to be healthy voters")
    if what == "freeze":
        other = rng.choice([c for c in cluster.coordinators if c is not victim])
        other.process.freeze()
        drill.confirm_fault("freeze", other.process.is_frozen)
        time.sleep(rng.uniform(*FREEZE_S))
        other.process.thaw()
    if what == "cut":
        wall.cut_peers(victim, [c for c in cluster.coordinators if c is not victim])
        time.sleep(rng.uniform(*PARTITION_S))
        drill.confirm_fault("partition from peers", wall.heal() > 0)
    victims = cluster.coordinators if what == "kill all" else [victim]
    for one in victims:
        one.process.kill()
        drill.confirm_fault("SIGKILL", one.process.returncode == -signal.SIGKILL)
    if what == "wipe":
        shutil.rmtree(victim.data_dir)
        drill.confirm_fault("wiped disk", True)
    if what == "damage":
        damage(drill, victim.data_dir, rng)
    time.sleep(rng.uniform(0, OUTAGE_S_MAX))
    for one in victims:
        one.start(wait=False)
    if what in ("wipe", "damage"):
        wait_until(lambda: is_healthy(cluster), 60, f"{victim.name} to catch up")


def cluster_views(cluster):
    return {
        json.dumps([c.api.get(path).json for path in SAME_EVERYWHERE], sort_keys=True) for c in cluster.coordinators
    }


def check_histories(drill, clients):
    operations = [o for key in clients.all_keys for o in key.operations]
    acknowledged = [o for o in operations if o.kind != "get" and o.response and o.response[0] in (200, 201)]
    wrong = {key.name: found for key in clients.all_keys if (found := history.contradiction(key.operations, key.model))}
    drill.figure("operations", len(operations), "")
    drill.figure("operations with unknown outcome", sum(o.response is None for o in operations), "")
    drill.gate("non-linearizable histories", len(wrong), 0, "", n=len(clients.all_keys), is_exact=True)
    drill.gate("writes acknowledged", len(acknowledged), drill.n, "", is_exact=True, is_minimum=True)
    drill.gate("malformed responses", len(clients.malformed), 0, "", n=len(operations), is_exact=True)
    for key in (key for key in clients.all_keys if key.name in wrong):
        path = drill.logs / f"{drill.id}-{key.name}.txt"
        path.write_text(
            "\n".join(
                map(str, [*sorted(key.operations, key=lambda o: o.begin), "cannot be linearized:", *wrong[key.name]])
            )
            + "\n"
        )
        drill.note(f"{path}: {wrong[key.name][1]}")
    drill.note("\n".join(clients.malformed[:5]))


def run_faults(drill, cluster, wall):
    rng = random.Random(drill.seed)
    with Clients(cluster.peer_urls, drill.seed) as clients:
        for _ in drill.repeat():
            inject_fault(drill, cluster, wall, rng)
    wait_until(lambda: is_healthy(cluster), 60, "all coordinators to be healthy voters")
    for key in clients.all_keys:
        wait_until(lambda k=key: clients.send(cluster.peer_urls[0], k, "get"), 30, f"a last read of {key.name}")
    wait_until(lambda: len({c.raft()["commit_index"] for c in cluster.coordinators}) == 1, 60, "equal commit indexes")
    check_histories(drill, clients)
    drill.gate(
        "diverging coordinator states",
        wait_for_zero(lambda: len(cluster_views(cluster)) - 1),
        0,
        "",
        n=len(cluster.coordinators),
        is_exact=True,
    )


def run(drill):
    with Rig(drill, with_firewall=True, workers=0, broker=False) as rig:
        run_faults(drill, rig.cluster, rig.wall)
