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

from clients import Clients, Commit, address, execute
from clusters import CLUSTERS, PASSWORD, Patroni
from hosts import Host, make_network, run, usage, wait_for
from plan import AFTERMATH, JITTER, REST, Record
from repository import Repository

# For the probe, the agent, backups, and sessions of pgbench that have not ended yet.
SPARE_CONNECTIONS = 50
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
        self.primary.run('psql', '-Xc', f"CREATE USER bench SUPERUSER PASSWORD '{PASSWORD}'")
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
            'memory': sum(after[pid].mebibytes for pid in lasting),
            'processes': sorted((after[pid].name, after[pid].mebibytes) for pid in lasting),
        }

    def prepare_event(self) -> None:
        if not self.has_tables:
            execute(self.primary, 'CREATE TABLE probe (key bigint)')
            run('pgbench', '-iq', f'--scale={self.job["scale"]}', address(self.primary))
            self.has_tables = True
        if self.lost_host:
            self.lost_host.plug_in()
            self.cluster.start(self.lost_host)
            self.lost_host = None
        execute(self.primary, 'CHECKPOINT')
        self.cluster.wait_healthy(self.primary)
        for host in self.cluster.members:
            execute(host, 'CHECKPOINT')
        if self.job['profile'] == 'production':
            backlog = "SELECT 1 FROM pg_ls_archive_statusdir() WHERE name ~ 'ready$'"
            wait_for('the archiver', lambda: not execute(self.primary, backlog), 0.5)

    def warm_up(self, clients: Clients) -> float:
        """Starts pgbench, and returns its transactions per second."""
        execute(self.primary, 'TRUNCATE pgbench_history')
        clients.start_load(self.job['clients'], self.job['rate'])

        def count() -> int:
            return int(execute(self.primary, 'SELECT count(*) FROM pgbench_history')[0][0])

        # pgbench opens all of its connections first.
        before, began = wait_for('a commit of pgbench', count, 0.3), time.monotonic()
        time.sleep(self.job['warm_up'])
        return (count() - before) / (time.monotonic() - began)

    def event(self, event: str, load: str) -> Record:
        old, clients = self.primary, Clients(self.cluster.members, self.cluster.uris())
        wait_for('the first commit', lambda: clients.have_committed_since(0))
        result: Record = {'tps': self.warm_up(clients)} if load == 'pgbench' else {}
        time.sleep(random.uniform(0, JITTER))
        first, began = len(clients.commits) - 1, time.monotonic()
        if clients.commits[first].host is not old:
            raise RuntimeError('the primary changed before the event')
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

        def resumed() -> Commit | None:
            # Backends outlive a killed postmaster for a moment, so their commits do not count.
            last = clients.commits[-1]
            return last if last.host is not old or (event == 'crash' and last.connected > began) else None

        wait_for('writes to resume', resumed)
        time.sleep(AFTERMATH)
        if not self.lost_host:
            self.cluster.wait_healthy(clients.commits[-1].host)
        ended = time.monotonic()
        wait_for('writes to continue', lambda: clients.have_committed_since(ended))
        commits = clients.stop()
        self.primary = commits[-1].host
        times = sorted(commit.acknowledged for commit in commits[first:])
        gaps = sorted((later - earlier for earlier, later in itertools.pairwise(times)), reverse=True)
        result.update(seconds=gaps[0], next_gaps=gaps[1:4], moved=self.primary is not old)
        for path, times in clients.times.items():
            result[path] = max(later - earlier for earlier, later in itertools.pairwise(times) if later > began)
        return {**result, 'commits': len(commits), 'lost': self.count_lost(commits)}

    def count_lost(self, commits: list[Commit]) -> int:
        """Also checks the commits of earlier events, and counts each loss once."""
        self.acknowledged |= {commit.key for commit in commits}
        lost = self.acknowledged - {key for (key,) in execute(self.primary, 'SELECT key FROM probe')}
        self.acknowledged -= lost
        return len(lost)


def measure(job: Record) -> None:
    trial = Trial(job)
    emit(**trial.set_up())
    for step in job['steps']:
        if step == 'resources':
            emit(begin=step)
            emit(**trial.resources())
        elif step != 'setup':
            emit(begin=f'preparation of {step}')
            trial.prepare_event()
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
