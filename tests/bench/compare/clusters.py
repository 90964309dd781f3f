"""How each contender is set up, started and switched over."""

import json
import re
import shutil
import signal
import subprocess
from abc import ABC, abstractmethod
from pathlib import Path
from typing import Any

import yaml

from hosts import DEADLINE, SUBNET, Host, run, wait_for
from plan import PATHS
from repository import BUCKET, PATH, Repository

PASSWORD = 'bench'
LOWEST_PYTHON_TTL = 20
UNKNOWN_TO_PYTHON = ['short_leases', 'maximum_wal_on_crash_recovery']


def query(host: Host, sql: str) -> str:
    return host.ask('psql', '-XAtw', '-h', '/run/postgresql', '-c', sql)


def host_options(host: Host) -> list[str]:
    files = [f'--config={host.config}', f'--dir={host.home}/state', f'--data-dir={host.data}']
    return [f'--address={host.address}', *files]


def create_certificate(host: Host) -> None:
    request = 'req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout tls.key -out tls.crt'
    host.run('openssl', *request.split(), '-subj', f'/CN={host.name}')


def start_haproxy(configuration: str) -> str:
    """Runs it in the clients' network namespace until the trial ends. Returns the application's string."""
    Path('haproxy.cfg').write_text(configuration)
    run('haproxy', '-c', '-f', 'haproxy.cfg')
    with open('haproxy.log', 'ab') as log:
        subprocess.Popen(['haproxy', '-db', '-f', 'haproxy.cfg'], stdout=log, stderr=log)
    if not (found := re.search(r'^# Connection string: (\S+)$', configuration, re.MULTILINE)):
        raise RuntimeError('patronictl dsn --haproxy has printed no connection string')
    return found[1]


def start_connect(agent: Path, member: Host, authority: Path) -> str:
    """The same for `patroni connect`."""
    log = Path('connect.log')
    command = [str(agent), 'connect', member.address, f'--ca-file={authority}', '--listen=6000', '--state-dir=.']
    with log.open('wb') as output:
        subprocess.Popen(command, stdout=output, stderr=output)
    wait_for('the string of patroni connect', lambda: 'for the standbys: ' in log.read_text(), 0.02)
    return str(re.findall(r'for the primary: (postgresql:\S+)', log.read_text())[0])


class Cluster(ABC):
    def __init__(self, agent: Path, venv: Path) -> None:
        self.agent, self.venv = agent, venv
        self.members = [Host(number) for number in (1, 2, 3)]
        # For the monitor or the S3 server. It never fails.
        self.arbiter = Host(4)
        scratch = Host(5)
        scratch.run(agent, 'init', '--name=bench', '--no-start', *host_options(scratch))
        self.bootstrap: dict[str, Any] = yaml.safe_load(scratch.config.read_text())['bootstrap']

    @abstractmethod
    def set_up(self) -> None:
        """Creates the members, one after the other."""

    @abstractmethod
    def start(self, host: Host) -> None:
        """Starts the agent, as at boot."""

    @abstractmethod
    def switch_over(self, primary: Host) -> None: ...

    @abstractmethod
    def is_settled(self, primary: Host) -> bool:
        """Whether the contender itself reports a primary and two standbys that may replace it."""

    @abstractmethod
    def settings(self) -> dict[str, Any]:
        """The contender's own settings."""

    def uris(self) -> dict[str, str]:
        """The application's connection strings. Without proxies, it still has as many clients, for an equal load."""
        hosts = ','.join(host.address for host in self.members)
        options = 'sslmode=require&target_session_attrs=read-write&connect_timeout=2&tcp_user_timeout=12000'
        return dict.fromkeys(PATHS, f'postgresql://bench:{PASSWORD}@{hosts}/postgres?{options}')

    def initdb(self, host: Host) -> None:
        options = [it if isinstance(it, str) else '='.join(*it.items()) for it in self.bootstrap['initdb']]
        host.run('initdb', *[f'--{option}' for option in options])

    def create_database(self, host: Host, replication_user: str) -> None:
        """With the options and parameters from `patroni init`. The standbys copy them."""
        if host.seed.exists():
            host.seed.rename(host.data)
        else:
            self.initdb(host)
        with open(host.data / 'postgresql.auto.conf', 'a') as file:
            for name, value in self.bootstrap['dcs']['postgresql']['parameters'].items():
                print(f"{name} = '{value}'", file=file)
        with open(host.data / 'pg_hba.conf', 'a') as file:
            print(f'hostssl all bench {SUBNET}.0/24 scram-sha-256', file=file)
            print(f'hostssl all,replication {replication_user} {SUBNET}.0/24 trust', file=file)

    def wait_streaming(self, count: int) -> None:
        sql = """SELECT count(*) FROM pg_stat_replication
                 WHERE state = 'streaming' AND application_name <> 'pg_basebackup'"""
        wait_for(f'a primary with {count} standbys', lambda: query(self.members[0], sql) == str(count), 0.2)

    def wait_healthy(self, primary: Host) -> None:
        sql = """SELECT count(*) FROM pg_stat_replication
                 WHERE state = 'streaming' AND sync_state = 'quorum' AND pg_current_wal_lsn() - replay_lsn < 4e6"""
        wait_for('two quorum standbys', lambda: query(primary, sql) == '2' and self.is_settled(primary), 0.5)


class Patroni(Cluster):
    """What both implementations share."""

    # What its systemd unit sends.
    STOP_SIGNAL: signal.Signals

    def __init__(self, agent: Path, venv: Path) -> None:
        super().__init__(agent, venv)
        self.services: dict[Host, subprocess.Popen[bytes]] = {}

    @abstractmethod
    def enable_backups(self, repository: Repository) -> None:
        """Turns WAL archiving on, and takes the first backup."""

    @abstractmethod
    def program(self) -> Path: ...

    def control(self, host: Host, *arguments: str) -> str:
        return host.run(self.program().with_name('patronictl'), '-c', host.config, *arguments)

    def start(self, host: Host) -> None:
        if host.seed.exists():
            self.use_seed(host)
        self.services[host] = host.spawn(self.program(), host.config)

    def use_seed(self, host: Host) -> None:
        config = yaml.safe_load(host.config.read_text())
        # main.py links the binaries of each major version beside the agent.
        config['postgresql']['bin_dir_template'] = f'{self.agent.parent}/{{version}}'
        if host is self.members[0]:
            # After a custom bootstrap, the agent creates its roles.
            method = {'command': f"mv -T '{host.seed}' '{host.data}'", 'no_params': True}
            config['bootstrap'].update(method='seed', seed=method)
            config['bootstrap']['dcs']['postgresql']['parameters'] = self.bootstrap['dcs']['postgresql']['parameters']
        else:
            host.seed.rename(host.data)
            (host.data / 'standby.signal').touch()
            shutil.chown(host.data / 'standby.signal', 'postgres')
        # `init` or `join` may be reading the file.
        draft = host.config.with_suffix('.new')
        draft.write_text(yaml.safe_dump(config))
        shutil.chown(draft, 'postgres')
        draft.replace(host.config)

    def stop(self, host: Host) -> None:
        self.services[host].send_signal(self.STOP_SIGNAL)
        self.services[host].wait(DEADLINE)

    def allow_connections(self, count: int) -> None:
        first = self.members[0]
        if int(query(first, 'SHOW max_connections')) >= count:
            return
        self.control(first, 'edit-config', '--force', '-p', f'max_connections={count}')
        wait_for('the pending restarts', lambda: self.control(first, 'list').count('max_connections') == 3, 0.5)
        for host in reversed(self.members):
            self.control(first, 'restart', '--force', 'bench', host.name)
        self.wait_healthy(first)

    def switch_over(self, primary: Host) -> None:
        candidate = self.members[self.members.index(primary) - 1]
        output = self.control(primary, 'switchover', '--force', '--candidate', candidate.name)
        if 'Switchover failed' in output:
            raise RuntimeError(output.strip().splitlines()[-1])

    def is_settled(self, primary: Host) -> bool:
        try:
            members = json.loads(self.control(primary, 'list', '-f', 'json'))
        except RuntimeError:
            return False
        found = sorted((it['Role'], it.get('State', '')) for it in members)
        return found == [('Leader', 'running'), *[('Quorum Standby', 'streaming')] * 2]

    def settings(self) -> dict[str, Any]:
        dynamic = yaml.safe_load(self.control(self.members[0], 'show-config'))
        return {key: value for key, value in dynamic.items() if key != 'postgresql'}


class Rust(Patroni):
    STOP_SIGNAL = signal.SIGINT

    def __init__(self, agent: Path, venv: Path) -> None:
        super().__init__(agent, venv)
        self.local_uris: dict[str, str] = {}

    def program(self) -> Path:
        return self.agent

    def set_up(self) -> None:
        first, *others = self.members
        token = re.findall(r'\w{8}\.\w{32}\.\w{32}', self.enrol(first, 'init', '--name=bench'))[0]
        for host in others:
            self.enrol(host, 'join', first.address, token)

    def enable_backups(self, repository: Repository) -> None:
        first = self.members[0]
        (first.home / 'keys').write_text('\n'.join(repository.secrets))
        options = [word for option in repository.options for word in ('-o', option)]
        self.control(first, 'backup', 'enable', f'--repo=s3://{BUCKET}{PATH}', '--secrets-file=keys', *options)

    def operate(self, host: Host, *arguments: str) -> None:
        host.run_logged(self.agent.with_name('patronictl'), '-c', host.config, *arguments)

    def uris(self) -> dict[str, str]:
        host = self.members[0]
        login, authority = f'&user=bench&password={PASSWORD}', host.home / 'state/ca.crt'
        dsn: list[str | Path] = [self.agent.with_name('patronictl'), '-c', host.config, 'dsn']
        printed = {'direct': host.run(*dsn, '--uri', '--direct'), 'proxy': host.run(*dsn, '--uri')}
        uris = {path: f'{uri.strip()}{login}&sslrootcert={authority}' for path, uri in printed.items()}
        if not self.local_uris:
            self.local_uris['haproxy'] = start_haproxy(host.run(*dsn, '--haproxy', f'--ca-file={authority}')) + login
            # The last release has no such command.
            if '\n  connect ' in host.run(self.agent, '--help'):
                self.local_uris['connect'] = start_connect(self.agent, host, authority) + login
        return uris | self.local_uris

    def enrol(self, host: Host, *arguments: str) -> str:
        """Runs `init` or `join`, and starts the agent in place of systemd."""
        log = Path(f'{host.name}-setup.log')
        command = host.spawn(self.agent, *arguments, *host_options(host), log=log.name)
        wait_for('the configuration', lambda: 'Start the agent' in log.read_text() or command.poll() is not None, 0.02)
        self.start(host)
        if command.wait(DEADLINE):
            raise RuntimeError(f'patroni {arguments[0]}: {log.read_text()[-500:]}')
        return log.read_text()


class Python(Patroni):
    STOP_SIGNAL = signal.SIGTERM

    def program(self) -> Path:
        return self.venv / 'bin/patroni'

    def set_up(self) -> None:
        for host in self.members:
            self.start_etcd(host)
        health = ['env', 'ETCDCTL_API=3', 'etcdctl', f'--endpoints={self.members[0].address}:2379', '-w', 'json']
        wait_for('etcd', lambda: self.arbiter.ask(*health, 'get', 'any'))
        for count, host in enumerate(self.members):
            create_certificate(host)
            host.config.write_text(yaml.safe_dump(self.configuration(host)))
            self.start(host)
            self.wait_streaming(count)

    def start_etcd(self, host: Host) -> None:
        clients, peers = (f'http://{host.address}:{port}' for port in (2379, 2380))
        cluster = ','.join(f'{it.name}=http://{it.address}:2380' for it in self.members)
        options = [f'--listen-client-urls={clients}', f'--advertise-client-urls={clients}']
        options += [f'--listen-peer-urls={peers}', f'--initial-advertise-peer-urls={peers}']
        host.spawn('etcd', f'--name={host.name}', f'--initial-cluster={cluster}', *options, log=f'{host.name}-etcd.log')

    def start(self, host: Host) -> None:
        # etcd is a service of its own, which only the loss of the host ends.
        if not host.processes():
            self.start_etcd(host)
        super().start(host)

    def enable_backups(self, repository: Repository) -> None:
        first = self.members[0]
        for host in self.members:
            (host.home / 'pgbackrest.conf').write_text(repository.configuration(host))
        start = 'pgbackrest --config=$HOME/pgbackrest.conf --stanza=bench'
        first.run('sh', '-c', f'{start} stanza-create')
        changes = ['-p', f'archive_command={start} archive-push %p', '-p', 'archive_timeout=60']
        changes += ['-s', f'postgresql.recovery_conf.restore_command={start} archive-get %f "%p"']
        self.control(first, 'edit-config', '--force', *changes)
        wait_for('archive_command', lambda: start in query(first, 'SHOW archive_command'))
        first.run('sh', '-c', f'{start} backup')

    def configuration(self, host: Host) -> dict[str, Any]:
        dynamic = {key: value for key, value in self.bootstrap['dcs'].items() if key not in UNKNOWN_TO_PYTHON}
        dynamic.update(ttl=LOWEST_PYTHON_TTL, retry_timeout=(LOWEST_PYTHON_TTL - dynamic['loop_wait']) // 2)
        api, server = f'{host.address}:8008', f'{host.address}:5432'
        tls = {'ssl': 'on', 'ssl_cert_file': f'{host.home}/tls.crt', 'ssl_key_file': f'{host.home}/tls.key'}
        return {
            'scope': 'bench',
            'name': host.name,
            'etcd3': {'hosts': [f'{it.address}:2379' for it in self.members]},
            'restapi': {'listen': api, 'connect_address': api},
            'bootstrap': {**self.bootstrap, 'dcs': dynamic},
            'postgresql': {
                'listen': server,
                'connect_address': server,
                'data_dir': str(host.data),
                'use_unix_socket': True,
                'authentication': {
                    'superuser': {'username': 'postgres', 'password': PASSWORD},
                    'replication': {'username': 'replicator', 'password': PASSWORD},
                },
                'pg_hba': [*dynamic['postgresql']['pg_hba'], 'hostssl replication all all scram-sha-256'],
                'parameters': {'unix_socket_directories': '/run/postgresql', **tls},
            },
        }


class Hardened(Python):
    """A migrated cluster: this agent with Python Patroni's files."""

    def program(self) -> Path:
        return self.agent

    def set_up(self) -> None:
        super().set_up()
        first = self.members[0]
        self.control(first, 'wait')
        self.control(first, '--strict', 'harden', '--force')

    def configuration(self, host: Host) -> dict[str, Any]:
        config = super().configuration(host)
        server = config['bootstrap']['dcs']['postgresql']
        parameters = {key: value for key, value in server['parameters'].items() if 'keepalives' not in key}
        config['bootstrap']['dcs'] = {'postgresql': {'parameters': parameters}}
        return config


class AutoFailover(Cluster):
    def set_up(self) -> None:
        self.create(self.arbiter, 'monitor')
        wait_for('the monitor', lambda: self.ask_monitor('SELECT 1 FROM pgautofailover.formation'))
        # pg_autoctl adds rules only for the other nodes, so a rewound node would reject the source of its files.
        self.create_database(self.members[0], 'pgautofailover_replicator')
        monitor = f'postgres://autoctl_node@{self.arbiter.address}/pg_auto_failover?sslmode=require'
        for count, host in enumerate(self.members):
            self.create(host, 'postgres', f'--name={host.name}', f'--monitor={monitor}', '--maximum-backup-rate=1024M')
            if count == 0:
                wait_for('the first node', lambda: self.states() == ['single'], 0.2)
            self.wait_streaming(count)

    def create(self, host: Host, *arguments: str) -> None:
        options = [f'--hostname={host.address}', '--pgport=5432', '--auth=trust', '--ssl-self-signed', '--run']
        host.spawn('pg_autoctl', 'create', *arguments, *options)

    def ask_monitor(self, sql: str) -> list[str]:
        return self.arbiter.ask('psql', '-XAtw', '-d', 'pg_auto_failover', '-c', sql).splitlines()

    def states(self, condition: str = 'true') -> list[str]:
        sql = f'SELECT goalstate FROM pgautofailover.node WHERE reportedstate = goalstate AND {condition}'
        return sorted(self.ask_monitor(sql))

    def start(self, host: Host) -> None:
        host.spawn('pg_autoctl', 'run')

    def switch_over(self, primary: Host) -> None:
        self.arbiter.run('pg_autoctl', 'perform', 'switchover')

    def is_settled(self, primary: Host) -> bool:
        return self.states('health = 1') == ['primary', 'secondary', 'secondary']

    def settings(self) -> dict[str, Any]:
        sql = """SELECT split_part(name, '.', 2), current_setting(name) FROM pg_settings
                 WHERE name ~ '^pgautofailover.*(health|timeout)'"""
        return dict(line.split('|') for line in self.ask_monitor(sql))


class ByHand(Cluster):
    """The least that a switchover needs, without any check."""

    def set_up(self) -> None:
        first = self.members[0]
        self.create_database(first, 'postgres')
        self.configure(first, listen_addresses='*', synchronous_standby_names='ANY 1 (*)', wal_log_hints='on')
        self.configure(first, ssl='on', ssl_cert_file='../tls.crt', ssl_key_file='../tls.key')
        self.configure(first, unix_socket_directories='/run/postgresql')
        # With the default, a promotion or a new connection can sleep for 5 s.
        self.configure(first, wal_retrieve_retry_interval='10ms')
        for count, host in enumerate(self.members):
            create_certificate(host)
            if host is not first:
                if host.seed.exists():
                    host.seed.rename(host.data)
                    host.run('cp', first.data / 'postgresql.auto.conf', first.data / 'pg_hba.conf', host.data)
                else:
                    host.run('pg_basebackup', '-h', first.address, '-D', host.data, '--checkpoint=fast')
                self.follow(host, first)
            self.start(host)
            self.wait_streaming(count)

    def configure(self, host: Host, **parameters: str) -> None:
        with open(host.data / 'postgresql.auto.conf', 'a') as file:
            file.writelines(f"{name} = '{value}'\n" for name, value in parameters.items())

    def follow(self, host: Host, primary: Host) -> None:
        self.configure(host, primary_conninfo=f'host={primary.address} application_name={host.name}')
        (host.data / 'standby.signal').touch()

    def start(self, host: Host) -> None:
        host.spawn('postgres')

    def switch_over(self, primary: Host) -> None:
        other, candidate = (self.members[self.members.index(primary) - back] for back in (2, 1))
        query(primary, 'CHECKPOINT')
        primary.run('pg_ctl', 'stop', '--no-wait')
        wait_for('the shutdown', lambda: not (primary.data / 'postmaster.pid').exists(), 0.005)
        candidate.run('pg_ctl', 'promote', '--no-wait')
        self.follow(other, candidate)
        other.run('pg_ctl', 'reload')
        self.follow(primary, candidate)
        self.start(primary)

    def is_settled(self, primary: Host) -> bool:
        return query(primary, 'SELECT pg_is_in_recovery()') == 'f'

    def settings(self) -> dict[str, Any]:
        return {'wal_retrieve_retry_interval': query(self.members[0], 'SHOW wal_retrieve_retry_interval')}


CLUSTERS: dict[str, type[Cluster]] = {
    'by_hand': ByHand,
    'rust': Rust,
    'python': Python,
    'hardened': Hardened,
    'pg_auto_failover': AutoFailover,
}
