"""A standby is in sync only if its worker has the secrets, files and libraries of the pipeline (ADR 13)."""
import contextlib
import subprocess

import pytest

from tests.harness.cluster import Cluster, binary
from tests.harness.process import wait_until
from tests.harness.site import Site, rule
from tests.harness.stateful import with_state_dirs

NO_FILE = "connector locked: there is no file url in --secrets-dir"


def secrets_of(site, worker):
    return site.cluster.folder / f"{worker}-secrets"


def give(site, worker):
    (secrets_of(site, worker) / "new").write_text(f"mqtt://localhost:{site.cluster.broker.port}")
    (secrets_of(site, worker) / "new").rename(secrets_of(site, worker) / "url")


def take(site, worker):
    (secrets_of(site, worker) / "url").unlink()


def start(site, **programs):
    """Deploys on w1, and waits until w2 has a copy of the state."""
    site.cluster.deploy("g", programs)
    site.publish()
    site.check(*programs)
    site.cluster.worker("w2").start()
    site.cluster.wait_events("standby_in_sync", 1)


def wait_standby(site, name, worker, missing=None):
    def is_shown():
        placement = site.placement(name)
        causes = [c["cause"] for c in placement["conditions"] if c["type"] == "standby_blocked"]
        standby, expected = placement["standby"], [f"worker {worker}: {missing}"] if missing else []
        if (standby["worker_id"], standby["in_sync"]) != (worker, not missing) or len(causes) != len(expected):
            raise ValueError(placement)
        return all(c.startswith(e) and c == standby["reason"] for c, e in zip(causes, expected))

    wait_until(is_shown, what=f"the standby of {name} on {worker}")


def wait_running(site, name, worker):
    wait_until(
        lambda: (site.placement(name)["worker_id"], site.placement(name)["status"]) == (worker, "Running"),
        what=f"{name} to run on {worker}",
    )


def wait_failed(site, name):
    wait_until(lambda: NO_FILE in str(site.placement(name)["error"]), what=f"{name} to fail")


@contextlib.contextmanager
def running(folder, workers=2):
    """Only w1 runs at first, and only w1 can resolve the address of the connector "locked"."""
    cluster = with_state_dirs(Cluster(coordinators=1, workers=workers), folder)
    for worker in cluster.workers:
        (cluster.folder / f"{worker.id}-secrets").mkdir()
        worker.flags += ["--secrets-dir", cluster.folder / f"{worker.id}-secrets"]
    with cluster, Site(cluster) as site:
        cluster.add_mqtt_connector()
        for worker in cluster.workers[1:]:
            worker.process.terminate()
        give(site, "w1")
        cluster.add_mqtt_connector("locked", url="file:url")
        yield site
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
    start(site, **programs)
    wait_standby(site, "b", "w2", NO_FILE)
    with site.traffic():
        getattr(primary.process, stop)()
        wait_failed(site, "b")
    if "a" in programs:
        site.check("a")
    with site.traffic():
        if fix == "file":
            give(site, "w2")
        else:
            primary.start()
        wait_running(site, "b", "w2" if fix == "file" else "w1")
    site.check(*programs)


@pytest.mark.parametrize("layout", ["member", "solo"])
def test_standby_notices_a_secret_that_appears_or_vanishes(site, layout):
    start(site, **LAYOUTS[layout])
    wait_standby(site, "b", "w2", NO_FILE)
    argv = [binary(), "get", "pipelines", "--server", site.cluster.coordinators[0].url]
    table = subprocess.run(argv, capture_output=True, text=True, check=True).stdout
    assert (table.count("w2 cannot take over"), table.count("w2 in sync")) == (1, len(LAYOUTS[layout]) - 1)
    assert site.api.get("/readyz?standbys=true").status == 503
    for change, missing in ((give, None), (take, NO_FILE), (give, None)):
        change(site, "w2")
        wait_standby(site, "b", "w2", missing)
    with site.traffic():
        site.cluster.worker("w1").kill()
        wait_running(site, "b", "w2")
    site.check(*LAYOUTS[layout])
    assert site.cluster.events_of("placement_failed") == []
    assert len({event["index"] for event in site.cluster.events_of("standby_in_sync")}) == 1


@pytest.mark.parametrize("names", ["b", "ab"])
def test_standby_stays_and_checks_an_edit_and_a_new_member(site, names):
    start(site, **{name: rule(name) for name in names})
    wait_standby(site, "b", "w2")
    site.add("b", rule("b", sink="locked"))
    wait_standby(site, "b", "w2", NO_FILE)
    if "a" in names:
        site.add("c", rule("c", sink="locked"))
        wait_standby(site, "c", "w2", NO_FILE)
        wait_standby(site, "a", "w2")
    site.add("b", rule("b"))
    wait_standby(site, "b", "w2")
    assert len({event["index"] for event in site.cluster.events_of("standby_in_sync")}) == 1


@pytest.mark.parametrize("names", ["b", "bc"])
def test_standby_follows_a_source_connector_that_starts_to_use_a_secret(site, names):
    site.cluster.add_mqtt_connector("plain")
    start(site, **{name: rule(name, source="plain", sink="plain") for name in names})
    wait_standby(site, "b", "w2")
    with site.traffic():
        connector = {"name": "plain", "connector_type": "mqtt", "params": {"url": "file:url"}}
        site.api.put("connectors/plain?wait=9", connector).require_success()
        wait_standby(site, "b", "w2", NO_FILE.replace("locked", "plain"))
        give(site, "w2")
        site.cluster.worker("w1").kill()
        wait_running(site, "b", "w2")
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
    site.put_group(programs, "wait=0")
    wait_until(lambda: site.placement("a")["status"] == "Running", what="a to run")
    site.cluster.worker("w2").start()
    wait_standby(site, "a", "w2", "connector named: environment variable PERUN_SECRET_USER is not set")
    no_certificate = "connector hook: cannot read ca_file ca.crt: No such file or directory"
    wait_standby(site, "b", "w2", f"{no_certificate}; connector hook: cannot load libcurl.so.4")
    (tmp_path / "libraries" / "libcurl.so.4").unlink()
    wait_until(lambda: site.placement("b")["standby"]["reason"].endswith(no_certificate), what="the library to load")


@pytest.mark.parametrize("layout", ["member", "solo"])
def test_drain_waits_for_a_worker_with_the_secret(site, layout):
    start(site, **LAYOUTS[layout])
    wait_standby(site, "b", "w2", NO_FILE)
    with site.traffic():
        assert site.api.post("workers/w1/drain?wait=0", {}).status == 202
        assert NO_FILE in site.cluster.wait_events("migration_failed", 1)[0]["why"]
        wait_running(site, "b", "w1")
        give(site, "w2")
        wait_running(site, "b", "w2")
    site.check(*LAYOUTS[layout])
    assert site.cluster.events_of("placement_failed") == []


def test_standby_moves_to_the_worker_that_has_the_secret(tmp_path):
    with running(tmp_path, workers=4) as site:
        start(site, **LAYOUTS["member"])
        wait_standby(site, "b", "w2", NO_FILE)
        give(site, "w4")
        site.cluster.worker("w3").start()
        site.cluster.worker("w4").start()
        with site.traffic():
            wait_standby(site, "b", "w4")
            site.cluster.worker("w1").kill()
            wait_running(site, "b", "w4")
        site.check("a", "b")
