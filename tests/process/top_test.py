"""perun top, as a terminal shows it."""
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

from tests.harness.cluster import Cluster, binary
from tests.harness.load import Source
from tests.harness.process import wait_until
from tests.process.cli_test import perun
from tests.process.conftest import GRACE, deploy_filters, filter_program, read_until

LEFT = b"\x1b[?25h\x1b[?1049l"                                         # the shell's screen is back
PIECE = re.compile(r"\x1b\[(\d+);(\d+)H|\x1b\[([?\d]*[A-Za-z])|([^\x1b])")


class Top:
    """The command in a window of its own. Writing outside of that is an error."""

    def __init__(self, cluster, rows, columns, locale="C.UTF-8"):
        self.ours, self.theirs = pty.openpty()
        fcntl.ioctl(self.theirs, termios.TIOCSWINSZ, struct.pack("HHHH", rows, columns, 0, 0))
        self.settings = termios.tcgetattr(self.theirs)
        self.child = subprocess.Popen([binary(), "top", "--interval", "0.2", "--server", ",".join(cluster.peer_urls)], stdin=self.theirs,
                                      stdout=self.theirs, stderr=self.theirs, env={"LC_ALL": locale})
        self.cells = [[" "] * columns for _ in range(rows)]
        self.decoder, self.unread, self.written, self.row, self.column = codecs.getincrementaldecoder("utf-8")(), "", "", 0, 0

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.child.kill()
        self.child.wait()
        os.close(self.ours)
        os.close(self.theirs)

    def type(self, keys):
        os.write(self.ours, keys.encode())

    def shows(self, pattern):
        """Waits until the whole screen has it."""
        while not re.search(pattern, screen := "\n".join("".join(row).rstrip() for row in self.cells), re.M):
            assert select.select([self.ours], [], [], 30)[0] and len(self.written) < 20000, screen
            self.unread += self.decoder.decode(os.read(self.ours, 65536))
            while piece := PIECE.match(self.unread):
                self.unread, self.written = self.unread[piece.end():], self.written + piece[0]
                if piece[1]:
                    self.row, self.column = int(piece[1]) - 1, int(piece[2]) - 1
                elif piece[3] == "K":
                    self.cells[self.row][self.column:] = " " * (len(self.cells[0]) - self.column)
                elif piece[4]:
                    self.cells[self.row][self.column] = piece[4]
                    self.column += 1
        return screen

    def read_after(self, text):
        """What comes behind its last picture, until `text` is there: all of it may be read at once."""
        seen = read_until(self.ours, LEFT)
        return read_until(self.ours, text, seen[seen.index(LEFT) + len(LEFT):])


def deploy_homeless(cluster):
    pipeline = {"name": "doors", "source": filter_program("a", "b"), "worker_selector": {"zone": "none"}}
    assert cluster.api().put("pipeline-groups/audit?wait=0", {"name": "audit", "pipelines": [pipeline]}).status == 201


def test_it_ends_by_q_and_leaves_the_terminal_as_it_was(single):
    for ending, exit_code in ((lambda top: top.type("xq"), 0), (lambda top: top.child.send_signal(signal.SIGINT), -signal.SIGINT)):
        with Top(single, 24, 80) as top:
            top.shows("pipelines run")
            assert termios.tcgetattr(top.theirs) != top.settings       # a key is not shown, and needs no return
            ending(top)
            assert b"xq" not in read_until(top.ours, LEFT) and top.child.wait(20) == exit_code
            assert termios.tcgetattr(top.theirs) == top.settings


def test_in_100_columns_it_has_all_and_writes_only_what_changes(single):
    single.add_mqtt_connector()
    program = 'stream A = SensorReading.from(mq, topic: "in/0").where(seq < 0).to(mq, topic: "out")\n'
    assert single.api().post("pipeline-groups", {"name": "alerts", "pipelines": [{"name": "hot", "source": program}]}).json["status"] == "running"
    deploy_homeless(single)
    source = Source(single.broker.port, ["in/0"]).start(50)
    busy = r"● alerts/hot {14}w1 {14}[ \d.]{6} {7}0  seq < 0 {23}100 %"
    wanted = [r"perun   1 of 2 pipelines run   lost 0   rejected 0   doubled 0 +in \d+/s  out 0/s  \d\d:\d\d:\d\d", r"◷ audit/doors waits: .+", "",
              r"Coordinators  1 leads, term \d+ +none may fail", "",
              "WORKER          IN/S  SHARE                 PIPELINES   MEMORY", r"w1 {12}[ \d.]{6}  █{20} +1 of \d+ [ \d]{3} MiB", "",
              "PIPELINE                  WORKER            IN/S   OUT/S  STOPPED BY", r"◷ audit/doors {13}- {20}0 {7}0  .+", busy, "",
              "JUST NOW", *[r"[ \d]{4} s  \S.+"] * 4, ""]
    with Top(single, 30, 100) as top:
        lines = top.shows("\n".join([*wanted, r"↑↓ choose  Enter trace  m move  / find  p pause  \? keys  q quit"])).split("\n")
        assert len(lines[0]) == len(lines[3]) == 100 and top.written.count("STOPPED BY") == 1
        top.type("?")
        top.shows("● runs  → moves  ◷ waits  ✕ failed, lost")
        top.type(" ")
        top.shows("STOPPED BY")
    wait_until(lambda: re.search(busy.replace("●", r"\*"), perun(single, "top", "--once").stdout), 30, "one picture to have rates")
    source.close()


def test_it_shows_rates_finds_and_pauses_in_a_narrow_window(single):
    source = Source(single.broker.port, list(deploy_filters(single))).start(50)
    with Top(single, 24, 40, "C") as top:
        top.shows(r"\Aperun  4 of 4 run    in \d+/s  lost 0\n\nWORKER         IN/S SHARE\nw1 {11}[ \d.]{6} #{10}\n\n"
                  r"PIPELINE               IN/S  OUT/S\n(\* filters/p\d[ \d.]{22}\n){4}Enter trace  / find  q quit$")
        top.type("/p1\n")
        top.shows(r"OUT/S\n\* filters/p1 .*\nshown: p1  Enter trace")
        top.type("p")
        top.shows("p go on")
        top.type("p\x1b[B")                                            # the only one that is shown
        top.shows("filters/p1 <")
        top.type("\r")
        top.read_after(b"filters/p1 runs on w1")                       # perun trace has taken over
        top.child.send_signal(signal.SIGINT)
        assert read_until(top.ours, b" shown") and top.child.wait(20) == 0
    source.close()


def test_it_tells_a_loss_as_one_sentence():
    with Cluster(coordinators=1, workers=2) as cluster:
        deploy_filters(cluster, 12)
        had = sum(place[0] == "w2" for place in cluster.placements().values())
        cluster.worker("w2").kill()
        how = rf": connection closed by peer; its {had} pipelines ran elsewhere after \d+ ms\n"
        wait_until(lambda: re.search(rf"\nx w2 lost \d+ s ago{how}", perun(cluster, "top").stdout), 30, "the loss to be told")
        shown = perun(cluster, "top").stdout                 # that line is read last: the rest of its picture may be older
        assert re.search(rf"\nJUST NOW\n +\d+ s  w2 was lost{how}", shown) and "Group filters was created" in shown, shown
        assert re.search(r"\nw2 +-  lost \d+ s ago\n", shown), shown


def test_it_moves_the_chosen_pipeline(single):
    deploy_filters(single)
    with Top(single, 24, 80) as top:
        top.shows("filters/p0")
        top.type("\x1b[Bm")
        top.shows("to worker: _")
        top.type("w8\x7f9\n")
        assert top.read_after(b"w9") and top.child.wait(20) == 1       # perun migrate: there is none


def test_it_draws_what_fits(single):
    """30 pipelines and a window of 12 lines: what does not run stands first, and the chosen one is never hidden."""
    single.add_mqtt_connector()
    pipelines = [{"name": f"p{n:02}", "source": filter_program(f"a/{n}", f"b/{n}")} for n in range(30)]
    assert single.api().post("pipeline-groups", {"name": "g", "pipelines": pipelines}).json["status"] == "running"
    deploy_homeless(single)
    with Top(single, 12, 60) as top:
        top.shows(r"\Aperun   30 of 31 pipelines run.*\n◷ audit/doors waits.*\n(.*\n)*PIPELINE .*\n◷ audit/doors .*\n(● g/.*\n)*  and \d+ more run\n\n↑↓ choose")
        top.type("\x1b[B" * 31)
        top.shows("g/p29 <")
        single.coordinators[0].process.terminate()
        top.shows(r"\Aperun: no coordinator reachable.*\n.* names them\nperun   30 of 31 pipelines r")        # the last picture stays


def lists_read(coordinator):
    found = re.findall(r'^perun_http_requests_total\{method="GET",route="/api/v1/cluster/(?:topology|workers|members|metrics|events)".*\} (\d+)$',
                       coordinator.api.get("/metrics").body.decode(), re.M)
    assert found
    return sum(map(int, found))


def test_it_reads_lists_only_when_something_has_changed_and_goes_on_at_another_coordinator():
    with Cluster(coordinators=3, workers=1, coordinator_flags=GRACE) as cluster:
        deploy_filters(cluster, 1)
        source = Source(cluster.broker.port, [])

        def reject(count):
            source.client.publish("in/0", "no JSON", qos=1).wait_for_publish(10)
            top.shows(f"rejected {count} ")
        with Top(cluster, 24, 100) as top:
            top.shows(r"1 of 1 pipelines run.* in 0/s")
            counts = iter(range(1, 10))
            for count in counts:                             # the last steps of the deployment may still be written
                before = lists_read(cluster.coordinators[0])
                reject(count)
                if lists_read(cluster.coordinators[0]) == before:
                    break
            else:
                pytest.fail("it reads lists for each picture")
            deploy_homeless(cluster)
            top.shows("1 of 2 pipelines run")
            cluster.coordinators[0].kill()
            top.shows(r"\Aperun   1 of 2 (.*\n)*Coordinators  1 [A-Z]+ .*none may fail")
            reject(next(counts))
        source.close()
