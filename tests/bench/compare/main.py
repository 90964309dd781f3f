"""Compares this agent with Python Patroni and pg_auto_failover, and prints Markdown tables.

Installs missing packages, makes a release build, and measures clusters of three members in private
namespaces, as root or through sudo. Without the build, the default run takes 20 to 25 minutes.
pg_auto_failover is skipped unless it is installed (Debian: pg-auto-failover-cli and
postgresql-NN-auto-failover). The newest installed PostgreSQL is used.
"""

import argparse
import contextlib
import json
import os
import platform
import re
import select
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Generator
from pathlib import Path

import plan
import report
from dataset import Dataset
from hosts import DEADLINE, run
from plan import Record

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[2]
TARGET = ROOT / os.environ.get('CARGO_TARGET_DIR', 'target')
COMPANIONS = ['patronictl', 'patroni-guard']
# For PostgreSQL 18.
LOWEST_PGBACKREST = [2, 55]
# The space of a restore and of the repository, in copies of the database.
RESTORE_COPIES = 2
NUMBERS = [
    ('reps', 3, 'repetitions'),
    ('slow_reps', 1, 'how many of them include the loss of a pg_auto_failover host, which takes a minute'),
    ('clients', 8, 'clients of pgbench'),
    ('rate', 500, 'transactions per second of pgbench; 0 is unlimited'),
    ('scale', 5, 'scale factor of pgbench'),
    ('warm_up', 5, 'seconds of pgbench before an event'),
    ('window', 20, 'seconds over which idle CPU time is measured'),
]
EPILOG = """words for --only, such as --only rust,switchover,pgbench:
  contenders    rust, python, pg_auto_failover, by_hand (only the switchover), hardened (only the lost host)
  measurements  setup, resources (idle CPU, writes and memory), switchover, stop (the primary's service stops),
                crash (postmaster killed), host (host lost)
  loads         idle, pgbench

--profile production compares rust and python with WAL archiving by pgBackRest to a local S3 server (minio),
--scale 50 and --clients 100.

--profile large measures a database of real size under pgbench, with --scale 300 (4.5 GB) and --warm-up 15:
the switchover of by_hand, python and rust, and for rust also crash, restore (to a point in time) and upgrade
(PostgreSQL 17 to 18). Each contender has one cluster. --reps counts its switchovers and crashes; the restore and
the upgrade run once. PostgreSQL 17 and 18 and a recent pgBackRest are fetched if they are missing.
Add --scale 5 to compare with a small database. To generate and copy the data ahead of the measurement:
  scripts/bench --profile large --data DIR --prepare 9    # each cluster uses up three copies
  scripts/bench --profile large --data DIR

The output marks an agent that is not in a directory named release.
Progress goes to standard error. The clusters' logs are kept beside the JSON file, in FILE.logs.
There, trial.log has the times of each event and of the commits around its downtime.
Exit code: 0 on success, 1 after a failure or a lost commit, 2 for wrong usage, 130 if interrupted."""


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        'scripts/bench', description=__doc__, epilog=EPILOG, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    results = TARGET / time.strftime('bench/%Y%m%d-%H%M%S.json')
    venv = Path(tempfile.gettempdir(), 'patroni-python-venv')
    for name, kind, path, text in [
        ('agent', 'PATH', None, 'use this patroni instead of building; patronictl and patroni-guard must be beside it'),
        ('json', 'FILE', results, 'save the raw results here after each step (default: target/bench/TIME.json)'),
        ('show', 'FILE', None, 'print the tables for saved results, and measure nothing'),
        ('dir', 'DIR', Path('/var/tmp'), 'for the data; on a disk, and open to the user postgres (default: /var/tmp)'),
        ('data', 'DIR', None, 'with --profile large, keep and reuse the generated data here; on the disk of --dir'),
        ('venv', 'DIR', venv, 'environment of Python Patroni; created if missing (default: %(default)s)'),
    ]:
        parser.add_argument(f'--{name}', metavar=kind, type=lambda it: Path(it).resolve(), default=path, help=text)
    parser.add_argument('--only', metavar='WORD,...', action='append', default=[], help='measure a part; see below')
    parser.add_argument('--profile', choices=plan.PROFILES, default='small', help='see below (default: small)')
    parser.add_argument('--prepare', metavar='N', type=int, help='only fill --data, with N spare copies')
    for name, default, text in NUMBERS:
        option = '--' + name.replace('_', '-')
        parser.add_argument(option, metavar='N', type=int, default=default, help=f'{text} (default: {default})')
    parser.set_defaults(**plan.PROFILES[parser.parse_args().profile])
    args = parser.parse_args()
    for name, _, _ in NUMBERS:
        if getattr(args, name) < (least := 0 if name == 'rate' else 1):
            parser.error(f'--{name.replace("_", "-")} must be at least {least}')
    words = [word for words in args.only for word in words.split(',')]
    try:
        args.contenders, args.steps = plan.select(words, args.profile)
    except ValueError as error:
        parser.error(str(error))
    if args.data and args.profile != 'large':
        parser.error('--data needs --profile large')
    if args.prepare is not None and (args.prepare < 0 or not args.data):
        parser.error('--prepare needs --data, and a number of at least 0')
    return args


def say(text: str) -> None:
    print(f'bench: {text}', file=sys.stderr, flush=True)


def file_system(directory: Path) -> str:
    return run('df', '--output=fstype', directory).split()[-1]


def install(args: argparse.Namespace) -> None:
    """Installs and builds as the caller, and then becomes root."""
    groups = ['postgres', 'etcd', 'bench', *(['s3'] if args.profile == 'production' else [])]
    subprocess.run([ROOT / 'scripts/install-deps', *groups], stdout=sys.stderr, check=True)
    # The script would replace an existing directory.
    if not args.venv.exists():
        subprocess.run([ROOT / 'scripts/python-patroni', args.venv], stdout=sys.stderr, check=True)
    if not (args.venv / 'bin/patronictl').exists():
        raise RuntimeError(f'Python Patroni is not installed in {args.venv}; give a new directory with --venv')
    if not args.agent:
        subprocess.run(['make', '-C', ROOT, 'release'], stdout=sys.stderr, check=True)
        args.agent = TARGET / 'release/patroni'
    args.json.parent.mkdir(parents=True, exist_ok=True)
    if os.geteuid() != 0:
        say('namespaces need root; continuing with sudo')
        paths = [f'--{name}={getattr(args, name)}' for name in ('agent', 'json', 'venv')]
        os.execvp('sudo', ['sudo', sys.executable, '-B', *sys.argv, *paths])


def needs_backups(args: argparse.Namespace) -> bool:
    return 'rust' in args.contenders and any(step.partition('/')[0] in plan.OPERATIONS for step in args.steps)


def check_disk(args: argparse.Namespace, dataset: Dataset) -> None:
    if args.data:
        args.data.mkdir(parents=True, exist_ok=True)
        if args.data.stat().st_dev != args.dir.stat().st_dev:
            raise RuntimeError('--data must be on the same file system as --dir')
    spares = len(dataset.spares())
    if args.prepare is not None:
        dataset.check_space(args.prepare - spares, args.dir)
        return
    # Each cluster is removed before the next one, which frees the space of its spare copies. This agent's is the last.
    last = 3 + RESTORE_COPIES * needs_backups(args) - min(spares, 3 * len(args.contenders))
    dataset.check_space(max(3 - spares, last), args.dir)


def link_programs(args: argparse.Namespace, base: Path) -> None:
    """Links both major versions, and a pgBackRest that supports them, into `base`."""

    def fetch(script: str, what: str) -> str:
        command: list[str | Path] = [ROOT / 'scripts' / script, '--install', what]
        return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout.strip()

    for major in (plan.OLD_MAJOR, plan.NEW_MAJOR):
        (base / major).symlink_to(fetch('postgres-majors', major))
    if needs_backups(args):
        program = shutil.which('pgbackrest')
        if not program or [int(it) for it in re.findall(r'\d+', run(program, 'version'))] < LOWEST_PGBACKREST:
            program = fetch('pgbackrest-of', 'sid')
        (base / 'pgbackrest').symlink_to(program)


def clean_environment(preferred: list[Path]) -> None:
    """Variables such as PGHOST, PATRONI_* and http_proxy must not reach the clusters."""
    found = sorted(Path('/usr/lib/postgresql').glob('*/bin/initdb'), key=lambda it: float(it.parts[-3]))
    initdb = found[-1] if found else Path(shutil.which('initdb') or '/usr/bin/initdb')
    os.environ.clear()
    first = ':'.join(map(str, preferred or [initdb.parent]))
    os.environ.update(PATH=f'{first}:/usr/local/bin:/usr/bin:/usr/sbin:/bin:/sbin', LANG='C.UTF-8')
    os.umask(0o022)


def has_auto_failover() -> bool:
    if not (shutil.which('pg_autoctl') and shutil.which('pg_config')):
        return False
    return Path(run('pg_config', '--sharedir').strip(), 'extension/pgautofailover.control').exists()


def describe(args: argparse.Namespace, base: Path) -> Record:
    """The results before the first measurement."""
    skipped = [name for name in args.contenders if name == 'pg_auto_failover' and not has_auto_failover()]
    contenders = [name for name in args.contenders if name not in skipped]
    programs: list[str | Path] = ['postgres']
    programs += [args.venv / 'bin/patroni', 'etcd'] if {'python', 'hardened'} & {*contenders} else []
    programs += ['pg_autoctl'] if 'pg_auto_failover' in contenders else []
    programs += ['minio'] if args.profile == 'production' else []
    if args.profile == 'large' and needs_backups(args):
        programs += [base / plan.NEW_MAJOR / 'postgres', 'pgbackrest']
    versions = [run(program, '--version').splitlines()[0] for program in programs]
    if 'rust' in contenders and args.profile != 'large':
        versions.append(' '.join(run('haproxy', '-v').split()[:3]))
    models = re.findall(r'model name\s*: (.*)', Path('/proc/cpuinfo').read_text())
    return {
        'processor': models[0] if models else platform.machine(),
        'cores': len(os.sched_getaffinity(0)),
        'memory': os.sysconf('SC_PHYS_PAGES') * os.sysconf('SC_PAGE_SIZE'),
        'kernel': platform.release().partition('-')[0],
        'file_system': file_system(args.dir),
        'load': os.getloadavg()[0],
        'agent': run(args.agent, '--build-version').strip(),
        'versions': versions,
        'is_release': args.agent.parent.name == 'release',
        'options': {'profile': args.profile, **{name: getattr(args, name) for name, _, _ in NUMBERS}},
        'contenders': contenders,
        'skipped': skipped,
        'steps': args.steps,
        'setups': {},
        'records': [],
    }


def trial(job: Record, directory: Path) -> Generator[Record, None, None]:
    """Runs trial.py and yields its results. Its processes end with it, even if this one is killed."""
    command = ['setpriv', '--pdeathsig=KILL', 'unshare', '--net', '--ipc', '--pid', '--mount-proc', '--kill-child']
    command += [f'{job["venv"]}/bin/python', '-B', str(HERE / 'trial.py'), json.dumps(job)]
    step, limit = 'setup', 4 * DEADLINE + job['window'] + job['warm_up']
    if job['profile'] == 'large':
        # Some steps copy the data several times.
        limit += 5 * job['scale']
    with open(directory / 'trial.log', 'wb') as log:
        child = subprocess.Popen(
            command,
            bufsize=0,
            cwd=directory,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=log,
            start_new_session=True,
        )
    assert child.stdout
    try:
        while select.select([child.stdout], [], [], limit)[0]:
            record = json.loads(child.stdout.readline() or '{"error": "ended without a result; see trial.log"}')
            step = record.get('begin', step)
            if 'begin' not in record:
                yield {'step': step, **record}
        yield {'step': step, 'error': f'no result within {limit} s'}
    finally:
        # When PID 1 is killed, unshare ends after the last process of the namespace.
        if subprocess.call(['pkill', '-KILL', '--parent', str(child.pid)]):
            child.kill()
        child.wait(DEADLINE)


class Benchmark:
    def __init__(self, args: argparse.Namespace, base: Path) -> None:
        self.args, self.base, self.began = args, base, time.monotonic()
        self.results = describe(args, base)
        # The user postgres may have no access to the build directory.
        base.chmod(0o755)
        for name, source in {'patroni': args.agent, **{it: args.agent.with_name(it) for it in COMPANIONS}}.items():
            shutil.copyfile(source, base / name).chmod(0o755)
        self.job = {**self.results['options'], 'agent': str(base / 'patroni'), 'venv': str(args.venv)}
        self.job['data'] = str(args.data or base)
        self.save()

    def save(self) -> None:
        draft = Path(f'{self.args.json}.tmp')
        draft.write_text(json.dumps(self.results, indent=1))
        draft.replace(self.args.json)

    def add(self, contender: str, rep: int, record: Record) -> None:
        self.results['records'].append({'contender': contender, 'rep': rep, **record})
        self.save()
        count = '' if self.args.profile == 'large' else f'[{rep}/{self.args.reps}] '
        self.progress(f'{count}{contender} {record["step"]}: {report.brief(record)}')

    def progress(self, text: str) -> None:
        minutes, seconds = divmod(int(time.monotonic() - self.began), 60)
        say(f'{minutes:2}:{seconds:02} {text}')

    def prepare(self, dataset: Dataset) -> None:
        if not dataset.original.exists():
            self.progress(f'generating the data at scale {dataset.scale}')
            directory = self.base / 'generate'
            directory.mkdir()
            job = {**self.job, 'contender': 'by_hand', 'steps': ['generate']}
            with contextlib.closing(trial(job, directory)) as records:
                error = next(records).get('error')
            self.keep_logs(directory, 'generate')
            if error:
                raise RuntimeError(f'cannot generate the data: {error}')
        for count in range(len(dataset.spares()), self.args.prepare or 0):
            self.progress(f'making copy {count + 1} of {self.args.prepare}')
            dataset.add_spare(self.base / 'copy')

    def run(self) -> None:
        order = self.results['contenders']
        if self.args.profile == 'large':
            for contender in order:
                self.progress(f'{contender}: setting up the cluster')
                self.measure(contender, 1, plan.large_steps(contender, self.args.steps, self.args.reps))
            return
        for rep in range(1, self.args.reps + 1):
            for contender in order:
                self.repetition(contender, rep)
            order = order[1:] + order[:1]

    def repetition(self, contender: str, rep: int) -> None:
        steps = self.args.steps
        if contender == 'pg_auto_failover' and rep > self.args.slow_reps:
            steps = [step for step in steps if not step.startswith('host')]
        if contender not in plan.AGENTS:
            steps = [step for step in steps if not step.startswith('stop')]
        if contender == 'by_hand':
            steps = [step for step in steps if step.startswith('switchover')]
        if contender == 'hardened':
            steps = [step for step in steps if step.startswith('host')]
        self.measure(contender, rep, steps)

    def measure(self, contender: str, rep: int, steps: list[str]) -> None:
        """After a failure, the remaining steps get a new cluster, as long as that makes progress."""
        while steps:
            with tempfile.TemporaryDirectory(dir=self.base) as directory:
                os.chmod(directory, 0o755)
                subprocess.call(['timeout', str(DEADLINE), 'sync', '--file-system', directory])
                try:
                    remaining = self.use_cluster(contender, rep, steps, Path(directory))
                finally:
                    self.keep_logs(Path(directory), f'{contender}-{rep}-from-{steps[0].replace("/", "-")}')
            if remaining == steps:
                break
            steps = remaining
        for step in steps:
            self.add(contender, rep, {'step': step, 'error': 'no healthy cluster'})

    def use_cluster(self, contender: str, rep: int, steps: list[str], directory: Path) -> list[str]:
        """Returns the steps that were not reached."""
        with contextlib.closing(trial({**self.job, 'contender': contender, 'steps': steps}, directory)) as records:
            for record in records:
                if 'settings' in record:
                    self.results['setups'][contender] = {key: record.pop(key) for key in ('settings', 'parameters')}
                if record['step'] in steps or 'error' in record:
                    self.add(contender, rep, record)
                # A step can occur several times. A failure also cancels its repetitions.
                if 'error' in record:
                    steps = [step for step in steps if step != record['step']]
                elif record['step'] == steps[0]:
                    steps = steps[1:]
                if 'error' in record or not steps:
                    break
        return steps

    def keep_logs(self, directory: Path, name: str) -> None:
        target = Path(f'{self.args.json}.logs', name)
        target.mkdir(parents=True, exist_ok=True)
        for log in [*directory.glob('*.log'), *directory.glob('*/data/log/*')]:
            shutil.copyfile(log, target / '-'.join(log.relative_to(directory).parts))


def interrupt(*_: object) -> None:
    # A second Ctrl-C must not interrupt the clean-up.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    raise KeyboardInterrupt


def main() -> int:
    args = parse()
    if args.show:
        try:
            print(report.render(json.loads(args.show.read_text())))
        except (ValueError, KeyError, TypeError) as error:
            raise RuntimeError(f'{args.show} does not contain results of this benchmark') from error
        return 0
    if file_system(args.dir) in ('tmpfs', 'ramfs', 'devtmpfs'):
        raise RuntimeError(f'{args.dir} is in memory; give a directory on a disk with --dir')
    for program in [args.agent, *map(args.agent.with_name, COMPANIONS)] if args.agent else []:
        if not program.is_file():
            raise RuntimeError(f'--agent: there is no program {program}')
    install(args)
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, interrupt)
    with tempfile.TemporaryDirectory(prefix='bench.', dir=args.dir) as base:
        is_large, dataset = args.profile == 'large', Dataset(args.data or Path(base), args.scale)
        if is_large:
            check_disk(args, dataset)
            link_programs(args, Path(base))
        clean_environment([Path(base, plan.OLD_MAJOR), Path(base)] if is_large else [])
        benchmark = Benchmark(args, Path(base))
        if is_large:
            benchmark.prepare(dataset)
        if args.prepare is not None:
            benchmark.progress(f'{dataset.directory} has the data and {len(dataset.spares())} spare copies')
            return 0
        say(f'the load average is {benchmark.results["load"]:.2f}; saving the results in {args.json}')
        try:
            benchmark.run()
        finally:
            print(report.render(benchmark.results))
    return int(any(map(report.is_bad, benchmark.results['records'])))


if __name__ == '__main__':
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        say('interrupted')
        sys.exit(130)
    except (OSError, RuntimeError, subprocess.SubprocessError) as failure:
        sys.exit(f'bench: {failure}')
