"""Tests that devices, pipes, directories and huge files are refused wherever a user can name a file."""
import contextlib
import json
import os
import re
import subprocess

import pytest

from tests.harness.certificates import create_ca
from tests.harness.cluster import Cluster, binary
from tests.harness.process import ROOT, free_port, wait_until

FILE_PARAMS = re.findall(
    r'^X\("(\w+)", "(\w+)", FILE,', (ROOT / "common/catalog/connector_params.def").read_text(), re.M
)
CONNECTORS = {  # The required parameters, and the arguments of `.to`.
    "mqtt": ({"host": "127.0.0.1", "port": 1}, ', topic: "t"'),
    "http": ({"url": "https://127.0.0.1:1"}, ""),
    "alertmanager": ({"url": "https://127.0.0.1:1"}, ""),
    "nats": ({"servers": "127.0.0.1:1"}, ', topic: "t"'),
    "kafka": ({"brokers": "127.0.0.1:1"}, ', topic: "t"'),
    "postgres": ({"host": "127.0.0.1", "port": 1}, ', table: "t"'),
}


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    return tmp_path_factory.mktemp("special")


@pytest.fixture(scope="module")
def files(folder):
    """Maps each unusable path to the expected reason."""
    os.mkfifo(folder / "fifo")
    (folder / "directory").mkdir()
    (folder / "empty").touch()
    with open(folder / "sparse", "wb") as sparse:
        sparse.truncate(1 << 40)
    reasons = {"fifo": "is a pipe", "directory": "is a directory", "sparse": "larger than"}
    # The pipe comes first, so that a missing check fails a test before /dev/zero can exhaust the memory.
    yield {**{str(folder / name): reason for name, reason in reasons.items()}, "/dev/zero": "is a device"}
    (folder / "sparse").unlink()


@pytest.fixture(scope="module")
def cluster(folder):
    env = {"PERUN_SECRETS_DIR": str(folder)}
    with Cluster(coordinators=1, workers=1, broker=False, key="admin-key", env=env) as running:
        yield running


def connector(kind, **params):
    return {"name": "c", "connector_type": kind, "params": {**CONNECTORS[kind][0], **params}}


@contextlib.contextmanager
def deployed(cluster, spec):
    """Deploys a pipeline that writes to the connector. Yields a function that waits for an error substring."""
    api, kind = cluster.api(), spec["connector_type"]
    params = ", ".join(f"{name}: {json.dumps(value)}" for name, value in spec["params"].items())
    operator = "alarm(when: v > 1)" if kind == "alertmanager" else "emit(v: 1)"
    source = f"connector c = {kind}({params})\nstream S = E.{operator}.to(c{CONNECTORS[kind][1]})\n"
    api.put("pipeline-groups/g?wait=0", {"pipelines": [{"name": "p", "source": source}]}).require_success()
    yield lambda text: wait_until(lambda: (error := api.get("pipelines/g/p").json["error"]) and text in error, 60, text)
    api.discard_group("g")


@pytest.mark.parametrize("kind, name", FILE_PARAMS)
def test_connector_refuses_the_file(cluster, folder, files, kind, name):
    pair = dict.fromkeys(["cert_file", "key_file"] if name in ("cert_file", "key_file") else [], str(folder / "empty"))
    # The size of pagemap is reported as 0, but it has hundreds of gigabytes.
    for path, reason in {**files, "/proc/self/pagemap": "larger than"}.items():
        spec = connector(kind, **{**pair, name: path})
        error = cluster.api().post("connectors/test", spec).json["error"]
        assert f"{name}: cannot read the file" in error and reason in error
    with deployed(cluster, connector(kind, **{**pair, name: "file:fifo"})) as wait_error:
        wait_error(f"{name}: cannot read the file: it is a pipe")


@pytest.mark.parametrize("kind", ["mqtt", "http", "nats", "postgres"])
def test_file_is_checked_again_on_reconnect(cluster, tmp_path, kind):
    create_ca(tmp_path)
    with deployed(cluster, connector(kind, ca_file=str(tmp_path / "ca.crt"))) as wait_error:
        wait_error("")  # The first attempt fails, because no server is listening.
        os.mkfifo(tmp_path / "fifo")
        os.replace(tmp_path / "fifo", tmp_path / "ca.crt")
        wait_error("ca_file: cannot read the file: it is a pipe")


@pytest.mark.parametrize("secret", ["fifo", "directory", "sparse"])
def test_secret_reference_refuses_the_file(cluster, files, secret):
    with deployed(cluster, connector("mqtt", username="u", password=f"file:{secret}")) as wait_error:
        wait_error("(parameter password)")


def perun(folder, *argv):
    result = subprocess.run([binary(), *map(str, argv)], cwd=folder, env={}, capture_output=True, text=True, timeout=60)
    assert result.returncode in (1, 2), result
    return result.stdout + result.stderr


@pytest.mark.parametrize("command", ["coordinator", "worker --coordinator=http://127.0.0.1:1", "get workers"])
def test_option_refuses_the_file(folder, files, command):
    flags = ["--tls-ca-cert", "--tls-client-cert", "--tls-client-key"]
    flags += [] if command == "get workers" else ["--tls-cert", "--tls-key"]
    usable = dict.fromkeys(flags, folder / "empty")
    for flag in flags + (["--api-keys", "--cluster-secret-file"] if command == "coordinator" else []):
        for path, reason in files.items():
            output = perun(folder, *command.split(), *(f"{f}={p}" for f, p in {**usable, flag: path}.items()))
            assert f"{flag}: " in output and reason in output


@pytest.mark.parametrize(
    "source",
    [
        'import "{}"\n',
        'table T = csv("{}")\n',
        'table T = json("{}")\n',
        'connector mq = mqtt(host: "h")\nstream S = E.from(mq, topic: "t", format: "protobuf", schema: "{}", message: "M")\n',
    ],
)
def test_program_refuses_the_file(folder, files, source):
    for path, reason in files.items():
        (folder / "p.vpl").write_text(source.format(path))
        for command in ["check"], ["apply", "--server", f"http://127.0.0.1:{free_port()}"]:
            output = perun(folder, *command, "p.vpl")
            assert path in output and reason in output


def test_endless_input_is_refused(folder, files):
    (folder / "p.vpl").write_text("stream S = E.where(x > 1)\n")
    for path in "/dev/zero", folder / "sparse":
        assert f"{path}: a line is longer than 64 MiB" in perun(folder, "simulate", "p.vpl", path)
    assert "not a perun backup" in perun(folder, "backup", "inspect", "/dev/zero")
