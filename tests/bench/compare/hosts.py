"""Hosts as namespaces on a bridge. The caller must be in private network, mount and PID namespaces."""

import contextlib
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from datetime import datetime
from pathlib import Path
from typing import TypeVar

T = TypeVar('T')
SUBNET = '10.0.0'
DEADLINE = 120


def wait_for(what: str, find: Callable[[], T | None], interval: float = 0.1) -> T:
    end = time.monotonic() + DEADLINE
    while not (found := find()):
        if time.monotonic() > end:
            raise TimeoutError(f'waited {DEADLINE} s for {what}')
        time.sleep(interval)
    return found


def run(*command: str | Path) -> str:
    done = subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE)
    if done.returncode:
        raise RuntimeError(f'exit code {done.returncode}: {(done.stderr or done.stdout).strip()[-500:]}')
    return done.stdout


def note(text: str, moment: float | None = None) -> None:
    """Writes to trial.log, with the time of day as in the other logs. `moment` is a monotonic time."""
    ago = 0 if moment is None else time.monotonic() - moment
    print(datetime.fromtimestamp(time.time() - ago).isoformat(' ', 'milliseconds'), text, file=sys.stderr, flush=True)


def ip(arguments: str) -> None:
    run('ip', *arguments.split())


def make_network() -> None:
    run('mount', '-t', 'tmpfs', 'tmpfs', '/dev/shm')
    ip('link set lo up')
    # Without an address of its own, a bridge changes it when a port leaves.
    ip('link add lan address 02:00:00:00:00:01 up type bridge')
    ip(f'address add {SUBNET}.254/24 dev lan')


class Host:
    """Has its own address, host name, /run and home directory. Its commands run as the user postgres."""

    def __init__(self, number: int) -> None:
        self.name, self.address = f'db{number}', f'{SUBNET}.{number}'
        self.home = Path(self.name).absolute()
        self.data, self.config = self.home / 'data', self.home / 'patroni.yml'
        # If this data directory exists, the member starts from it instead of running initdb or a base backup.
        self.seed = self.home / 'seed'
        self.children: list[subprocess.Popen[bytes]] = []
        self.home.mkdir()
        shutil.chown(self.home, 'postgres', 'postgres')
        script = f"""
            hostname {self.name}
            mount -t tmpfs tmpfs /run
            install -d -o postgres /run/postgresql
            # Debian's clusters reserve their ports.
            [ ! -d /etc/postgresql ] || mount -t tmpfs tmpfs /etc/postgresql
            ip link set lo up
            ip link add eth0 type veth peer name {self.name} netns 1
            ip address add {self.address}/24 dev eth0
            ip link set eth0 up
            echo ready
            exec sleep infinity
        """
        command = ['unshare', '--net', '--mount', '--uts', 'sh', '-ec', script]
        self.holder = subprocess.Popen(command, stdout=subprocess.PIPE)
        if not (self.holder.stdout and self.holder.stdout.readline()):
            raise RuntimeError(f'cannot create the namespaces of {self.name}')
        self.enter = ['nsenter', f'--target={self.holder.pid}', '--net', '--mount', '--uts']
        self.enter += ['setpriv', '--reuid=postgres', '--regid=postgres', '--init-groups']
        self.enter += ['env', f'--chdir={self.home}', f'HOME={self.home}', f'PGDATA={self.data}']
        self.enter += ['USER=postgres', 'XDG_RUNTIME_DIR=/run/postgresql']
        self.plug_in()

    def run(self, *command: str | Path) -> str:
        return run(*self.enter, *command)

    def run_logged(self, *command: str | Path) -> None:
        """For a command whose duration depends on the size of the data. Only main.py limits its time."""
        note(f'{self.name}$ {" ".join(map(str, command))}')
        line = ''
        with subprocess.Popen([*self.enter, *command], stdout=subprocess.PIPE, stderr=subprocess.STDOUT) as child:
            for output in child.stdout or []:
                note(line := output.decode(errors='replace').rstrip())
        if child.returncode:
            raise RuntimeError(f'exit code {child.returncode}: {line}')

    def ask(self, *command: str | Path) -> str:
        """The output, or nothing if the command fails."""
        try:
            return self.run(*command).strip()
        except RuntimeError:
            return ''

    def spawn(self, *command: str | Path, log: str = '') -> subprocess.Popen[bytes]:
        with open(log or f'{self.name}.log', 'ab') as file:
            child = subprocess.Popen([*self.enter, *command], stdout=file, stderr=file, start_new_session=True)
        self.children.append(child)
        return child

    def processes(self) -> list[int]:
        network, found = os.readlink(f'/proc/{self.holder.pid}/ns/net'), []
        for entry in Path('/proc').glob('[0-9]*'):
            with contextlib.suppress(OSError):
                if os.readlink(entry / 'ns/net') == network:
                    found.append(int(entry.name))
        return [pid for pid in found if pid != self.holder.pid]

    def signal_all(self, number: signal.Signals) -> bool:
        """Returns whether there was a process."""
        found = self.processes()
        for pid in found:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, number)
        return bool(found)

    def plug_in(self) -> None:
        ip(f'link set {self.name} master lan up')

    def lose(self) -> None:
        """The network goes first, so that no peer sees a connection close."""
        ip(f'link set {self.name} nomaster')
        self.signal_all(signal.SIGSTOP)
        wait_for(f'the processes of {self.name} to end', lambda: not self.signal_all(signal.SIGKILL))
        for child in self.children:
            child.wait(DEADLINE)
        self.run('find', '/run/postgresql', '-mindepth', '1', '-delete')

    def kill_postmaster(self) -> None:
        os.kill(int((self.data / 'postmaster.pid').read_text().split()[0]), signal.SIGKILL)


class Usage:
    """What a process has used so far."""

    def __init__(self, pid: int) -> None:
        entry = Path(f'/proc/{pid}')
        self.name = (entry / 'comm').read_text().strip()
        stat = (entry / 'stat').read_text().rpartition(')')[2].split()
        ended_children = (int(stat[13]) + int(stat[14])) / os.sysconf('SC_CLK_TCK')
        # The clock of clock_getcpuclockid(3). The ticks in /proc are too coarse for an idle process.
        self.seconds = time.clock_gettime(~pid << 3 | 2) + ended_children
        # As the block layer sees them: whole pages, without the file system's own metadata.
        self.written = int((entry / 'io').read_text().partition('\nwrite_bytes:')[2].split()[0])
        lines = (entry / 'smaps_rollup').read_text().splitlines()
        self.mebibytes = sum(int(line.split()[1]) for line in lines if line.startswith('Private_')) / 1024


def usage(host: Host) -> dict[int, Usage]:
    """Of each process on the host except PostgreSQL's, and of the local sessions, which are the agent's."""
    found = {}
    for pid in host.processes():
        with contextlib.suppress(OSError):
            is_session = b'[local]' in Path(f'/proc/{pid}/cmdline').read_bytes()
            if is_session or Path(f'/proc/{pid}/exe').readlink().name != 'postgres':
                found[pid] = Usage(pid)
    return found
