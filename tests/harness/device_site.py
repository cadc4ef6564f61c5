"""`DeviceSite` runs one program as a lone rule and twice in a shared feed, and interrupts their inputs.

The devices have their own Mosquitto with default settings, which the connector `plant` reaches through an emulator.
The results go to the cluster's broker at QoS 2, so a fault of the devices' broker neither loses nor repeats them."""
import collections
import contextlib
import itertools
import threading
import time

from .broker import Broker
from .broker_emulator import Emulator
from .cluster import Cluster
from .devices import Device
from .process import WaitTimeout, wait_until
from .site import Site
from .stateful import with_state_dirs

RULES = LONE, FIRST, SECOND = "lone", "first", "second"


def output(key, value, is_retained="false"):
    """Returns the sink of a stream. Each argument is an expression."""
    return f'.to(mq, topic: "out/NAME", qos: 2, payload: [{key}, {value}, {is_retained}])\n'


# These streams publish each input on state/KEY, and the transitions of the alarm for will/KEY.
STATES = 'stream States = State.from(plant, topic: "state/+")' + output("topic(1)", "n", "is_retained()")
ALARMS = (
    'stream Offline = Will.from(plant, topic: "will/+", format: "value").partition_by(topic(1))'
    '.alarm(when: value == "Offline")' + output("key", "transition")
)


class DeviceSite(Site):
    """Each result has a key and a value. `stored[rule]` lists the keys of the results for which is_retained() was true."""

    def __init__(self, cluster, broker, proxy):
        super().__init__(cluster)
        self.broker, self.proxy, self.rules = broker, proxy, ()
        self.numbers = itertools.count(1)
        self.values = collections.defaultdict(lambda: collections.defaultdict(list))  # rule -> key -> unchecked values
        self.stored = collections.defaultdict(list)
        self.witnesses, self.flows = [], set()

    def start_rules(self, program=STATES + ALARMS, rules=RULES):
        """A rule that is deployed alone stays alone, and later rules share a new feed. The program must include STATES."""
        self.rules = rules
        sources = {name: program.replace("NAME", name) for name in rules}
        self.deploy(**{LONE: sources[LONE]})
        if len(rules) > 1:
            self.put_group(sources).require_success()
            self.wait_group()
            self.cluster.wait_standbys("g")
            lone, first, second = (self.placement(name)["feed_id"] for name in RULES)
            assert lone != first == second

    # ---- Inputs ----

    def device(self):
        return Device(self.broker.port)

    def transmit(self, topic, *payloads, **options):
        """The default is a retained message at QoS 0."""
        with self.device() as device:
            device.publish([(topic, payload) for payload in payloads], **options)

    def report(self, key, *numbers, **options):
        self.transmit(f"state/{key}", *({"n": number} for number in numbers), **options)

    def report_all(self, keys, number):
        with self.device() as device:
            device.publish((f"state/{key}", {"n": number}) for key in keys)

    def online(self, key, **options):
        self.transmit(f"will/{key}", "Online", **options)

    def offline(self, key, qos=1):
        """Publishes what the broker would publish as the will of a device."""
        self.transmit(f"will/{key}", "Offline", qos=qos)

    @contextlib.contextmanager
    def flow(self, send, key, interval_s=0.01):
        """Calls send(device, number) from a thread until the block ends, and yields the list of the numbers so far.
        check() ignores the results with this key meanwhile."""

        def run():
            with self.device() as device:
                while not stopped.wait(interval_s):
                    send(device, len(sent))
                    sent.append(len(sent))

        sent, stopped, thread = [], threading.Event(), threading.Thread(target=run)
        self.flows.add(key)
        thread.start()
        try:
            yield sent
        finally:
            stopped.set()
            thread.join()
            self.flows.remove(key)

    def readings(self, key, **options):
        """Returns a flow of numbered states."""
        return self.flow(lambda device, n: device.publish([(f"state/{key}", {"n": n})], **options), key)

    @contextlib.contextmanager
    def on_requests(self, action):
        """Calls action(link, kind, body) between each SUBSCRIBE or UNSUBSCRIBE of a source and its next packet."""
        previous = self.proxy.after_request
        self.proxy.after_request = lambda link, *request: link.is_persistent and action(link, *request)
        try:
            yield
        finally:
            self.proxy.after_request = previous

    # ---- Results ----

    def unchecked(self, rule):
        """Returns a map from key to the values that no check has consumed."""
        while self.results[rule]:
            key, value, is_retained = self.results[rule].pop(0)
            self.values[rule][key].append(value)
            if is_retained:
                self.stored[rule].append(key)
        return self.values[rule]

    def wait_values(self, key, is_complete=bool):
        what = f"the results with the key {key}"
        wait_until(lambda: all(is_complete(self.unchecked(rule).get(key, [])) for rule in self.rules), what=what)

    def sync(self):
        """Waits until each rule has processed a new live input."""
        number = next(self.numbers)
        self.report("sync", number, qos=1, retain=False)
        self.wait_values("sync", lambda values: number in values)

    def check(self, expected=None, **own):
        """Expects exactly these results since the last check, as a map from key to values. A keyword argument replaces
        the map for the rule of that name."""
        witnesses, self.witnesses = {"witness": self.witnesses} if self.witnesses else {}, []
        wanted = {rule: {**own.get(rule, expected or {}), **witnesses} for rule in self.rules}

        def has_arrived(rule):
            found = self.unchecked(rule)
            return all(len(found.get(key, ())) >= len(values) for key, values in wanted[rule].items())

        with contextlib.suppress(WaitTimeout):  # The comparison reports what is missing.
            wait_until(lambda: all(map(has_arrived, self.rules)))
        self.sync()
        wrong = []
        for rule in self.rules:
            for key in sorted({*self.values[rule], *wanted[rule]} - self.flows):
                found, values = self.values[rule].pop(key, []), wanted[rule].get(key, [])
                if found != values and key != "sync":
                    wrong.append(f"{rule}, key {key}: expected {values}, found {found}")
        fallbacks = [name for name, version in self.proxy.connects if version != 5 and "-probe" not in name]
        assert not wrong, "\n".join([f"{len(wrong)} differences; MQTT 3.1.1 clients: {fallbacks}", *wrong[:20]])

    def loaders(self):
        """Returns the open connections that fetch retained messages."""
        return [link for link in list(self.proxy.links) if link.client_id.endswith("-load")]

    def wait_loads(self):
        """A load waits 16 s for late messages. It can reconnect, so one poll without a connection is not enough."""
        wait_until(lambda: not self.loaders() and not (time.sleep(0.5) or self.loaders()), 90, "the end of all loads")

    # ---- Outages. The rules miss the messages at QoS 0 that a test publishes in the `with` block. ----

    @contextlib.contextmanager
    def outage(self, fault):
        """Also changes a retained state, which the next check expects. Its result shows that a rule has compared the
        retained messages, so that the check can prove the absence of other results."""
        with fault(self):
            yield
            self.witnesses.append(next(self.numbers))
            self.report("witness", self.witnesses[-1])

    def start_workers(self, workers):
        for worker in workers:
            worker.start()
        self.cluster.wait_recovered()


@contextlib.contextmanager
def restart(site):
    """Stops the coordinator first, so that no pipeline moves."""
    site.cluster.wait_standbys("g")
    (coordinator,), workers = site.cluster.coordinators, site.cluster.workers
    coordinator.process.terminate()
    for worker in workers:
        worker.process.child.terminate()
    assert [worker.process.wait(60) for worker in workers] == [0] * len(workers)
    yield
    coordinator.start()
    site.start_workers(workers)


@contextlib.contextmanager
def kill(site):
    site.cluster.wait_standbys("g")
    for worker in site.cluster.workers:
        worker.process.freeze()
    for worker in site.cluster.workers:
        worker.kill()
    yield
    site.start_workers(site.cluster.workers)


@contextlib.contextmanager
def failover(site):
    def primaries():
        return {site.placement(rule)["worker_id"] for rule in site.rules}

    site.cluster.wait_standbys("g")
    if len(primaries()) > 1:
        site.fail_over(LONE)
        site.cluster.wait_recovered()
        site.cluster.wait_standbys("g")
    (primary,) = map(site.cluster.worker, primaries())
    primary.process.freeze()
    yield
    primary.kill()
    wait_until(lambda: not primaries() & {None, primary.id}, what="a takeover")
    site.start_workers([primary])


@contextlib.contextmanager
def disconnect(site):
    site.proxy.is_down = True
    site.proxy.disconnect_all()
    try:
        yield
    finally:
        site.proxy.is_down = False


@contextlib.contextmanager
def broker_restart(site):
    with disconnect(site):
        site.broker.restart()
        yield


@contextlib.contextmanager
def empty_broker(site):
    """Restarts the broker without persistence."""
    with disconnect(site):
        site.broker.restart_empty()
        yield


@contextlib.contextmanager
def lost_session(site):
    with disconnect(site):
        for client_id in dict(site.proxy.connects):
            with Device(site.broker.port, client_id):  # A clean session replaces the stored one.
                pass
        yield


@contextlib.contextmanager
def device_site(folder, binary=None, broker_extra="", port=None, worker_flags=(), **connector):
    """Yields a DeviceSite without rules. `port` selects another listener of the devices' broker for the connector."""
    cluster = with_state_dirs(Cluster(coordinators=1, workers=2, worker_flags=worker_flags), folder)
    for node in cluster.nodes():
        node.binary = binary or node.binary
    broker = Broker(folder, extra=broker_extra, name="plant", is_stock=True)
    with contextlib.ExitStack() as stack:
        stack.callback(broker.stop)
        proxy = stack.enter_context(Emulator(port or broker.port))
        broker.start()
        stack.enter_context(cluster)
        cluster.add_mqtt_connector()
        cluster.add_mqtt_connector("plant", port=str(proxy.port), **connector)
        yield stack.enter_context(DeviceSite(cluster, broker, proxy))
        assert not [line for worker in cluster.workers for line in worker.process.lines if "diverged" in line]
