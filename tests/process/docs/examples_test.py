"""Deploys the rules in examples/ to a real cluster."""
import shutil
import subprocess

from tests.harness.cli import perun
from tests.harness.process import ROOT

EXAMPLES = ROOT / "examples"


def test_all_examples_deploy_without_warnings_and_command_a_device(single, tmp_path):
    folder, port = shutil.copytree(EXAMPLES, tmp_path / "examples"), str(single.broker.port)
    (folder / "plant.yaml").write_text((EXAMPLES / "plant.yaml").read_text().replace("1883", port))
    for connector in list(folder.glob("*/connector.yaml")):  # Other tests run these examples with their servers.
        shutil.rmtree(connector.parent)
    shutil.rmtree(folder / "jetstream")  # It needs a NATS server.
    shutil.rmtree(folder / "scale-out")  # Filter shards cause warning W047. shards_test.py deploys it.
    shutil.rmtree(folder / "postgres-grafana")  # postgres_test.py deploys it with a database.
    shutil.rmtree(folder / "recompute")  # recompute_test.py deploys it with a database.
    shutil.rmtree(folder / "water-utility")  # water_utility_test.py deploys it with its simulator.
    shutil.rmtree(folder / "devices")  # devices_test.py deploys it with simulated devices.
    result = perun(single, "apply", str(folder))
    groups = sorted(f"group {rule.parent.name}: created, running" for rule in folder.glob("*/rule.vpl"))
    assert (result.returncode, result.stderr) == (0, "")
    assert sorted(result.stdout.splitlines()) == ["connector plant: created", *groups]
    assert perun(single, "diff", str(folder)).returncode == 0
    subprocess.run(["mosquitto_pub", "-p", port, "-q", "1", "-t", "rooms/hall", "-m", '{"celsius":30}'], check=True)
    assert (
        subprocess.check_output(["mosquitto_sub", "-p", port, "-t", "fans/hall/set", "-C", "1"], timeout=60) == b"ON\n"
    )
