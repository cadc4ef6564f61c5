"""Runs the server of Debian's `prometheus-alertmanager` package."""
import json
import urllib.request

import yaml

from .process import Process, free_port, wait_until


class Alertmanager:
    """A context manager for a server. It posts its notifications to `webhook` without delay, unless `config` replaces the
    configuration."""

    def __init__(self, folder, webhook=None, config=None):
        address = f"127.0.0.1:{free_port()}"
        self.url, self.folder, self.process = f"http://{address}", folder, None
        hooks = [{"url": webhook.url}] if webhook else []
        route = {"receiver": "hook", "group_by": ["..."] if webhook else [], "group_wait": "0s", "group_interval": "1s"}
        path = folder / "alertmanager.yml"
        path.write_text(
            config or yaml.dump({"route": route, "receivers": [{"name": "hook", "webhook_configs": hooks}]})
        )
        self.argv = [
            "prometheus-alertmanager",
            f"--config.file={path}",
            f"--storage.path={folder}",
            f"--web.listen-address={address}",
            "--cluster.listen-address=",
        ]

    def start(self):
        self.process = Process("alertmanager", self.argv, self.folder).start()
        wait_until(lambda: self.get("/api/v2/status"), 60, "Alertmanager to start")
        return self

    __enter__ = start

    def __exit__(self, *_):
        self.process.stop()

    def get(self, path):
        with urllib.request.urlopen(self.url + path, timeout=60) as response:
            return json.load(response)

    def alerts(self):
        """Returns the alerts that are firing, including the muted ones."""
        return self.get("/api/v2/alerts")
