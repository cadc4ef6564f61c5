"""The TCP sockets of this network namespace, as the kernel has them: what `ss` shows."""
import collections
import re
import subprocess

Socket = collections.namedtuple("Socket", "state unread_bytes unsent_bytes local_port peer_port pids")      # unsent: or not yet acknowledged


def sockets(*options):
    """Those that ss chooses by these options, or by a filter of ports: one of states takes that column away. `pids` is empty without -p."""
    def port(end):
        return int(end.rsplit(":", 1)[1].replace("*", "0"))

    def parse(line):
        state, unread, unsent, local, peer, *_ = line.split()
        return Socket(state, int(unread), int(unsent), port(local), port(peer), {int(pid) for pid in re.findall(r"\bpid=(\d+)", line)})
    return [parse(line) for line in subprocess.run(["ss", "-Htn", *options], capture_output=True, text=True, check=True).stdout.splitlines()]


def connections(pid, *options):
    """(local port, peer port) of the sockets of a process."""
    return {(one.local_port, one.peer_port) for one in sockets("-p", *options) if pid in one.pids}
