"""Runs the InfluxDB server of Debian's `influxdb` package."""
import json
import urllib.parse
import urllib.request

from .process import Process, free_port


class InfluxDB:
    """A context manager for a server with the database `plant` and the user `perun`."""

    def __init__(self, folder, password):
        self.port, self.password = free_port(2), password
        self.url = f"http://127.0.0.1:{self.port}"
        settings = {
            "REPORTING_DISABLED": "true",
            "MONITOR_STORE_ENABLED": "false",
            "BIND_ADDRESS": f"127.0.0.1:{self.port + 1}",
            "HTTP_BIND_ADDRESS": f"127.0.0.1:{self.port}",
            "HTTP_AUTH_ENABLED": "true",
            "META_DIR": folder / "meta",
            "DATA_DIR": folder / "data",
            "DATA_WAL_DIR": folder / "wal",
        }
        environment = {f"INFLUXDB_{name}": value for name, value in settings.items()}
        self.process = Process("influxd", ["influxd", "run", "-config", "/dev/null"], folder, environment)

    def __enter__(self):
        self.process.start().wait_line("Listening for signals")
        self.query(f"CREATE USER perun WITH PASSWORD '{self.password}' WITH ALL PRIVILEGES")
        self.query("CREATE DATABASE plant")
        return self

    def __exit__(self, *_):
        self.process.stop()

    def post(self, path, body="", **params):
        query = urllib.parse.urlencode({"db": "plant", "u": "perun", "p": self.password, **params})
        with urllib.request.urlopen(f"{self.url}/{path}?{query}", body.encode(), timeout=60) as response:
            return response.read()

    def query(self, statement):
        """Returns the rows as dictionaries without their null values. Times are in nanoseconds."""
        result = json.loads(self.post("query", q=statement, epoch="ns"))["results"][0]
        assert "error" not in result, result
        return [
            {name: value for name, value in zip(series["columns"], values) if value is not None}
            for series in result.get("series", [])
            for values in series["values"]
        ]
