"""Injects network partitions and latency between containers.

A helper container joins the target's network namespace and installs firewall rules there. This requires access to
Docker, but not root. The rules belong to the namespace, so restarting a container removes them."""
import concurrent.futures
import json

from . import engine, link
from .process import wait_until

TOOL = ["python3", "/perun/tests/harness/link.py"]
CAPABILITIES = ["NET_ADMIN", "NET_RAW"]


def drop(peer, port, is_local_port=False):
    """Returns nft rules that drop TCP traffic to and from `peer`. `port` is the peer's port, or a local port if
    is_local_port is set."""
    out_field, in_field = ("sport", "dport") if is_local_port else ("dport", "sport")
    flow_out, flow_in = f"ip daddr {peer} tcp {out_field} {port}", f"ip saddr {peer} tcp {in_field} {port}"
    chain_out, chain_in = f"add rule {link.TABLE} out", f"add rule {link.TABLE} in"
    return (
        f"{chain_out} {flow_out} tcp flags syn counter name syns drop\n{chain_out} {flow_out} counter name dropped drop\n"
        f"{chain_in} {flow_in} counter name dropped drop\n"
    )


class ContainerWall:
    def __init__(self, project):
        self.project = project
        self.partitioned = {}  # Containers that have firewall rules installed, by container id.
        self.delays = []

    def _run_in_namespace(self, container, argv, run=engine.run_helper):
        return run(self.project, TOOL + argv, NetworkMode=f"container:{container.id}", CapAdd=CAPABILITIES)

    def _apply(self, rules):
        """Installs `rules`, a map from Container to nft script. Returns the monotonic time in nanoseconds at which the
        last rule took effect."""
        self.partitioned.update({container.id: container for container in rules})
        with concurrent.futures.ThreadPoolExecutor(max_workers=4) as pool:
            return max(
                int(output)
                for output in pool.map(lambda item: self._run_in_namespace(item[0], ["apply", item[1]]), rules.items())
            )

    def cut(self, nodes, servers):
        """Drops all traffic between `nodes` and the listening ports of `servers`, in both directions."""
        endpoints = [(server.process.container.address(), server.port) for server in servers]
        return self._apply({node.process.container: "".join(drop(*end) for end in endpoints) for node in nodes})

    def cut_peers(self, node, peers):
        """Drops Raft traffic between the coordinator `node` and `peers`. Other traffic is not affected."""
        rules = "".join(
            drop(a, p.raft_port) + drop(a, node.raft_port, is_local_port=True)
            for p, a in ((p, p.process.container.address()) for p in peers)
        )
        return self._apply({node.process.container: rules})

    def cut_server(self, node):
        """Drops all incoming traffic to the listening port of `node`."""
        return self._apply(
            {node.process.container: f"add rule {link.TABLE} in tcp dport {node.port} counter name dropped drop\n"}
        )

    def delay(self, coordinators, delay_ms, jitter_ms):
        """Delays every Raft packet by delay_ms, plus or minus jitter_ms, in each direction."""
        for node in coordinators:
            argv = ["delay", str(node.raft_port), str(delay_ms), str(jitter_ms)]
            self.delays.append(self._run_in_namespace(node.process.container, argv, run=engine.helper))
        for helper in self.delays:
            wait_until(lambda h=helper: "delaying" in h.logs(), 15, "the delay to take effect")

    def counted(self, name="dropped"):
        return sum(
            json.loads(self._run_in_namespace(c, ["counters"]))[name]
            for c in self.partitioned.values()
            if c.is_running()
        )

    def heal(self):
        """Removes all partitions and delays. Returns the number of packets that were dropped or delayed."""
        count = 0
        running = [c for c in self.partitioned.values() if c.is_running()]
        with concurrent.futures.ThreadPoolExecutor(max_workers=4) as pool:
            count += sum(
                sum(json.loads(output).values())
                for output in pool.map(lambda c: self._run_in_namespace(c, ["heal"]), running)
            )
        self.partitioned.clear()
        while self.delays:
            helper = self.delays.pop()
            helper.stop()
            count += int(helper.logs().rsplit("delayed ", 1)[1])
            helper.remove()
        return count

    def connections_of(self, node):
        """Returns (local port, peer port) for each established TCP connection of `node`."""
        rows = [line.split() for line in node.process.container.run("cat", "/proc/1/net/tcp").split("\n")[1:] if line]
        return {tuple(int(end.rsplit(":", 1)[1], 16) for end in row[1:3]) for row in rows if row[3] == "01"}
