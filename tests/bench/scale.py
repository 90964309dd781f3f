#!/usr/bin/env python3
"""Times the commands of patronictl and the REST endpoints on a small cluster and on a large one.

    tests/bench/scale.py rust=$PWD/target/release/patroni python=VENV/bin/patroni

Both clusters have three members on etcd, in private namespaces on tmpfs. The large one has 2,000 timelines, 100
databases, and 100 physical and 100 logical permanent slots. It needs about 4 GB of memory. Needs root, PostgreSQL,
etcd and etcdctl.

With --init, `patroni init --adopt` and `join` set the clusters up on the embedded store, and the rows are the commands
for hosts, secrets and backups. That also needs pgBackRest, and about 10 GB of memory.

Each row has the median of the elapsed time, the mean CPU time of patronictl and of all agents together, and the exit
code or HTTP status. The agents' CPU time includes their cycles, which the rows "idle" show for one minute. Rows that
Python Patroni lacks are left out for it. `upgrade` has a benchmark of its own, `large_schema_benchmark`.
"""

import argparse
import datetime
import functools
import json
import os
import re
import resource
import statistics
import subprocess
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

sys.dont_write_bytecode = True
import local_cluster as cluster  # noqa: E402

MEMBERS = range(3)
REASON = 'no recovery target specified'
PARAMETERS = {'wal_level': 'logical', 'max_replication_slots': 220, 'shared_buffers': '32MB', 'autovacuum': 'off'}

COMMANDS = ['list', 'topology', 'history', 'history -f json', 'history -f yaml', 'show-config', 'dsn', 'version bench']
COMMANDS += ['query -c VALUES(1)', 'reload bench --force', 'flush bench restart --force']
OWN_COMMANDS = ['doctor', 'explain', 'incidents', 'wait', 'operation', 'sessions', 'dsn --uri', 'completion bash']
OWN_COMMANDS += ['switchover --dry-run', 'failover --dry-run --candidate n1', 'edit-config --dry-run -s ttl=31']
PATHS = 'primary replica health liveness readiness patroni cluster history config metrics failsafe'
OWN_PATHS = 'doctor explain targets incidents operation backup pg_hba sessions ui ui/state ui/member ui/history'
# For --init.
LISTINGS = ['list', 'doctor', 'explain', 'member', 'raft', 'token', 'token create', 'backup list', 'dsn --haproxy']
MANAGEMENT = ['backup enable --repo {dir}/backups', 'restart bench --rolling --pending --force']
MANAGEMENT += ['backup now', 'backup now --keep k', 'backup verify']
MANAGEMENT += ['backup release k --force', 'rotate passwords --force', 'rotate certificates --force']
MANAGEMENT += ['member set n2 -p work_mem=8MB --force', 'switchover --force', 'restore --to latest --copy {dir}/copy']
MANAGEMENT += ['restore --to latest --force', 'restore --finish --force', 'backup disable --force']
MANAGEMENT += ['member remove n2 --force']


@dataclass(frozen=True)
class Size:
    timelines: int
    # Each has one logical slot, and there are as many physical ones.
    databases: int


SIZES = {'small': Size(timelines=1, databases=0), 'large': Size(timelines=2000, databases=100)}


def run(*command: str, stdin: str = '') -> str:
    return subprocess.run(command, input=stdin, check=True, stdout=subprocess.PIPE, text=True).stdout


def sql(member: int, statements: str) -> str:
    return run('psql', '-XAtq', '-v', 'ON_ERROR_STOP=1', '-p', str(5500 + member), stdin=statements).strip()


def switch_point(timeline: int) -> int:
    return (1 << 24) + 4096 * timeline


def create_data(size: Size) -> None:
    """Writes the history files instead of promoting 2,000 times. As in a real cluster, each member has all of them."""
    run('initdb', '-N', '-k', '-A', 'trust', '--no-locale', '-E', 'UTF8', 'n0')
    statements = ['CREATE ROLE replicator LOGIN REPLICATION', *(f'CREATE DATABASE d{n}' for n in range(size.databases))]
    run('postgres', '--single', '-F', '-D', 'n0', 'postgres', stdin='\n'.join(statements) + '\n')
    run('pg_resetwal', '-l', f'{size.timelines:08X}{1:08X}{0:08X}', 'n0')
    text = ''
    for parent in range(1, size.timelines):
        text += f'{parent}\t0/{switch_point(parent):X}\t{REASON}\n\n'
        Path(f'n0/pg_wal/{parent + 1:08X}.history').write_text(text)
    # pg_resetwal records wal_level = minimal, with which an agent could not start the server as a standby.
    run('pg_ctl', 'start', '-D', 'n0', '-l', 'first.log', '-o', '-c wal_level=logical -k /dev/shm')
    run('pg_ctl', 'stop', '-D', 'n0')


def slots_of(size: Size) -> dict[str, object]:
    slots: dict[str, object] = {}
    for number in range(size.databases):
        slots[f'physical{number}'] = {'type': 'physical'}
        slots[f'logical{number}'] = {'type': 'logical', 'database': f'd{number}', 'plugin': 'pgoutput'}
    return slots


def configuration(n: int, **dynamic: object) -> dict[str, object]:
    dcs = {'failsafe_mode': True, 'postgresql': {'use_pg_rewind': True, 'parameters': PARAMETERS}, **dynamic}
    return {**cluster.member_configuration(n), 'bootstrap': {'dcs': dcs}}


def wait_for_slots(size: Size) -> None:
    """The standbys restart to get their copies of the logical ones."""

    def has_slots() -> bool:
        count = "SELECT count(*) FROM pg_replication_slots WHERE slot_name ~ 'ical'"
        try:
            return all(int(sql(n, count)) == 2 * size.databases for n in MEMBERS)
        except subprocess.CalledProcessError:
            return False

    cluster.wait_for('the slots on all members', has_slots, 600)


def start(program: str, size: Size) -> list[int]:
    """Returns the process IDs of the agents."""
    cluster.start_etcd()
    create_data(size)
    agents = []
    for n in MEMBERS:
        file = cluster.write(f'n{n}.yml', json.dumps(configuration(n, slots=slots_of(size))))
        if n > 0:
            run('pg_basebackup', '-N', '-c', 'fast', '-p', '5500', '-D', f'n{n}')
            Path(f'n{n}/standby.signal').touch()
            for history in Path('n0/pg_wal').glob('*.history'):
                if not (copy := Path(f'n{n}/pg_wal', history.name)).exists():
                    os.link(history, copy)
        agents.append(cluster.spawn(f'n{n}', program, file).pid)
        cluster.wait_for('a primary', lambda: cluster.status(8100, '/primary') == 200)
        cluster.wait_writable(5500)
    wait_for_slots(size)
    cluster.wait_streaming(MEMBERS)
    now = datetime.datetime.now(datetime.timezone.utc).isoformat()
    rows = [[parent, switch_point(parent), REASON, now, 'n0'] for parent in range(1, size.timelines)]
    run('etcdctl', 'put', '/service/bench/history', stdin=json.dumps(rows))
    time.sleep(20)
    return agents


def cpu_of(pid: int) -> float:
    """The CPU clock of another process, as clock_getcpuclockid computes it."""
    return time.clock_gettime((~pid << 3) | 2)


@dataclass
class Bench:
    label: str
    patronictl: str
    agents: list[int]
    options: argparse.Namespace

    def cpu(self) -> float:
        children = resource.getrusage(resource.RUSAGE_CHILDREN)
        return children.ru_utime + children.ru_stime + sum(map(cpu_of, self.agents))

    def show(self, row: str, elapsed: float, cpu: float, result: object) -> None:
        print(f'{self.label:14} {row:42} {elapsed * 1000:9.1f} ms {cpu * 1000:9.1f} ms CPU  {result}', flush=True)

    def time(self, row: str, action: Callable[[], int], once: bool = False) -> None:
        if not re.search(self.options.only, row):
            return
        elapsed, cpu, results = [], [], set()
        for _ in range(1 if once else self.options.repeat):
            # Longer than the status is cached.
            time.sleep(0.3)
            began, used = time.monotonic(), self.cpu()
            results.add(action())
            elapsed.append(time.monotonic() - began)
            cpu.append(self.cpu() - used)
        self.show(row, statistics.median(elapsed), statistics.mean(cpu), ' '.join(map(str, sorted(results))))

    def command(self, arguments: str, once: bool = False, stdin: str = '') -> None:
        words = [self.patronictl, '-c', 'n0.yml', *arguments.format(dir=os.getcwd()).split()]

        def action() -> int:
            result = subprocess.run(words, input=stdin, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
            if result.returncode != 0 and once:
                print(result.stdout[-2000:], file=sys.stderr)
            return result.returncode

        self.time(arguments, action, once)

    def request(self, method: str, path: str, member: int = 0, body: object = None, once: bool = False) -> None:
        send = functools.partial(cluster.status, 8100 + member, f'/{path}', body, method)
        self.time(f'{method} /{path} on n{member}', send, once)

    def idle(self) -> None:
        if not re.search(self.options.only, 'idle'):
            return
        before = list(map(cpu_of, self.agents))
        time.sleep(60)
        for role, pid, used in zip(('primary', 'standby', 'standby'), self.agents, before, strict=True):
            self.show(f'idle {role}', 60, cpu_of(pid) - used, '')

    def settle(self) -> int:
        """Waits until all members are ready, and returns the primary."""
        cluster.wait_streaming(MEMBERS)
        time.sleep(self.options.rest)
        cluster.wait_streaming(MEMBERS)
        return next(n for n in MEMBERS if cluster.status(8100 + n, '/primary') == 200)


def read(bench: Bench, is_ours: bool) -> None:
    bench.idle()
    for path in PATHS.split() + (OWN_PATHS.split() if is_ours else []):
        for member in (0, 1):
            bench.request('GET', path, member)
    for arguments in COMMANDS + (OWN_COMMANDS if is_ours else []):
        bench.command(arguments)


def change(bench: Bench, is_ours: bool) -> None:
    for method, path in [('POST', 'reload'), ('DELETE', 'restart'), ('DELETE', 'switchover')]:
        bench.request(method, path)
    bench.request('PATCH', 'config', body={'note': 1})
    bench.request(
        'PUT', 'config', body=json.loads(run('etcdctl', 'get', '--print-value-only', '/service/bench/config'))
    )
    urls = {'conn_url': 'postgres://127.0.0.1:5500/postgres', 'api_url': 'http://127.0.0.1:8100/patroni'}
    bench.request('POST', 'failsafe', 1, {'name': 'n0', **urls})
    if is_ours:
        bench.request('POST', 'wake')
        bench.request('POST', 'probe', body={'host': '127.0.0.1', 'port': 5501})
    for arguments in ['edit-config -q -s note=2 --force', 'pause --wait', 'resume --wait']:
        bench.command(arguments, once=True)
    bench.command('remove other', once=True, stdin='other\nYes I am aware\n')
    # These call POST /restart, /reinitialize, /switchover and /failover.
    actions = ['restart bench {} --force', 'reinit bench {} --force --wait']
    actions += ['switchover --force --candidate {}', 'failover --force --candidate {}']
    for arguments in actions + (['restart bench --rolling --force'] if is_ours else []):
        if re.search(bench.options.only, arguments):
            bench.command(arguments.format(f'n{(bench.settle() + 1) % len(MEMBERS)}'), once=True)


def switch_clusters(bench: Bench, program: str, is_ours: bool) -> None:
    """Adds a standby cluster of one member."""
    if not re.search(bench.options.only, 'promote-cluster demote-cluster switch-cluster'):
        return
    port = 5500 + bench.settle()
    other = {**configuration(3, standby_cluster={'host': '127.0.0.1', 'port': port}), 'scope': 'other'}
    bench.agents.append(cluster.spawn('n3', program, cluster.write('n3.yml', json.dumps(other))).pid)
    cluster.wait_for('a standby leader', lambda: cluster.status(8103, '/standby-leader') == 200, 600)
    for arguments in ['promote-cluster other', f'demote-cluster other --host 127.0.0.1 --port {port}']:
        time.sleep(bench.options.rest)
        bench.command(f'{arguments} --force', once=True)
    if is_ours:
        time.sleep(bench.options.rest)
        bench.command('switch-cluster bench other --force', once=True)


def adopt(bench: Bench, program: str, size: Size) -> None:
    """Sets the cluster up as a user would. The first step takes over a running server."""
    create_data(size)
    with open('n0/postgresql.conf', 'a') as file:
        settings = {**PARAMETERS, 'port': 5500, 'unix_socket_directories': '/run/postgresql'}
        file.writelines(f"{name} = '{value}'\n" for name, value in settings.items())
    run('pg_ctl', 'start', '-D', 'n0', '-l', 'first.log')
    for n in MEMBERS:
        host = f'--member n{n} --address 127.0.0.1 --port {5500 + n} --api-port {8100 + n} --raft-port {2300 + n}'
        host += f' --proxy-port {5000 + 2 * n} --dir {os.getcwd()}/m{n} --config {os.getcwd()}/n{n}.yml --no-start'
        if n == 0:
            run(program, 'init', '--name', 'bench', '--adopt', *host.split())
        else:
            token = json.loads(run(bench.patronictl, '-c', 'n0.yml', 'token', 'create', '-f', 'json'))[0]['Token']
            run(program, 'join', '127.0.0.1:8100', token, '--data-dir', os.path.abspath(f'n{n}'), *host.split())
        bench.agents.append(cluster.spawn(f'n{n}', program, f'n{n}.yml').pid)
        wait = [bench.patronictl, '-c', 'n0.yml', 'wait', '--timeout', '0']
        cluster.wait_for(f'n{n}', functools.partial(succeeds, wait), 600)
    slots = json.dumps({'slots': slots_of(size)})
    run(bench.patronictl, '-c', 'n0.yml', 'edit-config', '-q', '--force', '--apply', '-', stdin=slots)
    os.environ['PGHOST'] = '/run/postgresql'
    wait_for_slots(size)


def succeeds(command: list[str]) -> bool:
    return subprocess.run(command, capture_output=True).returncode == 0


def manage(bench: Bench) -> None:
    """Each step may need the earlier ones."""
    for arguments in MANAGEMENT:
        time.sleep(bench.options.rest)
        run(bench.patronictl, '-c', 'n0.yml', 'wait', '--timeout', '600')
        bench.command(arguments, once=True)
        if arguments.startswith('backup verify'):
            bench.idle()
            for listing in LISTINGS:
                bench.command(listing)


def measure(options: argparse.Namespace, label: str, program: str) -> int:
    os.environ['ETCDCTL_API'] = '3'
    size = SIZES[label.rpartition('/')[2]]
    bench = Bench(label, str(Path(program).with_name('patronictl')), [], options)
    if options.init:
        adopt(bench, program, size)
        manage(bench)
        return 0
    bench.agents += start(program, size)
    is_ours = Path(program).with_name('patroni-guard').exists()
    read(bench, is_ours)
    change(bench, is_ours)
    switch_clusters(bench, program, is_ours)
    return 0


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument('agents', nargs='+', metavar='NAME=PROGRAM', help='patronictl must be beside the program')
    parser.add_argument('--size', choices=SIZES, action='append', help='default: both')
    parser.add_argument('--init', action='store_true', help='time the commands for hosts, secrets and backups')
    parser.add_argument('--only', default='', metavar='REGEX', help='run only the rows that match')
    parser.add_argument('--repeat', type=int, default=5, help='runs of each row that changes nothing')
    parser.add_argument('--rest', type=float, default=12, help='seconds before each restart or change of leader')
    options = parser.parse_args()
    if options.init and options.only:
        parser.error('--init runs all its rows, because each needs the earlier ones')
    agents = dict(agent.split('=', 1) for agent in options.agents)
    runs = {f'{name}/{size}': program for name, program in agents.items() for size in options.size or SIZES}
    cluster.run_isolated(runs, functools.partial(measure, options))


if __name__ == '__main__':
    main()
