# shellcheck shell=bash
# Functions for scripts/check, scripts/test and scripts/test-full.

# Usage: run_tests PROFILE ARGUMENT... The profile is one of .config/nextest.toml.
run_tests() {
    if cargo nextest --version >/dev/null 2>&1; then
        cargo nextest run --no-fail-fast --profile "$@"
    else
        echo "The tests run one at a time. They are much faster with https://nexte.st installed."
        RUST_TEST_THREADS=1 cargo test --no-fail-fast "${@:2}"
    fi
}

# The agents and the simulation take much less CPU time with this. The unit tests do not repay the longer build.
optimised=(--config profile.test.package.patroni.opt-level=1)

# Usage: install_postgres MAJOR. Prints the binary directory, or nothing if this machine has no source for it.
install_postgres() {
    local given=PATRONI_TEST_PG$1_BIN
    if [ -n "${!given:-}" ]; then echo "${!given}"; else scripts/postgres-majors --install "$1" || [ $? -eq 3 ]; fi
}

# Waits for other runs, because each run finally removes the leftovers of all tests. Pass the script's arguments.
run_alone() {
    if [ -z "${PATRONI_TESTS_ALONE:-}" ] && command -v flock >/dev/null; then
        PATRONI_TESTS_ALONE=1 exec flock --close "${TMPDIR:-/tmp}/patroni-tests-$(id -u).lock" "scripts/${0##*/}" "$@"
    fi
    trap 'jobs -p | xargs -r kill 2>/dev/null || true; sweep "${TMPDIR:-/tmp}"; [ -n "${TMPDIR:-}" ] || sweep /dev/shm' EXIT
}

# Removes the shared files of the tests from a directory, and what killed tests have left behind.
sweep() {
    local find=(find /proc -mindepth 2 -maxdepth 2 '(' -name exe -o -name cwd ')' -lname "$1/patroni-test-*")
    # In a container, root cannot read these links for the processes of user postgres.
    { "${find[@]}" || true; [ "$(id -u)" -ne 0 ] || setpriv --reuid postgres --regid postgres --clear-groups "${find[@]}" || true; } \
        2>/dev/null | cut -d/ -f3 | sort -u | xargs -r kill -KILL 2>/dev/null || true
    # The small disks of tests/faults, which may still be busy.
    awk -v tmp="$1/patroni-test-" 'index($2, tmp) == 1 { print $2 }' /proc/mounts 2>/dev/null | xargs -r umount --lazy || true
    [ -n "${PATRONI_TEST_KEEP:-}" ] || rm -rf "$1"/patroni-test-*
}
