"""Where a drill runs: `local`, on processes of this machine, or `compose`, on containers. Scenarios see the same nodes, injectors and logs."""
import os

from tests.drills.wall import Wall
from tests.harness.broker import kind
from tests.harness.cluster import Cluster
from tests.harness.phases import Skip

INSIDE = "PERUN_DRILLS_INSIDE"           # set and not empty: in namespaces of our own
NO_NAMESPACES = "needs network namespaces (unshare --net), which are not permitted here"
# mosquitto serves no client while it saves its database, which takes seconds on a busy disk. That is a fault that the
# drill did not inject, and it duplicates outputs during a planned move. mosquitto still saves when it shuts down.
NO_AUTOSAVE = "autosave_interval 0\n"


class Local:
    name = "local"
    is_instant = True                    # a kill has bitten when its moment is taken; where not, a victim may deliver after it

    @staticmethod
    def cluster(broker_extra="", is_patient=False, **options):
        made = Cluster(is_patient=is_patient, **options)
        if is_patient and made.broker and kind() == "mosquitto":
            broker_extra = NO_AUTOSAVE + broker_extra
        if broker_extra:
            with open(made.broker.config, "a", encoding="utf-8") as file:
                file.write(broker_extra)
        return made

    @staticmethod
    def can_cut():
        return bool(os.environ.get(INSIDE))

    @staticmethod
    def wall(cluster):
        if not Local.can_cut():
            raise Skip(NO_NAMESPACES)
        return Wall(cluster)

    @staticmethod
    def refuses(_about):
        """Why this drill cannot run here, or None."""
        return None


class Compose:
    name = "compose"
    is_instant = False

    @staticmethod
    def cluster(broker_extra="", is_patient=False, **options):
        from tests.harness.compose import ComposeCluster         # only where there is an engine
        if broker_extra:
            raise Skip("the broker's image has its settings")
        return ComposeCluster(**options)

    @staticmethod
    def can_cut():
        return True

    @staticmethod
    def wall(cluster):
        from tests.harness.compose_wall import ContainerWall
        return ContainerWall(cluster.project)

    @staticmethod
    def refuses(about):
        return f"local only: {about['local_only']}" if "local_only" in about else None


RUNNERS = {"local": Local, "compose": Compose}
