"""The clients: a probe that records each acknowledged commit, and pgbench."""

import itertools
import subprocess
import threading
import time
from typing import Any, NamedTuple

import psycopg

from clusters import PASSWORD
from hosts import DEADLINE, Host
from plan import PROBE_INTERVAL, RECONNECT_INTERVAL

# Shared by all probes, because an unacknowledged row of an earlier one may still appear.
KEYS = itertools.count()


def address(host: Host) -> str:
    return f'host={host.address} user=bench password={PASSWORD} dbname=postgres sslmode=require connect_timeout=10'


def execute(host: Host, sql: str) -> list[tuple[Any, ...]]:
    with psycopg.connect(address(host), autocommit=True) as connection:
        cursor = connection.execute(sql)
        return cursor.fetchall() if cursor.description else []


class Commit(NamedTuple):
    key: int
    host: Host
    connected: float
    acknowledged: float


class Clients:
    """The probe has a thread for each member, so that no client timeout is part of the downtime."""

    def __init__(self, members: list[Host], uris: dict[str, str]) -> None:
        self.commits: list[Commit] = []
        self.stopped = threading.Event()
        self.load: threading.Thread | None = None
        for host in members:
            threading.Thread(target=self.probe, args=[host], daemon=True).start()
        # The times of the commits through each printed string.
        self.times: dict[str, list[float]] = {path: [] for path in uris}
        for path, uri in uris.items():
            threading.Thread(target=self.use_uri, args=[uri, self.times[path]], daemon=True).start()

    def use_uri(self, uri: str, times: list[float]) -> None:
        while not self.stopped.is_set():
            try:
                with psycopg.connect(uri, autocommit=True) as connection:
                    while not self.stopped.wait(PROBE_INTERVAL):
                        connection.execute('INSERT INTO probe VALUES (%s)', [next(KEYS)])
                        times.append(time.monotonic())
            except psycopg.Error:
                time.sleep(RECONNECT_INTERVAL)

    def have_committed_since(self, moment: float) -> bool:
        probe = [commit.acknowledged for commit in self.commits[-1:]]
        return all(times and times[-1] > moment for times in [probe, *self.times.values()])

    def probe(self, host: Host) -> None:
        while not self.stopped.is_set():
            try:
                with psycopg.connect(address(host), autocommit=True) as connection:
                    self.write(host, connection)
            except psycopg.Error:
                time.sleep(RECONNECT_INTERVAL)

    def write(self, host: Host, connection: psycopg.Connection[tuple[Any, ...]]) -> None:
        connected = time.monotonic()
        while connection.execute('SELECT pg_is_in_recovery()').fetchone() == (True,):
            if self.stopped.wait(PROBE_INTERVAL):
                return
        while not self.stopped.is_set():
            key = next(KEYS)
            connection.execute('INSERT INTO probe VALUES (%s)', [key])
            self.commits.append(Commit(key, host, connected, time.monotonic()))
            time.sleep(PROBE_INTERVAL)

    def start_load(self, clients: int, rate: int) -> None:
        command = ['pgbench', '--no-vacuum', '--time=3600', f'--client={clients}']
        if rate:
            command.append(f'--rate={rate}')
        self.load = threading.Thread(target=self.follow_primary, args=[command], daemon=True)
        self.load.start()

    def follow_primary(self, command: list[str]) -> None:
        """pgbench does not reconnect, so it is started again whenever the probe commits on a new connection."""
        while not self.stopped.is_set():
            last = self.commits[-1]
            with open('pgbench.log', 'ab') as log:
                pgbench = subprocess.Popen([*command, address(last.host)], stdout=log, stderr=log)
            while self.commits[-1].connected == last.connected and not self.stopped.is_set():
                time.sleep(0.05)
            pgbench.kill()
            pgbench.wait(DEADLINE)

    def stop(self) -> list[Commit]:
        self.stopped.set()
        if self.load:
            self.load.join(DEADLINE)
        return list(self.commits)
