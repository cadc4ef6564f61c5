"""The stateful workload: windows over numbered events in the pipeline g/p, and their expected results.

One lost or duplicated input shifts every later window, so the results can be compared exactly."""
import json

from .load import Sink
from .process import wait_until

RATE = 1000
LONG = 500
PROGRAM = f"""
stream In = SensorReading.from(mq, topic: "in/0")
stream Fives = In.window(5).aggregate(first: first(seq), seq: last(seq), sum: sum(seq)).to(mq, topic: "out/fives")
stream Long = In.window({LONG}, sliding: 5).aggregate(seq: last(seq), sum: sum(seq)).to(mq, topic: "out/long")
"""
SUMS = 'stream Sums = SensorReading.from(mq, topic: "in/0").emit(seq, sum: (prev(sum) ?? 0) + seq).to(mq, topic: "out/fives")\n'


class Results(Sink):
    """A Sink that also records the fields of each result in arrival order."""

    def __init__(self, port, **options):
        self.results = {"out/fives": [], "out/long": []}
        super().__init__(port, list(self.results), **options)

    def _on_message(self, client, data, message):
        fields = json.loads(message.payload)
        self.results[message.topic].append(
            {k: v for k, v in fields.items() if k in ("first", "seq", "sum", "_incomplete")}
        )
        super()._on_message(client, data, message)


def expected(events):
    fives = [{"first": at, "seq": at + 4, "sum": sum(range(at, at + 5))} for at in range(0, events - 4, 5)]
    long = [{"seq": end - 1, "sum": sum(range(end - LONG, end))} for end in range(LONG, events + 1, 5)]
    return {"out/fives": fives, "out/long": long}


def finish(source, results):
    """Stops publishing, waits for the remaining outputs and returns the expected results."""
    source.close()
    wanted = expected(source.sent)
    results.wait_distinct(sum(len(of_topic) for of_topic in wanted.values()))
    results.wait_quiet()
    results.close()
    return wanted


def deduplicated(results):
    """Removes duplicates from the results, keeping the first occurrence."""
    return {
        topic: [json.loads(r) for r in dict.fromkeys(json.dumps(r) for r in of_topic)]
        for topic, of_topic in results.items()
    }


def deduplicated_unless_exact(results, qos, broker):
    """Removes duplicates from the results, unless exactly-once delivery applies."""
    return results if qos == 2 and broker.has_qos_2 else deduplicated(results)


def differences(results, expected):
    """Returns a description of the mismatch for each topic whose results are not as expected."""
    found = []
    for topic, correct in expected.items():
        actual, correct = ([json.dumps(r) for r in of_topic] for of_topic in (results[topic], correct))
        at = next((i for i, (a, b) in enumerate(zip(actual, correct)) if a != b), min(len(actual), len(correct)))
        if actual != correct:
            found.append(
                f"{topic}: {len(set(correct) - set(actual))} missing, {len(actual) - len(set(actual))} repeated, {len(set(actual) - set(correct))} wrong; "
                f"result {at} is {actual[at:at + 2]}, not {correct[at:at + 2]}"
            )
    return found


def deploy(cluster, source=PROGRAM, params=None, **fields):
    cluster.add_mqtt_connector(**params or {})
    cluster.deploy("g", {"p": {"source": source, **fields}})


def placement_of(cluster):
    return cluster.placements()["g/p"]


def placement_field(cluster, field):
    return {name: placement[field] for name, placement in cluster.placements_of("g").items()}


def wait_moved(cluster, old):
    wait_until(
        lambda: placement_of(cluster)[1] == "Running" and placement_of(cluster)[0] != old,
        30,
        f"the pipeline to leave {old}",
    )


def cut_power(journal):
    """Simulates a power failure by changing the boot id in the journal's preamble."""
    content = bytearray(journal.read_bytes())
    content[16:52] = b"0" * 36
    journal.write_bytes(content)


def standby(cluster, name="p"):
    return placement_field(cluster, "standby")[name]


def wait_in_sync(cluster, name="p"):
    """Waits until the pipeline has an in-sync standby, and returns the standby's worker id."""
    return wait_until(
        lambda: (info := standby(cluster, name) or {}).get("in_sync") and info["worker_id"], 30, "an in-sync standby"
    )


def with_state_dirs(cluster, folder):
    """Gives each worker its own state directory."""
    for worker in cluster.workers:
        worker.flags += ["--state-dir", folder / worker.id]
    return cluster


def pair(cluster):
    standby = wait_in_sync(cluster)
    return cluster.worker(placement_of(cluster)[0]), cluster.worker(standby)
