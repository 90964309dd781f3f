"""What is measured. Times are in seconds."""

from typing import Any

Record = dict[str, Any]

CONTENDERS = {
    'by_hand': 'PostgreSQL by hand',
    'python': 'Python Patroni',
    'pg_auto_failover': 'pg_auto_failover',
    'rust': 'this agent',
}
EVENTS = {'switchover': 'switchover', 'stop': 'service stopped', 'crash': 'postmaster killed', 'host': 'host lost'}
# The strings that patronictl prints.
PATHS = {'direct': 'direct URI', 'proxy': 'proxy URI'}
LOADS = ['idle', 'pgbench']
# The loss of a host comes last, so that its return need not be awaited.
STEPS = ['setup', 'resources', *[f'{event}/{load}' for load in LOADS for event in EVENTS]]

# The options that a profile changes. Only the two agents are compared with a WAL archive.
PROFILES: dict[str, dict[str, int]] = {'small': {}, 'production': {'scale': 50, 'clients': 100}}
AGENTS = ['python', 'rust']

PROBE_INTERVAL = 0.01
RECONNECT_INTERVAL = 0.05
# Between a healthy cluster and the measurement of its resources.
REST = 5
# The longest random delay before an event, which would otherwise always hit the same point of an agent's cycle.
JITTER = 2
# How long the probe continues, at least, after writes have resumed.
AFTERMATH = 2


def select(words: list[str]) -> tuple[list[str], list[str]]:
    """The contenders and steps for `--only`. A group of which no word is given is not restricted."""
    groups = [list(CONTENDERS), ['setup', 'resources', *EVENTS], LOADS]
    if unknown := set(words).difference(*groups):
        raise ValueError(f'--only: unknown word {min(unknown)!r}; see --help')
    contenders, kinds, loads = ([it for it in group if it in words] or group for group in groups)
    return contenders, [step for step in STEPS if set(step.split('/')) <= {*kinds, *loads}]
