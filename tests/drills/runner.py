"""Runners give scenarios the same interface to a cluster of local processes (`local`) or containers (`compose`)."""
import os
import subprocess
import sys

from tests.drills.wall import Wall
from tests.harness.broker import kind
from tests.harness.cluster import Cluster
from tests.harness.phases import Skip

INSIDE = "PERUN_DRILLS_INSIDE"  # This environment variable is non-empty when the drills run in private namespaces.
NO_NAMESPACES = "needs network namespaces (unshare --net), which are not permitted here"
# mosquitto serves no client while it saves its database, which takes seconds on a busy disk. That is a fault that the
# drill did not inject, and it duplicates outputs during a planned move. mosquitto still saves when it shuts down.
NO_AUTOSAVE = "autosave_interval 0\n"
UNSHARE = ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc", "--propagation", "private"]


def enter_namespaces():
    """Re-execute the script in private network, mount and PID namespaces, if permitted. Firewall rules and processes
    then disappear when the run ends."""
    if INSIDE in os.environ:
        return
    prefix = UNSHARE + ([] if os.geteuid() == 0 else ["--map-root-user"])
    inner = ["sh", "-c", 'ip link set lo up && nft list ruleset >/dev/null && exec "$@"', "sh"]
    is_possible = (
        subprocess.run(
            [*prefix, *inner, "true"], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, check=False
        ).returncode
        == 0
    )
    os.environ[INSIDE] = "yes" if is_possible else ""
    if is_possible:
        os.execvp(prefix[0], [*prefix, *inner, sys.executable, os.path.abspath(sys.argv[0]), *sys.argv[1:]])


class Local:
    name = "local"
    # True if a kill takes effect immediately. Otherwise the victim may produce output after the recorded fault time.
    is_instant = True

    @staticmethod
    def cluster(broker_extra="", relaxed_timeouts=False, **options):
        created = Cluster(relaxed_timeouts=relaxed_timeouts, **options)
        if relaxed_timeouts and created.broker and kind() == "mosquitto":
            broker_extra = NO_AUTOSAVE + broker_extra
        if broker_extra:
            with open(created.broker.config, "a", encoding="utf-8") as file:
                file.write(broker_extra)
        return created

    @staticmethod
    def can_partition_network():
        return bool(os.environ.get(INSIDE))

    @staticmethod
    def wall(cluster):
        if not Local.can_partition_network():
            raise Skip(NO_NAMESPACES)
        return Wall(cluster)

    @staticmethod
    def refuses(_about):
        """Return the reason why this runner cannot run the drill, or None."""
        return None


class Compose:
    name = "compose"
    is_instant = False

    @staticmethod
    def cluster(broker_extra="", relaxed_timeouts=False, **options):
        from tests.harness.compose import ComposeCluster  # Imported lazily because it requires a container engine.

        if broker_extra:
            raise Skip("the broker configuration is fixed in the container image")
        return ComposeCluster(**options)

    @staticmethod
    def can_partition_network():
        return True

    @staticmethod
    def wall(cluster):
        from tests.harness.compose_wall import ContainerWall

        return ContainerWall(cluster.project)

    @staticmethod
    def refuses(about):
        return f"local only: {about['local_only']}" if "local_only" in about else None


RUNNERS = {"local": Local, "compose": Compose}
