"""Renders results as Markdown."""

import statistics
from collections.abc import Iterator

import plan
from plan import CONTENDERS, EVENTS, JITTER, LOADS, PATHS, PROBE_INTERVAL, RECONNECT_INTERVAL, REST, Record

SETUPS = {
    'by_hand': 'the initdb options and PostgreSQL parameters from `patroni init`. A script stops the primary, promotes '
    'a standby and reloads the other one, without any check.',
    'rust': '`patroni init` and `join` with their defaults. The embedded store runs on the members, so a lost host '
    'takes one of its nodes with it. The store, the REST API and replication use TLS.',
    'python': 'the `bootstrap` section from `patroni init`, with the lowest `ttl` that Patroni allows. Each host runs '
    'an etcd member. Replication uses TLS and a password; etcd and the REST API use no TLS.',
    'hardened': "the files and the etcd of Python Patroni, with Patroni's default settings, and then "
    '`patronictl harden`.',
    'pg_auto_failover': 'the initdb options and PostgreSQL parameters from `patroni init`, and the highest rate for '
    'base backups. Its timeouts are the defaults, and can be lowered. The monitor runs on a fourth host that never '
    'fails. The nodes use TLS and `trust`.',
}


def number(value: float) -> str:
    return f'{value:,.{2 if value < 10 else 1 if value < 100 else 0}f}'


def is_bad(record: Record) -> bool:
    return 'error' in record or bool(record.get('lost'))


def brief(record: Record) -> str:
    if 'error' in record:
        return f'failed: {record["error"]}'
    units = {'seconds': 's', 'cpu': 'ms of CPU per minute', 'writes': 'GB per day', 'memory': 'MiB'}
    text = ', '.join(f'{number(record[key])} {unit}' for key, unit in units.items() if key in record)
    return text + (f', {record["lost"]} commits lost' if 'lost' in record else '')


def spread(values: list[float]) -> str:
    if len(values) < 2:
        return number(values[0]) if values else 'not measured'
    return f'{number(statistics.median(values))} ({number(min(values))} to {number(max(values))})'


def cell(records: list[Record], step: str, key: str, reps: int) -> str:
    """One failure hides the other repetitions, whose median would be too good."""
    found = [it for it in records if it['step'] == step]
    if failed := sum('error' in it for it in found):
        return f'**failed** in {failed} of {len(found)} runs'
    text = spread(values(found, key))
    return f'{text}, measured in {len(found)} of {reps} runs' if 0 < len(found) < reps else text


def values(records: list[Record], key: str) -> list[float]:
    return [it[key] for it in records if key in it]


def share(part: float, whole: float) -> str:
    return f'{part:,} of {whole:,}' if whole else 'not measured'


def table(corner: str, contenders: list[str], rows: list[list[str]]) -> str:
    head, *body = (
        f'| {" | ".join(row)} |' for row in [[corner, *[(CONTENDERS | PATHS).get(it, it) for it in contenders]], *rows]
    )
    return '\n'.join([head, '|---' * (len(contenders) + 1) + '|', *body])


def columns(results: Record) -> list[list[Record]]:
    return [[it for it in results['records'] if it['contender'] == name] for name in results['contenders']]


def figures(results: Record, wanted: list[tuple[str, str, str]]) -> list[list[str]]:
    return [
        [title, *[cell(column, step, key, results['options']['reps']) for column in columns(results)]]
        for title, step, key in wanted
        if step in results['steps']
    ]


def is_large(results: Record) -> bool:
    return bool(results['options'].get('profile') == 'large')


def load_of(options: Record) -> str:
    rate = f'up to {options["rate"]} transactions per second' if options['rate'] else 'full speed'
    return f'{options["clients"]} clients at {rate}'


def conditions(results: Record) -> Iterator[str]:
    others = (f'`{version}`' for version in results['versions'])
    clusters = 'on one cluster per contender, of' if is_large(results) else 'in turns, each on a new cluster of'
    build = 'a release build' if results['is_release'] else '**not known to be a release build**'
    yield (
        f'- Machine: {results["cores"]} cores of {results["processor"]}, {results["memory"] / 2**30:.0f} GiB, '
        f'Linux {results["kernel"]}, data on {results["file_system"]}. All members and clients share it.\n'
        f'- Load average before the start: {results["load"]:.2f}.\n'
        f'- This agent: `{results["agent"]}`, {build}.\n'
        f'- Other programs: {", ".join(others)}.\n'
        f'- Repetitions: {results["options"]["reps"]}, {clusters} three members. '
        'Figures are the median and the range.'
    )
    if results['options'].get('profile') == 'production':
        yield 'pgBackRest archives the WAL, compressed and encrypted, to an S3 server on a fourth host.'
    for name in results['skipped']:
        yield f'{CONTENDERS[name]} was skipped: it is not installed for this version of PostgreSQL.'


def downtime(results: Record) -> Iterator[str]:
    wanted = [(f'{title}, {load}', f'{event}/{load}', 'seconds') for event, title in EVENTS.items() for load in LOADS]
    if not (rows := figures(results, wanted)):
        return
    options, records = results['options'], columns(results)
    yield '## Write downtime'
    yield table('seconds', results['contenders'], rows)
    if own := [it for it in results['records'] if it['contender'] == 'rust']:
        measured = [(title, step) for title, step, _ in wanted if step in results['steps']]
        rows = [[title, *[cell(own, step, path, options['reps']) for path in PATHS]] for title, step in measured]
        yield table('this agent, as an application with psycopg sees it', list(PATHS), rows)
    moves = [values([it for it in column if it['step'].startswith('crash')], 'moved') for column in records]
    lost = [share(sum(values(column, 'lost')), sum(values(column, 'commits'))) for column in records]
    rows = [
        ['acknowledged commits of the probe that were lost', *lost],
        ['killed postmasters that led to a failover', *[share(sum(moved), len(moved)) for moved in moves]],
    ]
    yield table('in all events', results['contenders'], rows)
    yield (
        'The downtime is the longest time between two commits of a probe. It connects directly to every member, '
        f'pauses {PROBE_INTERVAL * 1000:.0f} ms between inserts, and reconnects after '
        f'{RECONNECT_INTERVAL * 1000:.0f} ms. The application does the same with the printed strings, '
        'and the other clusters get as many clients, which connect directly.\n'
        f'pgbench runs its default script at scale {options["scale"]} with {load_of(options)}. '
        f'It starts after a checkpoint, {options["warm_up"]} to {options["warm_up"] + JITTER} s before the event. '
        'Crash recovery takes longer if the last checkpoint is older.\n'
        'A stopped service gets the signal of its systemd unit. '
        'A lost host is cut off from the network, and then all its processes are killed. '
        "It is the first host of the application's strings."
    )


def large(results: Record) -> Iterator[str]:
    options, rows = results['options'], []
    for step in results['steps']:
        event = step.partition('/')[0]
        row = [(EVENTS | plan.OPERATIONS)[event]]
        for name, column in zip(results['contenders'], columns(results), strict=True):
            reps = len(plan.large_steps(name, [step], options['reps']))
            row.append(cell(column, step, 'seconds', reps) if reps else '')
        found = [it for it in results['records'] if it['step'] == step]
        row.append(spread(values(found, 'command')) if event in plan.OPERATIONS else '')
        rows.append([*row, share(sum(values(found, 'lost')), sum(values(found, 'commits')))])
    yield f'## Write downtime at scale {options["scale"]}'
    yield table('seconds', [*results['contenders'], 'whole command', 'acknowledged commits lost'], rows)
    moved = values([it for it in results['records'] if it['step'].startswith('crash')], 'moved')
    yield (
        'The downtime is the longest time between two commits of a probe. The data is read into the page cache first. '
        f'pgbench runs with {load_of(options)}, and starts after a checkpoint, '
        f'{options["warm_up"]} to {options["warm_up"] + JITTER} s before the event.\n'
        f'Killed postmasters that led to a failover: {share(sum(moved), len(moved))}.\n'
        f'The restore and the upgrade from PostgreSQL {plan.OLD_MAJOR} to {plan.NEW_MAJOR} run once, and only they '
        'have a WAL archive, in a directory on the same disk. '
        "The old primary's commits after the target of the restore are discarded on purpose, and are not counted."
    )


def costs(results: Record) -> Iterator[str]:
    wanted = [
        ('three empty hosts, set up in turn, until both standbys stream, s', 'setup', 'seconds'),
        ('idle CPU time per minute, ms', 'resources', 'cpu'),
        ('of which etcd, ms', 'resources', 'etcd_cpu'),
        ("idle CPU time of the agent's lasting sessions in PostgreSQL", 'resources', 'queries'),
        ('idle writes to disk, GB per day', 'resources', 'writes'),
        ('idle private memory (USS), MiB', 'resources', 'memory'),
        ('of which etcd, MiB', 'resources', 'etcd_memory'),
    ]
    if not (rows := figures(results, wanted)):
        return
    yield '## Setup and idle cost'
    last: list[list[tuple[str, float]]]
    last = [next((it['processes'] for it in column[::-1] if 'processes' in it), []) for column in columns(results)]
    if any(last):
        counted = [', '.join(f'`{name}` {size:.1f}' for name, size in processes) for processes in last]
        rows.append(['processes counted, with MiB in the last run', *counted])
    yield table('', results['contenders'], rows)
    yield (
        "The setup includes etcd or the monitor. The idle cost is that of all processes on the primary's host except "
        f"PostgreSQL's, over {results['options']['window']} s that begin {REST} s after the setup. "
        "It includes this agent's embedded store and that host's etcd member, but not the monitor. "
        'Private memory excludes the code that the three members share.'
    )


def settings(results: Record) -> Iterator[str]:
    setups = {name: results['setups'][name] for name in CONTENDERS if name in results['setups']}
    if setups:
        yield '## Settings'
    for name, setup in setups.items():
        own = ', '.join(
            f'`{key}` {str(value).lower() if isinstance(value, bool) else value}'
            for key, value in setup['settings'].items()
        )
        yield f'- {CONTENDERS[name]}: {SETUPS[name]}\n  {own}.'
    servers = [setup['parameters'] for setup in setups.values()]
    # Parameters that a server lacks belong to extensions, which shared_preload_libraries shows.
    shared = sorted({key for server in servers for key in server if all(key in other for other in servers)})
    different = [key for key in shared if len({server[key] for server in servers}) > 1]
    if different:
        yield 'Apart from names and paths, the running primaries differ in these parameters:'
        rows = [[f'`{key}`', *[shown(server[key]) for server in servers]] for key in different]
        yield table('parameter', list(setups), rows)


def shown(value: str) -> str:
    return f'`{value[:30]}...`' if len(value) > 40 else f'`{value}`' if value else 'empty'


def failures(results: Record) -> Iterator[str]:
    if bad := list(filter(is_bad, results['records'])):
        yield '## Failures'
        yield '\n'.join(f'- {CONTENDERS[it["contender"]]}, run {it["rep"]}, {it["step"]}: {brief(it)}' for it in bad)


def render(results: Record) -> str:
    parts = (conditions, large if is_large(results) else downtime, costs, settings, failures)
    return '\n\n'.join(text for part in parts for text in part(results))
