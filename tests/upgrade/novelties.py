"""Provokes findings and saved state that plain traffic does not create, and that must survive a rollback."""
import contextlib
import json
import socket

from tests.harness.broker import Bridge
from tests.harness.certificates import create_ca
from tests.harness.cluster import binary, pipeline_specs
from tests.harness.process import wait_until
from tests.harness.site import rule, sums
from tests.upgrade.deployments import ADMIN

INPUT = 'stream S = E.from(mq, topic: "in/x")'
PADDING = " or ".join(f"(zone{n}_celsius > 80 and zone{n}_is_heating)" for n in range(60))
RULES = {
    "renamed": INPUT + ".alarm(when: level < 20)",
    "stuck": 'stream S = E.from(mq, topic: "stuck").alarm(when: leak or smoke)',
    "dropped": rule("dropped", "dropped"),
    "invalid": rule("invalid", "invalid"),
    "limit": rule("limit", "limit"),
    "paused": rule("paused", "paused/+"),
    "skipping": rule("skipping", "paused/+"),
    "widened": rule("widened", "retained/+", source="alone"),
    # The load of a table without rows is repeated.
    "empty": f'stream Rows = Row.from(mq, topic: "empty/+")\n{INPUT}.lookup(Rows, id: 1).where(Rows.on)',
    # The expansion of the loops is too large to be stored, so a backup lists this program as exposed.
    "loop": 'for n in 0..2:\n    connector web{n} = http(url: "http://127.0.0.1:9", token: "secret-{n}")\n'
    'stream S = E.from(mq, topic: "loop")\n'
    f"for i in 0..30:\n    stream Hot{{i}} = S.where(id == {{i}}).alarm(when: {PADDING})\n",
}
SITE_RULES = {"full": 'connector f = file(path: "files/out")\nstream S = E.from(mq, topic: "full").to(f, payload: seq)'}
# The words that identify each finding in an item of GET conditions or of `perun doctor`.
FINDINGS = [
    ("renamed", "field_mismatch", "degraded", "`level`"),
    ("stuck", "field_mismatch", "degraded", "without `smoke`"),
    ("dropped", "inputs_unrouted", "degraded"),
    ("invalid", "inputs_rejected", "info"),
    ("limit", "inputs_rejected", "degraded", "too_large"),
    ("skipping", "state_changed", "info", "skipped about 1 "),
    ("taken", "inputs_lost", "proxy"),
    ("new/paused", "pipeline is paused"),
    ("refused", "not a regular file"),
    ("client_certificate_expiring",),
    ("the coordinators have different API keys",),
    ("keys_field_unknown",),
]
SITE_FINDINGS = [("full", "reserved for the site's state"), ("server_on_member",)]


def deploy(cluster, group, rules, query=""):
    spec = {"pipelines": pipeline_specs(rules)}
    cluster.api().put(f"pipeline-groups/{group}?wait=0&skip_check=true{query}", spec).require_success()


def deploy_credentials(cluster):
    """These rules have no server, so they never run."""
    create_ca(cluster.folder)
    for name, key in ("expiring", cluster.folder / "client.key"), ("refused", "/dev/null"):
        files = {"cert_file": str(cluster.folder / "client.crt"), "key_file": str(key)}
        cluster.add_connector(name, "http", {"url": "https://127.0.0.1:9", **files})
        deploy(cluster, name, {"p": f"stream S = timer(1h).emit(n: 1).to({name})"})


def use_keep(cluster, traffic):
    """The ids and the row must survive the rollback."""
    operators = ".distinct(seq, keep: 1d).lookup(Rows, id: 1, keep: 1d).where(Rows.on)"
    source = 'stream Rows = Row.from(mq, topic: "ids/row")\n' + rule("ids", "ids/in", operators)
    deploy(cluster, "ids", {"ids": source})
    traffic.wait_group("ids")
    traffic.send("ids/row", {"id": 1, "on": True})
    traffic.send("ids/in", {"seq": 1}, {"seq": 1}, {"seq": 2})
    traffic.expect("ids", sums([1, 2]))


def imitate_takeovers(cluster, traffic):
    """A proxy closes a source's connection until the pipeline reports it."""

    def is_reported():
        for client, _ in list(proxy.pairs):
            with contextlib.suppress(OSError):
                client.shutdown(socket.SHUT_RDWR)
        return any(c["type"] == "inputs_lost" for c in cluster.placements_of("taken")["taken"]["conditions"])

    proxy = Bridge(cluster.broker.port).open()
    traffic.callback(proxy.cut)
    cluster.add_mqtt_connector("proxy", port=str(proxy.port), client_id="proxy")
    deploy(cluster, "taken", {"taken": rule("taken", "taken", source="proxy")})
    traffic.wait_group("taken")
    wait_until(is_reported, 90, "the takeovers", every=2)


def move_to_field_history(cluster):
    """A field history stays on its worker, but a site can hand over its pipelines while it stops."""
    home = cluster.workers[2].id
    cluster.wait_running(["new/renamed"], timeout=60)
    if cluster.placements_of("new")["renamed"]["worker_id"] != home:
        cluster.perun(binary(), f"migrate new/renamed --to {home}")


def prepare(cluster, traffic):
    """Deploys and edits the rules, and renames a field while all nodes are stopped."""
    folder, api = cluster.folder, cluster.api()
    (folder / "files").mkdir()
    for directory in folder / "files", *folder.glob("**/.perun/**/worker"):
        directory.with_suffix(".low").touch()
    traffic.extra = {"level": 50}
    traffic.send("retained/a", {"seq": 1}, retain=True)
    traffic.send("retained/b/c", {"seq": 2}, retain=True)
    rules = RULES | (SITE_RULES if cluster.is_site else {})
    deploy(cluster, "new", rules)
    traffic.wait_group("new")
    for name in "paused", "skipping":
        api.post(f"pipeline-groups/new/pause?pipeline={name}&wait=9").require_success()
    traffic.send("paused/a", {"seq": 1})
    traffic.send("paused/b", {"seq": 2})
    edits = {name: rule(name, "paused/b") for name in ("paused", "skipping")}
    edits["widened"] = RULES["widened"].replace("/+", "/#")
    deploy(cluster, "new", rules | edits, "&discard_backlog=true")
    traffic.expect("widened", sums([1, 2]))
    wait_until(lambda: api.get("pipeline-groups/new").json["rollout"]["state"] == "done", 90, "the edit")
    api.post("pipeline-groups/new/resume?pipeline=skipping").require_success()
    use_keep(cluster, traffic)
    imitate_takeovers(cluster, traffic)
    move_to_field_history(cluster)
    traffic.first_results("sum", traffic.count + 300)  # The worker learns that `level` is regular.
    cluster.shut_down()
    traffic.extra = {"depth": 50}
    cluster.write_keys(3, ADMIN, {"key": "v" * 32, "role": "viewer", "expirs": "2001-01-01"})
    cluster.start_with(binary(), cluster.nodes())
    deploy_credentials(cluster)


def provoke(cluster, traffic):
    """Waits until all findings are present at once."""
    expected = FINDINGS + (SITE_FINDINGS if cluster.is_site else [])

    def are_present():
        found = json.loads(cluster.perun(binary(), "doctor -o json", (0, 1, 2)))["findings"]
        found += cluster.api().get("conditions").json["conditions"]
        missing = [words for words in expected if not any(all(w in json.dumps(f) for w in words) for f in found)]
        if missing:
            raise ValueError(missing, [f["cause"] for f in found])
        return True

    move_to_field_history(cluster)
    traffic.send("stuck", {"leak": True}, *[{"leak": False}] * 10)
    traffic.send("full", {"seq": 1})
    traffic.send("dropped", {"event_type": "Other"})
    traffic.send("limit", {f"f{n}": n for n in range(1100)})
    traffic.client.publish("invalid", "{", 1)
    wait_until(are_present, 150, "the findings", every=3)


def check_after_rollback(cluster, traffic):
    """The previous release continues the edited rules, and writes the results that waited for disk space."""
    cluster.api().post("pipeline-groups/new/resume?pipeline=paused").require_success()
    traffic.send("paused/b", {"seq": 3})
    traffic.send("retained/a", {"seq": 3})
    traffic.expect("paused", sums([2, 3]))
    traffic.expect("widened", sums([1, 2, 3]))
    traffic.send("ids/in", {"seq": 2}, {"seq": 3})
    traffic.expect("ids", sums([1, 2, 3]))
    if cluster.is_site:
        for marker in list(cluster.folder.glob("**/*.low")):
            marker.unlink()
        wait_until(lambda: (cluster.folder / "files/out").read_text() == "1\n1\n", 90, "a line for each provoke()")
