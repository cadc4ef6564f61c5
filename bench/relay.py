"""Measures the throughput and added latency of the MQTT data path on one machine.

- Throughput and CPU time per message of a minimal relay, perun, perun with the Paho client, and a plain Paho relay. The
  minimal relay shows the limit of one broker connection.
- Added latency at 5,000 events per second, and at 100 per second with Mosquitto's default settings.
- Throughput against a stub broker, where perun is the bottleneck.
- Overhead of `perun trace`."""
import json
import os
import pathlib
import re
import subprocess
import tempfile
import threading
import time

from bench.cluster import quantile
from tests.harness.ledger import Load
from tests.harness.cluster import Broker, Cluster, binary
from tests.harness.process import Process
from tests.harness.run_process import RunProcess

PAYLOAD_BYTES = 150
AHEAD = {0: 5000, 1: 1000}
LATENCY_RATE = 5000
STOCK_RATE = 100  # Events per second. A low rate exposes delays caused by Nagle's algorithm.
TICKS = os.sysconf("SC_CLK_TCK")
# Minimum messages per CPU second, by QoS. QoS 2 may cost 1.6 times as much as QoS 1.
GATES_PER_CORE = {0: 800_000, 1: 400_000, 2: 250_000}


def build_tool(name):
    path = pathlib.Path(binary()).with_name(name)
    subprocess.run(["cmake", "--build", str(path.parent), "--target", name], check=True, capture_output=True)
    return path


def cpu_seconds(process):
    pid = process.worker_pid if isinstance(process, RunProcess) else process.pid
    with open(f"/proc/{pid}/stat", encoding="ascii") as file:
        fields = file.read().rsplit(")", 1)[1].split()
    return (int(fields[11]) + int(fields[12])) / TICKS


def program(port, qos, client=None):
    extra = f', client: "{client}"' if client else ""
    return (
        f'connector mq = mqtt(host: "127.0.0.1", port: {port}, qos: {qos}{extra})\n'
        f'stream Out = SensorReading.from(mq, topic: "in/0").where(temperature > 0.0).to(mq, topic: "out/0")\n'
    )


class Perun(RunProcess):
    """A `perun run` process for the given program text. It writes no journal, and has no queues unless it needs them."""

    def __init__(self, directory, name, text):
        folder = pathlib.Path(tempfile.mkdtemp(dir=directory))
        settings = {"state": {"disk": "off"}} if "qos: 2" in text else {"feed": "none"}
        (folder / "g.json").write_text(
            json.dumps({"name": "g", "pipelines": [{"name": "p", "source": text, **settings}]})
        )
        super().__init__(folder, "g.json", name=name)

    def wait_ready(self):
        self.wait_line("created, running", 15)


class Relay(Process):
    def wait_ready(self):
        self.wait_line("ready", 15)


def relays(directory):
    """Returns a factory for each relay, by name. A factory takes a port and a QoS and returns a process."""
    paho, raw = build_tool("bench_relay_paho"), build_tool("bench_relay")
    return {
        "raw_relay": lambda port, qos: Relay("raw", [raw, "relay", port, qos, "in/0", "out/0"], directory),
        "perun": lambda port, qos: Perun(directory, "perun", program(port, qos)),
        "perun_paho": lambda port, qos: Perun(directory, "perun_paho", program(port, qos, "paho")),
        "paho_loop": lambda port, qos: Relay("paho", [paho, port, qos, "in/0", "out/0"], directory),
    }


def received(load):
    load.read()
    return len(load.arrivals[0])


def throughput(directory, name, make, qos, seconds):
    """Measures one relay. Each measurement starts a new broker and relay, so that earlier runs cannot affect it."""
    clock = threading.Event()
    broker = Broker(directory, name=f"broker-{name}-{qos}").start()
    relay = make(broker.port, qos).start()
    relay.wait_ready()
    load = Load(
        directory,
        broker.port,
        topics=1,
        name=f"load-{name}-{qos}",
        options=["--qos", qos, "--ahead", AHEAD[qos], "--payload", PAYLOAD_BYTES],
    ).start()
    load.rate(10_000_000)
    clock.wait(1.0)
    count, started, relay_cpu, broker_cpu = (
        received(load),
        time.monotonic(),
        cpu_seconds(relay),
        cpu_seconds(broker.process),
    )
    clock.wait(seconds)
    relay_cpu, broker_cpu = cpu_seconds(relay) - relay_cpu, cpu_seconds(broker.process) - broker_cpu
    elapsed = time.monotonic() - started
    count = received(load) - count
    for process in (load, relay):
        process.stop()
    broker.stop()
    assert count > 0, f"{name}: no messages were relayed; last output: {relay.lines[-3:]}"
    prefix = f"qos{qos}.{name}"
    return [
        {"name": f"{prefix}.messages_s", "value": count / elapsed, "unit": "1/s", "n": count},
        {"name": f"{prefix}.relay_cpu_us", "value": relay_cpu / count * 1e6, "unit": "us", "n": count},
        {"name": f"{prefix}.broker_cpu_us", "value": broker_cpu / count * 1e6, "unit": "us", "n": count},
        {
            "name": f"{prefix}.relay_share_of_broker_cpu",
            "value": relay_cpu / max(broker_cpu, 1e-9),
            "unit": "",
            "n": count,
            "gate": 0.5 if name == "perun" else None,
        },
    ]


def latencies(load, include):
    """Returns the latencies in microseconds of the events for which include(seq) is true."""
    load.read()
    return [(ns - load.sent_times[seq]) / 1000 for ns, seq in load.arrivals[0] if include(seq)]


def stock_broker(directory, name):
    """Returns a Mosquitto broker that allows anonymous clients and otherwise uses defaults, including Nagle's
    algorithm."""
    broker = Broker(directory, name=name)
    broker.config.write_text(f"listener {broker.port} 127.0.0.1\nallow_anonymous true\nlog_dest stderr\n")
    return broker


def latency(
    directory,
    seconds,
    rate=LATENCY_RATE,
    prefix="latency",
    make_broker=lambda directory, name: Broker(directory, name=name),
    gates=(150, 2000),
):
    """Measures the latency that perun adds, compared with a direct subscription on a separate broker."""
    rows, samples = [], {}
    for name, into, out in (("direct", "in/", "in/"), ("through_perun", "in/", "out/")):
        broker = make_broker(directory, f"broker-{prefix}-{name}").start()
        processes = (
            [] if name == "direct" else [Perun(directory, f"perun-{prefix}-{name}", program(broker.port, 1)).start()]
        )
        for perun in processes:
            perun.wait_ready()
        load = Load(directory, broker.port, topics=1, into=into, out=out, name=f"load-{prefix}-{name}").start()
        load.rate(rate)
        load.wait_sent(int(rate * seconds), seconds * 3 + 10)
        samples[name] = latencies(load, lambda seq, load=load: seq >= rate * seconds / 4 and load.is_hot(seq))
        for process in (load, *processes, broker):
            process.stop()
        rows += [
            {
                "name": f"{prefix}.{name}_us.{label}",
                "value": quantile(samples[name], q),
                "unit": "us",
                "n": len(samples[name]),
            }
            for label, q in (("p50", 0.5), ("p99", 0.99))
        ]
    for label, q, gate in (("p50", 0.5, gates[0]), ("p99", 0.99, gates[1])):
        rows.append(
            {
                "name": f"{prefix}.added_us.{label}",
                "value": quantile(samples["through_perun"], q) - quantile(samples["direct"], q),
                "unit": "us",
                "n": len(samples["through_perun"]),
                "gate": gate,
            }
        )
    return rows


def stub_program(ports, qos, inflight):
    """Returns a program with one connector and one stream per broker."""
    extra = f", inflight: {inflight}" if inflight else ""
    return "".join(
        f'connector mq{i} = mqtt(host: "127.0.0.1", port: {port}, qos: {qos}{extra})\n'
        f'stream Out{i} = SensorReading.from(mq{i}, topic: "in/0").where(temperature > 50.0).to(mq{i}, topic: "out/0")\n'
        for i, port in enumerate(ports)
    )


def against_stub(directory, qos, count, name="", inflight=None, brokers=1, style=(), inputs=None):
    """Measures one worker's throughput against stub brokers, with a filter that passes half of the messages.

    At QoS 1, the worker waits for the broker after every `inflight` messages. With a small value, the core goes
    idle during that wait, so the result includes the wakeup cost. Several brokers keep the core busy. `inputs` sets the
    QoS of the inputs if it differs from the program's QoS."""
    prefix = f"stub.qos{qos}{name}"
    stubs = [
        Process(
            f"{prefix}-{i}",
            [build_tool("bench_relay"), "stub", qos if inputs is None else inputs, count // brokers, *style],
            directory,
        ).start()
        for i in range(brokers)
    ]
    ports = [int(stub.wait_line("port=", 5).split("=")[1]) for stub in stubs]
    perun = Perun(directory, f"perun-{prefix}", stub_program(ports, qos, inflight)).start()
    lines = [stub.wait_line("seconds=", 120) for stub in stubs]
    cpu = cpu_seconds(perun)
    for process in (perun, *stubs):
        process.stop()
    seconds, out = max(float(line.rsplit("=", 1)[1]) for line in lines), sum(
        int(line.split("out=")[1].split()[0]) for line in lines
    )
    assert out >= count // 2, lines
    return [
        {"name": f"{prefix}.messages_in_s", "value": count / seconds, "unit": "1/s", "n": count},
        {"name": f"{prefix}.perun_cpu_us_per_message", "value": cpu / count * 1e6, "unit": "us", "n": count},
        {
            "name": f"{prefix}.messages_in_s_per_core",
            "value": count / cpu,
            "unit": "1/s",
            "n": count,
            "gate_minimum": None if style else GATES_PER_CORE[qos],
        },
    ]


def exactly_once(rows, count):
    cpu = {row["name"].removesuffix(".perun_cpu_us_per_message"): row["value"] for row in rows}
    return [
        {"name": f"{name}.cpu_to_qos1", "value": cpu[name] / cpu["stub.qos1"], "unit": "", "n": count, "gate": 1.6}
        for name in ("stub.qos2", "stub.qos2_inputs_1")
    ]


# Extra operators for the trace benchmarks. Tracing a stateful pipeline copies state for each sampled input.
TRACED = {"filter": "", "state": ".partition_by(seq % 5000).changed(seq)"}


def instructions(name, count, is_traced):
    """Returns the number of instructions that the pipeline's thread executes for `count` inputs."""
    with Cluster(coordinators=1, workers=1, broker=False) as cluster:
        worker = cluster.workers[0]
        worker.process.stop()
        worker.prefix = [
            "valgrind",
            "-q",
            "--tool=callgrind",
            "--separate-threads=yes",
            f"--callgrind-out-file={cluster.folder}/counted",
        ]
        worker.start()
        cluster.wait_workers_ready()
        stub = Process("stub", [build_tool("bench_relay"), "stub", 1, count], cluster.folder).start()
        source = stub_program([int(stub.wait_line("port=", 5).split("=")[1])], 1, 100).replace(
            ".to(", TRACED[name] + ".to("
        )
        assert (
            cluster.api().put("pipeline-groups/g?wait=0", {"pipelines": [{"name": "p", "source": source}]}).status
            == 201
        )
        trace = Process("trace", [binary(), "trace", "g", "--server", cluster.peer_urls[0]], cluster.folder)
        if is_traced:
            trace.start().wait_line("in/0", 60)
        stub.wait_line("seconds=", 600)
        trace.stop()
        stub.stop()
        worker.process.terminate(60)
        profiles = [path.read_text() for path in cluster.folder.glob("counted-*")]
        return max(
            int(re.search(r"^totals: (\d+)", text, re.M)[1]) for text in profiles if "channel_on_message" in text
        )


def tracing(name, count):
    """Measures the overhead of tracing in instructions, because timing noise would hide a few percent.

    The result is an upper bound. Valgrind lowers the input rate, but the number of traced inputs per second is
    unchanged."""
    plain, traced = (instructions(name, count, is_traced) for is_traced in (False, True))
    return [
        {"name": f"trace.{name}.instructions_per_message", "value": plain / count, "unit": "1", "n": count},
        {
            "name": f"trace.{name}.more_while_traced",
            "value": (traced / plain - 1) * 100,
            "unit": "%",
            "n": count,
            "gate": 3,
        },
    ]


def run(quick):
    rows, seconds = [], 2.0 if quick else 8.0
    with tempfile.TemporaryDirectory(prefix="perun-") as directory:
        for qos in (0, 1):
            for name, make in relays(directory).items():
                print(f"  QoS {qos}: {name}", flush=True)
                rows += throughput(directory, name, make, qos, seconds)
        print("  added latency", flush=True)
        rows += latency(directory, seconds)
        rows += latency(directory, seconds, STOCK_RATE, "latency_stock", stock_broker, (1000, 10000))
        count = 200_000 if quick else 2_000_000
        print("  stub brokers", flush=True)
        rows += (
            against_stub(directory, 0, count)
            + against_stub(directory, 1, count)
            + against_stub(directory, 1, count, "_brokers_4", brokers=4)
        )
        rows += against_stub(directory, 2, count) + against_stub(directory, 2, count, "_inputs_1", inputs=1)
        rows += exactly_once(rows, count)
        rows += against_stub(directory, 1, count, "_inflight_100", inflight=100) + against_stub(
            directory, 1, count // 4, "_each", style=["each"]
        )
    print("  trace overhead", flush=True)
    for name in TRACED:
        rows += tracing(name, 200_000 if quick else 1_000_000)
    return rows
