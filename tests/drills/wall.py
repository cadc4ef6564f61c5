"""Cuts and delays between processes on one loopback: each node runs under a group id of its own, and nft drops by group, port and direction.

Only inside a network namespace of our own. Each cut counts what it drops; a cut that dropped nothing did not bite."""
import time

from tests.drills.sockets import connections
from tests.harness import link
from tests.harness.process import ROOT, Process

GROUP_FIRST = 20001


class Wall:
    def __init__(self, cluster):
        link.apply("")
        self.folder = cluster.folder
        self.groups = {}                 # node -> group id, set before it starts
        self.delayed = None
        for number, node in enumerate([*cluster.workers, *cluster.coordinators]):
            self.groups[node] = GROUP_FIRST + number
            node.prefix = ["setpriv", "--regid", str(self.groups[node]), "--clear-groups", "--pdeathsig", "KILL", "--"]

    def cut(self, nodes, servers):
        """Drops everything between these nodes and these servers' ports, both ways, connections of now and of later."""
        return self._add([rule for node in nodes for rule in self._between(node, {s.port for s in servers})])

    def cut_peers(self, node, peers):
        """Drops what one coordinator and these others say to each other on their Raft ports; everybody else reaches all of them."""
        mine = [f"tcp {side} {node.raft_port} counter name dropped drop" for side in ("dport", "sport")]
        return self._add(mine + self._between(node, {p.raft_port for p in peers}))

    def cut_server(self, node):
        """Nobody reaches this server any more."""
        return self._add([f"tcp dport {node.port} counter name dropped drop"])

    def _between(self, node, ports):
        there = f"{{ {', '.join(map(str, ports))} }}"
        to = f"meta skgid {self.groups[node]} tcp dport {there}"
        rules = [f"{to} tcp flags syn counter name syns drop", f"{to} counter name dropped drop"]
        mine = ", ".join(str(local) for local, peer in connections(node.process.pid, "-a") if peer in ports)
        if mine:
            rules += [f"tcp sport {{ {mine} }} tcp dport {there} counter name dropped drop", f"tcp sport {there} tcp dport {{ {mine} }} counter name dropped drop"]
        return rules

    @staticmethod
    def _add(rules):
        """Returns the moment before: looking for connections takes its time, too."""
        moment = time.monotonic_ns()
        link.apply("".join(f"add rule {link.TABLE} out {rule}\n" for rule in rules))
        return moment

    def delay(self, coordinators, delay_ms, jitter_ms):
        """Every packet between Raft ports takes so much longer, each way."""
        ports = ",".join(str(c.raft_port) for c in coordinators)
        argv = ["/usr/bin/python3", ROOT / "tests/harness/link.py", "delay", ports, delay_ms, jitter_ms]
        self.delayed = Process("delay", argv, self.folder).start()
        self.delayed.wait_line("delaying", 15)

    @staticmethod
    def counted(name="dropped"):
        return link.counters()[name]

    def heal(self):
        """Lifts every cut and delay; returns how many packets they have dropped or held."""
        count = sum(link.heal().values())
        if self.delayed:
            self.delayed.terminate()
            count += int(self.delayed.wait_line("delayed ").rsplit(" ", 1)[1])
            self.delayed = None
        return count

    @staticmethod
    def connections_of(node):
        """(local port, peer port) of the connections that it has, also of those that it still tries to make or to end."""
        return connections(node.process.pid)

    def close(self):
        self.heal()
