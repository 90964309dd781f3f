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
from hosts import DEADLINE, run
from plan import Record

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[2]
TARGET = ROOT / os.environ.get('CARGO_TARGET_DIR', 'target')
COMPANIONS = ['patronictl', 'patroni-guard']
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
  contenders    rust, python, pg_auto_failover, by_hand (only the switchover)
  measurements  setup, resources (idle CPU and memory), switchover, stop (the primary's service stops),
                crash (postmaster killed), host (host lost)
  loads         idle, pgbench

--profile production compares rust and python with WAL archiving by pgBackRest to a local S3 server (minio),
--scale 50 and --clients 100.

The output marks an agent that is not in a directory named release.
Progress goes to standard error. The clusters' logs are kept beside the JSON file, in FILE.logs.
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
        ('venv', 'DIR', venv, 'environment of Python Patroni; created if missing (default: %(default)s)'),
    ]:
        parser.add_argument(f'--{name}', metavar=kind, type=lambda it: Path(it).resolve(), default=path, help=text)
    parser.add_argument('--only', metavar='WORD,...', action='append', default=[], help='measure a part; see below')
    parser.add_argument('--profile', choices=plan.PROFILES, default='small', help='see below (default: small)')
    for name, default, text in NUMBERS:
        option = '--' + name.replace('_', '-')
        parser.add_argument(option, metavar='N', type=int, default=default, help=f'{text} (default: {default})')
    parser.set_defaults(**plan.PROFILES[parser.parse_args().profile])
    args = parser.parse_args()
    for name, _, _ in NUMBERS:
        if getattr(args, name) < (least := 0 if name == 'rate' else 1):
            parser.error(f'--{name.replace("_", "-")} must be at least {least}')
    try:
        args.contenders, args.steps = plan.select([word for words in args.only for word in words.split(',')])
    except ValueError as error:
        parser.error(str(error))
    if args.profile == 'production':
        args.contenders = [name for name in args.contenders if name in plan.AGENTS]
    if not args.contenders:
        parser.error('--profile production compares only rust and python')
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


def clean_environment() -> None:
    """Variables such as PGHOST, PATRONI_* and http_proxy must not reach the clusters."""
    found = sorted(Path('/usr/lib/postgresql').glob('*/bin/initdb'), key=lambda it: float(it.parts[-3]))
    initdb = found[-1] if found else Path(shutil.which('initdb') or '/usr/bin/initdb')
    os.environ.clear()
    os.environ.update(PATH=f'{initdb.parent}:/usr/local/bin:/usr/bin:/usr/sbin:/bin:/sbin', LANG='C.UTF-8')
    os.umask(0o022)


def has_auto_failover() -> bool:
    if not (shutil.which('pg_autoctl') and shutil.which('pg_config')):
        return False
    return Path(run('pg_config', '--sharedir').strip(), 'extension/pgautofailover.control').exists()


def describe(args: argparse.Namespace) -> Record:
    """The results before the first measurement."""
    skipped = [name for name in args.contenders if name == 'pg_auto_failover' and not has_auto_failover()]
    contenders = [name for name in args.contenders if name not in skipped]
    programs: list[str | Path] = ['postgres']
    programs += [args.venv / 'bin/patroni', 'etcd'] if 'python' in contenders else []
    programs += ['pg_autoctl'] if 'pg_auto_failover' in contenders else []
    programs += ['minio'] if args.profile == 'production' else []
    models = re.findall(r'model name\s*: (.*)', Path('/proc/cpuinfo').read_text())
    return {
        'processor': models[0] if models else platform.machine(),
        'cores': len(os.sched_getaffinity(0)),
        'memory': os.sysconf('SC_PHYS_PAGES') * os.sysconf('SC_PAGE_SIZE'),
        'kernel': platform.release().partition('-')[0],
        'file_system': file_system(args.dir),
        'load': os.getloadavg()[0],
        'agent': run(args.agent, '--build-version').strip(),
        'versions': [run(program, '--version').splitlines()[0] for program in programs],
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
        self.results = describe(args)
        # The user postgres may have no access to the build directory.
        base.chmod(0o755)
        for name, source in {'patroni': args.agent, **{it: args.agent.with_name(it) for it in COMPANIONS}}.items():
            shutil.copyfile(source, base / name).chmod(0o755)
        self.job = {**self.results['options'], 'agent': str(base / 'patroni'), 'venv': str(args.venv)}
        self.save()

    def save(self) -> None:
        draft = Path(f'{self.args.json}.tmp')
        draft.write_text(json.dumps(self.results, indent=1))
        draft.replace(self.args.json)

    def add(self, contender: str, rep: int, record: Record) -> None:
        self.results['records'].append({'contender': contender, 'rep': rep, **record})
        self.save()
        minutes, seconds = divmod(int(time.monotonic() - self.began), 60)
        say(f'{minutes:2}:{seconds:02} [{rep}/{self.args.reps}] {contender} {record["step"]}: {report.brief(record)}')

    def run(self) -> None:
        order = self.results['contenders']
        for rep in range(1, self.args.reps + 1):
            for contender in order:
                self.repetition(contender, rep)
            order = order[1:] + order[:1]

    def repetition(self, contender: str, rep: int) -> None:
        """After a failure, the remaining steps get a new cluster, as long as that makes progress."""
        steps = self.args.steps
        if contender == 'pg_auto_failover' and rep > self.args.slow_reps:
            steps = [step for step in steps if not step.startswith('host')]
        if contender not in plan.AGENTS:
            steps = [step for step in steps if not step.startswith('stop')]
        if contender == 'by_hand':
            steps = [step for step in steps if step.startswith('switchover')]
        while steps:
            with tempfile.TemporaryDirectory(dir=self.base) as directory:
                os.chmod(directory, 0o755)
                subprocess.call(['timeout', str(DEADLINE), 'sync', '--file-system', directory])
                remaining = self.use_cluster(contender, rep, steps, Path(directory))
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
                steps = [step for step in steps if step != record['step']]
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
    clean_environment()
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, interrupt)
    with tempfile.TemporaryDirectory(prefix='bench.', dir=args.dir) as base:
        benchmark = Benchmark(args, Path(base))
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
