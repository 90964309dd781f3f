# shellcheck shell=bash
# Functions for scripts/check, scripts/test and scripts/test-full.

# Usage: run_tests PROFILE ARGUMENT... The profile is one of .config/nextest.toml.
run_tests() { cargo nextest run --no-fail-fast --profile "$@"; }

# Usage: skip WHAT REMEDY. Reports a check that cannot run on this machine. With PATRONI_TEST_REQUIRE=all, that is a failure.
skip() {
    echo "Skipped: $1. To run it, $2." >&2
    [ "${PATRONI_TEST_REQUIRE:-}" != all ]
}

# Usage: timed NAME COMMAND... Records the time of a part for print_times.
timed() {
    local began=$SECONDS status=0 result=
    "${@:2}" || { status=$? result=failed; }
    times+=$(printf '%5d:%02d  %s %s' $(((SECONDS - began) / 60)) $(((SECONDS - began) % 60)) "$1" "${result:+($result)}")$'\n'
    return $status
}
times=
print_times() { printf '\nMinutes and seconds of each part:\n%s%5d:%02d  in total\n' "$times" $((SECONDS / 60)) $((SECONDS % 60)); }

# Usage: install_postgres MAJOR. Prints the binary directory, or nothing if it cannot be installed. Its tests are then skipped.
install_postgres() {
    local given=PATRONI_TEST_PG$1_BIN
    if [ -n "${!given:-}" ]; then echo "${!given}"; else scripts/postgres-majors --install "$1" || true; fi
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
    # A process that writes to a frozen file system cannot be killed.
    awk -v tmp="$1/patroni-test-" 'index($2, tmp) == 1 && $3 == "ext4" { print $2 }' /proc/mounts 2>/dev/null |
        xargs -rn1 fsfreeze --unfreeze 2>/dev/null || true
    # In a container, root cannot read these links for the processes of user postgres.
    { "${find[@]}" || true; [ "$(id -u)" -ne 0 ] || setpriv --reuid postgres --regid postgres --clear-groups "${find[@]}" || true; } \
        2>/dev/null | cut -d/ -f3 | sort -u | xargs -r kill -KILL 2>/dev/null || true
    # The small disks of tests/system/faults, which may still be busy.
    awk -v tmp="$1/patroni-test-" 'index($2, tmp) == 1 { print $2 }' /proc/mounts 2>/dev/null | xargs -r umount --lazy || true
    [ -n "${PATRONI_TEST_KEEP:-}" ] || rm -rf "$1"/patroni-test-*
}
