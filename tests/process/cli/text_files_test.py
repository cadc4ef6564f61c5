"""Tests files as editors on Windows save them: byte order marks, other encodings and upper-case extensions."""
import json
import subprocess
import urllib.request

import pytest

from tests.harness.certificates import create_ca
from tests.harness.cluster import Cluster, binary
from tests.harness.process import free_port, wait_until
from tests.harness.webhook import Webhook

MARK = b"\xef\xbb\xbf"
FIX = "save it as UTF-8"
WIDE = ["utf-16", "utf-16-le", "utf-16-be", "utf-32", "utf-32-le", "utf-32-be"]
CONNECTOR = 'connector mq = mqtt(host: "127.0.0.1")\n'
STREAM = '# Küche\nstream S = R.from(mq, topic: "s/+").emit(v)\n'
EVENTS, RECORDING = '>s/a {"v":1}\r\n>s/a {"v":"ü"}\r\n', 's/a {"v":1}\r\ns/a {"v":"ü"}\r\n'
TIMER = "stream Beat = timer(1h)\n"
WORDS = b"blue kettle on the roof"


def write(folder, files):
    folder.mkdir(exist_ok=True)
    for name, content in files.items():
        (folder / name).write_bytes(content if isinstance(content, bytes) else content.encode())
    return folder


def perun(folder, *arguments, status=0, stdin=b""):
    argv = [binary(), *map(str, arguments)]
    result = subprocess.run(argv, cwd=folder, input=stdin, capture_output=True, timeout=120, check=False)
    assert result.returncode == status, result
    return result.stdout.decode(errors="replace"), result.stderr.decode(errors="replace")


def values(output):
    return [json.loads(line)["v"] for line in output.splitlines()]


@pytest.fixture(scope="module")
def secrets(tmp_path_factory):
    return tmp_path_factory.mktemp("secrets")


@pytest.fixture(scope="module")
def cluster(secrets):
    with Cluster(coordinators=1, workers=1, broker=False, env={"PERUN_SECRETS_DIR": str(secrets)}) as running:
        yield running


@pytest.fixture
def server(cluster):
    return f"--server={cluster.coordinators[0].url}"


def call(cluster, method, path, body=None, **headers):
    url = f"{cluster.coordinators[0].url}/api/v1/cluster/{path}"
    headers = {name.replace("_", "-"): value for name, value in headers.items()}
    with urllib.request.urlopen(urllib.request.Request(url, body, headers, method=method), timeout=60) as response:
        return response.read()


@pytest.mark.parametrize("events", [EVENTS, RECORDING])
def test_marks_change_no_result(tmp_path, events):
    files = {"r.vpl": 'import "c.vpl"\n' + STREAM, "c.vpl": CONNECTOR, "r.evt": events}
    write(tmp_path, {name: MARK + text.encode() for name, text in files.items()})
    assert values(perun(tmp_path, "simulate", "r.vpl", "r.evt")[0]) == [1, "ü"]
    assert values(perun(tmp_path, "simulate", "r.vpl", "-", stdin=MARK + events.encode())[0]) == [1, "ü"]
    perun(tmp_path, "test", "r.evt", "--update")
    write(tmp_path, {"r.out": MARK + (tmp_path / "r.out").read_bytes().replace(b"\n", b"\r\n")})
    perun(tmp_path, "test", "r.evt")


def test_lines_that_end_with_cr_only(tmp_path):
    files = {
        "r.vpl": '# Rule\nimport "c.vpl"\n' + STREAM,
        "c.vpl": "# Broker\n" + CONNECTOR,
        "r.evt": "# Events\n" + EVENTS,
    }
    write(tmp_path, {name: text.replace("\r", "").replace("\n", "\r") for name, text in files.items()})
    assert values(perun(tmp_path, "simulate", "r.vpl", "r.evt")[0]) == [1, "ü"]


def test_mark_before_a_multiline_event(tmp_path):
    write(tmp_path, {"r.vpl": CONNECTOR + STREAM, "e.json": MARK + b'{\r\n  "v": 7\r\n}\r\n'})
    assert values(perun(tmp_path, "simulate", "r.vpl", "e.json")[0]) == [7]


@pytest.mark.parametrize("encoding", [*WIDE, "cp1252"])
@pytest.mark.parametrize("name", ["r.vpl", "c.vpl", "r.evt", "r.out"])
def test_other_encodings_are_refused(tmp_path, name, encoding):
    write(tmp_path, {"r.vpl": 'import "c.vpl"\n' + STREAM, "c.vpl": CONNECTOR + "# ü\n", "r.evt": EVENTS})
    perun(tmp_path, "test", "r.evt", "--update")
    write(tmp_path, {name: (tmp_path / name).read_text().encode(encoding)})
    output = "".join(perun(tmp_path, "test", "r.evt", status=1))
    assert any(name in line for line in output.splitlines() if "UTF-8" in line) and output.count(FIX) == 1, output


@pytest.mark.parametrize("encoding", WIDE)
def test_wide_recording_in_a_pipe_is_refused(tmp_path, encoding):
    write(tmp_path, {"r.vpl": CONNECTOR + STREAM})
    assert FIX in perun(tmp_path, "simulate", "r.vpl", "-", stdin=RECORDING.encode(encoding), status=1)[1]


def test_bad_payload_in_a_recording_costs_only_its_line(tmp_path):
    write(tmp_path, {"r.vpl": CONNECTOR + STREAM, "r.txt": b's \0\xff\ns/a {"v":"\xfc"}\ns/a {"v":3}\n'})
    output, messages = perun(tmp_path, "simulate", "r.vpl", "r.txt")
    assert values(output) == [3] and f"if r.txt is in another encoding, {FIX}" in messages


@pytest.mark.parametrize("encoding", ["utf-8-sig", *WIDE, "cp1252"])
def test_yaml_is_utf8_or_marked_utf16(tmp_path, encoding):
    spec = "# Küche\nconnectors:\n  - {name: mq, connector_type: mqtt, params: {host: h}}\n"
    write(tmp_path, {"r.vpl": STREAM, "c.yaml": spec.encode(encoding)})
    is_read = encoding in ("utf-8-sig", "utf-16")
    messages = perun(tmp_path, "check", "r.vpl", "--connectors", ".", status=0 if is_read else 1)[1]
    assert is_read or ("c.yaml:1:" in messages and FIX in messages)


def test_extensions_in_any_case(tmp_path, cluster, server):
    spec = "connectors:\n  - {name: upper, connector_type: mqtt, params: {host: 127.0.0.1}}\n"
    site = write(
        tmp_path / "case", {"RULE.VPL": TIMER, "b.Vpl": "stream B = timer(2h)\n", "C.YML": spec.encode("utf-16")}
    )
    perun(site, "apply", site, server)
    assert "delete" not in "".join(perun(site, "apply", "b.Vpl", server))
    assert sorted(cluster.api().get("pipeline-groups/case").json["sources"]) == ["RULE", "b"]
    assert cluster.api().get("connectors/upper").status == 200
    write(tmp_path / "t", {"R.VPL": CONNECTOR + STREAM, "R.EVT": EVENTS, "R.OUT": "other\n"})
    assert "R.OUT:1: output differs" in "".join(perun(tmp_path, "test", "t", status=1))


def test_refused_file_leaves_its_deployed_rule_and_blocks_no_other(tmp_path, cluster, server):
    site = write(tmp_path / "mixed", {"a.vpl": "# Küche\nstream A = timer(3h)\n"})
    perun(site, "apply", site, server)
    before = cluster.api().get("pipeline-groups/mixed").json
    write(site, {"a.vpl": MARK + (site / "a.vpl").read_bytes()})
    perun(site, "apply", site, server)
    assert cluster.api().get("pipeline-groups/mixed").json["version"] == before["version"]
    write(site, {"a.vpl": before["sources"]["a"].encode("cp1252"), "b.vpl": "stream B = timer(4h)\n"})
    assert f"a.vpl: line 1: the text is not valid UTF-8; {FIX}" in perun(site, "apply", site, server, status=1)[1]
    assert cluster.api().get("pipeline-groups/mixed").json["sources"] == {
        **before["sources"],
        "b": "stream B = timer(4h)\n",
    }


def test_api_accepts_marks(cluster):
    source = 'connector c = mqtt(host: "127.0.0.1", username: "u", password: "hunter2")\nstream R = timer(5h)\n'
    spec = json.dumps({"pipelines": [{"name": "a", "source": "\ufeff" + source}]}).encode()
    call(cluster, "PUT", "pipeline-groups/rest?wait=0", MARK + spec, content_type="application/json")
    call(cluster, "PUT", "pipelines/rest/b?wait=0", MARK + TIMER.encode(), content_type="text/plain")
    sources = cluster.api().get("pipeline-groups/rest").json["sources"]
    assert sources["b"] == TIMER and "hunter2" not in sources["a"]


def test_secret_file_is_sent_without_mark_and_line_end(cluster, secrets):
    write(secrets, {"marked": MARK + b"t0ken\r\n", "wide": "t0ken".encode("utf-16")})
    with Webhook() as hook:
        for name in "marked", "wide":
            cluster.add_connector(name, "http", {"url": hook.url, "token": f"file:{name}"})
        cluster.deploy("hook", {"p": "stream S = timer(1s).emit(v: 1).to(marked)\n"})
        assert wait_until(lambda: hook.requests, 60, "a request")[0].headers["authorization"] == "Bearer t0ken"
        spec = {"pipelines": [{"name": "p", "source": "stream S = timer(1s).emit(v: 1).to(wide)"}]}
        cluster.api().put("pipeline-groups/wide?wait=0", spec).require_success()
        wait_until(lambda: FIX in str(cluster.api().get("pipelines/wide/p").json["error"]), 60, "the refusal")
        for group in "hook", "wide":
            cluster.api().discard_group(group)


def test_yaml_scalars_keep_their_text(tmp_path, cluster, server):
    typed = [
        "2024.10",
        "123456e7",
        "123456e789",
        "12345678901234567",
        "0123",
        "0x1F",
        "-0",
        "1_000",
        "no",
        "true",
        "Null",
    ]
    spec = "connectors:\n" + "".join(
        f"  - name: y{i}\n    description: {text}\n    connector_type: mqtt\n"
        f"    params: {{host: h, port: 1883.0, username: {text}}}\n"
        for i, text in enumerate(typed)
    )
    spec += f"groups:\n  - name: 2024.10\n    pipelines: [{{name: 1.50, replicas: 1, source: '{TIMER.strip()}'}}]\n"
    perun(write(tmp_path, {"c.yaml": spec}), "apply", "c.yaml", server)
    changes = perun(tmp_path, "diff", "c.yaml", server)[0]
    assert "->" not in changes
    for i, text in enumerate(typed):
        stored = cluster.api().get(f"connectors/y{i}").json
        assert (stored["params"]["username"], stored["description"], stored["params"]["port"]) == (text, text, "1883")
    assert list(cluster.api().get("pipeline-groups/2024.10").json["sources"]) == ["1.50"]


@pytest.mark.parametrize("password", ["!abc", "&abc", "!secret name"])
def test_yaml_password_that_is_a_tag_or_anchor_is_refused(tmp_path, server, password):
    spec = f"connectors:\n- name: t\n  connector_type: mqtt\n  params:\n    host: h\n    password: {password}\n"
    messages = perun(write(tmp_path, {"c.yaml": spec}), "apply", "c.yaml", server, status=1)[1]
    assert "c.yaml:6:" in messages and "in quotes" in messages


def test_passphrase_is_the_visible_text(tmp_path, server):
    forms = {"clean": WORDS, "crlf": WORDS + b"\r\n", "mark": MARK + WORDS + b" \r\n"}
    write(tmp_path, {**forms, "wide": WORDS.decode().encode("utf-16")})
    for name in forms:
        perun(tmp_path, "backup", "save", f"{name}.backup", "--passphrase-file", name, server)
        perun(tmp_path, "backup", "inspect", f"{name}.backup", "--passphrase-file", "clean")
        perun(tmp_path, "backup", "inspect", "clean.backup", "--passphrase-file", name)
    assert FIX in perun(tmp_path, "backup", "save", "b", "--passphrase-file", "wide", server, status=1)[1]
    assert FIX in perun(tmp_path, "backup", "inspect", "clean.backup", "--passphrase-file", "wide", status=1)[1]


@pytest.mark.parametrize(
    "used, file",
    [(MARK + WORDS, MARK + WORDS), (MARK + WORDS, WORDS), (MARK + b" " + WORDS,) * 2, (b"K\xfc" + WORDS,) * 2],
)
def test_backup_that_was_encrypted_with_raw_bytes_opens(tmp_path, cluster, used, file):
    write(tmp_path, {"b": call(cluster, "GET", "backup", x_perun_passphrase=used), "phrase": file + b"\n"})
    assert "connectors (" in perun(tmp_path, "backup", "inspect", "b", "--passphrase-file", "phrase")[0]


def test_marks_are_no_part_of_keys_and_cluster_secrets(tmp_path):
    keys = MARK + json.dumps({"keys": [{"key": "k", "role": "admin"}]}).encode() + b"\r\n"
    write(tmp_path, {"keys": keys, "1": MARK + b"s" * 32 + b"\r\n", "2": b"s" * 32 + b"\n"})
    pair = Cluster(
        coordinators=2, workers=0, broker=False, key="k", coordinator_flags=["--api-keys", tmp_path / "keys"]
    )
    for node in pair.coordinators:
        node.flags += ["--cluster-secret-file", tmp_path / str(node.id)]
    with pair:
        pair.add_connector("replicated", "mqtt", {"host": "127.0.0.1"})


@pytest.mark.parametrize("flag", ["--api-keys", "--cluster-secret-file"])
def test_wide_key_file_is_refused(tmp_path, flag):
    write(tmp_path, {"wide": ("s" * 32).encode("utf-16")})
    messages = perun(tmp_path, "coordinator", "--port", free_port(), flag, "wide", status=2)[1]
    assert "wide" in messages and FIX in messages


@pytest.mark.parametrize("command", ["coordinator", "worker", "run", "get"])
@pytest.mark.parametrize("bad", ["missing", "text"])
def test_bad_tls_file_is_named_in_the_last_line(tmp_path, command, bad):
    create_ca(tmp_path)
    write(tmp_path, {"text": "no certificate\n", "r.vpl": TIMER})
    url, port = f"https://127.0.0.1:{free_port()}", f"--port={free_port()}"
    arguments = {
        "coordinator": [port],
        "worker": [port, f"--coordinator={url}", "--advertise-address=https://localhost:1"],
        "run": [port, "r.vpl"],
        "get": ["workers", f"--server={url}"],
    }[command]
    flags = {"--tls-ca-cert": "ca.crt"}
    flags |= {} if command == "get" else {"--tls-cert": "ca.crt", "--tls-key": "ca.key"}
    flags |= {} if command == "run" else {"--tls-client-cert": "ca.crt", "--tls-client-key": "ca.key"}
    for flag in flags:
        given = [f"{name}={path}" for name, path in {**flags, flag: bad}.items()]
        log, messages = perun(tmp_path, command, *arguments, *given, status=2 if command == "run" else 1)
        assert f"cannot use {flag} {bad}: " in (log or messages).splitlines()[-1]
