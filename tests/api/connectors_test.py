"""Tests the connector routes, including validation and the masking of secrets."""
import pytest

from conftest import SOURCE, assert_error, unique

MQTT = {
    "name": "mq",
    "connector_type": "mqtt",
    "params": {"host": "b1", "port": 1883, "password": "secret", "tls": False},
    "description": "plant A",
}


def test_create_get_repeat_conflict_delete(api):
    wanted = dict(MQTT, name="plant")
    response = api.post("connectors", wanted)
    assert response.status == 201 and response.headers["location"] == "/api/v1/cluster/connectors/plant"
    shown = {
        "name": "plant",
        "connector_type": "mqtt",
        "params": {"host": "b1", "port": "1883", "password": "***", "tls": "false"},
        "description": "plant A",
    }
    assert response.json == shown == api.get("connectors/plant").json
    assert api.post("connectors", wanted).status == 200
    other = api.post("connectors", dict(wanted, params={"host": "b2"}))
    assert "already exists" in assert_error(other, 409, "connector_exists")["error"]
    assert api.get("connectors/plant").json == shown
    assert api.delete("connectors/plant").json == {"deleted": True}
    assert_error(api.get("connectors/plant"), 404, "connector_not_found")
    assert_error(api.delete("connectors/plant"), 404, "connector_not_found")


@pytest.mark.parametrize(
    "change, code",
    [
        ({"name": None}, "invalid_request"),
        ({"name": 7}, "invalid_request"),
        ({"name": "a-b"}, "connector_validation"),
        ({"name": ""}, "connector_validation"),
        ({"name": "x" * 65}, "connector_validation"),
        ({"name": "1a"}, "connector_validation"),
        ({"connector_type": None}, "invalid_request"),
        ({"connector_type": "redis"}, "connector_validation"),
        ({"params": {}}, "connector_validation"),
        ({"params": []}, "invalid_request"),
        ({"params": {"host": "h", "x": {}}}, "invalid_request"),
        ({"params": {"host": "h", "password": "***"}}, "connector_validation"),
        ({"params": {"host": "h", **{f"p{n}": "1" for n in range(32)}}}, "connector_validation"),
        ({"params": {"host": "h", "x": "y" * 4097}}, "connector_validation"),
        *(
            ({"params": {"host": "h", key: value}}, "connector_validation")
            for key, value in (
                ("client", "mosquitto"),
                ("websocket", "mqtt"),
                ("inflight", "0"),
                ("inflight", "many"),
                ("window", "1001"),
                ("session_expiry", "0"),
                ("silence_ms", "-1"),
                ("response_timeout_ms", "99"),
                ("keepalive", "0"),
                ("client_id", "file:plant-password"),
                ("topic", "env:PERUN_SECRET_X"),
            )
        ),
    ],
)
def test_invalid_connector_is_not_stored(api, change, code):
    body = dict(MQTT, name=unique("c").replace("-", "_"))
    body.update(change)
    before = api.get("connectors").json["total"]
    assert_error(api.post("connectors", {k: v for k, v in body.items() if v is not None}), 400, code)
    assert api.get("connectors").json["total"] == before


def test_unknown_type_error_lists_the_supported_types(api):
    text = assert_error(api.post("connectors", {"name": "k", "connector_type": "redis"}), 400, "connector_validation")[
        "error"
    ]
    assert all(known in text for known in ("mqtt", "http", "file", "console"))


def test_misspelled_parameter_is_rejected_with_a_suggestion(api):
    for change, words in (
        (
            {"params": {"host": "h", "pasword": "pw"}},
            "params.pasword is not a parameter of mqtt connectors (did you mean `password`?)",
        ),
        ({"params": {"host": "h", "prot": 1}}, "(did you mean `port`?)"),
        ({"descripton": "x"}, "(did you mean `description`?)"),
    ):
        response = api.post("connectors", {**MQTT, "name": "typo", **change})
        assert words in assert_error(response, 400, "connector_validation")["error"]
    assert api.post("connectors", dict(MQTT, name="by_url", params={"url": "mqtt://u:geheim@b1"})).json["params"] == {
        "url": "mqtt://u:***@b1"
    }
    assert_error(
        api.put("connectors/by_url", dict(MQTT, params={"url": "mqtt://u:***@b2"})), 400, "connector_validation"
    )
    assert api.put("connectors/by_url", dict(MQTT, params={"url": "mqtt://u:***@b1", "qos": 0})).status == 200


SHOWN = {"host": "b1", "port": "1883", "password": "***", "tls": "false"}


@pytest.mark.parametrize(
    "stored, changes, secret",
    [
        (
            MQTT["params"],
            ({"host": "b9"}, {"port": "1884"}, {"tls": "true"}, {"client": "paho"}, {"ca_file": "/mine"}),
            "password",
        ),
        ({"url": "https://h/secret"}, ({"url": "https://mine/***"}, {"ca_file": "/mine"}), "url"),
        (
            {"url": "https://h/", "token": "secret"},
            ({"url": "http://h/x"}, {"url": "https://mine/x"}, {"ca_file": "/mine"}),
            "token",
        ),
        ({"url": "https://h/?key=secret"}, ({"url": "https://mine/?key=***"}, {"ca_file": "/mine"}), "url"),
    ],
)
def test_changing_the_address_requires_the_secret_again(api, stored, changes, secret):
    name = unique("c").replace("-", "_")
    connector = {"name": name, "connector_type": "mqtt" if "host" in stored else "http", "params": stored}
    shown = api.post("connectors", connector).json
    assert "***" in shown["params"][secret]
    for change in changes:
        response = api.put(f"connectors/{name}", {**shown, "params": {**shown["params"], **change}})
        text = assert_error(response, 400, "connector_validation")["error"]
        assert text.startswith(f'{secret} is "***", but {next(iter(change))} has changed; enter the secret again'), text
    assert (
        api.get(f"connectors/{name}").json == shown
        and api.put(f"connectors/{name}", shown).json["rolled_pipelines"] == []
    )


def test_put_keeps_a_secret_that_is_sent_back_masked(api):
    assert api.post("connectors", dict(MQTT, name="kept")).status == 201
    response = api.put(
        "connectors/kept", {"name": "ignored", "connector_type": "mqtt", "params": {**SHOWN, "qos": "0"}}
    )
    assert response.status == 200
    assert response.json == {
        "name": "kept",
        "connector_type": "mqtt",
        "params": {**SHOWN, "qos": "0"},
        "rolled_pipelines": [],
        "not_running": [],
    }
    assert_error(api.put("connectors/none", MQTT), 404, "connector_not_found")
    assert_error(api.put("connectors/kept", {"connector_type": "mqtt", "params": {}}), 400, "connector_validation")
    assert_error(api.put("connectors/kept?wait=99", MQTT), 400, "invalid_parameter")


def test_connector_in_use_cannot_be_deleted(fresh_cluster, add_worker):
    coordinator = fresh_cluster.coordinators[0]
    api = coordinator.api
    worker = add_worker(coordinator, "w-1")
    assert (
        api.post(
            "connectors", {"name": "mq", "connector_type": "mqtt", "params": {"host": "b1", "password": "secret"}}
        ).status
        == 201
    )
    source = 'stream Hot = Reading.from(mq, topic: "in/1").where(temperature > 50.0).to(mq, topic: "out/1")\n'
    assert api.post("pipeline-groups", {"name": "user", "pipelines": [{"name": "px", "source": source}]}).status == 201
    assert worker.wait("Assign")["assignment"]["connectors"][0]["params"]["password"] == "secret"
    assert assert_error(api.delete("connectors/mq"), 409, "connector_in_use")["used_by"] == ["user"]
    assert (
        "secret"
        not in api.get("connectors").body.decode()
        + api.get("events").body.decode()
        + api.get("pipeline-groups").body.decode()
    )
    response = api.put("connectors/mq", {"connector_type": "mqtt", "params": {"host": "b2", "password": "secret"}})
    assert response.status == 200 and response.json["rolled_pipelines"] == ["user/px"]
    again = worker.wait("Assign", since=worker.received.index(worker.wait("Assign")) + 1)["assignment"]
    assert again["epoch"] == 2 and again["connectors"][0]["params"] == {"host": "b2", "password": "secret"}
    assert api.delete("pipeline-groups/user").status == 200
    assert api.delete("connectors/mq").status == 200


def test_group_with_an_unknown_connector_is_rejected(api):
    source = SOURCE + 'stream Out = Reading.from(nowhere, topic: "a")\n'
    response = api.post("pipeline-groups", {"name": "lost", "pipelines": [{"name": "px", "source": source}]})
    assert assert_error(response, 422, "invalid_vpl")["pipeline"] == "px"
