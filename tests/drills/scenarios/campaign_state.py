"""Repeatedly kill the primaries and standbys of stateful pipelines. Results must match an uninterrupted run."""
from tests.drills.scenarios import m01_state_survives as m01

ABOUT = {
    "id": "campaign-state",
    "title": "Kill campaign on stateful pipelines",
    "n": 40,
    "quick": 0,
    "local_only": m01.ABOUT["local_only"],
}
FAULTS = ["kill-owner", "kill-standby", "kill-one-after-the-other", "kill-while-moving"]
KILLS_EACH = 5  # Kills per repetition.
INPUTS_PER_KILL = 1000


def run(drill):
    m01.run(drill, FAULTS, KILLS_EACH * INPUTS_PER_KILL)
    drill.figure("kills", drill.n * KILLS_EACH, "")
