"""Runs one pipeline after another on a shared cluster, for the tests of sinks."""
import contextlib
import itertools
import json

from .load import new_client
from .process import wait_until
from .webhook import Webhook

_numbers = itertools.count()


class SinkScene(contextlib.ExitStack):
    """A pipeline group whose dead letters go to the webhook `letters`. The cluster needs the MQTT connector `mq`."""

    settings = {}  # Further fields of the pipeline.

    def __init__(self, cluster):
        super().__init__()
        self.cluster, self.api, self.name = cluster, cluster.api(), f"g{next(_numbers)}"
        self.letters = self.enter_context(Webhook())
        self.client = new_client(self.name)
        self.client.connect("127.0.0.1", cluster.broker.port)
        self.client.loop_start()
        self.callback(self.client.loop_stop)
        self.callback(self.client.disconnect)
        self.put_connector("letters", "http", {"url": self.letters.url})

    def put_connector(self, name, kind, params, wait=0):
        """Skips the check, because tests store unusable settings on purpose."""
        spec = {"name": name, "connector_type": kind, "params": {key: str(value) for key, value in params.items()}}
        if self.api.get(f"connectors/{name}").status == 404:
            self.api.post("connectors", spec).require_success()
        else:
            self.api.put(f"connectors/{name}?wait={wait}&allow_duplicates=true&skip_check=true", spec).require_success()

    def deploy(self, operators):
        """Deploys a stream that applies `operators` to the events of `publish`."""
        self.deploy_program(f'stream Out = Reading.from(mq, topic: "{self.name}"){operators}')

    def deploy_program(self, source):
        pipelines = [{"name": "p", "source": source, **self.settings}]
        spec = {"name": self.name, "pipelines": pipelines, "dead_letter": {"connector": "letters"}}
        self.api.post("pipeline-groups?wait=0", spec).require_success()
        self.callback(self.api.discard_group, self.name)
        wait_until(lambda: self.placement()["status"] == "Running", 30, "the pipeline to run")

    def publish(self, payload, topic=None):
        """Publishes a string as it is, and anything else as JSON. A list arrives as several events at once."""
        payload = payload if isinstance(payload, str) else json.dumps(payload)
        return self.client.publish(topic or self.name, payload, qos=1)

    def placement(self):
        return self.api.get(f"pipeline-groups/{self.name}").json["placements"][0]

    def wait_error(self, part=""):
        return wait_until(
            lambda: part in (error := self.placement()["error"] or "") and error, 30, f"an error with {part!r}"
        )

    def wait_in_sync(self):
        wait_until(lambda: (self.placement()["standby"] or {}).get("in_sync"), 30, "an in-sync standby")

    def wait_letters(self, count):
        wait_until(lambda: len(self.letters.events()) >= count, 30, f"{count} dead letters")
        return self.letters.events()

    def kill_primary(self):
        """Kills the pipeline's worker and starts a replacement."""
        worker = self.cluster.worker(self.placement()["worker_id"])
        worker.kill()
        wait_until(lambda: self.placement()["worker_id"] not in (worker.id, None), 30, "the failover")
        worker.id = f"replacement-{next(_numbers)}"  # A worker that crashes repeatedly would be avoided for a while.
        worker.start()
        self.cluster.wait_workers_ready()
