"""A standby is in sync only if its worker has the secrets, files and libraries of the pipeline (ADR 13)."""
import contextlib
import subprocess

import pytest

from tests.harness.cluster import Cluster, binary
from tests.harness.process import wait_until
from tests.harness.stateful import with_state_dirs
from tests.process.state.sharing_test import Site, rule

NO_FILE = "connector locked: there is no file url in --secrets-dir"


class SecretSite(Site):
    """Only w1 runs at first, and only w1 can resolve the address of the connector "locked"."""

    def __init__(self, cluster, folder):
        super().__init__(cluster)
        self.folder = folder
        for worker in cluster.workers[1:]:
            worker.process.terminate()
        self.give("w1")
        cluster.add_mqtt_connector("locked", url="file:url")

    def give(self, worker):
        (self.folder / f"{worker}-secrets" / "new").write_text(f"mqtt://localhost:{self.cluster.broker.port}")
        (self.folder / f"{worker}-secrets" / "new").rename(self.folder / f"{worker}-secrets" / "url")

    def take(self, worker):
        (self.folder / f"{worker}-secrets" / "url").unlink()

    def start(self, **programs):
        """Deploys on w1, and waits until w2 has a copy of the state."""
        self.cluster.deploy("g", programs)
        self.publish()
        self.check(*programs)
        self.cluster.worker("w2").start()
        self.cluster.wait_events("standby_in_sync", 1)

    def wait_standby(self, name, worker, missing=None):
        def is_shown():
            placement = self.placement(name)
            causes = [c["cause"] for c in placement["conditions"] if c["type"] == "standby_blocked"]
            standby, expected = placement["standby"], [f"worker {worker}: {missing}"] if missing else []
            if (standby["worker_id"], standby["in_sync"]) != (worker, not missing) or len(causes) != len(expected):
                raise ValueError(placement)
            return all(c.startswith(e) and c == standby["reason"] for c, e in zip(causes, expected))

        wait_until(is_shown, what=f"the standby of {name} on {worker}")

    def wait_running(self, name, worker):
        wait_until(
            lambda: (self.placement(name)["worker_id"], self.placement(name)["status"]) == (worker, "Running"),
            what=f"{name} to run on {worker}",
        )

    def wait_failed(self, name):
        wait_until(lambda: NO_FILE in str(self.placement(name)["error"]), what=f"{name} to fail")


@contextlib.contextmanager
def running(folder, workers=2):
    cluster = with_state_dirs(Cluster(coordinators=1, workers=workers), folder)
    for worker in cluster.workers:
        (folder / f"{worker.id}-secrets").mkdir()
        worker.flags += ["--secrets-dir", folder / f"{worker.id}-secrets"]
    with cluster:
        site = SecretSite(cluster, folder)
        try:
            yield site
        finally:
            site.client.loop_stop()
        assert cluster.events_of("state_lost") == []


@pytest.fixture
def site(tmp_path):
    with running(tmp_path) as made:
        yield made


LAYOUTS = {
    "member": {"a": rule("a"), "b": rule("b", sink="locked")},
    "solo": {"b": rule("b", source="locked", sink="locked")},
    "carrier": {"b": rule("b", source="locked"), "c": rule("c", source="locked")},
}


@pytest.mark.parametrize(
    "layout, stop, fix",
    [
        ("member", "kill", "file"),
        ("member", "terminate", "worker"),
        ("solo", "terminate", "file"),
        ("solo", "kill", "worker"),
        ("carrier", "kill", "file"),
    ],
)
def test_blocked_rule_continues_exactly_and_the_others_fail_over(site, layout, stop, fix):
    programs, primary = LAYOUTS[layout], site.cluster.worker("w1")
    site.start(**programs)
    site.wait_standby("b", "w2", NO_FILE)
    with site.traffic():
        getattr(primary.process, stop)()
        site.wait_failed("b")
    if "a" in programs:
        site.check("a")
    with site.traffic():
        if fix == "file":
            site.give("w2")
        else:
            primary.start()
        site.wait_running("b", "w2" if fix == "file" else "w1")
    site.check(*programs)


@pytest.mark.parametrize("layout", ["member", "solo"])
def test_standby_notices_a_secret_that_appears_or_vanishes(site, layout):
    site.start(**LAYOUTS[layout])
    site.wait_standby("b", "w2", NO_FILE)
    argv = [binary(), "get", "pipelines", "--server", site.cluster.coordinators[0].url]
    table = subprocess.run(argv, capture_output=True, text=True, check=True).stdout
    assert (table.count("w2 cannot take over"), table.count("w2 in sync")) == (1, len(LAYOUTS[layout]) - 1)
    assert site.api.get("/readyz?standbys=true").status == 503
    for change, missing in ((site.give, None), (site.take, NO_FILE), (site.give, None)):
        change("w2")
        site.wait_standby("b", "w2", missing)
    with site.traffic():
        site.cluster.worker("w1").kill()
        site.wait_running("b", "w2")
    site.check(*LAYOUTS[layout])
    assert site.cluster.events_of("placement_failed") == [] and len(site.cluster.events_of("standby_in_sync")) == 1


@pytest.mark.parametrize("names", ["b", "ab"])
def test_standby_stays_and_checks_an_edit_and_a_new_member(site, names):
    site.start(**{name: rule(name) for name in names})
    site.wait_standby("b", "w2")
    site.add("b", rule("b", sink="locked"))
    site.wait_standby("b", "w2", NO_FILE)
    if "a" in names:
        site.add("c", rule("c", sink="locked"))
        site.wait_standby("c", "w2", NO_FILE)
        site.wait_standby("a", "w2")
    site.add("b", rule("b"))
    site.wait_standby("b", "w2")
    assert len(site.cluster.events_of("standby_in_sync")) == 1


@pytest.mark.parametrize("names", ["b", "bc"])
def test_standby_follows_a_source_connector_that_starts_to_use_a_secret(site, names):
    site.cluster.add_mqtt_connector("plain")
    site.start(**{name: rule(name, source="plain", sink="plain") for name in names})
    site.wait_standby("b", "w2")
    with site.traffic():
        connector = {"name": "plain", "connector_type": "mqtt", "params": {"url": "file:url"}}
        site.api.put("connectors/plain?wait=9", connector).require_success()
        site.wait_standby("b", "w2", NO_FILE.replace("locked", "plain"))
        site.give("w2")
        site.cluster.worker("w1").kill()
        site.wait_running("b", "w2")
    site.check(*names)


def test_standby_reports_a_missing_variable_certificate_and_library(site, tmp_path):
    """The relative path of the certificate exists only in the working directory of w1."""
    (tmp_path / "libraries").mkdir()
    (tmp_path / "libraries" / "libcurl.so.4").touch()
    site.cluster.worker("w2").prefix = ["env", f"LD_LIBRARY_PATH={tmp_path}/libraries"]
    primary = site.cluster.worker("w1")
    primary.process.terminate()
    primary.prefix = ["env", "-C", tmp_path, "PERUN_SECRET_USER=u"]
    primary.start()
    (tmp_path / "ca.crt").touch()
    site.cluster.add_mqtt_connector("named", username="env:PERUN_SECRET_USER")
    site.cluster.add_connector("hook", "http", {"url": "https://127.0.0.1:1/", "ca_file": "ca.crt"})
    programs = {"a": rule("a", sink="named"), "b": rule("b") + "\nstream Hooked = S.to(hook)"}
    pipelines = [{"name": name, "source": source} for name, source in programs.items()]
    site.api.put("pipeline-groups/g?wait=0", {"pipelines": pipelines})
    wait_until(lambda: site.placement("a")["status"] == "Running", what="a to run")
    site.cluster.worker("w2").start()
    site.wait_standby("a", "w2", "connector named: environment variable PERUN_SECRET_USER is not set")
    no_certificate = "connector hook: cannot read ca_file ca.crt: No such file or directory"
    site.wait_standby("b", "w2", f"{no_certificate}; connector hook: cannot load libcurl.so.4")
    (tmp_path / "libraries" / "libcurl.so.4").unlink()
    wait_until(lambda: site.placement("b")["standby"]["reason"].endswith(no_certificate), what="the library to load")


@pytest.mark.parametrize("layout", ["member", "solo"])
def test_drain_waits_for_a_worker_with_the_secret(site, layout):
    site.start(**LAYOUTS[layout])
    site.wait_standby("b", "w2", NO_FILE)
    with site.traffic():
        assert site.api.post("workers/w1/drain?wait=0", {}).status == 202
        assert NO_FILE in site.cluster.wait_events("migration_failed", 1)[0]["why"]
        site.wait_running("b", "w1")
        site.give("w2")
        site.wait_running("b", "w2")
    site.check(*LAYOUTS[layout])
    assert site.cluster.events_of("placement_failed") == []


def test_standby_moves_to_the_worker_that_has_the_secret(tmp_path):
    with running(tmp_path, workers=4) as site:
        site.start(**LAYOUTS["member"])
        site.wait_standby("b", "w2", NO_FILE)
        site.give("w4")
        site.cluster.worker("w3").start()
        site.cluster.worker("w4").start()
        with site.traffic():
            site.wait_standby("b", "w4")
            site.cluster.worker("w1").kill()
            site.wait_running("b", "w4")
        site.check("a", "b")
