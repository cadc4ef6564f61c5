"""Tests that a file sink loses no row in a power failure, and repeats none after a kill, a stop or an edit."""
import csv
import errno
import io
import os
import signal

import pytest

from tests.harness.cluster import Broker
from tests.harness.load import new_client
from tests.harness.preload import PowerCut, ResultsDisk
from tests.harness.process import wait_until
from tests.harness.run_process import RunProcess
from tests.process.cli.file_sinks_test import lines, reports, write
from tests.process.cli.reports_test import SOURCE, Site, rule
from tests.process.cli.run_test import crash

ROWS = rule("rows", ".where(n >= 0)", 'format: "json"', ", payload: n")
ROWS += f'stream Echo = {SOURCE}.where(n < 0).to(plant, topic: "echo")\n'


class SyncedSite(Site):
    def __init__(self, folder, broker):
        super().__init__(folder, broker)
        self.power = PowerCut(folder / "power")
        self.disk = ResultsDisk(folder / "out", self.power.env)

    def run(self, *flags, **rules):
        write(self.folder, {f"{name}.vpl": text for name, text in rules.items()})
        return RunProcess(self.root, "site", "--watch", "--workdir", "out", *flags, env=self.disk.env)

    def numbers(self):
        return [int(line) for line in lines(self.disk.results / "rows")]

    def write_rows(self, *numbers):
        self.send(*({"n": n} for n in numbers))
        wait_until(lambda: self.numbers()[-1:] == [numbers[-1]], what="the rows")

    def await_sync(self):
        rows = self.disk.results / "rows"
        wait_until(lambda: self.disk.synced_files().get("rows") == rows.read_bytes(), what="the sync")

    def await_record(self):
        """Returns when the journal has everything that preceded a new input, which has no row."""
        echoes, client = [], new_client("echoes")
        client.on_message = lambda *_: echoes.append(1)
        client.connect("127.0.0.1", self.broker.port)
        client.subscribe("echo")
        wait_until(lambda: client.publish("in", '{"n": -1}') and client.loop(0.05) == 0 and echoes, what="the echo")
        client.disconnect()

    def cut_power(self, run):
        crash(run)
        self.power.cut(self.folder / ".perun/worker", kept=0)
        self.disk.cut()


@pytest.fixture
def site(tmp_path):
    broker = Broker(tmp_path).start()
    yield SyncedSite(tmp_path, broker)
    broker.stop()


def test_a_power_failure_loses_no_row(site):
    """The first report gains columns. The second has a few files in new folders, and the third has many files."""
    paths = {"one": "one.csv", "few": "few/${n % 2}/deep/${floor(n / 100)}.csv", "many": "many/${n % 50}.csv"}
    source = "".join(
        f'connector {name} = file(path: "{path}", format: "csv")\n'
        f'stream S{name} = {SOURCE}.emit({"*" if name == "one" else "n"}).to({name})\n'
        for name, path in paths.items()
    )

    def found(files):
        rows = [(path, csv.DictReader(io.StringIO(content.decode("utf-8-sig")))) for path, content in files.items()]
        return {(path.split("/")[0], row["n"]) for path, reader in rows for row in reader}

    def written():
        out = site.disk.results
        return found({str(path.relative_to(out)): path.read_bytes() for path in out.rglob("*.csv")})

    def send(numbers):
        site.send(*({"n": n, f"c{n // 100 % 2}": 1} for n in numbers))
        expected = {(name, str(n)) for name in ("one.csv", "few", "many") for n in range(numbers.stop)}
        wait_until(lambda: written() == expected, what="the rows")
        return expected

    with site.run(a=source) as run:
        for numbers in range(100), range(100, 200):
            expected = send(numbers)
            wait_until(lambda: found(site.disk.synced_files()) == expected, what="the syncs")
        assert site.disk.syncs() < 50
        site.disk.hang.touch()  # The next rows add no column, because a rewrite would wait for the disk.
        expected = send(range(200, 300))
        site.cut_power(run)
    assert written() < expected
    with site.run():
        wait_until(lambda: written() == expected == found(site.disk.synced_files()), what="the lost rows")


def test_unsynced_rows_are_not_repeated_unless_the_power_fails(site):
    with site.run(a=ROWS) as run:
        site.write_rows(1, 7)
        site.await_sync()
        site.disk.hang.touch()
        site.write_rows(7, 7, 2)
        site.await_record()
        os.kill(run.worker_pid, signal.SIGKILL)
        run.wait_line("restarting it")
        site.write_rows(2, 3)
        write(site.folder, {"a.vpl": ROWS.replace("n >= 0", "n > 0")})
        run.wait_line("pipeline a: updated")
        site.write_rows(4)
        site.await_record()
        since = len(run.lines)
        os.kill(run.worker_pid, signal.SIGKILL)  # The unsynced rows are now from three series.
        run.wait_line("restarting it", since=since)
        site.write_rows(8)
        assert site.numbers() == [1, 7, 7, 7, 2, 2, 3, 4, 8]
        site.await_record()
        site.cut_power(run)
    (site.disk.results / "rows").write_text("1\n7\n0")  # The last line was cut off.
    with site.run() as run:
        site.write_rows(5)
        assert site.numbers() == [1, 7, 0, 7, 7, 2, 2, 3, 4, 8, 5]
        site.write_rows(6)
        assert run.terminate() == 0
    assert site.disk.synced_files()["rows"].endswith(b"5\n6\n")


def test_rows_of_a_crashed_worker_are_synced_after_their_file_was_renamed(site):
    with site.run(a=ROWS) as run:
        site.write_rows(1)
        site.await_sync()
        site.disk.hang.touch()
        site.write_rows(2, 3)
        site.await_record()
        (site.disk.results / "rows").rename(site.disk.results / "old")
        os.kill(run.worker_pid, signal.SIGKILL)
        run.wait_line("restarting it")
        site.disk.hang.unlink()
        site.write_rows(4)
        site.await_sync()
        assert site.numbers() == [4] and site.disk.synced_files()["old"] == b"1\n2\n3\n"


def test_a_hung_disk_does_not_prevent_a_stop(site):
    site.disk.hang.touch()
    with site.run(a=ROWS) as run:
        site.write_rows(1, 2)
        assert run.terminate() == 0
    site.disk.hang.unlink()
    with site.run():
        site.write_rows(3)
        site.await_sync()
        assert site.numbers() == [1, 2, 3]


def test_rows_are_written_again_after_a_failed_sync(site):
    with site.run(a=ROWS) as run:
        site.disk.fail(errno.EINVAL)  # The file system has no syncs.
        site.write_rows(1)
        wait_until(lambda: site.disk.syncs() > 0, what="the first sync")
        site.disk.fail(errno.EIO)
        site.send({"n": 2}, {"n": 3})
        wait_until(lambda: reports(run, "cannot sync: Input/output error"), 30, "the condition")
        site.disk.error.unlink()
        site.write_rows(4)
        site.await_sync()
        assert site.numbers()[-3:] == [2, 3, 4]
        assert site.numbers().count(1) == 1 and site.numbers().count(2) > 1


def test_a_site_without_state_sync_does_not_sync_its_rows(site):
    with site.run("--state-sync=false", a=ROWS) as run:
        site.write_rows(1, 2)
        assert run.terminate() == 0
    assert site.disk.syncs() == 0
