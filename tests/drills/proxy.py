"""Fault-injecting proxies that are placed in front of a coordinator.

Proxy can block WebSocket upgrades, as some middleboxes do. Shuffler delays, duplicates and reorders messages."""
import asyncio
import json
import random
import re
import threading

from tests.harness.process import free_port

HEAD_BYTES_MAX = 65536
TLS_HANDSHAKE = b"\x16"  # The first byte of a call between coordinators, which is forwarded unchanged.


class Proxy:
    """Listens on `port` and forwards all connections to the local port `target`."""

    def __init__(self, target):
        self.target = target
        self.port = free_port()
        self.url = f"http://127.0.0.1:{self.port}"
        self.is_upgrade_blocked = False
        self.refused = 0  # Number of blocked upgrades.
        self._sockets = set()  # The tasks that serve open WebSocket connections.
        self._loop = asyncio.new_event_loop()
        self._ready = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)

    def start(self):
        self._thread.start()
        self._ready.wait()
        return self

    def stop(self):
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join(5)

    def block_upgrades(self):
        """Block new WebSocket upgrades and close the open WebSocket connections."""
        self.is_upgrade_blocked = True
        self._loop.call_soon_threadsafe(lambda: [task.cancel() for task in self._sockets])

    def allow_upgrades(self):
        self.is_upgrade_blocked = False

    def _run(self):
        asyncio.set_event_loop(self._loop)
        self._loop.run_until_complete(asyncio.start_server(self._serve, "127.0.0.1", self.port, limit=HEAD_BYTES_MAX))
        self._ready.set()
        self._loop.run_forever()

    async def _serve(self, reader, writer):
        to = None
        try:
            head = await reader.readexactly(1)
            if head != TLS_HANDSHAKE:
                head += await reader.readuntil(b"\r\n\r\n")
            is_upgrade = re.search(rb"\r\nupgrade: *websocket", head, re.IGNORECASE) is not None
            from_target, to = await asyncio.open_connection("127.0.0.1", self.target)
            # Check the flag after connecting, so that a concurrent block_upgrades() does not miss this connection.
            is_socket = is_upgrade and not self.is_upgrade_blocked
            if is_upgrade and not is_socket:
                self.refused += 1
                head = re.sub(rb"\r\n(upgrade|connection):[^\r]*", b"", head, flags=re.IGNORECASE)
            to.write(head)
            await self._pass_all(reader, writer, from_target, to, is_socket)
        except (OSError, asyncio.IncompleteReadError, asyncio.LimitOverrunError, asyncio.CancelledError):
            pass
        finally:
            for end in (writer, to):
                if end:
                    end.transport.abort()

    async def _pass_all(self, reader, writer, from_target, to, is_socket):
        if is_socket:
            self._sockets.add(asyncio.current_task())
        try:
            await asyncio.gather(
                self.pump(reader, to, "up", is_socket), self.pump(from_target, writer, "down", is_socket)
            )
        finally:
            self._sockets.discard(asyncio.current_task())

    async def pump(self, reader, writer, direction, is_socket):
        """Copy one direction of a connection. Raise an error at end of stream, which closes both directions."""
        while data := await reader.read(65536):
            writer.write(data)
            await writer.drain()
        raise ConnectionResetError(direction)


def behind_proxies(cluster, make=Proxy):
    """Start a proxy for each coordinator and route workers and peers through it. Return the proxies.

    Call this before starting the cluster."""
    proxies = [make(coordinator.port).start() for coordinator in cluster.coordinators]
    for coordinator, proxy in zip(cluster.coordinators, proxies):
        coordinator.flags += ["--advertise-address", proxy.url]
    for worker in cluster.workers:
        worker.home = proxies[cluster.coordinators.index(worker.home)]
    return proxies


def mask_payload(payload, key):
    return bytes(b ^ key[i & 3] for i, b in enumerate(payload))


async def read_frame(reader):
    """Read one WebSocket frame. Return (first byte, unmasked payload)."""
    first, second = await reader.readexactly(2)
    length = second & 127
    if length >= 126:
        length = int.from_bytes(await reader.readexactly(2 if length == 126 else 8), "big")
    key = await reader.readexactly(4) if second & 128 else None
    payload = await reader.readexactly(length)
    return first, mask_payload(payload, key) if key else payload


def frame_bytes(first, payload, is_masked):
    length = len(payload)
    head = (
        bytes([length])
        if length < 126
        else b"\x7e" + length.to_bytes(2, "big")
        if length < 65536
        else b"\x7f" + length.to_bytes(8, "big")
    )
    head = bytes([first, head[0] | (128 if is_masked else 0)]) + head[1:]
    # An all-zero masking key leaves the payload unchanged.
    return head + b"\0\0\0\0" + payload if is_masked else head + payload


class Shuffler(Proxy):
    """Delays each WebSocket text message by a random time and duplicates some, so that messages are reordered.

    New REST connections are delayed too. The ORDERED message types open or close a session and are never delayed."""

    DELAY_S = 2.0
    DUPLICATE_PROBABILITY = 0.2
    ORDERED = ("Identify", "IdentifyAck", "Bye", "Error")

    def __init__(self, target):
        super().__init__(target)
        self.random = random.Random(target)
        self.is_on = False
        self.counts = {"messages": 0, "delayed": 0, "duplicated": 0, "reordered": 0, "requests": 0}
        self.queued_max = 0

    def delay_s(self):
        """Return a random delay of up to DELAY_S, biased toward short delays."""
        return self.DELAY_S * self.random.random() ** 3

    async def _pass_all(self, reader, writer, from_target, to, is_socket):
        if not is_socket:
            if self.is_on:
                self.counts["requests"] += 1
                # Use a shorter delay, because requests between coordinators also take this path.
                await asyncio.sleep(self.delay_s() / 4)
            await super()._pass_all(reader, writer, from_target, to, False)
            return
        head = await from_target.readuntil(b"\r\n\r\n")
        writer.write(head)
        await super()._pass_all(reader, writer, from_target, to, True)

    async def pump(self, reader, writer, direction, is_socket):
        if not is_socket:
            await super().pump(reader, writer, direction, False)
            return
        tasks, arrived, delivered = set(), 0, []

        async def deliver(number, data, after_s):
            await asyncio.sleep(after_s)
            self.counts["reordered"] += bool(delivered) and delivered[-1] > number
            delivered[:] = [number]
            writer.write(data)

        try:
            while True:
                first, payload = await read_frame(reader)
                data = frame_bytes(first, payload, direction == "up")
                kind = json.loads(payload).get("type") if first & 15 == 1 else None
                arrived += 1
                self.counts["messages"] += 1
                if not self.is_on or kind is None or kind in self.ORDERED:
                    writer.write(data)
                    continue
                for copy in range(1 + (self.random.random() < self.DUPLICATE_PROBABILITY)):
                    self.counts["duplicated" if copy else "delayed"] += 1
                    task = asyncio.ensure_future(deliver(arrived, data, self.delay_s()))
                    tasks.add(task)
                    task.add_done_callback(tasks.discard)
                self.queued_max = max(self.queued_max, len(tasks))
        finally:
            for task in tasks:
                task.cancel()
