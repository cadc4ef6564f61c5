"""The alarm workload. A message on `tanks` raises or clears the alarm of one tank."""
import json
import subprocess

from .process import wait_until


def low_level(*sinks, arguments=""):
    return (
        'stream Low = Tank.from(mq, topic: "tanks").partition_by(id)\n'
        f"    .alarm(when: level < 10, clear: level > 20, labels: {{zone}}{arguments})\n"
    ) + "".join(f"    .to({sink})\n" for sink in sinks)


def publish(cluster, messages, topic="tanks"):
    lines = "".join(json.dumps(message) + "\n" for message in messages)
    argv = ["mosquitto_pub", "-p", str(cluster.broker.port), "-q", "1", "-t", topic, "-l"]
    subprocess.run(argv, input=lines, text=True, check=True, timeout=120)


def set_levels(cluster, keys, level, zone="north"):
    publish(cluster, [{"id": key, "level": level, "zone": zone} for key in keys])


def wait_total(cluster, total, query=""):
    """Waits until the complete list has this many alarms, and returns its first page."""

    def page():
        found = cluster.api().get(f"alarms?{query}").json
        if (found["total"], found["unavailable"]) != (total, []):
            raise ValueError(found["total"], found["unavailable"])
        return found

    return wait_until(page, 120, f"{total} alarms")
