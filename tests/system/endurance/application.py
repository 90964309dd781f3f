"""The clients of the endurance test. They use libpq, and print one line for each result:

    ok CLIENT NUMBER SENT ACKNOWLEDGED HOST TIMELINE
    error CLIENT TIME MESSAGE

Usage: application.py write PATH... | overlap | rejected | hoard
"""

import itertools
import os
import sys
import threading
import time
from collections.abc import Callable
from contextlib import closing
from functools import partial
from pathlib import Path

import psycopg2
from psycopg2.extensions import connection

# The clients from this number on are probes.
PROBES = 100
HOSTS = range(1, 5)


def report(*words: object) -> None:
    os.write(1, (' '.join(' '.join(map(str, words)).split()) + '\n').encode())


def connect(target: str) -> connection:
    session = psycopg2.connect(target, user='app', password='secret-of-the-app', sslrootcert='/mnt/ca.crt')
    session.autocommit = True
    return session


def uri(path: str) -> str:
    return Path(f'/mnt/uri-{path}').read_text().strip()


def write(client: int, target: Callable[[], str], keeps_connection: bool) -> None:
    function = 'add_row' if client < PROBES else 'probe'
    numbers = itertools.count()
    while True:
        try:
            with closing(connect(target())) as session, session.cursor() as cursor:
                for number in numbers:
                    sent = time.time()
                    cursor.execute(f'SELECT {function}({client}, {number})')
                    if server := cursor.fetchall()[0][0]:
                        report('ok', client, number, sent, time.time(), server)
                    if not keeps_connection:
                        break
                    time.sleep(0.1)
        except psycopg2.Error as error:
            if client < PROBES:
                report('error', client, time.time(), error)
            time.sleep(0.2 if keeps_connection else 0.5)
        else:
            time.sleep(1)


def overlap(client: int, seconds: float) -> None:
    """Keeps a transaction open at almost all times, so that no copy of a logical slot begins between transactions."""
    numbers = itertools.count()
    while True:
        try:
            with closing(connect(uri('direct'))) as session, session.cursor() as cursor:
                for number in numbers:
                    cursor.execute(f'INSERT INTO batches VALUES ({client}, {number}); SELECT pg_sleep({seconds})')
        except psycopg2.Error:
            time.sleep(0.5)


def probed(host: int) -> str:
    """A probe waits for no standby, because it tests only whether a server is writable."""
    timeouts = 'connect_timeout=2 tcp_user_timeout=3000 keepalives_idle=1 keepalives_interval=1'
    return f"host=10.0.0.{host} dbname=postgres {timeouts} options='-c synchronous_commit=local'"


def try_ports(host: int) -> None:
    for port, mode in itertools.cycle(itertools.product([5432, 5000, 5001, 5002], ['require', 'disable'])):
        target = f'host=10.0.0.{host} port={port} dbname=postgres sslmode={mode} connect_timeout=2'
        try:
            connect(target).close()
            report('admitted', target)
        except psycopg2.Error:
            report('refused', target)
        time.sleep(0.5)


def hoard() -> None:
    sessions = []
    while True:
        try:
            sessions.append(connect(uri('direct')))
        except psycopg2.Error:
            time.sleep(0.2)


def main(mode: str, *paths: str) -> None:
    # libpq prints a notice that arrives during a login to descriptor 2. A traceback must still fail the run.
    sys.stderr = os.fdopen(os.dup(2), 'w', buffering=1)
    os.dup2(os.open(os.devnull, os.O_WRONLY), 2)
    work: list[Callable[[], None]] = [hoard]
    if mode == 'rejected':
        work = [partial(try_ports, host) for host in [*HOSTS, 100]]
    elif mode == 'overlap':
        work = [partial(overlap, client, seconds) for client, seconds in enumerate([0.2, 0.3, 5])]
    elif mode == 'write':
        clients = enumerate(itertools.product(paths, [True, False]))
        work = [partial(write, client, partial(uri, path), keeps) for client, (path, keeps) in clients]
        work += [partial(write, PROBES + host, partial(probed, host), True) for host in HOSTS]
    for function in work:
        threading.Thread(target=function).start()


if __name__ == '__main__':
    main(*sys.argv[1:])
