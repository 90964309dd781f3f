"""Which functions of its program a running agent calls, by a breakpoint at each that is removed when it is hit. x86-64 only."""
import ctypes
import os
import signal
import subprocess
import time

CONT, GETREGS, SETREGS, SEIZE = 7, 12, 13, 0x4206
TRACECLONE, WALL, RIP = 0x8, 0x40000000, 16
ptrace = ctypes.CDLL(None, use_errno=True).ptrace
ptrace.argtypes = [ctypes.c_long, ctypes.c_long, ctypes.c_void_p, ctypes.c_void_p]


class Traced:
    def __init__(self, pid):
        with open(f'/proc/{pid}/maps') as maps:
            base = int(maps.readline().split('-')[0], 16)
        self.names = {}
        for line in subprocess.check_output(['nm', '--defined-only', f'/proc/{pid}/exe'], text=True).splitlines():
            address, kind, name = line.split()
            if kind in 'tT':
                self.names.setdefault(base + int(address, 16), []).append(name)
        self.memory = os.open(f'/proc/{pid}/mem', os.O_RDWR)
        self.original = {address: os.pread(self.memory, 1, address) for address in self.names}
        for thread in os.listdir(f'/proc/{pid}/task'):
            if ptrace(SEIZE, int(thread), None, TRACECLONE):
                raise OSError(ctypes.get_errno(), f'thread {thread} cannot be traced')

    def set_breakpoints(self):
        for address in self.names:
            os.pwrite(self.memory, b'\xcc', address)

    def hit(self, thread):
        registers = (ctypes.c_ulong * 27)()
        ptrace(GETREGS, thread, None, registers)
        registers[RIP] -= 1
        os.pwrite(self.memory, self.original[registers[RIP]], registers[RIP])
        ptrace(SETREGS, thread, None, registers)
        return self.names[registers[RIP]]


def called_functions(pids, seconds):
    """The symbols, in the order of their first calls. The processes keep their other breakpoints, so they are of no use afterwards."""
    traced, called = {pid: Traced(pid) for pid in pids}, {}
    for process in traced.values():
        process.set_breakpoints()
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGCHLD])
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        thread, status = os.waitpid(-1, WALL | os.WNOHANG)
        if not thread:
            signal.sigtimedwait([signal.SIGCHLD], 0.1)
        elif os.WIFSTOPPED(status):
            # A stop for a new thread carries no signal.
            number = 0 if status >> 16 else os.WSTOPSIG(status)
            if number == signal.SIGTRAP:
                pid = next(pid for pid in pids if os.path.exists(f'/proc/{pid}/task/{thread}'))
                called.update(dict.fromkeys(traced[pid].hit(thread)))
                number = 0
            ptrace(CONT, thread, None, number)
    return list(called)
