# shellcheck shell=sh
# The arguments are the name of the file and, after restore_command has succeeded, "fetched". Exit code 1 makes
# PostgreSQL treat the file as missing.
wal=${0%/*}
PATH=${PATH:+$PATH:}/usr/bin:/bin

# A copy of the data directory, and a recovery that is not a standby's, get every file.
read -r here </proc/sys/kernel/hostname
# shellcheck disable=SC3013 # Every shell on Linux has -ef.
{ test "$here" = "${host:?}" && test . -ef "${data_dir:?}"; } || exit 0
# PostgreSQL removes these files before the last fetch of a promotion.
if test -f recovery.signal || test -f recovery.conf; then
    test -f standby.signal || grep -qs "^standby_mode = 'on'" recovery.conf || exit 0
fi

if test "${2:-}" != fetched; then
    # The agent has fetched these from another backup repository, because the first may be unreachable.
    if test -f "$wal/patroni.fetched" && test -f "$wal/$1" && grep -qxF "$1" "$wal/patroni.fetched"; then exit 1; fi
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

# Only a segment that the server has is at risk: a standby ignores any other short file.
name=$1 fetched=$wal/RECOVERYXLOG
case $name in *.*) exit 0 ;; esac
{ test -f "$fetched" && test -f "$wal/$name"; } || exit 0
for program in wc tr head tail; do command -v $program >/dev/null || exit 0; done
reject() {
    echo "WARNING:  archive file \"$name\" $1, so it is treated as missing. Replace it with a complete copy" >&2
    rm -f "$fetched"
    exit 1
}

# An interrupted archive_command leaves a short file, which would end every promotion.
test "$(wc -c <"$fetched")" -ge "$(wc -c <"$wal/$name")" || reject "has the wrong size"

# PostgreSQL replaces its own segment with the fetched one. Every page of WAL has a header, so the fetched WAL ends at
# the first difference if a page of zeros follows there. The local segment then has all of it.
# The output is "FILE FILE differ: byte N, line M". With -l, cmp would list every byte of a recycled segment.
first=$(LC_ALL=C cmp "$fetched" "$wal/$name" 2>/dev/null | { IFS=' ,' read -r _ _ _ _ offset _ && echo "$offset"; })
test -n "$first" || exit 0
test "$(tail -c "+$first" "$fetched" 2>/dev/null | head -c 8192 | tr -d '\000' | wc -c)" -gt 0 || reject "has no more WAL than the local segment"

# Valid local records are never replaced by other bytes. If pg_waldump finds none, as in a recycled or an encrypted
# segment, the fetched one is used. It prints "rmgr: NAME len (rec/tot): N/ LENGTH, tx: N, lsn: HIGH/LOW, prev ...".
last=$(LC_ALL=C "${waldump:?}" "$wal/$name" 2>/dev/null | tail -n 1)
case $last in rmgr:*'(rec/tot):'*', lsn: '*) ;; *) exit 0 ;; esac
length=${last#*tot):*/} start=${last#*, lsn: */}
test "$((0x${start%%,*} % $(wc -c <"$wal/$name") + ${length%%,*}))" -lt "$first" || reject "differs from valid WAL in the local segment"
