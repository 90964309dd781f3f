"""A pgbench database that is generated once, and copied for each member."""

import shutil
import subprocess
import uuid
from pathlib import Path

from hosts import Host

# Of pgbench's tables and indexes, for each unit of its scale.
BYTES = 16_000_000
# The WAL of all members, and the archive.
RESERVE = 10 * 10**9
# The original keeps the default configuration files, and little WAL.
OPTIONS = '-c listen_addresses= -c fsync=off -c wal_recycle=off -c max_wal_size=256MB -c maintenance_work_mem=1GB'


class Dataset:
    """A stopped data directory, and spare copies of it. Both get their names only when they are complete."""

    def __init__(self, directory: Path, scale: int) -> None:
        self.directory, self.scale = directory / f'scale-{scale}', scale
        self.original = self.directory / 'original'

    def spares(self) -> list[Path]:
        return list(self.directory.glob('spare-*'))

    def check_space(self, copies: int, disk: Path) -> None:
        """Fails unless this many further copies fit, and the original if it is missing."""
        copies = max(copies, 0) + (not self.original.exists())
        needed, free = copies * self.scale * BYTES + RESERVE, shutil.disk_usage(disk).free
        if free < needed:
            raise RuntimeError(f'this run needs {needed / 1e9:.1f} GB in {disk}, and {free / 1e9:.1f} GB are free')

    def generate(self, host: Host) -> None:
        """From the host's new data directory."""
        host.run('pg_ctl', 'start', '--log=generate.log', '-o', f'{OPTIONS} -k /run/postgresql')
        host.run_logged('pgbench', '-h', '/run/postgresql', '-i', '--init-steps=dtGvp', f'--scale={self.scale}')
        host.run_logged('pg_ctl', 'stop', '--timeout=3600')
        self.directory.mkdir(parents=True, exist_ok=True)
        self.keep(host.data, self.original)

    def keep(self, source: Path, target: Path) -> None:
        subprocess.run(['sync', '--file-system', source], check=True)
        source.rename(target)

    def copy(self, target: Path) -> None:
        subprocess.run(['cp', '-aT', self.original, target], check=True)

    def add_spare(self, draft: Path) -> None:
        self.copy(draft)
        self.keep(draft, self.directory / f'spare-{uuid.uuid4().hex[:8]}')

    def provide(self, target: Path) -> None:
        """Either way, the files end up in the page cache."""
        if spares := self.spares():
            spares[0].rename(target)
            read: list[str | Path] = ['find', target, '-type', 'f', '-exec', 'cat', '{}', '+']
            subprocess.run(read, stdout=subprocess.DEVNULL, check=True)
        else:
            self.copy(target)
