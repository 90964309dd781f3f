"""A cluster in private namespaces on tmpfs, for the benchmarks proxy, pgbouncer, sessions and scale.py.

Member N has PostgreSQL on port 5500 + N and its REST API on 8100 + N. Needs root, PostgreSQL, etcd, unshare and ip.
"""

# Sockets load it late, when the user postgres may be unable to read Python's library.
import encodings.idna  # noqa: F401
import glob
import json
import os
import pwd
import shutil
import subprocess
import sys
import tempfile
import time
import traceback
import urllib.error
import urllib.request
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path

HAPROXY_PORT = 5000
STAGE = 'PATRONI_BENCH_STAGE'


def run_isolated(agents: Mapping[str, str], measure: Callable[[str, str], int | None]) -> None:
    """Calls measure(name, program) for each agent, as the user postgres. Its processes end with its namespaces."""
    if os.geteuid() != 0:
        sys.exit('must be started as root: it makes namespaces')
    if STAGE in os.environ:
        name, base = os.environ.pop(STAGE).split(':', 1)
        sys.exit(inside(base, name, os.path.abspath(agents[name]), measure))
    codes = []
    for name in agents:
        with tempfile.TemporaryDirectory(prefix='bench.') as base:
            unshare = ['unshare', '--net', '--pid', '--ipc', '--mount', '--fork', '--kill-child', '--mount-proc']
            codes.append(
                subprocess.call([*unshare, sys.executable, *sys.argv], env={**os.environ, STAGE: f'{name}:{base}'})
            )
    sys.exit(any(codes))


def inside(base: str, name: str, program: str, measure: Callable[[str, str], int | None]) -> int | None:
    subprocess.run(['ip', 'link', 'set', 'lo', 'up'], check=True)
    for place in ('/dev/shm', '/run', base):
        subprocess.run(['mount', '-t', 'tmpfs', '-o', 'mode=1777', 'tmpfs', place], check=True)
    os.mkdir('/run/postgresql')
    shutil.chown('/run/postgresql', 'postgres')
    child = os.fork()
    # PID 1 has to reap the postmasters.
    while child:
        pid, status = os.wait()
        if pid == child:
            return os.waitstatus_to_exitcode(status)
    os.chdir(base)
    guard = os.path.join(os.path.dirname(program), 'patroni-guard')
    if os.path.exists(guard):
        # The user postgres may have no access to the build directory.
        shutil.copy(guard, base)
        shutil.copy(os.path.join(os.path.dirname(program), 'patronictl'), base)
        program = shutil.copy(program, base)
    user = pwd.getpwnam('postgres')
    os.initgroups(user.pw_name, user.pw_gid)
    os.setgid(user.pw_gid)
    os.setuid(user.pw_uid)
    path = [sorted(glob.glob('/usr/lib/postgresql/*/bin'))[-1], '/usr/sbin', os.environ['PATH']]
    os.environ.update(
        HOME=base, LANG='C.UTF-8', PATH=':'.join(path), PGHOST='127.0.0.1', PGUSER='postgres', PGDATABASE='postgres'
    )
    try:
        return measure(name, program)
    except Exception:
        traceback.print_exc()
        subprocess.run(['tail', '-n', '30', *glob.glob('*.log')])
        return 1


def spawn(name: str, *command: str) -> subprocess.Popen[bytes]:
    with open(f'{name}.log', 'ab') as log:
        return subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)


def write(name: str, text: str) -> str:
    with open(name, 'w') as file:
        file.write(text)
    return os.path.abspath(name)


def status(port: int, path: str, body: object = None, method: str | None = None) -> int:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    data = json.dumps(body).encode() if body else None
    request = urllib.request.Request(f'http://127.0.0.1:{port}{path}', data, method=method)
    try:
        with opener.open(request, timeout=30) as response:
            response.read()
            return int(response.status)
    except urllib.error.HTTPError as error:
        return error.code
    except OSError:
        return 0


def wait_for(what: str, condition: Callable[[], object], seconds: float = 90) -> None:
    end = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > end:
            raise TimeoutError(what)
        time.sleep(0.2)


def wait_writable(port: int) -> None:
    command = ['psql', '-Xw', '-p', str(port), '-c', 'SELECT txid_current()']
    wait_for(
        f'a primary at port {port}', lambda: subprocess.run(command, capture_output=True, timeout=90).returncode == 0
    )


def wait_streaming(members: Iterable[int]) -> None:
    wait_for('replicas', lambda: all(status(8100 + n, '/readiness?lag=1GB') == 200 for n in members))


def start_etcd() -> None:
    spawn('etcd', 'etcd', '--data-dir', 'etcd')
    wait_for('etcd', lambda: status(2379, '/health') == 200)


def member_configuration(n: int) -> dict[str, object]:
    api, server = f'127.0.0.1:{8100 + n}', f'127.0.0.1:{5500 + n}'
    return {
        'scope': 'bench',
        'name': f'n{n}',
        'etcd3': {'host': '127.0.0.1:2379'},
        'restapi': {'listen': api, 'connect_address': api},
        'bootstrap': {
            'dcs': {'postgresql': {'use_pg_rewind': True}},
            'initdb': [{'encoding': 'UTF8'}, 'data-checksums', 'no-locale'],
        },
        'postgresql': {
            'listen': server,
            'connect_address': server,
            'data_dir': os.path.abspath(f'n{n}'),
            'pgpass': os.path.abspath(f'pgpass{n}'),
            'authentication': {
                'superuser': {'username': 'postgres'},
                'replication': {'username': 'replicator', 'password': 'x'},
            },
            'pg_hba': ['host all app 127.0.0.1/32 scram-sha-256', 'host all,replication all 127.0.0.1/32 trust'],
            'basebackup': {'checkpoint': 'fast'},
            'parameters': {'unix_socket_directories': os.getcwd()},
        },
    }


def start_members(program: str, sections: Sequence[Mapping[str, object]]) -> list[subprocess.Popen[bytes]]:
    """Starts etcd and a member for each mapping of further sections, and fills pgbench's tables. Member 0 leads."""
    start_etcd()
    agents = []
    for n, more in enumerate(sections):
        config = {**member_configuration(n), **more}
        agents.append(spawn(f'n{n}', program, write(f'n{n}.yml', json.dumps(config))))
        wait_for('a primary', lambda: status(8100, '/primary') == 200)
    subprocess.run(['pgbench', '-iq', '-p', '5500'], check=True, capture_output=True)
    wait_streaming(range(len(sections)))
    return agents


def start_haproxy(count: int) -> subprocess.Popen[bytes]:
    """With the health checks of this project's haproxy.cfg."""
    lines = [
        'global',
        'maxconn 1000',
        'listen primary',
        'mode tcp',
        f'bind 127.0.0.1:{HAPROXY_PORT}',
        'retries 2',
        'log stdout format raw daemon notice',
        'timeout connect 4s',
        'timeout client 30m',
        'timeout server 30m',
        'timeout check 5s',
        'option httpchk OPTIONS /primary',
        'http-check expect status 200',
        'default-server inter 1s fastinter 300ms fall 6 rise 1 on-marked-down shutdown-sessions',
    ]
    lines += [f'server n{n} 127.0.0.1:{5500 + n} check port {8100 + n}' for n in range(count)]
    haproxy = spawn('haproxy', 'haproxy', '-f', write('haproxy.cfg', '\n'.join(lines) + '\n'))
    # Every server counts as up until its first check.
    wait_for('health checks', lambda: all(f'n{n} is DOWN' in Path('haproxy.log').read_text() for n in range(1, count)))
    wait_writable(HAPROXY_PORT)
    return haproxy


def transactions(prefix: str) -> list[tuple[float, float]]:
    """End and latency, in seconds, of each transaction in pgbench's logs, which are removed."""
    found = []
    for name in glob.glob(f'{prefix}.[0-9]*'):
        with open(name) as file:
            found += [(int(f[4]) + int(f[5]) / 1e6, int(f[2]) / 1e6) for f in map(str.split, file)]
        os.remove(name)
    return sorted(found)
