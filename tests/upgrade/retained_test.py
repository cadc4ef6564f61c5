"""Tests the retained state of devices with subscriptions that the binary PERUN_PREVIOUS has made. See README.md."""
import os

import pytest

from tests.harness.broker_emulator import UNSUBSCRIBE
from tests.harness.cluster import binary
from tests.harness.device_site import LONE, STATES, device_site, kill, lost_session, restart
from tests.harness.guard import check_child_errors  # noqa: F401 (pytest fixture)
from tests.harness.process import wait_until
from tests.process.state.devices_test import FAULTS, check_nothing_repeats, check_outage, start_rules

OLD = os.path.abspath(os.environ["PERUN_PREVIOUS"])


@pytest.mark.parametrize("stop", [restart, kill], ids=["stopped", "killed"])
def test_an_upgrade_replays_nothing_and_later_outages_miss_nothing(tmp_path, stop):
    with device_site(tmp_path, OLD) as site:
        site.report("stored", 1)
        start_rules(site, {"stored": [1]})
        for qos in 0, 1:
            site.report(f"live-{qos}", 1, 2, qos=qos)
        site.report("leftover", 1)
        site.report("leftover", 2, retain=False)
        site.offline("stale")
        site.online("stale", retain=False)
        site.offline("back")
        states = {"live-0": [1, 2], "live-1": [1, 2], "leftover": [1, 2]}
        site.check(states | {"stale": ["raised", "cleared"], "back": ["raised"]})

        with site.readings("traffic", qos=1) as traffic:
            with stop(site):
                for node in site.cluster.nodes():
                    node.binary = binary()
            wait_until(lambda: len(site.loaders()) >= 2, 60, "the first fetch of both feeds")
            site.wait_loads()
            site.check()

            with site.outage(restart):
                site.report("live-0", 3)
                site.online("back")
            site.check({"live-0": [3], "back": ["cleared"]})
        site.check({"traffic": traffic})

        for fault in FAULTS:
            check_outage(site, fault)
        check_nothing_repeats(site, kill)
        assert site.cluster.events_of("state_lost") == []


def test_a_session_that_is_lost_during_the_first_fetch_replays_nothing(tmp_path):
    def state_bytes(**labels):
        return sum(worker.metric("perun_pipeline_state_bytes", **labels) for worker in site.cluster.workers)

    with device_site(tmp_path, OLD) as site:
        site.report("stored", 1)
        site.report("witness", 0)
        site.start_rules(STATES)
        site.check({"stored": [1], "witness": [0]})
        with restart(site):
            for node in site.cluster.nodes():
                node.binary = binary()
        # These rules have no other state than the fetched topics.
        wait_until(lambda: 0 < state_bytes(pipeline=LONE) < state_bytes(), what="the first messages of both fetches")
        check_nothing_repeats(site, lost_session)


@pytest.mark.parametrize("step", range(1, 7))
def test_a_link_reset_during_the_renewal_repeats_no_input_and_leaves_no_alias(tmp_path, step):
    """The renewal has six requests. An input follows each request, and the link is reset after the one at `step`."""

    def on_request(link, kind, body):
        sent.append(len(sent))
        site.report("traffic", sent[-1], qos=1)
        is_alias = b"$share/" in body
        if is_alias or requests:
            requests.append((kind, is_alias))
        if len(requests) == step:
            link.end("reset", b"")

    sent, requests = [], []
    with device_site(tmp_path, OLD) as site:
        site.start_rules(STATES, [LONE])
        site.sync()
        with site.on_requests(on_request):
            with restart(site):
                for node in site.cluster.nodes():
                    node.binary = binary()
            wait_until(lambda: (UNSUBSCRIBE, True) in requests[step:], what="the removal of the alias")
            site.sync()
        site.sync()
        site.check({"traffic": sent})
