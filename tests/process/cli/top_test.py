"""Tests `perun top` in an emulated terminal."""
import codecs
import fcntl
import os
import pty
import re
import select
import signal
import struct
import subprocess
import termios

import pytest

from tests.harness.cli import perun, read_until
from tests.harness.cluster import Cluster, binary
from tests.harness.filters import deploy_filters, filter_program
from tests.harness.load import Source
from tests.harness.process import wait_until
from tests.process.conftest import GRACE

LEAVE_SCREEN = b"\x1b[?25h\x1b[?1049l"  # Escape sequences that show the cursor and leave the alternate screen.
TOKEN = re.compile(r"\x1b\[(\d+);(\d+)H|\x1b\[([?\d]*[A-Za-z])|([^\x1b])")


class Top:
    """Runs `perun top` on a pseudo-terminal and emulates the screen. Writing outside the screen raises an error."""

    def __init__(self, cluster, rows, columns, locale="C.UTF-8"):
        self.master, self.slave = pty.openpty()
        fcntl.ioctl(self.slave, termios.TIOCSWINSZ, struct.pack("HHHH", rows, columns, 0, 0))
        self.settings = termios.tcgetattr(self.slave)
        self.child = subprocess.Popen(
            [binary(), "top", "-o", "wide", "--interval", "0.2", "--server", ",".join(cluster.peer_urls)],
            stdin=self.slave,
            stdout=self.slave,
            stderr=self.slave,
            env={"LC_ALL": locale},
        )
        self.cells = [[" "] * columns for _ in range(rows)]
        self.decoder, self.unread, self.written, self.row, self.column = (
            codecs.getincrementaldecoder("utf-8")(),
            "",
            "",
            0,
            0,
        )

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.child.kill()
        self.child.wait()
        os.close(self.master)
        os.close(self.slave)

    def type(self, keys):
        os.write(self.master, keys.encode())

    def wait_for(self, pattern):
        """Waits until the screen matches the regular expression `pattern`, and returns the screen."""
        while not re.search(pattern, screen := "\n".join("".join(row).rstrip() for row in self.cells), re.M):
            assert select.select([self.master], [], [], 30)[0] and len(self.written) < 20000, screen
            self.unread += self.decoder.decode(os.read(self.master, 65536))
            while token := TOKEN.match(self.unread):
                self.unread, self.written = self.unread[token.end() :], self.written + token[0]
                if token[1]:
                    self.row, self.column = int(token[1]) - 1, int(token[2]) - 1
                elif token[3] == "K":
                    self.cells[self.row][self.column :] = " " * (len(self.cells[0]) - self.column)
                elif token[4]:
                    self.cells[self.row][self.column] = token[4]
                    self.column += 1
        return screen

    def read_after(self, text):
        """Reads until `text` appears after top has left the alternate screen, and returns the output since then."""
        seen = read_until(self.master, LEAVE_SCREEN)
        return read_until(self.master, text, seen[seen.index(LEAVE_SCREEN) + len(LEAVE_SCREEN) :])


def deploy_unplaceable(cluster):
    pipeline = {"name": "doors", "source": filter_program("a", "b"), "worker_selector": {"zone": "none"}}
    assert cluster.api().put("pipeline-groups/audit?wait=0", {"name": "audit", "pipelines": [pipeline]}).status == 201


def test_top_restores_the_terminal_on_exit(single):
    for ending, exit_code in (
        (lambda top: top.type("xq"), 0),
        (lambda top: top.child.send_signal(signal.SIGINT), -signal.SIGINT),
    ):
        with Top(single, 24, 80) as top:
            top.wait_for("pipelines up")
            assert termios.tcgetattr(top.slave) != top.settings  # Echo and line buffering are disabled.
            ending(top)
            assert b"xq" not in read_until(top.master, LEAVE_SCREEN) and top.child.wait(20) == exit_code
            assert termios.tcgetattr(top.slave) == top.settings


def test_wide_layout_shows_all_sections_and_redraws_only_changes(single):
    single.add_mqtt_connector()
    program = 'stream A = SensorReading.from(mq, topic: "in/0").where(seq < 0).to(mq, topic: "out")\n'
    single.deploy("alerts", {"hot": program})
    deploy_unplaceable(single)
    source = Source(single.broker.port, ["in/0"]).start(50)
    busy = r"● alerts/hot {14}w1 {14}[ \d.]{6} {7}0  seq < 0 {23}100 %"
    expected = [
        r"perun   1 of 2 pipelines up   lost 0   rejected 0   duplicates 0 +in \d+/s  out 0/s  \d\d:\d\d:\d\d",
        r"✕ audit/doors is failing: .+",
        "",
        r"Coordinators  1 leader, term \d+ +tolerates no failures",
        "",
        "WORKER          IN/S  SHARE                 PIPELINES   MEMORY",
        r"w1 {12}[ \d.]{6}  █{20} +1 of \d+ [ \d]{3} MiB",
        "",
        "PIPELINE                  WORKER            IN/S   OUT/S  FILTERED BY",
        r"✕ audit/doors {13}- {20}0 {7}0  .+",
        busy,
        "",
        "RECENT EVENTS",
        *[r"[ \d]{4} s  \S.+"] * 4,
        "",
    ]
    with Top(single, 30, 100) as top:
        lines = top.wait_for(
            "\n".join([*expected, r"↑↓ select  Enter trace  m move  / find  p pause  \? help  q quit"])
        ).split("\n")
        assert len(lines[0]) == len(lines[3]) == 100 and top.written.count("FILTERED BY") == 1
        top.type("?")
        top.wait_for("● healthy  → migrating  ◷ starting\n▲ degraded  ✕ failing or lost")
        top.type(" ")
        top.wait_for("FILTERED BY")
    wait_until(
        lambda: re.search(busy.replace("●", r"\*"), perun(single, "top", "--once", "-o", "wide").stdout),
        30,
        "top --once to show rates",
    )
    source.close()


def test_narrow_layout_supports_rates_filter_and_pause(single):
    source = Source(single.broker.port, list(deploy_filters(single))).start(50)
    with Top(single, 24, 40, "C") as top:
        top.wait_for(
            r"\Aperun  4 of 4 up    in \d+/s  lost 0\n\nWORKER         IN/S SHARE\nw1 {11}[ \d.]{6} #{10}\n\n"
            r"PIPELINE               IN/S  OUT/S\n(\* filters/p\d[ \d.]{22}\n){4}Enter trace  / find  q quit$"
        )
        top.type("/p1\n")
        top.wait_for(r"OUT/S\n\* filters/p1 .*\nfilter: p1  Enter trace")
        top.type("p")
        top.wait_for("p resume")
        top.type("p\x1b[B")  # Resume, then select the only visible pipeline.
        top.wait_for("filters/p1 <")
        top.type("\r")
        top.read_after(b"filters/p1 is running, version")  # This output comes from `perun trace`.
        top.child.send_signal(signal.SIGINT)
        assert read_until(top.master, b" shown") and top.child.wait(20) == 0
    source.close()


def test_top_summarizes_a_failover_in_one_line():
    with Cluster(coordinators=1, workers=2) as cluster:
        deploy_filters(cluster, 12)
        moved = sum(place[0] == "w2" for place in cluster.placements().values())
        cluster.worker("w2").kill()
        summary = rf": connection closed by peer; {moved} pipelines failed over in \d+ ms\n"
        wait_until(
            lambda: re.search(rf"\nx w2 lost \d+ s ago{summary}", perun(cluster, "top").stdout),
            30,
            "the failover to be shown",
        )
        # Run top again. It fetches the failover last, so the other sections of the previous output may be older.
        shown = perun(cluster, "top").stdout
        assert (
            re.search(rf"\nRECENT EVENTS\n +\d+ s  w2 was lost{summary}", shown)
            and "Group filters was created" in shown
        ), shown
        assert re.search(r"\nw2 +-  lost \d+ s ago\n", shown), shown


def test_top_migrates_the_selected_pipeline(single):
    deploy_filters(single)
    with Top(single, 24, 80) as top:
        top.wait_for("filters/p0")
        top.type("\x1b[Bm")
        top.wait_for("to worker: _")
        top.type("w8\x7f9\n")
        # `perun migrate` fails because worker w9 does not exist.
        assert top.read_after(b"w9") and top.child.wait(20) == 1


def test_top_truncates_long_lists_to_the_window(single):
    """With 31 pipelines in a 12-line window, pipelines that are not running come first, and the selection stays
    visible."""
    single.add_mqtt_connector()
    pipelines = [{"name": f"p{n:02}", "source": filter_program(f"a/{n}", f"b/{n}")} for n in range(30)]
    assert single.api().post("pipeline-groups", {"name": "g", "pipelines": pipelines}).json["status"] == "running"
    deploy_unplaceable(single)
    with Top(single, 12, 60) as top:
        top.wait_for(
            r"\Aperun   30 of 31 pipelines up.*\n✕ audit/doors is failing.*\n(.*\n)*PIPELINE .*\n✕ audit/doors .*\n(● g/.*\n)*  and \d+ more running\n\n↑↓ select"
        )
        top.type("\x1b[B" * 31)
        top.wait_for("g/p29 <")
        single.coordinators[0].process.terminate()
        # The last cluster view stays on the screen.
        top.wait_for(
            r"\Aperun: no coordinator reachable(?:.*\n){1,3}.*PERUN_SERVER\nperun   30 of 31 pipelines (?:were )?up"
        )


def lists_read(coordinator):
    found = re.findall(
        r'^perun_http_requests_total\{method="GET",route="/api/v1/cluster/(?:topology|workers|members|metrics|events)".*\} (\d+)$',
        coordinator.api.get("/metrics").body.decode(),
        re.M,
    )
    assert found
    return sum(map(int, found))


def test_top_reloads_lists_only_on_changes_and_switches_coordinators():
    with Cluster(coordinators=3, workers=1, coordinator_flags=GRACE) as cluster:
        deploy_filters(cluster, 1)
        source = Source(cluster.broker.port, [])

        def reject(count):
            source.client.publish("in/0", "no JSON", qos=1).wait_for_publish(10)
            top.wait_for(f"rejected {count} ")

        with Top(cluster, 24, 100) as top:
            top.wait_for(r"1 of 1 pipelines up.* in 0/s")
            counts = iter(range(1, 10))
            for count in counts:  # Retry, because the last events of the deployment can still trigger a reload.
                before = lists_read(cluster.coordinators[0])
                reject(count)
                if lists_read(cluster.coordinators[0]) == before:
                    break
            else:
                pytest.fail("top reloads the lists on every refresh")
            deploy_unplaceable(cluster)
            top.wait_for("1 of 2 pipelines up")
            cluster.coordinators[0].kill()
            top.wait_for(r"\Aperun   1 of 2 (.*\n)*Coordinators  1 [A-Z]+ .*tolerates no failures")
            reject(next(counts))
        source.close()
