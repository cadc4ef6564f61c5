"""Starts a real PostgreSQL server from Debian's packages."""
import contextlib
import os
import pathlib
import shutil
import signal
import subprocess
import tempfile

import psycopg2

from .process import Process, free_port, wait_until

PASSWORD = "correct-password"
# The server refuses to run as root. Changing the user would clear the signal that ends it with its parent.
AS_OWNER = ["setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups", "--pdeathsig=keep"]
ACCESS_RULES = "local all all trust\nhostssl all certified all cert\nhost all all all scram-sha-256\n"


def program(name):
    return [*(AS_OWNER if os.getuid() == 0 else []), max(pathlib.Path("/usr/lib/postgresql").glob(f"*/bin/{name}"))]


class Postgres(contextlib.ExitStack):
    """A server with the database `postgres`. The user `perun` may create tables and has no other privileges."""

    def __init__(self, settings=("fsync=off",)):
        super().__init__()
        self.port, self.folder = free_port(), pathlib.Path(tempfile.mkdtemp(prefix="perun-postgres-"))
        self.callback(shutil.rmtree, self.folder, ignore_errors=True)
        if os.getuid() == 0:
            shutil.chown(self.folder, "postgres")
        self.data = self.folder / "data"
        initdb = [*program("initdb"), "-N", "-U", "postgres", "-E", "UTF8", "--no-locale", "--wal-segsize=1", self.data]
        subprocess.run(initdb, check=True, capture_output=True, cwd="/")
        (self.data / "pg_hba.conf").write_text(ACCESS_RULES)
        self.settings = [f"--{setting}" for setting in ("timezone=Asia/Tokyo", "shared_buffers=16MB", *settings)]
        self.start()
        self.callback(self.stop)
        self.admin(f"CREATE USER perun PASSWORD '{PASSWORD}'; GRANT CREATE ON SCHEMA public TO perun")

    def start(self):
        argv = [*program("postgres"), "-D", self.data, "-p", self.port, "-k", self.folder, *self.settings]
        self.process = Process("postgres", argv, self.folder, cwd="/").start()
        self.process.wait_line("ready to accept connections", 60)
        self.connection = self.connect()

    def stop(self):
        """Stops the server immediately, as in a crash."""
        self.connection.close()
        if self.process.is_alive():
            self.process.signal(signal.SIGQUIT)
            self.process.wait(60)

    def connect(self, port=None):
        """Connects as the superuser, or as `perun` through a TCP port."""
        if port:
            login = {"host": "127.0.0.1", "port": port, "user": "perun", "password": PASSWORD}
        else:
            login = {"host": self.folder, "port": self.port, "user": "postgres"}
        connection = psycopg2.connect(dbname="postgres", options="-c timezone=UTC", **login)
        connection.autocommit = True
        return connection

    def admin(self, statements):
        """Runs statements as the superuser, and returns the rows of the last one."""
        with self.connection.cursor() as cursor:
            cursor.execute(statements)
            return cursor.fetchall() if cursor.description is not None else None

    def sql(self, statements):
        return self.admin(f"SET LOCAL ROLE perun; {statements}")

    def wait_rows(self, query, count):
        wait_until(lambda: len(self.sql(query)) >= count, 60, f"{count} rows of {query}", every=0.05)
        return self.sql(query)

    def params(self, **changes):
        """Returns the parameters of a connector."""
        login = {"username": "perun", "password": PASSWORD}
        return {"host": "127.0.0.1", "port": self.port, "database": "postgres", **login, **changes}

    def write_private(self, name, content):
        """Writes a file in the data directory that only the server can read."""
        path = self.data / name
        path.write_bytes(content)
        path.chmod(0o600)
        os.chown(path, self.data.stat().st_uid, -1)
