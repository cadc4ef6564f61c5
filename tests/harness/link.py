#!/usr/bin/env python3
"""Injects network faults in the current network namespace. Uses nftables to drop packets and NFQUEUE to delay them.

usage: link.py apply RULES   load nft rules and print the monotonic time (ns) at which they took effect
       link.py counters      print the counts of dropped packets as JSON
       link.py heal          print the counts and remove all drop rules
       link.py delay PORT[,PORT..] MS JITTER_MS
                             delay incoming TCP packets from or to these ports until SIGTERM;
                             prints `delaying` when active and `delayed N` on exit

NFQUEUE works without the kernel's traffic control modules. Packets are no longer delayed once this program exits."""
import collections
import ctypes
import json
import random
import select
import signal
import socket
import struct
import subprocess
import sys
import time

TABLE = "inet drill"
COUNTERS = ("dropped", "syns")
QUEUE = 77
QUEUE_PACKETS_MAX = 65536
NETLINK_NETFILTER, SUBSYSTEM_QUEUE = 12, 3
PACKET, VERDICT, CONFIG = 0, 1, 2  # nfnetlink_queue message types.
CONFIG_COMMAND, CONFIG_PARAMS, CONFIG_QUEUE_MAX = 1, 2, 3
PACKET_HEADER, VERDICT_HEADER = 1, 2  # nfnetlink_queue attribute types.
BIND, COPY_META, ACCEPT = 1, 1, 1
REQUEST = 1


def nft(text):
    done = subprocess.run(["nft", "-f", "-"], input=text, text=True, capture_output=True, check=False)
    if done.returncode != 0:
        raise SystemExit(f"nft: {done.stderr.strip()}")


def base():
    """Returns an idempotent nft script that creates the table, chains and counters."""
    return (
        f"add table {TABLE}\nadd chain {TABLE} out {{ type filter hook output priority 0 ; policy accept ; }}\n"
        f"add chain {TABLE} in {{ type filter hook input priority 0 ; policy accept ; }}\n"
        + "".join(f"add counter {TABLE} {name}\n" for name in COUNTERS)
    )


def apply(rules):
    nft(base() + rules)
    return time.monotonic_ns()


def counters():
    """Returns the packet count of each counter by name. All counts are zero if the table does not exist."""
    listed = subprocess.run(
        ["nft", "-j", "list", "counters", "table", *TABLE.split()], text=True, capture_output=True, check=False
    )
    if listed.returncode != 0:
        return dict.fromkeys(COUNTERS, 0)
    found = {
        e["counter"]["name"]: e["counter"]["packets"] for e in json.loads(listed.stdout)["nftables"] if "counter" in e
    }
    return {name: found.get(name, 0) for name in COUNTERS}


def heal():
    """Removes all drop rules and returns the final packet counts."""
    found = counters()
    nft(f"add table {TABLE}\ndelete table {TABLE}\n")
    return found


# Packet delay. The netlink protocol is defined in <linux/netfilter/nfnetlink_queue.h>.
def attribute(kind, content):
    padded = content + b"\0" * (-len(content) % 4)
    return struct.pack("=HH", 4 + len(content), kind) + padded


def message(kind, *attributes):
    body = struct.pack("!BBH", 0, 0, QUEUE) + b"".join(attributes)
    return struct.pack("=IHHII", 16 + len(body), SUBSYSTEM_QUEUE << 8 | kind, REQUEST, 0, 0) + body


def packet_ids(raw):
    """Yields the ids of the queued packets that a netlink datagram reports."""
    at = 0
    while at + 16 <= len(raw):
        length, kind = struct.unpack_from("=IH", raw, at)
        attr, end = at + 20, at + length
        while kind == SUBSYSTEM_QUEUE << 8 | PACKET and attr + 4 <= end:
            size, what = struct.unpack_from("=HH", raw, attr)
            if what & 0x7FFF == PACKET_HEADER:
                yield struct.unpack_from("!I", raw, attr + 4)[0]
                break
            attr += size + (-size % 4)
        at += length + (-length % 4)


class Delay:
    """Keeps packets in the kernel queue until their delay has passed. Jitter never reorders packets."""

    def __init__(self, delay_ms, jitter_ms):
        self.delay_ms, self.jitter_ms = delay_ms, jitter_ms
        self.waiting = collections.deque()  # (release time, packet id)
        self.count = 0
        self.is_stopping = False
        self.socket = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, NETLINK_NETFILTER)
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 22)
        self.socket.bind((0, 0))
        self.socket.send(message(CONFIG, attribute(CONFIG_COMMAND, struct.pack("!BxH", BIND, 0))))
        self.socket.send(message(CONFIG, attribute(CONFIG_PARAMS, struct.pack("!IB", 0, COPY_META))))
        self.socket.send(message(CONFIG, attribute(CONFIG_QUEUE_MAX, struct.pack("!I", QUEUE_PACKETS_MAX))))

    def hold(self, ids, now):
        for number in ids:
            due = now + (self.delay_ms + random.uniform(-self.jitter_ms, self.jitter_ms)) / 1000
            self.waiting.append((max(due, self.waiting[-1][0]) if self.waiting else due, number))
            self.count += 1

    def release(self, until):
        while self.waiting and self.waiting[0][0] <= until:
            _, number = self.waiting.popleft()
            self.socket.send(message(VERDICT, attribute(VERDICT_HEADER, struct.pack("!II", ACCEPT, number))))

    def run(self):
        while not self.is_stopping:
            pause = max(0.0, self.waiting[0][0] - time.monotonic()) if self.waiting else 0.2
            if select.select([self.socket], [], [], pause)[0]:
                try:
                    self.hold(packet_ids(self.socket.recv(1 << 16)), time.monotonic())
                except OSError:
                    pass  # The netlink receive buffer overflowed. Continue with the next datagram.
            self.release(time.monotonic())

    def drain(self):
        """Releases all queued packets. Call this after removing the NFQUEUE rules."""
        while select.select([self.socket], [], [], 0)[0]:
            self.hold(packet_ids(self.socket.recv(1 << 16)), 0)
        self.release(float("inf"))


def queue_rules(ports):
    rules = []
    for side in ("--dport", "--sport"):
        rules.append(
            [
                "INPUT",
                "-p",
                "tcp",
                "-m",
                "multiport",
                side + "s",
                ports,
                "-j",
                "NFQUEUE",
                "--queue-num",
                str(QUEUE),
                "--queue-bypass",
            ]
        )
    return rules


def delay(ports, delay_ms, jitter_ms):
    ctypes.CDLL("libc.so.6").prctl(1, signal.SIGTERM)
    line = Delay(delay_ms, jitter_ms)

    def end(*_):
        line.is_stopping = True

    signal.signal(signal.SIGTERM, end)
    for rule in queue_rules(ports):
        subprocess.run(["iptables", "-w", "-I", *rule], check=True)
    print("delaying", flush=True)
    try:
        line.run()
    finally:
        for rule in queue_rules(ports):
            subprocess.run(["iptables", "-w", "-D", *rule], check=False)
        line.drain()
    print(f"delayed {line.count}", flush=True)


def main():
    what = sys.argv[1]
    if what == "apply":
        print(apply(sys.argv[2]))
    elif what == "heal":
        print(json.dumps(heal()))
    elif what == "counters":
        print(json.dumps(counters()))
    elif what == "delay":
        delay(sys.argv[2], float(sys.argv[3]), float(sys.argv[4]))
    else:
        raise SystemExit(__doc__)


if __name__ == "__main__":
    main()
