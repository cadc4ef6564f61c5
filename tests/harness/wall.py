"""A firewall that partitions or delays loopback traffic between local processes.

Each node runs under its own group id, which lets nftables match its packets. The rules count dropped packets, so that a
drill can verify that a partition had an effect. Use this only in a private network namespace."""
import os
import subprocess
import sys
import time

from . import link
from .process import DIES_WITH_PARENT, ROOT, Interruption, Process
from .sockets import connections

GROUP_FIRST = 20001
INSIDE = "PERUN_DRILLS_INSIDE"  # This environment variable is non-empty inside the private namespaces.
NO_NAMESPACES = "needs network namespaces (unshare --net), which are not permitted here"
UNSHARE = ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc", "--propagation", "private"]


def has_namespaces():
    return bool(os.environ.get(INSIDE))


def enter_namespaces():
    """Re-execute the script in private network, mount and PID namespaces, if permitted. Firewall rules and processes
    then disappear when the run ends.

    The script becomes process 1 of its namespace, which ignores SIGTERM by default. It must create an
    Interruption, because a signal is repeated until the script exits."""
    if INSIDE in os.environ:
        return
    prefix = UNSHARE + ([] if os.geteuid() == 0 else ["--map-root-user"])
    inner = ["sh", "-c", 'ip link set lo up && nft list ruleset >/dev/null && exec "$@"', "sh"]
    is_possible = (
        subprocess.run(
            [*prefix, *inner, "true"], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, check=False
        ).returncode
        == 0
    )
    os.environ[INSIDE] = "yes" if is_possible else ""
    if is_possible:
        sys.exit(_run_unshare([*prefix, *inner, sys.executable, os.path.abspath(sys.argv[0]), *sys.argv[1:]]))


def _run_unshare(argv):
    """Run unshare and return its exit status. unshare blocks SIGINT and SIGTERM, so pass them on to its child."""
    unshare, interruption = subprocess.Popen([*DIES_WITH_PARENT, *argv]), Interruption()
    try:
        return unshare.wait()
    except KeyboardInterrupt:
        while unshare.poll() is None:  # A child that is still starting has no handler, and misses the signal.
            subprocess.run(["pkill", "--signal", interruption.signal.name, "--parent", str(unshare.pid)], check=False)
            time.sleep(0.2)
        return unshare.returncode


class Wall:
    def __init__(self, cluster):
        link.apply("")
        self.folder = cluster.folder
        self.groups = {}  # node -> group id. It must be assigned before the node starts.
        self.delayed = None
        for number, node in enumerate([*cluster.workers, *cluster.coordinators]):
            self.groups[node] = GROUP_FIRST + number
            node.prefix = ["setpriv", "--regid", str(self.groups[node]), "--clear-groups", "--pdeathsig", "KILL", "--"]

    def cut(self, nodes, servers):
        """Drop all packets between these nodes and servers, in both directions, for existing and new connections."""
        return self._add([rule for node in nodes for rule in self._between(node, {s.port for s in servers})])

    def cut_peers(self, node, peers):
        """Drop Raft traffic between one coordinator and these peers. Other traffic is unaffected."""
        mine = [f"tcp {side} {node.raft_port} counter name dropped drop" for side in ("dport", "sport")]
        return self._add(mine + self._between(node, {p.raft_port for p in peers}))

    def cut_server(self, node):
        """Drop all packets to this node's port."""
        return self._add([f"tcp dport {node.port} counter name dropped drop"])

    def isolate_only(self, nodes, links=()):
        """Drop all packets from and to these nodes, except on connections between the two nodes of a link. Atomically
        replaces all earlier partitions."""
        rules = []
        for one, other in links:
            mark = self.groups[one]
            for client, server in (one, other), (other, one):
                rules.append(f"meta skgid {self.groups[client]} tcp dport {server.port} ct mark set {mark}")
            rules.append(f"ct mark {mark} accept")
        matches = [f"meta skgid {self.groups[node]}" for node in nodes]
        for node in nodes:
            ports = {node.port, getattr(node, "raft_port", node.port)}
            matches += [f"tcp {side} {port}" for port in ports for side in ("sport", "dport")]
            matches += [f"tcp sport {peer} tcp dport {local}" for local, peer in self.connections_of(node)]
        rules += [f"{match} counter name dropped drop" for match in matches]
        link.apply(f"flush chain {link.TABLE} out\n" + "".join(f"add rule {link.TABLE} out {r}\n" for r in rules))

    def _between(self, node, ports):
        there = f"{{ {', '.join(map(str, ports))} }}"
        to = f"meta skgid {self.groups[node]} tcp dport {there}"
        rules = [f"{to} tcp flags syn counter name syns drop", f"{to} counter name dropped drop"]
        mine = ", ".join(str(local) for local, peer in connections(node.process.pid, "-a") if peer in ports)
        if mine:
            rules += [
                f"tcp sport {{ {mine} }} tcp dport {there} counter name dropped drop",
                f"tcp sport {there} tcp dport {{ {mine} }} counter name dropped drop",
            ]
        return rules

    @staticmethod
    def _add(rules):
        """Install the rules. Return the time just before, which excludes the slow lookup of existing connections."""
        moment = time.monotonic_ns()
        link.apply("".join(f"add rule {link.TABLE} out {rule}\n" for rule in rules))
        return moment

    def delay(self, coordinators, delay_ms, jitter_ms):
        """Delay every packet to or from the Raft ports."""
        ports = ",".join(str(c.raft_port) for c in coordinators)
        argv = ["/usr/bin/python3", ROOT / "tests/harness/link.py", "delay", ports, delay_ms, jitter_ms]
        self.delayed = Process("delay", argv, self.folder).start()
        self.delayed.wait_line("delaying", 15)

    @staticmethod
    def counted(name="dropped"):
        return link.counters()[name]

    def heal(self):
        """Remove all partitions and delays. Return the number of packets that were dropped or delayed."""
        count = sum(link.heal().values())
        if self.delayed:
            self.delayed.terminate()
            count += int(self.delayed.wait_line("delayed ").rsplit(" ", 1)[1])
            self.delayed = None
        return count

    @staticmethod
    def connections_of(node):
        """Return (local port, peer port) for the node's connections, including those that are opening or closing."""
        return connections(node.process.pid)
