"""What is measured. Times are in seconds."""

from typing import Any

Record = dict[str, Any]

CONTENDERS = {
    'by_hand': 'PostgreSQL by hand',
    'python': 'Python Patroni',
    'pg_auto_failover': 'pg_auto_failover',
    'hardened': 'this agent on etcd, hardened',
    'rust': 'this agent',
}
EVENTS = {'switchover': 'switchover', 'stop': 'service stopped', 'crash': 'postmaster killed', 'host': 'host lost'}
# The ways to connect.
PATHS = {
    'connect': 'patroni connect',
    'direct': 'direct URI',
    'proxy': 'proxy URI',
    'haproxy': "HAProxy on the application's host",
}
LOADS = ['idle', 'pgbench']
# The loss of a host comes last, so that its return need not be awaited.
STEPS = ['setup', 'resources', *[f'{event}/{load}' for load in LOADS for event in EVENTS]]

# Only the profile `large` has these, once each. The upgrade comes last, because it leaves a standby stopped.
OPERATIONS = {'restore': 'point-in-time restore', 'upgrade': 'major upgrade'}
LARGE_STEPS = [f'{event}/pgbench' for event in ('switchover', 'crash', *OPERATIONS)]
OLD_MAJOR, NEW_MAJOR = '17', '18'

# The options that a profile changes. In `production`, only the two agents are compared.
PROFILES: dict[str, dict[str, int]] = {
    'small': {},
    'production': {'scale': 50, 'clients': 100},
    'large': {'scale': 300, 'warm_up': 15},
}
AGENTS = ['python', 'rust']

PROBE_INTERVAL = 0.01
RECONNECT_INTERVAL = 0.05
# Between a healthy cluster and the measurement of its resources.
REST = 5
# The longest random delay before an event, which would otherwise always hit the same point of an agent's cycle.
JITTER = 2
# How long the probe continues, at least, after writes have resumed.
AFTERMATH = 2


def select(words: list[str], profile: str) -> tuple[list[str], list[str]]:
    """The contenders and steps for `--only`. A group of which no word is given is not restricted."""
    groups = [list(CONTENDERS), ['setup', 'resources', *EVENTS, *OPERATIONS], LOADS]
    if unknown := set(words).difference(*groups):
        raise ValueError(f'--only: unknown word {min(unknown)!r}; see --help')
    contenders, kinds, loads = ([it for it in group if it in words] or group for group in groups)
    steps = LARGE_STEPS if profile == 'large' else STEPS
    steps = [step for step in steps if set(step.split('/')) <= {*kinds, *loads}]
    if profile == 'production':
        contenders = [name for name in contenders if name in AGENTS]
    if profile != 'small' or not any(step.startswith('host') for step in steps):
        contenders = [name for name in contenders if name != 'hardened']
    if profile == 'large':
        contenders = [name for name in contenders if name != 'pg_auto_failover' and large_steps(name, steps, 1)]
    if not (contenders and steps):
        raise ValueError(f'--only selects nothing that --profile {profile} measures; see --help')
    return contenders, steps


def large_steps(contender: str, steps: list[str], reps: int) -> list[str]:
    """All repetitions use one cluster. The other contenders only switch over."""
    steps = [step for step in steps if contender == 'rust' or step.startswith('switchover')]
    return [step for step in steps for _ in range(1 if step.partition('/')[0] in OPERATIONS else reps)]
