"""Measures one new cluster, in the namespaces and the directory that main.py provides.

Prints a line of JSON for each result, and ends at the first failure. Its processes end with the PID namespace.
"""

import itertools
import json
import os
import random
import sys
import time
import traceback
from pathlib import Path
from typing import NamedTuple

from clients import KEYS, Clients, Commit, address, execute
from clusters import CLUSTERS, PASSWORD, Patroni, Rust
from dataset import Dataset
from hosts import Host, make_network, note, run, usage, wait_for
from plan import AFTERMATH, JITTER, NEW_MAJOR, OPERATIONS, REST, Record
from repository import Repository

# For the probe, the agent, backups, and sessions of pgbench that have not ended yet.
SPARE_CONNECTIONS = 50
# `patroni init` derives them from the free space, which differs between the contenders' large clusters.
WAL_SIZES = {'max_wal_size': '4GB', 'min_wal_size': '512MB', 'wal_keep_size': '4GB', 'max_slot_wal_keep_size': '8GB'}
# Without those that name a host or a file.
PARAMETERS = """SELECT name, current_setting(name) FROM pg_settings WHERE name !~
    '_file$|_director|^(cluster_name|listen_addresses|primary_conninfo|primary_slot_name|shared_memory_size.*)$'"""


def emit(**record: object) -> None:
    print(json.dumps(record), flush=True)


class Trial:
    def __init__(self, job: Record) -> None:
        make_network()
        self.job = job
        self.cluster = CLUSTERS[job['contender']](Path(job['agent']), Path(job['venv']))
        self.primary = self.cluster.members[0]
        self.lost_host: Host | None = None
        self.has_tables = False
        self.acknowledged: set[int] = set()

    def set_up(self) -> Record:
        began = time.monotonic()
        self.cluster.set_up()
        self.cluster.wait_streaming(2)
        seconds = time.monotonic() - began
        self.cluster.wait_healthy(self.primary)
        if isinstance(self.cluster, Patroni):
            self.cluster.allow_connections(self.job['clients'] + SPARE_CONNECTIONS)
            if self.job['profile'] == 'production':
                self.cluster.enable_backups(Repository(self.cluster.arbiter))
        self.primary.run('psql', '-h', '/run/postgresql', '-Xc', f"CREATE USER bench SUPERUSER PASSWORD '{PASSWORD}'")
        parameters = {name: value for name, value in execute(self.primary, PARAMETERS)}
        parameters['synchronous_standby_names'] = parameters['synchronous_standby_names'].partition(' (')[0]
        return {'seconds': seconds, 'parameters': parameters, 'settings': self.cluster.settings()}

    def resources(self) -> Record:
        time.sleep(REST)
        began, before = time.monotonic(), usage(self.primary)
        time.sleep(self.job['window'])
        minutes, after = (time.monotonic() - began) / 60, usage(self.primary)
        lasting = before.keys() & after.keys()
        sessions = {pid for pid in lasting if after[pid].name == 'postgres'}
        lasting -= sessions
        if not lasting:
            raise RuntimeError('the agent has ended')
        etcd = {}
        for pid in (pid for pid in lasting if after[pid].name == 'etcd'):
            etcd['etcd_cpu'] = (after[pid].seconds - before[pid].seconds) * 1000 / minutes
            etcd['etcd_memory'] = after[pid].mebibytes
        return {
            **etcd,
            'cpu': sum(after[pid].seconds - before[pid].seconds for pid in lasting) * 1000 / minutes,
            'queries': sum(after[pid].seconds - before[pid].seconds for pid in sessions) * 1000 / minutes,
            'writes': sum(after[pid].written - before[pid].written for pid in lasting) * 24 * 60 / 1e9 / minutes,
            'memory': sum(after[pid].mebibytes for pid in lasting),
            'processes': sorted((after[pid].name, after[pid].mebibytes) for pid in lasting),
        }

    def create_tables(self) -> None:
        run('pgbench', '-iq', f'--scale={self.job["scale"]}', address(self.primary))

    def prepare_event(self, event: str) -> None:
        if not self.has_tables:
            execute(self.primary, 'CREATE TABLE probe (key bigint)')
            self.create_tables()
            self.has_tables = True
        if self.lost_host:
            self.lost_host.plug_in()
            self.cluster.start(self.lost_host)
            self.lost_host = None
        execute(self.primary, 'CHECKPOINT')
        self.cluster.wait_healthy(self.primary)
        if event == 'host' and isinstance(self.cluster, Rust):
            self.move_to_first_host()
        for host in self.cluster.members:
            execute(host, 'CHECKPOINT')
        if self.job['profile'] == 'production':
            backlog = "SELECT 1 FROM pg_ls_archive_statusdir() WHERE name ~ 'ready$'"
            wait_for('the archiver', lambda: not execute(self.primary, backlog), 0.5)

    def move_to_first_host(self) -> None:
        """Its loss costs the application most, because the strings name it first."""
        members = self.cluster.members
        while self.primary is not members[0]:
            self.cluster.switch_over(self.primary)
            self.primary = members[members.index(self.primary) - 1]
            self.cluster.wait_healthy(self.primary)

    def warm_up(self, clients: Clients) -> None:
        execute(self.primary, 'TRUNCATE pgbench_history')
        clients.start_load(self.job['clients'], self.job['rate'])
        # pgbench opens all of its connections first.
        wait_for('a commit of pgbench', lambda: execute(self.primary, 'SELECT 1 FROM pgbench_history LIMIT 1'), 0.3)
        time.sleep(self.job['warm_up'])

    def uris(self) -> dict[str, str]:
        return self.cluster.uris()

    def cause(self, event: str) -> None:
        old = self.primary
        if event == 'switchover':
            self.cluster.switch_over(old)
        elif event == 'stop':
            assert isinstance(self.cluster, Patroni)
            self.cluster.stop(old)
            self.lost_host = old
        elif event == 'crash':
            old.kill_postmaster()
        else:
            old.lose()
            self.lost_host = old

    def event(self, event: str, load: str) -> Record:
        old, clients = self.primary, Clients(self.cluster.members, self.uris())
        wait_for('the first commit', lambda: clients.have_committed_since(0))
        if load == 'pgbench':
            self.warm_up(clients)
        time.sleep(random.uniform(0, JITTER))
        first, began = len(clients.commits) - 1, time.monotonic()
        if clients.commits[first].host is not old:
            raise RuntimeError('the primary changed before the event')
        note(f'{event} begins on {old.name}')
        self.cause(event)
        result: Record = {'command': time.monotonic() - began}

        def resumed() -> Commit | None:
            # Backends outlive a killed postmaster for a moment, so their commits do not count.
            last = clients.commits[-1]
            return last if last.host is not old or (event in ('crash', 'upgrade') and last.connected > began) else None

        wait_for('writes to resume', resumed)
        time.sleep(AFTERMATH)
        if not self.lost_host and event not in OPERATIONS:
            self.cluster.wait_healthy(clients.commits[-1].host)
        ended = time.monotonic()
        wait_for('writes to continue', lambda: clients.have_committed_since(ended))
        commits = clients.stop()
        self.primary = commits[-1].host
        times = sorted(commit.acknowledged for commit in commits[first:])
        gaps = sorted((later - earlier for earlier, later in itertools.pairwise(times)), reverse=True)
        result.update(seconds=gaps[0], next_gaps=gaps[1:4], moved=self.primary is not old)
        last, following = max(itertools.pairwise(times), key=lambda pair: pair[1] - pair[0])
        note('last commit before the longest gap', last)
        note(f'first commit after it; the primary is {self.primary.name}', following)
        for path, times in clients.times.items():
            result[path] = max(later - earlier for earlier, later in itertools.pairwise(times) if later > began)
        kept = self.to_keep(commits)
        return {**result, 'commits': len(kept), 'lost': self.count_lost(kept)}

    def to_keep(self, commits: list[Commit]) -> list[Commit]:
        """The commits that must have survived the event."""
        return commits

    def count_lost(self, commits: list[Commit]) -> int:
        """Also checks the commits of earlier events, and counts each loss once."""
        self.acknowledged |= {commit.key for commit in commits}
        lost = self.acknowledged - {key for (key,) in execute(self.primary, 'SELECT key FROM probe')}
        self.acknowledged -= lost
        return len(lost)


class Target(NamedTuple):
    """Of a restore. Commits up to the time `before` precede it, and those with a higher key follow it."""

    primary: Host
    before: float
    key: int


class LargeTrial(Trial):
    """Its members start from copies of the dataset. It also has this agent's restore and upgrade."""

    def __init__(self, job: Record) -> None:
        super().__init__(job)
        self.cluster.bootstrap['dcs']['postgresql']['parameters'].update(WAL_SIZES)
        self.dataset = Dataset(Path(job['data']), job['scale'])
        self.repository = self.cluster.arbiter.home / 'backups'
        self.target: Target | None = None

    def generate(self) -> None:
        self.cluster.initdb(self.primary)
        self.dataset.generate(self.primary)

    def set_up(self) -> Record:
        for host in self.cluster.members:
            note(f'copying the data to {host.name}')
            self.dataset.provide(host.seed)
        os.sync()
        note('starting the cluster')
        return super().set_up()

    def create_tables(self) -> None:
        """The dataset has them."""

    def uris(self) -> dict[str, str]:
        """The report has no application, so all contenders get the same load."""
        return {}

    def control(self, *arguments: str) -> None:
        assert isinstance(self.cluster, Rust)
        self.cluster.operate(self.primary, *arguments)

    def prepare_event(self, event: str) -> None:
        if self.target:
            self.control('restore', '--finish', '--force')
            # The backup that follows a restore must not run during the next event.
            while len(list(self.repository.glob('backup/bench/*F/backup.manifest'))) < 2:
                time.sleep(0.5)
            self.target = None
        if event in OPERATIONS and not self.repository.exists():
            self.cluster.arbiter.run('mkdir', self.repository)
            self.control('backup', 'enable', f'--repo={self.repository}')
        super().prepare_event(event)

    def cause(self, event: str) -> None:
        if event == 'restore':
            before = time.monotonic()
            now = execute(self.primary, 'SELECT clock_timestamp()::text')[0][0]
            self.target = Target(self.primary, before, next(KEYS))
            self.control('restore', f'--to={now}', '--force')
        elif event == 'upgrade':
            self.control('upgrade', 'bench', f'--to={NEW_MAJOR}', '--force')
            if not execute(self.primary, 'SHOW server_version')[0][0].startswith(NEW_MAJOR):
                raise RuntimeError('the primary still has the old version')
        else:
            super().cause(event)

    def to_keep(self, commits: list[Commit]) -> list[Commit]:
        if not (target := self.target):
            return commits
        later = [it.key for it in commits if it.host is target.primary and it.key > target.key]
        if {key for (key,) in execute(self.primary, 'SELECT key FROM probe')}.intersection(later):
            raise RuntimeError('the restore has kept commits from after its target')
        return [it for it in commits if it.host is not target.primary or it.acknowledged < target.before]


def measure(job: Record) -> None:
    if job['steps'] == ['generate']:
        LargeTrial(job).generate()
        emit()
        return
    trial = LargeTrial(job) if job['profile'] == 'large' else Trial(job)
    emit(**trial.set_up())
    for step in job['steps']:
        if step == 'resources':
            emit(begin=step)
            emit(**trial.resources())
        elif step != 'setup':
            emit(begin=f'preparation of {step}')
            trial.prepare_event(step.partition('/')[0])
            emit(begin=step)
            emit(**trial.event(*step.split('/')))


def main() -> None:
    # PID 1 has to reap the postmasters.
    if child := os.fork():
        while os.wait()[0] != child:
            pass
        return
    try:
        measure(json.loads(sys.argv[1]))
    except Exception as error:
        traceback.print_exc()
        emit(error=' '.join(str(error).split()) or repr(error))


if __name__ == '__main__':
    main()
