"""Tests that devices, pipes, directories and huge files are refused wherever a user can name a file, and that no
library gives the name of a connector's file another meaning."""
import base64
import binascii
import contextlib
import errno
import json
import os
import re
import socket
import subprocess
import threading

import pytest

from tests.harness.certificates import create_ca, openssl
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
SPECIAL_NAMES = {
    "ENGINE": "{folder}/engine.so:x",
    "EMPTY": "",
    "SYSTEM": "system",
    "PROBE": "probe",
    "PKCS11": "pkcs11:token=x",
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
    env = {"PERUN_SECRETS_DIR": str(folder), "HOME": str(folder)}
    env |= {f"PERUN_SECRET_{name}": value.format(folder=folder) for name, value in SPECIAL_NAMES.items()}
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


@contextlib.contextmanager
def tls_offer(kind, on_accept=lambda: None):
    """Yields the parameters for a server that leads a client to the start of the TLS handshake, and then hangs up."""
    greetings = {"postgres": b"S", "nats": b'INFO {"tls_required":true,"max_payload":1000}\r\n'}

    def serve():
        with contextlib.suppress(OSError):
            while True:
                with server.accept()[0] as client, contextlib.suppress(OSError):
                    on_accept()
                    if kind == "postgres":
                        client.recv(8)
                    client.sendall(greetings.get(kind, b""))
                    client.recv(4096)

    with socket.create_server(("127.0.0.1", 0)) as server:
        threading.Thread(target=serve, daemon=True).start()
        port = server.getsockname()[1]
        required = CONNECTORS[kind][0]
        yield {"port": port} if "port" in required else {n: v.replace(":1", f":{port}") for n, v in required.items()}
        server.shutdown(socket.SHUT_RDWR)


def certificates(folder):
    create_ca(folder)
    names = {"ca_file": "ca.crt", "cert_file": "client.crt", "key_file": "client.key"}
    return {param: str(folder / name) for param, name in names.items()}


def try_stored(cluster, spec):
    """Returns the error of a connector test. Only a stored connector may have references."""
    cluster.api().post("connectors", spec).require_success()
    error = cluster.api().post("connectors/test", {"name": spec["name"]}).json["error"]
    cluster.api().delete(f"connectors/{spec['name']}").require_success()
    return error


def test_key_file_loads_no_library(cluster, folder, tmp_path):
    marker, engine = tmp_path / "marker", folder / "engine.so"
    source = f'#include <fcntl.h>\n__attribute__((constructor)) static void mark(void) {{ creat("{marker}", 0600); }}'
    subprocess.run(["cc", "-shared", "-fPIC", "-xc", "-o", engine, "-"], input=source, text=True, check=True)
    with tls_offer("postgres") as address:
        params = {**address, **certificates(tmp_path)}
        refusal = cluster.api().post("connectors/test", connector("postgres", **params | {"key_file": f"{engine}:x"}))
        for exists in False, True:
            if exists:
                (folder / "engine.so:x").touch(0o600)
            for value in "env:PERUN_SECRET_ENGINE", "file:engine.so:x":
                error = try_stored(cluster, connector("postgres", **params | {"key_file": value}))
                assert not marker.exists()
                assert "key_file" in error or not exists and "no file engine.so:x" in error
    (folder / "engine.so:x").unlink()
    assert "params.key_file must be a file name without a colon" in refusal.json["error"]


@pytest.mark.parametrize("kind, name", FILE_PARAMS)
def test_special_names_are_ordinary_file_names(cluster, tmp_path, kind, name):
    with tls_offer(kind) as address:
        params = {**address, **({} if name in ("ca", "credentials_file") else certificates(tmp_path))}
        for variable in SPECIAL_NAMES:
            error = try_stored(cluster, connector(kind, **params | {name: f"env:PERUN_SECRET_{variable}"}))
            assert f"{name}: cannot read the file: No such file" in error
    refusal = cluster.api().post("connectors", connector(kind, **params | {name: ""}))
    assert f"params.{name} must be a file name, or omitted" in refusal.json["error"]


@pytest.mark.parametrize("kind", [*CONNECTORS, "paho"])
def test_pipe_that_appears_during_a_connection_attempt_is_not_opened(cluster, tmp_path, kind):
    params, accepted = certificates(tmp_path), threading.Event()

    def replace_files():
        for path in [] if accepted.is_set() else params.values():
            os.mkfifo(tmp_path / "fifo")
            os.replace(tmp_path / "fifo", path)
        accepted.set()

    kind, client = ("mqtt", {"client": "paho"}) if kind == "paho" else (kind, {})
    with tls_offer(kind, replace_files) as address:
        spec = connector(kind, **address, **client, **params)
        if client:  # A connector test always uses the native client.
            with deployed(cluster, spec) as wait_error:
                wait_error("it is a pipe")
        else:
            assert try_stored(cluster, spec)
    assert accepted.is_set()
    for path in params.values():
        with pytest.raises(OSError) as failure:
            os.open(path, os.O_WRONLY | os.O_NONBLOCK)
        assert failure.value.errno == errno.ENXIO  # The pipe has no reader.


@pytest.mark.parametrize("kind", CONNECTORS)
def test_encrypted_key_is_refused_without_a_prompt(cluster, tmp_path, kind):
    params = certificates(tmp_path) | {"key_file": str(tmp_path / "locked.key")}
    for layout in [], ["-traditional"]:
        openssl(
            tmp_path, "pkey", "-in", "client.key", "-aes128", "-passout", "pass:secret", "-out", "locked.key", *layout
        )
        assert "key_file: cannot read the file: it is encrypted" in try_stored(cluster, connector(kind, **params))


@pytest.mark.parametrize("kind", ["http", "nats", "postgres"])
def test_encrypted_certificate_causes_no_prompt(cluster, tmp_path, kind):
    params = certificates(tmp_path)
    # OpenSSL ignores the rest of a line after a NUL byte.
    header = f"-----BEGIN CERTIFICATE-----\0PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\nDEK-Info: AES-128-CBC,{'0' * 32}"
    (tmp_path / "client.crt").write_text(f"{header}\n\n{'A' * 64}\n-----END CERTIFICATE-----\n")
    with tls_offer(kind) as address:
        assert "cert_file" in try_stored(cluster, connector(kind, **address, **params))
    assert not any("pass phrase" in line for line in cluster.workers[0].process.lines)


def test_certificate_file_may_contain_an_unused_encrypted_key(cluster, tmp_path):
    params = certificates(tmp_path)
    for layout in [], ["-traditional"]:
        openssl(tmp_path, "pkey", "-in", "client.key", "-aes128", "-passout", "pass:secret", "-out", "locked", *layout)
        with open(params["cert_file"], "a") as bundle:
            bundle.write((tmp_path / "locked").read_text())
    assert "connection refused" in try_stored(cluster, connector("http", **params))


def test_coordinator_and_worker_refuse_local_credentials():
    with Cluster(coordinators=1, workers=1, broker=False) as keyless:
        for kind, name, params in [
            ("postgres", "host", {"host": "@socket", "port": "1"}),
            ("postgres", "host", {"host": "/run/postgresql", "port": "1"}),
            ("kafka", "sasl_mechanism", {"username": "u", "password": "p", "sasl_mechanism": "GSSAPI"}),
        ]:
            spec = connector(kind, **params)
            assert f"params.{name} must be" in keyless.api().post("connectors", spec).json["error"]
            result = keyless.workers[0].api.post("/api/v1/connectors/try", {"connector": spec})
            assert f"parameter {name}" in result.json["error"]


def test_nats_sends_only_the_jwt_of_a_credentials_file(cluster, tmp_path):
    seed = bytes([0x95, 0x00]) + bytes(32)  # The prefix of a user's seed, and its key.
    seed = base64.b32encode(seed + binascii.crc_hqx(seed, 0).to_bytes(2, "little")).decode().rstrip("=")
    path, logins = tmp_path / "other", []

    def serve():
        with server.accept()[0] as client:
            client.sendall(b'INFO {"nonce":"n","max_payload":1000}\r\n')
            logins.append(client.makefile().readline())

    with socket.create_server(("127.0.0.1", 0)) as server:
        threading.Thread(target=serve, daemon=True).start()
        spec = connector("nats", servers=f"127.0.0.1:{server.getsockname()[1]}", credentials_file=str(path))
        path.write_text(f"PASSWORD=hidden\nBEGIN NATS USER JWT\n{seed}\n")
        assert "credentials_file: cannot read the file: it contains no user JWT" in try_stored(cluster, spec)
        path.write_text(f"PASSWORD=hidden\nBEGIN NATS USER JWT\neyJ.a.b \r\n{seed}\r\n")
        try_stored(cluster, spec)
    assert '"jwt":"eyJ.a.b"' in logins[0] and "hidden" not in logins[0] and seed not in logins[0]


def test_postgres_refuses_a_key_that_others_can_read(cluster, tmp_path):
    params = certificates(tmp_path)
    os.chmod(params["key_file"], 0o644)
    with tls_offer("postgres") as address:
        error = try_stored(cluster, connector("postgres", **address, **params))
    assert 'private key file "key_file" has group or world access' in error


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
