"""The rules of a time zone come from the coordinator and are stored with each version of a group."""
import shutil
import subprocess

from tests.harness.cluster import Cluster

SOURCE = 'stream S = E.from(mq, topic: "in").print(n, format_time(@2026-07-01, "%R %Z", "Plant"))'


def test_workers_use_the_zone_rules_of_the_deployment(tmp_path):
    def install(zone):
        shutil.copy(f"/usr/share/zoneinfo/{zone}", tmp_path / "Plant")

    def apply():
        return cluster.api().put("pipeline-groups/g?wait=9", {"pipelines": [{"name": "p", "source": SOURCE}]})

    def local_time(n):
        subprocess.run(
            ["mosquitto_pub", "-p", str(cluster.broker.port), "-q", "1", "-t", "in", "-m", f'{{"n":{n}}}'], check=True
        )
        worker = cluster.workers[0].process
        worker.wait_line(f"print S: {n} ")
        return next(line for line in worker.lines if f"print S: {n} " in line)

    with Cluster(coordinators=1, workers=1, env={"TZDIR": str(tmp_path)}) as cluster:
        cluster.add_mqtt_connector()
        assert "install the package `tzdata`" in apply().json["diagnostics"][0]["hint"]
        install("Europe/Berlin")
        assert [apply().json["version"] for _ in range(2)] == [1, 1]
        assert "02:00 CEST" in local_time(1)
        install("Asia/Tokyo")
        assert apply().json["version"] == 2
        assert "09:00 JST" in local_time(2)
        # The worker's own database now disagrees with the version that it has to run.
        cluster.api().post("pipeline-groups/g/rollback?wait=9", {"version": 1}).require_success()
        assert "02:00 CEST" in local_time(3)
