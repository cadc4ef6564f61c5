"""A cluster and a grown site whose nodes can change their version. Both run the folder `site` of workload.py."""
import json
import subprocess

from tests.harness.cluster import Cluster
from tests.harness.grown_site import GrownSite
from tests.harness.http import Api
from tests.harness.process import wait_until

ADMIN = {"key": "a" * 32, "role": "admin"}
# Coordinator 2 always has a recent snapshot. The others keep their log, unless they receive that snapshot.
SNAPSHOT_ENTRIES = {1: 100000, 2: 4, 3: 100000}


class Deployment(Cluster):
    """Three coordinators and three workers. They start with the binary `release`."""

    is_site = False

    def __init__(self, folder, release):
        super().__init__(workers=3, key=ADMIN["key"], keep=folder)
        self.client_flags = []
        for node in self.nodes():
            node.binary = release
        for node in self.coordinators:
            node.flags += ["--raft-snapshot-entries", SNAPSHOT_ENTRIES[node.id]]

    def perun(self, binary, command, statuses=(0,)):
        argv = [binary, *command.split(), "--server", ",".join(self.peer_urls), "--api-key", self.key]
        done = subprocess.run(argv + self.client_flags, cwd=self.folder, capture_output=True, text=True, timeout=120)
        assert done.returncode in statuses, done
        return done.stdout

    def stop_gracefully(self, nodes):
        for node in nodes:
            node.process.child.terminate()
        assert [node.process.wait(90) for node in nodes] == [0] * len(nodes)

    def shut_down(self):
        """Stops the coordinators first, so that no pipeline moves."""
        self.stop_gracefully(self.coordinators)
        self.stop_gracefully(self.workers)

    def start_with(self, binary, nodes):
        for node in nodes:
            node.binary = binary
            node.start()
        for node in nodes:
            wait_until(lambda: node.api.get("/readyz").status == 200, 90, f"{node.name} to be ready")
        wait_until(lambda: self.api().get("workers?consistency=strong").require_success(), 60, "a strong read")
        self.wait_workers_ready(60)


class Machine:
    """One `perun run`, which is both a coordinator and a worker. `id` is that of the worker."""

    def __init__(self, site, number, binary, flags):
        self.site, self.number, self.binary, self.flags = site, number, binary, flags
        self.name, self.url = f"machine{number}", f"https://127.0.0.{number}:{site.port}"
        self.id = self.api = self.process = None
        self.is_stalled = False
        self.data_dir = site.home(number) / ("site/.perun" if number == 1 else f".perun/m{number}.join") / "coordinator"

    def start(self):
        self.site.binary = self.binary
        command = "perun run site" if self.number == 1 else f"perun run --join m{self.number}.join"
        env = {"PERUN_RAFT_SNAPSHOT_ENTRIES": SNAPSHOT_ENTRIES[self.number]}
        self.process = self.site.launch(self.number, command + self.flags, **env)

    def kill(self):
        self.process.kill()

    def is_alive(self):
        return self.process.is_alive()


class SiteDeployment(Deployment):
    """A site that the binary `release` grows to three machines."""

    is_site = True

    def __init__(self, folder, release):
        super().__init__(folder, release)
        self.site = GrownSite(folder)
        self.site.binary = release
        (folder / "keys").write_text(json.dumps({"keys": [ADMIN]}))
        flags = f" --log-level info --workdir {folder} --api-keys {folder}/keys"
        self.coordinators = self.workers = [Machine(self.site, n, release, flags) for n in (1, 2, 3)]
        self.peer_urls = [machine.url for machine in self.workers]
        self.client_flags = ["--tls-ca-cert", folder / "site/.perun/cluster/ca.crt"]

    def nodes(self):
        return self.workers

    def start(self):
        self.broker.start()
        self.site.advertise += self.workers[0].flags
        self.site.start_first()
        self.site.shell(self.site.invite)
        for machine in self.workers[1:]:
            self.site.start_joined(machine.number, machine.flags)
        self.site.wait_redundant()
        workers = self.site.api.get("workers").json["workers"]
        for machine in self.workers:
            machine.process = self.site.machines[machine.number]
            machine.api = Api(machine.url, self.key, tls=self.site.api.tls)
            (machine.id,) = [w["id"] for w in workers if f"//127.0.0.{machine.number}:" in w["address"]]
        return self

    def stop(self):
        self.site.close()
        super().stop()
