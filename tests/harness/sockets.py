"""Lists the TCP sockets of the current network namespace, using `ss`."""
import collections
import re
import subprocess

# unsent_bytes includes bytes that were sent but not yet acknowledged.
Socket = collections.namedtuple("Socket", "state unread_bytes unsent_bytes local_port peer_port pids")


def sockets(*options):
    """Return the sockets selected by these `ss` options or port filters. `pids` is empty without -p.

    Do not filter by state, because `ss` then omits the state column."""

    def port(end):
        return int(end.rsplit(":", 1)[1].replace("*", "0"))

    def parse(line):
        state, unread, unsent, local, peer, *_ = line.split()
        return Socket(
            state,
            int(unread),
            int(unsent),
            port(local),
            port(peer),
            {int(pid) for pid in re.findall(r"\bpid=(\d+)", line)},
        )

    return [
        parse(line)
        for line in subprocess.run(
            ["ss", "-Htn", *options], capture_output=True, text=True, check=True
        ).stdout.splitlines()
    ]


def connections(pid, *options):
    """Return (local port, peer port) for each socket of a process."""
    return {(one.local_port, one.peer_port) for one in sockets("-p", *options) if pid in one.pids}
