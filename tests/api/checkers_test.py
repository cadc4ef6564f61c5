"""Tests which workers check an edit, and what happens if the cluster changes during the check (ADR 20)."""
import concurrent.futures
import contextlib
import threading

import pytest

from conftest import SOURCE, assert_error, spec
from tests.harness.process import wait_until

EDITED = SOURCE.replace("50.0", "60.0")
REFUSAL = [{"pipeline": "px", "error": "a secret is missing"}]


@pytest.fixture
def scene(fresh_cluster, add_worker):
    """Returns the API and two workers. The first runs the pipelines px and py."""
    coordinator = fresh_cluster.coordinators[0]
    first = add_worker(coordinator, "w-1", labels={"zone": "a"})
    assert coordinator.api.post("pipeline-groups", spec("grp", ("px", "py"))).json["status"] == "running"
    return coordinator.api, first, add_worker(coordinator, "w-2", labels={"zone": "b"})


@contextlib.contextmanager
def edit_in_check(api, worker):
    """Edits px, and delays the worker's verdict until the block ends. Yields the future of the response."""
    released = threading.Event()
    worker.port.on_check = lambda body: [] if body["edits"][0]["pipeline"] != "px" or released.wait(30) else REFUSAL
    with concurrent.futures.ThreadPoolExecutor() as pool:
        response = pool.submit(api.put, "pipelines/grp/px?wait=0", {"source": EDITED})
        wait_until(lambda: worker.port.checks, what="the check")
        try:
            yield response
        finally:
            released.set()


def sources(api):
    return api.get("pipeline-groups/grp").json["sources"]


def test_edit_is_merged_into_the_group_as_it_is_after_the_check(scene):
    api, first, _ = scene
    with edit_in_check(api, first) as response:
        assert api.put("pipelines/grp/py", {"source": EDITED}).status == 200
        assert sources(api) == {"px": SOURCE, "py": EDITED}
    assert response.result().status == 200 and sources(api) == {"px": EDITED, "py": EDITED}
    assert [[edit["pipeline"] for edit in check["edits"]] for check in first.port.checks] == [["px"], ["py"]]


def test_edit_is_checked_again_if_its_stored_version_changes(scene):
    api, first, _ = scene
    other = SOURCE.replace("50.0", "70.0")
    with edit_in_check(api, first) as response:
        assert api.put("pipelines/grp/px?skip_check=true", {"source": other}).status == 200
    assert response.result().status == 200
    assert [check["edits"][0]["stored"]["source"] for check in first.port.checks] == [SOURCE, other]


def test_edit_is_checked_by_the_worker_that_takes_over_meanwhile(scene):
    api, first, second = scene
    second.port.on_check = lambda body: REFUSAL
    with edit_in_check(api, first) as response:
        first.abort()
        body = assert_error(response.result(), 422, "check_failed")
    assert body["failures"] == [{"pipeline": "px", "error": "a secret is missing (checked on worker w-2)"}]
    assert sources(api)["px"] == SOURCE


def test_target_of_a_move_checks_too(scene):
    api, first, second = scene
    second.auto, second.port.on_check = False, lambda body: REFUSAL
    assert api.post("pipelines/grp/px/migrate", {"target_worker_id": "w-2"}).status == 202
    assert_error(api.put("pipelines/grp/px", {"source": EDITED}), 422, "check_failed")
    assert len(first.port.checks) == len(second.port.checks) == 1


def test_matching_worker_checks_a_new_selector(scene):
    api, first, second = scene
    assert api.put("pipelines/grp/px", {"source": SOURCE, "worker_selector": {"zone": "b"}}).status == 200
    assert first.port.checks == [] and "stored" not in second.port.checks[0]["edits"][0]


def test_unreachable_worker_blocks_only_the_edits_of_its_running_pipelines(scene):
    api, first, second = scene
    first.port.on_check = lambda body: None
    assert (
        "worker 'w-1'"
        in assert_error(api.put("pipelines/grp/px", {"source": EDITED}), 503, "check_unavailable")["error"]
    )
    assert sources(api)["px"] == SOURCE
    assert api.put("pipelines/grp/new", {"source": EDITED}).status == 200
    assert api.delete("pipelines/grp/new").status == 200
    assert api.put("pipelines/grp/px?skip_check=true", {"source": EDITED}).status == 200
    second.abort()
    first.abort()
    wait_until(lambda: not any(p["worker_id"] for p in api.get("pipeline-groups/grp").json["placements"]))
    assert api.put("pipelines/grp/py?wait=0", {"source": EDITED}).status == 200
