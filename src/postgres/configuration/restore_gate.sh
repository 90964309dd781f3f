# shellcheck shell=sh
# The arguments are the name of the file and, after restore_command has succeeded, "fetched". Exit code 1 makes
# PostgreSQL treat the file as missing.
wal=${0%/*}

# A copy of the data directory, and a recovery that is not a standby's, get every file.
read -r here </proc/sys/kernel/hostname
# shellcheck disable=SC3013 # Every shell on Linux has -ef.
{ test "$here" = "${host:?}" && test . -ef "${data_dir:?}"; } || exit 0
# PostgreSQL removes these files before the last fetch of a promotion.
if test -f recovery.signal || test -f recovery.conf; then
    test -f standby.signal || grep -qs "^standby_mode = 'on'" recovery.conf || exit 0
fi

if test "${2:-}" != fetched; then
    case ${limit:?}:$1 in
    closed:*) exit 1 ;;
    open:*) exit 0 ;;
    *.history) ;;
    *) exit 0 ;;
    esac
    test "$((0x${1%.history}))" -le "$limit" || exit 1
    # The archive can have another timeline of the same number, whose file would replace the local one.
    # It may replace a placeholder, which is empty or names the parent 0.
    test -s "$wal/$1" || exit 0
    read -r parent _ <"$wal/$1"
    test "$parent" = 0
    exit
fi

name=$1 fetched=$wal/RECOVERYXLOG
case $name in *.*) exit 0 ;; esac
test -f "$fetched" || exit 0
for program in od wc tr head tail; do command -v $program >/dev/null || exit 0; done
reject() {
    echo "WARNING:  archive file \"$name\" $1, so it is treated as missing. Replace it with a complete copy" >&2
    rm -f "$fetched"
    exit 1
}

# An interrupted archive_command leaves a short file, which would end every promotion. The header has the size.
size=$(od -An -tu4 -j32 -N4 "$fetched" 2>/dev/null | tr -d ' ')
test "$(wc -c <"$fetched" | tr -d ' ')" = "$size" || reject "has the wrong size"

# PostgreSQL replaces its own segment with the fetched one. Every page of WAL has a header, so the fetched WAL ends at
# the first difference if a page of zeros follows there. The local segment then has all of it.
test -f "$wal/$name" || exit 0
first=$(cmp -l "$fetched" "$wal/$name" 2>/dev/null | { read -r offset _ && echo "$offset"; })
test -n "$first" || exit 0
test "$(tail -c "+$first" "$fetched" | head -c 8192 | tr -d '\000' | wc -c)" -gt 0 || reject "has no more WAL than the local segment"
