"""Tests lookup tables and topic keys with a real broker. PERUN_TABLE_ROWS sets the size of the large table."""
import json
import os
import subprocess

import pytest

from tests.harness.cluster import Broker, Cluster, binary
from tests.harness.load import new_client
from tests.harness.process import free_port, wait_until
from tests.harness.run_process import start_program

ROWS = int(os.environ.get("PERUN_TABLE_ROWS", "3000"))
RETAINED = 'stream Limits = Limit.from(mq, topic: "limit/+")\n'
RULE = """stream Out = Level.from(mq, topic: "level/+").lookup(Limits, tank)
    .to(mq, topic: "out", payload: [tank, Limits.%s])
"""


class Devices:
    """Publishes inputs and collects the outputs."""

    def __init__(self, broker):
        self.outputs = []
        self.client = new_client("devices")
        self.client.on_message = lambda _client, _data, message: self.outputs.append(json.loads(message.payload))
        self.client.connect("127.0.0.1", broker.port)
        self.client.loop_start()
        self.client.subscribe("out", 1)

    def publish(self, topic, payload, retain=False):
        self.client.publish(topic, "" if payload is None else json.dumps(payload), 1, retain).wait_for_publish()

    def retain_rows(self, count):
        for tank in range(count):
            self.client.publish(f"limit/{tank}", json.dumps({"tank": tank, "high": tank + 1, "low": -tank}), 0, True)
        self.publish("sync", {})

    def take(self, count):
        wait_until(lambda: len(self.outputs) >= count, 60, f"{count} outputs")
        outputs, self.outputs = self.outputs, []
        return sorted(outputs)

    def look_up(self, *tanks):
        for tank in tanks:
            self.publish(f"level/d{tank}", {"tank": tank})
        return [value for _, value in self.take(len(tanks))]


@pytest.fixture
def plant():
    with Cluster(coordinators=1, workers=2) as cluster:
        cluster.add_mqtt_connector()
        devices = Devices(cluster.broker)
        yield cluster, devices
        devices.client.loop_stop()


def deploy(cluster, source, **fields):
    spec = {"name": "g", "pipelines": [{"name": "p", "source": source, **fields}]}
    cluster.api().put("pipeline-groups/g?wait=9&allow_duplicates=true", spec).require_success()


def loads(cluster):
    return [line for worker in cluster.workers for line in worker.process.lines if "table_loaded" in line]


def test_a_table_survives_edits_and_a_takeover_during_loading(plant):
    cluster, devices = plant
    devices.retain_rows(ROWS)
    deploy(cluster, RETAINED + RULE % "high")
    assert devices.look_up(0, ROWS - 1) == [1, ROWS]
    devices.publish("limit/1", None, retain=True)
    devices.publish("limit/extra", {"tank": ROWS, "low": 5})
    deploy(cluster, RETAINED + RULE.replace("Out", "Renamed") % "low")
    assert devices.look_up(1, 2, ROWS) == [None, -2, 5]
    assert [f" rows={ROWS} " in line for line in loads(cluster)] == [True]

    deploy(cluster, RETAINED + "    .where(tank != 2)\n" + RULE % "low")

    def placement():
        return cluster.api().get("pipelines/g/p").json

    wait_until(lambda: (placement()["standby"] or {}).get("in_sync"), 30, "the standby")
    cluster.worker(placement()["worker_id"]).kill()
    assert devices.look_up(1, 2, ROWS - 1, ROWS) == [None, None, 1 - ROWS, 5]

    devices.publish("limit/other", {"tank": ROWS + 1, "low": 6})
    assert devices.look_up(ROWS + 1) == [6]
    deploy(cluster, RETAINED.replace("+", "other") + RULE % "low")
    assert devices.look_up(3, ROWS, ROWS + 1) == [None, None, 6]


def test_an_edit_that_empties_a_table_needs_consent(plant):
    cluster, devices = plant
    program = RETAINED + RULE % "high"
    deploy(cluster, program)
    devices.publish("limit/0", {"tank": 0, "high": 4})
    assert devices.look_up(0) == [4]

    def put(source, query):
        spec = {"name": "g", "pipelines": [{"name": "p", "source": source}]}
        return cluster.api().request("PUT", f"pipeline-groups/g?wait=9&{query}", spec)

    renamed = program.replace("Limits", "Bounds")
    wait_until(lambda: "the table `Limits` loses" in str(put(renamed, "dry_run=true").json), 60, "the state")
    other_key = program.replace("Limits, tank", "Limits, high: tank")
    computed = program.replace('"limit/+")', '"limit/+").emit(tank: tank + 1, high)')
    for source in renamed, other_key, computed:
        response = put(source, "allow_duplicates=true")
        assert (response.status, response.json["code"]) == (409, "confirmation_required"), response
        assert "the table `Limits` loses any rows that are not retained messages" in str(response.json)
    assert devices.look_up(0) == [4]
    put(renamed, "allow_duplicates=true&allow_state_reset=true").require_success()
    assert devices.look_up(0) == [None]


@pytest.mark.parametrize("client", ["native", "paho"])
def test_a_refresh_deletes_only_rows_that_lost_their_retained_message(plant, client):
    cluster, devices = plant
    cluster.add_mqtt_connector("other", client=client)
    program = (RETAINED + RULE % "high").replace("mq", "other")
    devices.retain_rows(2)
    deploy(cluster, program)
    assert devices.look_up(1) == [2]
    devices.publish("limit/2", {"tank": 2, "high": 3}, retain=True)
    devices.publish("limit/3", {"tank": 3, "high": 4})
    assert devices.look_up(2, 3) == [3, 4]
    deploy(cluster, program.replace('"limit/+"', '"limit/+", qos: 0'))
    assert devices.look_up(2, 3) == [3, 4]
    for worker in cluster.workers:
        worker.kill()
    for tank in (1, 2):
        devices.publish(f"limit/{tank}", None, retain=True)
    for worker in cluster.workers:
        worker.start()
    if client == "paho":
        wait_until(lambda: any(" deleted=2" in line for line in loads(cluster)), 60, "the refresh")
    else:  # The comparison after the connect can delete the rows before the refresh does.
        wait_until(lambda: devices.look_up(1, 2) == [None, None], 60, "the deletion")
    devices.publish("level/last", {"tank": 9})
    wait_until(lambda: [9, None] in devices.outputs, 60, "any repeated outputs")
    devices.outputs = []
    assert devices.look_up(0, 1, 2, 3) == [1, None, None, 4]


def test_rows_that_load_during_a_backlog_are_not_newer_than_the_queued_inputs(plant):
    cluster, devices = plant
    devices.retain_rows(1)
    deploy(cluster, RETAINED + RULE % "high")
    cluster.api().post("pipeline-groups/g/pause").require_success()
    deploy(cluster, RETAINED + "    .emit(tank, loaded_at: now())\n" + RULE % "loaded_at <= now()")
    devices.publish("level/d0", {"tank": 0})
    cluster.api().post("pipeline-groups/g/resume").require_success()
    assert devices.take(1) == [[0, True]]


def test_a_dry_run_reports_reloads_reorder_buffers_and_repeated_steps(plant):
    cluster, devices = plant
    program = (
        RETAINED
        + """    .where(tank < 9)
stream In = Level.from(mq, topic: "level/+", time: ts)
stream Out = In.lookup(Limits, tank).partition_by(tank % 9).changed(cm)
stream Run = In as a -> In{3} as b .partition_by(tank).emit(s: sum(b.cm * 9))"""
    )
    deploy(cluster, program)
    spec = {"name": "g", "pipelines": [{"name": "p", "source": program.replace("9", "8")}]}

    def preview():
        return str(cluster.api().request("PUT", "pipeline-groups/g?dry_run=true", spec).json)

    wait_until(lambda: "`Limits`: retained messages are loaded again" in preview(), 60, "the pipeline to have state")
    assert "reorder buffer are lost" in preview() and "null in pending runs" in preview()


@pytest.mark.parametrize("key", ["topic(1)", "ids.dev"])
def test_rescaled_replicas_keep_the_whole_table_and_their_totals(plant, key):
    cluster, devices = plant
    devices.retain_rows(3)
    rule = f"""stream Sum = Level.from(mq, topic: "level/+").lookup(Limits, tank).partition_by([tank, {key}])
        .aggregate(total: sum(Limits.high)).to(mq, topic: "out", payload: [{key}, total])"""
    for step, replicas in enumerate((2, 3), 1):
        deploy(cluster, RETAINED + rule, replicas=replicas, partition_key=key)
        if step == 1:
            devices.publish("limit/extra", {"tank": 3, "high": 4})
        for n in range(20):
            devices.publish(f"level/d{n}", {"tank": n % 4, "ids": {"dev": f"d{n}"}})
        assert devices.take(20) == sorted([f"d{n}", step * (n % 4 + 1)] for n in range(20))


def test_a_file_is_deployed_compared_and_rolled_back(plant, tmp_path):
    cluster, devices = plant
    spec, table = tmp_path / "g.json", tmp_path / "limits.csv"
    (tmp_path / "p.vpl").write_text('table Limits = csv("limits.csv")\n' + RULE % "high")
    spec.write_text(json.dumps({"name": "g", "pipelines": [{"name": "p", "source_file": "p.vpl", "replicas": 2}]}))
    rows = "tank,high,name\n" + "".join(f"{n},{n + 1},{'x' * 70}\n" for n in range(10000))

    def perun(*arguments):
        argv = [binary(), *arguments, "--server", cluster.coordinators[0].url]
        return subprocess.run(argv, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=60)

    table.write_text(rows)
    assert perun("apply", spec).returncode == 0
    assert devices.look_up(0, 9999) == [1, 10000]
    table.write_text(rows.replace("\n0,1,", "\n0,7,"))
    assert "file limits.csv: changed\n      - 0,1," in perun("diff", spec).stdout
    assert perun("apply", spec).returncode == 0
    assert devices.look_up(0, 0) == [7, 7]
    assert perun("rollback", "g").returncode == 0
    for content, error in ((rows + "1,2,3,4\n", "line 10002"), (rows * 2, "the limit is 900 KiB")):
        table.write_text(content)
        result = perun("apply", spec)
        assert result.returncode == 1 and error in result.stdout, result.stdout
    assert devices.look_up(0, 0) == [1, 1]


def test_doctor_reports_a_table_until_it_has_loaded(tmp_path):
    """The broker's second listener accepts the loader only after another client has disconnected."""
    limited = free_port()
    broker = Broker(tmp_path, extra=f"listener {limited} 127.0.0.1\nmax_connections 2")
    broker.start()
    try:
        with Cluster(coordinators=1, workers=1) as cluster:

            def is_reported():
                argv = [binary(), "doctor", "--server", cluster.coordinators[0].url]
                return "table lacks rows" in subprocess.run(argv, capture_output=True, text=True, timeout=60).stdout

            other = new_client("other")
            other.connect("127.0.0.1", limited)
            connector = f'connector mq = mqtt(host: "127.0.0.1", port: {limited})\n'
            deploy(cluster, connector + RETAINED + RULE % "high")
            wait_until(is_reported, 60, "the finding")
            other.disconnect()
            wait_until(lambda: loads(cluster) and not is_reported(), 90, "the finding to end")
    finally:
        broker.stop()


@pytest.mark.parametrize("client", ["native", "paho"])
def test_a_pipeline_runs_after_a_refused_load(client, tmp_path):
    """The broker's second listener accepts only the pipeline's own connection."""
    limited = free_port()
    broker = Broker(tmp_path, extra=f"listener {limited} 127.0.0.1\nmax_connections 1")
    broker.start()
    devices, program = Devices(broker), tmp_path / "p.vpl"
    try:
        devices.retain_rows(1)
        for port, event, high in ((limited, "table_incomplete", None), (broker.port, "table_loaded", 1)):
            connector = f'connector mq = mqtt(host: "127.0.0.1", port: {port}, client: "{client}")\n'
            program.write_text(connector + RETAINED + RULE % "high")
            run = start_program(tmp_path, "--file", program, "--state-dir", f"state-{port}")
            try:
                run.wait_line(event, 60)
                assert devices.look_up(0) == [high]
            finally:
                run.stop()
    finally:
        devices.client.loop_stop()
        broker.stop()
